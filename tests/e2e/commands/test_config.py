"""`--config`, `--metrics` and the OSD count, on a single process."""
import os
import re
from pathlib import Path

import pytest

from cluster import HOLDFAST, REPO, Cluster, run
from support.loopback import SUBNET, Site, cli


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_the_command_line_overrides_the_file(work, encoding):
    text = 'dirs = "a/data"\r\nosds = 3 # three\r\ncode = "2+1"\r\nMemory = "2GB"\r\ns3 = 0\r\naccept_stale = false\r\n'
    Path(work, "up.toml").write_bytes(text.encode(encoding))
    with Site(work) as site:
        status = site.process("a", "up", "--memory", "128M", "--config", "../up.toml").start().status()
        assert (len(status["osds"]), status["code"], status["memory_bytes"]) == (3, "2+1", 128 << 20) and status["address"]


@pytest.mark.parametrize("text,message", [
    ("osds = 2\ncode = 4+2", "line 2"),
    ("", "the file is empty"),
    ("osds =\u00a02", "non-breaking"),
    ("lisen = 7400", "unknown setting 'lisen'"),
    ("[node]\nosds = 2", "no sections"),
    ("memory = '1M'", "at least 64M"),
    ("osds = [1, 2]", "one value"),
    ("init = 'maybe'", "true or false"),
    ("roles = ['meta', 'disk']", "the roles are"),
    ("host = 1.10", "in quotes"),
    ("mount = '~/mnt'", "in full"),
    ("token_file = 'a'\ntoken-file = 'b'", "set twice"),
    ("holdfast-node-SECRET", "line 1"),
])
def test_a_mistake_in_the_file_is_a_usage_error(work, text, message):
    Path(work, "up.toml").write_text(text)
    result = run(HOLDFAST, "up", "data", "--config", "up.toml", cwd=work, check=False)
    assert result.returncode == 2 and "up.toml" in result.stderr and message in result.stderr and "SECRET" not in result.stderr
    assert os.listdir(work) == ["up.toml"]


@pytest.mark.root
@pytest.mark.full
def test_the_packaged_examples_start_a_node_and_a_mount(work):
    for name in ["node.toml", "mount.toml"]:
        text = (REPO / "packaging" / name).read_text().replace("10.0.0.", SUBNET).replace("#init", "init")
        Path(work, name).write_text(re.sub(r":9\d00", ":0", text).replace("/var/lib/holdfast", "a/data").replace("/srv/shared", "x/mnt"))
    with Site(work) as site:
        a = site.process("a", "up", "--config", "../node.toml").start()
        cli(a, "fs", "create", "shared")
        site.token(a, "--client").rename(f"{work}/client.token")
        assert os.path.ismount(site.process("x", "mount", "--config=../mount.toml", mount=True).start().mnt)


def test_the_http_endpoints_of_a_single_process(work):
    with Site(work) as site:
        single = site.process("a", "up", "data", "--osds", 2, "--metrics", 0).start()
        assert [single.get(path)[0] for path in ["/healthz", "/readyz", "/other"]] == [200, 200, 404]
        text = single.get("/metrics")[1]
        families = re.findall(r"^# TYPE (\S+)", text, re.M)
        assert len(families) == len(set(families)) and text.endswith("\n# EOF\n")
        assert 'holdfast_osd_up{osd="0"} 1\nholdfast_osd_up{osd="1"} 1\n' in text


@pytest.mark.full
def test_more_than_64_osds(work):
    with Site(work) as site:
        single = site.process("a", "up", "data", "--osds", 70, "--capacity", "2G", "--s3", 0).start(180)
        assert "osd.70" in cli(single, "admin", "osd", "add", single.data).stdout
        body = os.urandom(2 << 20)
        for key in "abcd":
            single.s3().put_object(Bucket="home", Key=key, Body=body)
        assert any(osd["live"] for osd in single.restart().status()["osds"][64:])
        assert all(single.s3().get_object(Bucket="home", Key=key)["Body"].read() == body for key in "abcd")


@pytest.mark.parametrize("where", ["file", "argument"])
@pytest.mark.parametrize("dirs", ["disk{1..6}/hf", "disk{1...6}/hf", "disk{a,b}", "disk*/hf", "disk[1-6]", "d1,d2", "d1, d2", "./d1 ./d2"])
def test_a_new_cluster_refuses_a_pattern_or_a_list_as_its_directory(work, where, dirs):
    Path(work, "up.toml").write_text(f'dirs = ["{dirs}"]')
    result = run(HOLDFAST, "up", *(["--config", "up.toml"] if where == "file" else [dirs]), cwd=work, check=False, timeout=30)
    assert result.returncode == 1 and "write each directory in full" in result.stderr
    assert os.listdir(work) == ["up.toml"]


def test_formation_prints_the_layout_and_a_cluster_keeps_any_directory_name(work):
    c = Cluster(work, osds=3, code="2+1", mount=False, s3=False)
    try:
        assert f"layout: 3 OSDs with code 2+1 in {c.data}" in c.start().lines
        refused = run(HOLDFAST, "admin", "osd", "add", f"{work}/new{{1..2}}", "--data", c.data, check=False)
        assert "write each directory in full" in refused.stderr
        c.stop()
        os.rename(c.data, f"{work}/disk{{1..6}}")
        c = Cluster(work, dirs=[f"{work}/disk{{1..6}}"], osds=3, mount=False, s3=False)
        assert c.start().responsive_status()["health"] == "ok" and "layout:" not in c.output
    finally:
        c.destroy()
