"""Keys and tokens from the environment, and `holdfast up --check`."""
import os
import tomllib
from pathlib import Path

import pytest

from cluster import HOLDFAST, Cluster, run

ACCESS, SECRET = "HOLDFAST_ROOT_ACCESS_KEY", "HOLDFAST_ROOT_SECRET_KEY"


def test_a_preset_root_key_applies_only_to_a_new_cluster(work):
    Path(work, "secret").write_text("first/secret+key\r\n")
    c = Cluster(work, osds=1, mount=False, env={ACCESS: "admin", f"{SECRET}_FILE": f"{work}/secret"})
    try:
        assert c.start().keys == ("admin", "first/secret+key")
        c.s3().put_object(Bucket="home", Key="key", Body=b"data")
        assert "first/secret" not in c.output and "ignored" not in c.output
        Path(work, "secret").write_text("second secret")
        assert c.restart().keys == ("admin", "first/secret+key")
        assert "ignored" in c.output and "second secret" not in c.output
    finally:
        c.destroy()


@pytest.mark.parametrize("env,message", [
    ({SECRET: "hidden-secret"}, "set both"),
    ({ACCESS: "admin", SECRET: "hidden"}, "too short"),
    ({ACCESS: "admin", SECRET: "hidden\nsecret"}, "invisible"),
    ({ACCESS: "ad/min", SECRET: "hidden-secret"}, "letters, digits"),
    ({ACCESS: "admin", f"{SECRET}_FILE": "hidden-secret"}, "cannot read"),
    ({ACCESS: "admin", SECRET: "hidden-secret", f"{SECRET}_FILE": "hidden"}, "keep one"),
])
def test_an_unusable_root_key_is_refused_before_anything_is_written(work, env, message):
    refused = run(HOLDFAST, "up", "data", cwd=work, env=os.environ | env, check=False)
    assert refused.returncode == 1 and message in refused.stderr and "hidden" not in refused.stderr
    assert os.listdir(work) == []


def test_a_node_and_a_mount_take_their_tokens_from_the_environment(lab):
    a = lab.node("a", osds=1).init()
    b = lab.node("b", osds=1, env={"HOLDFAST_TOKEN_FILE": a.token()}).start("--join", a.address)
    assert len(b.members()) == 2
    mount = lab.mount("x", bucket="home", start=False)
    mount.env["HOLDFAST_TOKEN"] = Path(mount.token).read_text()
    mount.spawn(HOLDFAST, "mount", f"{a.address}/home", mount.mnt, "--memory", "128M")
    Path(mount.wait_ready().path("file")).write_text("data")
    assert b.s3().get_object(Bucket="home", Key="file")["Body"].read() == b"data"


def test_check_prints_the_effective_settings_and_changes_nothing(work):
    def check(*flags):
        def files():
            return {path: path.stat().st_mtime_ns for path in Path(work).rglob("*")}

        before, result = files(), run(HOLDFAST, "up", "--config", config, "--check", *flags, check=False)
        assert c.process or files() == before
        return result

    c, config = Cluster(work, osds=2, mount=False), Path(work, "node.toml")
    config.write_text('dirs = ["data"]\nosds = 2\nmemory = "2G"\ns3 = 0\naccess-log = "access.log"\n')
    checked = check("--memory", "512M")
    settings = {"dirs": [c.data], "osds": "2", "s3": "0", "memory": "512M", "access-log": f"{work}/access.log"}
    assert (checked.returncode, tomllib.loads(checked.stdout)) == (0, settings)
    assert '# bucket = "home" (default)' in checked.stdout and "would create a new cluster" in checked.stderr
    assert "# lease: default: 15s\n" in checked.stdout
    config.write_text(checked.stdout)
    assert check().stdout == checked.stdout
    for flags, status in [(["--code", "4+2"], 1), (["--listen", "127.0.0.1:0"], 1), (["--memory", "1"], 2)]:
        refused = check(*flags)
        assert (refused.returncode, refused.stdout) == (status, "")
    try:
        c.start()
        assert "a process is running" in check().stderr
        c.stop()
        assert "would open" in check().stderr
    finally:
        c.destroy()


def test_check_leaves_the_mount_of_a_crashed_process_in_place(work):
    c = Cluster(work, osds=1, s3=False).start()
    command = [*c.command(), "--check"]
    try:
        c.process.kill()
        c.process.wait(30)
        assert "would open" in run(*command).stderr
        assert f" {c.mnt} " in Path("/proc/self/mounts").read_text()
        assert "cannot use the mount point" in run(HOLDFAST, "up", c.data, "--mount", f"{work}/absent", "--check", check=False).stderr
    finally:
        c.kill()
