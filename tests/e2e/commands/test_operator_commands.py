"""What a new operator types first, and what the commands answer."""
import json
import os
import subprocess
import tomllib
from pathlib import Path

import pytest

from cluster import HOLDFAST, Cluster, run, wait_for
from support.loopback import Site, address, cli, status_when

pytestmark = pytest.mark.root


@pytest.fixture
def c(work):
    cluster = Cluster(work, osds=1, s3=False, options=["--s3", "http://127.0.0.1:0/"])
    try:
        yield cluster.start()
    finally:
        cluster.destroy()


def meta(c, *args):
    return run(HOLDFAST, "admin", "meta", *args, "--data", c.data)


def test_a_healthy_cluster_fits_one_screen_and_a_remote_mount_knows_its_health(work):
    with Site(work) as site:
        a, _, third = site.three_voters()
        cli(a, "fs", "create", "shared")
        cli(a, "snapshot", "create", "shared", "first")
        status = status_when(a, lambda status: status["health"] == "ok")
        assert len(status["osds"]) == 6 and len(status["workers"]) > 20
        shown = wait_for("no worker in trouble", lambda: "WORKER" not in (table := cli(a, "status").stdout) and table)
        assert len(shown.splitlines()) <= 30 and all(word in shown for word in ("failures tolerated", "osd.5", "shared", "leader")), shown
        assert all(worker["name"] in cli(a, "status", "--all").stdout for worker in status["workers"][:3])
        assert cli(a, "cluster", "set").stdout.split()[:6] == ["code", status["code"], "rebuild-after", "10m", "repair-share", "30%"]

        token = site.token(a, "--client", "--name", "laptop", "--expires", "30d")
        x = site.mount("x", "a", "shared", token).start()
        os.mkdir(x.path("docs"))
        Path(x.path("docs/readme")).write_text("text")
        run(HOLDFAST, "admin", "sync", x.path("docs/readme"))
        mount = json.loads(run(HOLDFAST, "status", x.path("docs"), "--json").stdout)
        assert (mount["bucket"], mount["unsynced_bytes"], mount["token"]["name"]) == ("shared", 0, "laptop")
        assert mount["space"]["usable_total"] > 0 and mount["leader_host"] in "abc"
        wait_for("the health", lambda: "health     ok" in run(HOLDFAST, "status", x.mnt).stdout)
        assert "(laptop) expires in 29 days" in run(HOLDFAST, "status", x.mnt).stdout

        y = site.process("y", "mount", f"{address('a')}/shared/docs", "mnt", "--token-file", token, mount=True)
        assert tomllib.loads(run(*y.command(), "--check").stdout)["mount"] == y.mnt and not os.path.ismount(y.mnt)
        assert os.listdir(y.start().mnt) == ["readme"]

        third.kill()
        wait_for("the loss", lambda: "health     degraded" in run(HOLDFAST, "status", x.mnt).stdout)


def test_any_path_on_a_mount_names_its_cluster(c):
    os.mkdir(c.path("docs"))
    os.symlink(c.work, c.path("out"))
    assert json.loads(run("env", "-C", c.path("docs"), HOLDFAST, "status", ".", "--json").stdout)["cluster"] == c.status()["cluster"]
    run("env", "-C", c.path("docs"), HOLDFAST, "admin", "sync", ".")
    os.mkdir(c.path("copy"))
    Path(c.path("copy/holdfast.json")).write_text("{}")
    for path in ("missing", "out", "copy"):
        assert run(HOLDFAST, "status", c.path(path), check=False).returncode == 1, path
    assert f"mount: {c.mnt}" in c.lines and "/dev/fuse" not in c.output and "flags=" not in c.output


def test_a_key_for_a_missing_bucket_gets_a_note(c):
    created = run(HOLDFAST, "key", "create", "x", "--bucket", "home,shraed", "--data", c.data)
    assert created.stderr == "note: there is no bucket shraed; the key applies to it once it is created\n"


def test_mount_check_refuses_what_a_mount_would(c):
    point = Path(c.work, "second")
    point.mkdir()
    assert tomllib.loads(run(HOLDFAST, "mount", c.data, point, "--check").stdout) == {"source": c.data, "mount": str(point)}
    assert "no bucket absent" in run(HOLDFAST, "mount", c.data, point, "--bucket", "absent", "--check", check=False).stderr
    assert "cannot use the mount point" in run(HOLDFAST, "mount", c.data, point / "no", "--check", check=False).stderr
    assert not os.path.ismount(point)


def test_a_piped_backup_is_held_and_its_restore_names_what_is_lost(c):
    for name in ("kept", "edited"):
        Path(c.path(name)).write_text("old")
    run(HOLDFAST, "admin", "sync", c.mnt)
    backup = Path(c.work, "piped.meta")
    command = [HOLDFAST, "admin", "meta", "backup", "-", "--data", c.data]
    backup.write_bytes(subprocess.run(command, capture_output=True, check=True, cwd=c.work, timeout=60).stdout)
    assert not Path(c.work, "-").exists()
    meta(c, "backup", f"{c.work}/named.meta")
    holds = json.loads(meta(c, "holds", "--json").stdout)
    assert [hold["file"].split(":")[1] for hold in holds if hold["complete"]] == ["(standard output)", f"{c.work}/named.meta"]
    assert f"{c.work}/named.meta" in meta(c, "holds").stdout

    os.mkdir(c.path("docs"))
    for name in ("edited", "docs/report"):
        Path(c.path(name)).write_text("new")
    run(HOLDFAST, "admin", "sync", c.mnt)
    run(HOLDFAST, "fs", "create", "later", "--data", c.data)
    running = meta(c, "restore", backup, "--dry-run").stdout
    c.stop()
    database = Path(c.data, "meta/state.redb").read_bytes()
    stopped = meta(c, "restore", backup, "--dry-run").stdout
    assert Path(c.data, "meta/state.redb").read_bytes() == database
    for report in (running, stopped):
        assert "lost by the restore: 1 new bucket, 1 new file and the changes to 1 file" in report, report
        assert all(line in report for line in ("bucket later: the whole", "new      home:/docs/report", "changed  home:/edited")), report
        assert "home:/kept" not in report


def test_a_data_directory_of_another_user_is_refused_with_the_remedy(work):
    os.chmod(work, 0o755)
    os.mkdir(f"{work}/data", 0o755)
    # The binary is run through a descriptor because the user may not have access to its directory.
    with open(HOLDFAST, "rb") as binary:
        refused = subprocess.run([f"/proc/self/fd/{binary.fileno()}", "up", f"{work}/data"], user=7400, group=7400, extra_groups=[],
                                 pass_fds=[binary.fileno()], capture_output=True, text=True, timeout=60, check=False)
    assert refused.returncode == 1 and "runs as user 7400" in refused.stderr and f"chown -R 7400:7400 {work}/data" in refused.stderr


def test_status_warns_of_a_switch_that_loses_data(work):
    c = Cluster(work, osds=1, mount=False, s3=False, env={"HOLDFAST_UNSAFE_SKIP_FLUSH": "1"})
    try:
        assert [(found["code"], found["severity"]) for found in c.start().status()["conditions"]] == [("TestSwitch", "warning")]
    finally:
        c.destroy()


def test_the_synopsis_of_a_man_page_names_the_values(work):
    run(HOLDFAST, "generate", "man", work)
    synopsis = Path(work, "holdfast-up.1").read_text().split(".SH SYNOPSIS\n")[1].splitlines()[0]
    assert r"[\fB\-\-code\fR\ \fIK+M\fR]" in synopsis and r"[\fB\-\-check\fR]" in synopsis
