"""The commands that form and manage a networked cluster, and their refusals."""
import json
import os
import shutil
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from botocore.exceptions import BotoCoreError, ClientError

from cluster import HOLDFAST, Cluster, delete_folder, run, wait_for
from support.loopback import Site, address, cli, start_together, status_when, voters
from support.releases import interface
from support.releases.fixtures import SEPARATE, migrated

BODY = bytes(range(256)) * 1200


@pytest.fixture
def site(work):
    with Site(work) as site:
        yield site


def put(node, key="kept"):
    node.s3().put_object(Bucket="home", Key=key, Body=BODY)


def get(node, key="kept"):
    return node.s3().get_object(Bucket="home", Key=key)["Body"].read()


def osd_states(status):
    return {osd["id"]: osd["state"] for osd in status["osds"]}


def is_whole(status):
    return status["health"] == "ok" and set(osd_states(status).values()) == {"up"}


@pytest.mark.parametrize("flags,message", [
    ("--listen 0", "--init to found"),
    ("--listen 0.0.0.0:7400 --init", "--advertise"),
    ("--listen 0 --init --roles osd", "meta role"),
    ("--listen 0 --init --roles meta --osds 2", "without the osd role"),
    ("--listen 0 --join NODE", "needs --token-file"),
    ("--listen 0 --join NODE --token-file missing", "cannot read the token file"),
    ("--listen 0 --join NODE --token-file /dev/null", "the token is empty"),
])
def test_a_refused_first_startup_writes_nothing(site, flags, message):
    node = site.process("a", "up", "data", *flags.replace("NODE", address("b")).split())
    assert message in node.refusal()
    assert os.listdir(node.work) == []


def test_refused_joins_leave_nothing_behind(site):
    a, other = site.node("a", "--init").start(), site.node("o", "--init").start()
    expired, revoked = site.token(a, "--expires", "1ms"), site.token(a, "--name", "007")
    [listed] = [token for token in json.loads(cli(a, "cluster", "token", "--list", "--json").stdout) if token["name"] == "007"]
    cli(a, "cluster", "token", "--revoke", listed["id"])
    for token, message in [(expired, "expired"), (revoked, "revoked"), (site.token(a, "--client"), "a client token cannot join"),
                           (site.token(other), "cluster"), (expired.read_text().strip(), "not the token itself")]:
        b = site.joiner("b", token)
        refusal = b.refusal()
        assert message in refusal.replace("cannot join the cluster", "") and "holdfast-node-" not in refusal
        assert os.listdir(b.work) == []
    assert "a node token cannot mount" in site.mount("x", "a", "home", expired).refusal()
    assert len(status_when(a)["nodes"]) == 1


@pytest.mark.full
def test_a_single_process_grows_and_then_needs_its_flags(site):
    single = site.process("a", "up", "data", "--osds", 2, "--s3", 0).start()
    put(single)
    released = set(interface.json_fields("$", single.status()))
    assert "--listen" in cli(single, "cluster", "token", check=False).stderr
    single.stop()
    assert "only empty directories can join" in site.joiner("a", "unread").refusal()
    assert "not a node" in cli(single, "cluster", "recover", "--yes", check=False).stderr
    a = site.node("a").start()
    gateway = site.joiner("g", site.token(a), "--roles", "gateway").start()
    assert get(gateway) == BODY and gateway.keys == a.keys
    assert not list(Path(gateway.data).glob("osd.*")) and not Path(gateway.data, "meta").exists()
    # A gateway has no log, and a cluster may have no conditions, so those lists can be empty.
    fields = {field for field in released if field.count(" ") == 1 and not field.endswith("[]")}
    fields = {field for field in fields if ".log[]" not in field and ".conditions[]" not in field}
    assert fields <= set(interface.json_fields("$", status_when(gateway, lambda status: status["sessions"])))
    assert "osd role" in cli(gateway, "admin", "osd", "add", site.work / "disk", check=False).stderr

    a.stop()
    assert "start it with --listen" in single.refusal()
    assert "--roles meta,osd" in site.node("a", "--roles", "osd").refusal()
    dump = run(HOLDFAST, "dump", a.data).stdout
    assert "node-identity" in dump and a.keys[1] not in dump

    former, credentials = gateway.s3(), Path(a.data, "credentials")
    credentials.write_text(credentials.read_text().replace(a.keys[1], "a-new-secret-key"))
    a.start()

    def former_key_is_refused():
        try:
            former.list_buckets()
        except (BotoCoreError, ClientError) as error:
            return "SignatureDoesNotMatch" in str(error)
        return False

    wait_for("the gateway to change its keys", former_key_is_refused)
    assert gateway.keys[1] == "a-new-secret-key" and get(gateway) == BODY

    assert "has left the cluster" in cli(gateway, "cluster", "remove", "g").stdout
    assert gateway.process.wait(90) == 0
    assert "was removed" in gateway.refusal()


@pytest.mark.full
def test_admin_commands_and_disk_changes_on_a_node_that_does_not_lead(site):
    a = site.node("a", "--init", "--osds", 2).start()
    b = site.joiner("b", site.token(a), "--roles", "osd").start()
    put(b)
    cli(b, "cluster", "set", "--code", "2+1", "--rebuild-after", "1h")
    assert status_when(b)["settings"] == {"code": "2+1", "rebuild_after_ms": 3_600_000}
    b.s3().create_bucket(Bucket="flat")
    cli(b, "fs", "create", "tree")
    assert {bucket["name"]: bucket["code"] for bucket in status_when(b)["buckets"]} == {"home": "1+2", "flat": "2+1", "tree": "2+1"}
    assert "needs 6 OSDs" in cli(b, "fs", "create", "wide", "--code", "4+2", check=False).stderr
    assert "meta role" in cli(b, "cluster", "voters", 3, check=False).stderr
    assert "sound" in cli(b, "admin", "meta", "check").stdout
    assert "already at format level" in cli(b, "admin", "upgrade").stdout
    assert "deep scrub" in cli(b, "admin", "scrub", "--deep").stdout
    cli(b, "admin", "meta", "backup", site.work / "backup")
    assert b.keys[1].encode() not in (site.work / "backup").read_bytes()
    assert "tree" in run(HOLDFAST, "dump", site.work / "backup").stdout

    status_when(a, is_whole)
    delete_folder(f"{b.data}/osd.2")
    status_when(a, lambda status: osd_states(status)["osd.2"] == "failed")
    assert "on the host b" in cli(a, "admin", "osd", "replace", 2, site.work / "disk", check=False).stderr
    cli(a, "admin", "osd", "replace", 2)
    assert "osd.3 is in service" in cli(b, "admin", "osd", "add", site.work / "disk").stdout
    cli(b, "admin", "osd", "drain", 0)
    status_when(b, lambda status: osd_states(status)["osd.0"] == "drained")
    cli(b, "admin", "osd", "remove", 0)
    wait_for("a to drop osd.0", lambda: len(json.loads(Path(a.data, "holdfast.json").read_text())["osds"]) == 1)
    assert list(osd_states(status_when(b.restart(), is_whole))) == ["osd.1", "osd.2", "osd.3"]
    assert get(b) == BODY
    cli(b, "admin", "unreadable")


@pytest.mark.full
def test_nodes_stop_without_a_quorum_and_restart_in_any_order(site):
    a, b, c = site.three_voters()
    put(b)
    status_when(c, lambda status: status["tolerance"]["metadata"]["disks"] == 1)
    for token in site.work.glob("*.token"):
        token.unlink()
    a.stop()
    b.stop()
    wait_for("c to notice", lambda: c.get("/readyz")[0] == 503)
    c.stop()
    with ThreadPoolExecutor() as pool:
        c.forget_output()
        starting = pool.submit(c.start, 180)
        wait_for("c to answer", lambda: "metrics: " in c.output and cli(c, "status", check=False).returncode == 0)
        status = c.status()
        assert (status["health"], status["leader"], status["pid"]) == ("failed", None, c.process.pid)
        assert (c.get("/healthz")[0], c.get("/readyz")[0]) == (200, 503) and "ready" not in c.lines
        start_together(b, a)
        starting.result()
    assert get(c) == BODY and voters(status_when(a)) == ["a", "b", "c"]
    wait_for("c to be ready", lambda: c.get("/readyz")[0] == 200)
    assert "holdfast_cluster_voters 3" in c.get("/metrics")[1]


@pytest.mark.root
@pytest.mark.full
def test_a_remote_mount_skips_a_dead_address_and_ends_with_its_token(site):
    a = site.node("a", "--init").start()
    token = site.token(a, "--client")
    assert "no bucket missing" in site.mount("x", "a", "missing", token).refusal()
    x = site.mount("x", "za", "home", token).start()
    Path(x.path("kept")).write_bytes(BODY)
    x.sync()
    assert f"holdfast_vfs_written_bytes_total {len(BODY)}" in x.get("/metrics")[1]
    assert "cannot administer" in run(HOLDFAST, "cluster", "token", x.mnt, check=False).stderr
    assert Path(x.restart().path("kept")).read_bytes() == get(a) == BODY
    cli(a, "cluster", "token", "--revoke", 1)
    assert x.process.wait(90) == 1 and x.mnt not in Path("/proc/self/mounts").read_text()
    assert "revoked" in x.refusal()


@pytest.mark.full
@pytest.mark.root
def test_a_mount_with_unwritten_data_stops_without_a_cluster(site):
    a = site.node("a", "--init", "--lease", "10m").start()
    x = site.mount("x", "a", "home", site.token(a, "--client")).start()
    fd = os.open(x.path("dirty"), os.O_CREAT | os.O_WRONLY)
    os.write(fd, b"first")
    a.kill()
    os.write(fd, BODY)
    x.process.terminate()
    assert x.process.wait(110) == 1 and x.mnt not in Path("/proc/self/mounts").read_text()
    wait_for("the message", lambda: "may be lost" in x.output)
    with pytest.raises(OSError):
        os.close(fd)


@pytest.mark.root
@pytest.mark.parametrize("name", ["mirrored", "killed", "devices"])
@pytest.mark.full
def test_a_released_cluster_grows_to_three_hosts(work, name):
    with migrated(work, name) as a, Site(work) as site:
        site.adopt(a).start().stop()
        a.options += ["--host", "a", "--listen", address("a"), "--lease", "60s"]
        _, b, _ = site.grow(a.start())
        status_when(b, lambda status: is_whole(status) and status["tolerance"]["data"]["hosts"] == 1 and len(voters(status)) == 3)
        x = site.mount("x", "abc", "home", site.token(b, "--client"))
        a.stop()
        x.start()
        x.data, x.endpoint = b.data, b.endpoint
        a.dataset.verify(x)
        x.stop()
        assert voters(status_when(a.start(), is_whole)) == ["a", "b", "c"]


@pytest.mark.full
def test_mirrored_metadata_keeps_its_tolerance_until_the_operator_agrees(site):
    flags = ["--init", "--host", "a", "--listen", address("a")]
    a = site.adopt(Cluster(site.work, dirs=[site.work / f"disk{n}" for n in range(7)], mount=False, options=flags, env=SEPARATE)).start()
    _, b, _ = site.grow(a)
    put(b)
    cli(b, "admin", "meta", "snapshot")
    a.stop()
    shutil.rmtree(a.data)
    assert "rebuilt: " in a.start().output and get(b) == BODY
    assert voters(status_when(b, lambda status: status["tolerance"]["metadata"] == {"hosts": 0, "disks": 2})) == ["a"]
    asked = cli(b, "cluster", "voters", 3, check=False)
    assert asked.returncode == 1 and "from 2 to 1" in asked.stdout
    cli(b, "cluster", "voters", 3, "--yes")
    assert voters(status_when(b)) == ["a", "b", "c"]


@pytest.mark.full
@pytest.mark.parametrize("way", ["recover", "restore"])
def test_a_survivor_continues_after_the_majority_is_lost(site, way):
    a, b, c = site.three_voters()
    cli(c, "fs", "create", "copies", "--code", "1+2")
    c.s3().put_object(Bucket="copies", Key="kept", Body=BODY)
    status_when(c, is_whole)
    cli(c, "admin", "meta", "backup", site.work / "backup")
    command = ["cluster", "recover"] if way == "recover" else ["admin", "meta", "restore", site.work / "backup"]
    assert "stop it first" in cli(c, *command, check=False).stderr
    a.kill()
    # This change needs c's vote, so c has everything before it.
    cli(c, "fs", "create", "last")
    b.kill()
    c.stop()
    asked = cli(c, *command, check=False)
    assert asked.returncode == 1 and "lost" in asked.stdout and "--yes" in asked.stderr
    cli(c, *command, "--yes")
    status_when(c.start(), lambda status: voters(status) == ["c"])
    assert c.s3().get_object(Bucket="copies", Key="kept")["Body"].read() == BODY
    assert "confirmed" in cli(c, "admin", "meta", "confirm").stdout


@pytest.mark.full
def test_a_join_that_failed_after_its_admission_is_repeated(site):
    a = site.node("a", "--init").start()
    b = site.joiner("b", site.token(a))
    # The file size limit kills the process while it formats.
    assert run("prlimit", "--fsize=8192", "--core=0", *b.command(), check=False).returncode != 0
    assert [node["state"] for node in status_when(a)["nodes"] if node["host"] == "b"] == ["joining"]
    assert "half formatted" in b.refusal()
    shutil.rmtree(b.data)
    status = status_when(b.start(), is_whole)
    assert [node["host"] for node in status["nodes"]] == [osd["host"] for osd in status["osds"]] == ["a", "b"]


@pytest.mark.full
def test_a_node_moves_loses_its_map_and_takes_over_from_a_backup(site):
    a = site.node("a", "--init", "--osds", 2).start()
    b = site.joiner("b", site.token(a)).start()
    put(b)
    b.stop()
    Path(b.data, "cluster.map").write_text("damaged")
    moved = site.process("b", "up", "data", "--listen", address("m"), "--advertise", address("m"), "--s3", 0)
    assert "start once with --join" in moved.refusal()
    moved.args += ["--join", address("a")]
    status = status_when(moved.start(), lambda status: is_whole(status) and status["tolerance"]["data"]["hosts"] == 1)
    assert [(node["host"], node["address"]) for node in status["nodes"]] == [("a", address("a")), ("b", address("m"))]
    cli(a, "admin", "meta", "backup", site.work / "backup")
    moved.stop()
    a.kill()
    assert "no copy of the metadata" in cli(moved, "cluster", "recover", "--yes", check=False).stderr
    cli(moved, "admin", "meta", "restore", site.work / "backup", "--yes")
    assert get(moved.start()) == BODY
