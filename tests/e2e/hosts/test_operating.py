"""What a cluster does without the operator's help: default codes, recovery, new addresses, and true reports of space and repair."""
import os
import shutil
import tomllib
from pathlib import Path

import pytest
from botocore.exceptions import ClientError

from cluster import REPO, Cluster, wait_for
from support.loopback import Site, address, cli, start_together, status_when, voters
from support.releases.fixtures import SEPARATE
from support.servers.etcd_servers import PREFIX, Etcd, Site as Servers

BODY = bytes(range(256)) * 1200
MIB = 1 << 20


@pytest.fixture
def site(work):
    with Site(work) as site:
        yield site


def put(node, key="kept", bucket="home", body=BODY):
    node.s3().put_object(Bucket=bucket, Key=key, Body=body)


def get(node, key="kept", bucket="home"):
    return node.s3().get_object(Bucket=bucket, Key=key)["Body"].read()


def codes(status):
    return {"default": status["code"]} | {bucket["name"]: bucket["code"] for bucket in status["buckets"]}


def is_healthy(status):
    return status["health"] == "ok"


def addresses(status):
    return {node["host"]: node["address"] for node in status["nodes"] if node["state"] == "up"}


def moved(site, host, to, *flags):
    return site.process(host, "up", "data", "--listen", address(to), "--s3", 0, *flags)


def packaged_node(site, host, *settings):
    """A node with the packaged configuration, at addresses and paths of the test."""
    [packaged] = REPO.glob("packaging/**/node.toml")
    assert set(tomllib.loads(packaged.read_text())) == {"dirs", "listen", "s3", "metrics"}
    node = site.process(host, "up", "--config", "node.toml")
    lines = ['dirs = ["data"]', f'listen = "{address(host)}"', 's3 = "127.0.0.1:0"', f'host = "{host}"', *settings]
    Path(node.work, "node.toml").write_text("\n".join(lines))
    return node


def test_a_code_that_nobody_chose_follows_the_hosts(site):
    a = packaged_node(site, "a", "init = true").start()
    assert codes(status_when(a)) == {"default": "1+0", "home": "1+0"}
    join = [f'join = ["{address("a")}"]', f'token-file = "{site.token(a)}"']
    b, c = (packaged_node(site, host, *join).start() for host in "bc")
    created = cli(c, "fs", "create", "team")
    assert codes(status_when(a)) == {"default": "1+2", "home": "1+2", "team": "1+2"}
    assert (created.stdout, created.stderr) == ("created the bucket team with the code 1+2\n", "")
    b.s3().create_bucket(Bucket="flat")
    for bucket in ("home", "team", "flat"):
        put(a, bucket=bucket)
    assert status_when(a, lambda status: is_healthy(status) and len(voters(status)) == 3)["warnings"] == []
    a.stop()
    assert [get(b, bucket=bucket) for bucket in ("home", "team", "flat")] == [BODY] * 3
    assert status_when(b, lambda status: "a" not in addresses(status))["code"] == "1+2", "an outage is no change of the layout"


def test_a_home_that_was_used_before_the_hosts_joined_gets_the_default_code(site):
    a = site.node("a", "--init").start()
    put(a)
    _, b, _ = site.grow(a)

    status = status_when(b, lambda status: codes(status)["home"] == "1+2" and is_healthy(status) and len(voters(status)) == 3)
    assert status["warnings"] == [] and status["tolerance"]["data"]["hosts"] == 2
    a.kill()
    assert get(b) == BODY


def test_chosen_codes_stay_and_status_warns(site):
    a = site.node("a", "--init").start()
    put(a)
    cli(a, "bucket", "set", "home", "--code", "1+0")
    cli(a, "cluster", "set", "--code", "1+0")
    assert status_when(a)["warnings"] == []
    b = site.joiner("b", site.token(a)).start()
    weak = "the code 1+0 does not survive the loss of a host, but 1+1 would"
    assert cli(b, "fs", "create", "team").stderr == f"warning: {weak}\n"
    status = status_when(b)
    assert codes(status) == {"default": "1+0", "home": "1+0", "team": "1+0"}
    assert status["warnings"][0] == f"buckets home, team: {weak}" and "cluster set --code" in status["warnings"][1]
    a.s3().delete_object(Bucket="home", Key="kept")
    assert codes(status_when(b)) == {"default": "1+0", "home": "1+0", "team": "1+0"}

    founder = site.node("f", "--init", "--code", "1+0").start()
    site.node("g", "--join", address("f"), "--token-file", site.token(founder)).start()
    assert codes(status_when(founder)) == {"default": "1+0", "home": "1+0"}


def test_a_single_process_warns_of_a_bucket_that_no_disk_may_fail_under(site):
    c = site.adopt(Cluster(site.work, dirs=[site.work / f"disk{n}" for n in range(3)], mount=False, env=SEPARATE)).start()
    assert "with the code 2+0" in cli(c, "fs", "create", "scratch", "--code", "2+0").stdout
    assert c.status()["warnings"] == ["bucket scratch: the code 2+0 does not survive the loss of a disk, but 1+2 would"]
    assert "`holdfast bucket set scratch --code 1+2`" in str(c.status()["conditions"])


@pytest.mark.root
@pytest.mark.full
def test_a_mounted_home_gets_the_new_code_and_the_hosts_can_leave_again(site):
    a = site.node("a", "--init").start()
    x = site.mount("x", "a", "home", site.token(a, "--client")).start()
    site.grow(a)
    d = site.joiner("d", site.token(a)).start()
    assert codes(status_when(a)) == {"default": "2+2", "home": "2+2"}
    cli(a, "cluster", "remove", "d")
    assert d.process.wait(90) == 0
    status = status_when(a, lambda status: codes(status) == {"default": "1+2", "home": "1+2"})

    def size():
        space = os.statvfs(x.mnt)
        return space.f_blocks * space.f_frsize

    wait_for("the mount to count in the new code", lambda: size() < 1.2 * status["space"]["usable_total"])
    with open(x.path("kept"), "wb", buffering=0) as file:
        file.write(BODY)
        os.fsync(file.fileno())
    status = status_when(a, lambda status: is_healthy(status) and all(osd["live"] >= len(BODY) for osd in status["osds"]))
    assert status["repair"]["reencoded_stripes"] == 0


@pytest.mark.full
@pytest.mark.parametrize("way", ["restore", "recover"])
def test_a_recovered_cluster_returns_to_three_voters(site, way):
    a, b, c = nodes = site.three_voters()
    put(a)
    status_when(c, is_healthy)
    cli(c, "admin", "meta", "backup", site.work / "backup")
    c.stop()
    put(a, "newer")
    a.stop()
    b.stop()
    cli(c, *(["cluster", "recover"] if way == "recover" else ["admin", "meta", "restore", site.work / "backup"]), "--yes")
    c.start()
    start_together(a, b)
    pids = [node.process.pid for node in nodes]
    status_when(c, lambda status: voters(status) == ["a", "b", "c"] and is_healthy(status))
    assert [node.status()["pid"] for node in nodes] == pids and all(node.lines.count("ready") == 1 for node in nodes)
    assert all(list(Path(node.data, "meta").glob("state.redb.before.*")) for node in (a, b))

    # The next leader also keeps the shards of "newer" until the confirmation.
    c.stop()
    status = status_when(a, lambda status: status["leader"] != 3 and status["reconcile"]["unconfirmed"] > 0)
    assert any("meta confirm" in reason for reason in status["reasons"])
    assert get(b) == BODY
    put(b, "after")
    c.start()
    assert "confirmed" in cli(c, "admin", "meta", "confirm").stdout
    for node in nodes:
        assert status_when(node, is_healthy)["reasons"] == []
    cli(a, "admin", "meta", "check")
    for node in nodes:
        node.stop()
    start_together(*nodes)
    assert get(c, "after") == BODY and status_when(c, is_healthy)["reasons"] == []


@pytest.mark.full
@pytest.mark.root
def test_the_only_voter_moves_and_nodes_and_mounts_follow(site):
    a = site.node("a", "--init").start()
    b = site.joiner("b", site.token(a), "--roles", "osd").start()
    x = site.mount("x", "a", "home", site.token(a, "--client")).start()
    put(b)
    a.stop()
    status = wait_for("b to miss the leader", lambda: (status := b.status())["leader"] is None and status)
    a = moved(site, "a", "m").start()
    status_when(a, lambda status: is_healthy(status) and addresses(status) == {"a": address("m"), "b": address("b")})
    assert get(b) == BODY and "--join" in status["reasons"][0]
    wait_for("the mount to reconnect", lambda: x.get("/readyz")[0] == 200)


@pytest.mark.full
@pytest.mark.parametrize("joins", [{"a": "mno", "b": "mno", "c": "mno"}, {"b": "m", "c": "m"}, {"a": "no"}], ids=["all", "one", "from-one"])
def test_three_voters_move_at_once(site, joins):
    nodes = site.three_voters()
    put(nodes[0])
    for node in nodes:
        node.stop()
    places = {"a": "m", "b": "n", "c": "o"}
    flags = {host: ["--join", ",".join(map(address, seeds))] for host, seeds in joins.items()}
    nodes = [moved(site, host, to, *flags.get(host, [])) for host, to in places.items()]
    start_together(*nodes)
    status_when(nodes[2], lambda status: is_healthy(status) and addresses(status) == {host: address(to) for host, to in places.items()})
    for node in nodes:
        node.stop()
    nodes = [moved(site, host, places[host]) for host in "bc"]
    start_together(*nodes)
    assert get(nodes[0]) == BODY


@pytest.mark.full
@pytest.mark.root
def test_nodes_on_etcd_move_at_once(site):
    servers = site.enter_context(Servers(site.work))
    etcd = ["--etcd", Etcd(servers).start().endpoints + PREFIX]
    a = site.node("a", "--init", *etcd).start()
    b = site.joiner("b", site.token(a), *etcd).start()
    assert codes(status_when(a)) == {"default": "1+1", "home": "1+1"}
    put(b)
    b.stop()
    a.stop()
    a, b = moved(site, "a", "m", *etcd), moved(site, "b", "n", *etcd)
    start_together(a, b)
    status_when(b, lambda status: is_healthy(status) and addresses(status) == {"a": address("m"), "b": address("n")})
    assert get(b) == BODY


@pytest.mark.full
def test_a_node_that_booted_without_its_disk_gets_its_vote_back(site):
    def voter_ids(status):
        return [node["id"] for node in status["nodes"] if node["voter"]]

    a, b, c = site.three_voters()
    put(a)
    c.stop()
    disk = Path(c.data).rename(site.work / "disk")
    c.start()
    status_when(a, lambda status: voter_ids(status) == [1, 2, 4] and is_healthy(status))
    put(a, "meanwhile")
    c.stop()
    shutil.rmtree(c.data)
    disk.rename(c.data)
    c.start()
    status = status_when(a, lambda status: voter_ids(status) == [1, 2, 3] and is_healthy(status))
    assert status["tolerance"]["data"]["hosts"] == status["tolerance"]["metadata"]["hosts"] == 1
    a.stop()
    put(b, "after")
    assert [get(c, key) for key in ("kept", "meanwhile", "after")] == [BODY] * 3


@pytest.mark.full
def test_status_names_a_full_host_and_tells_which_writes_are_refused(site):
    a = site.node("a", "--init", "--osds", 2, "--capacity", "2G").start()
    token = site.token(a)
    b, _ = (site.joiner(host, token, "--osds", 2, "--capacity", size).start() for host, size in [("b", "2G"), ("c", "160M")])
    cli(a, "cluster", "set", "--code", "4+2")
    cli(a, "fs", "create", "wide")
    body = os.urandom(8 * MIB)
    for count in range(100):
        put(a, f"fill-{count}", "wide", body)
        if status_when(a)["space"]["usable_free"] < 4 * MIB:
            break
    status = status_when(b, lambda status: status["space"]["usable_free"] < 4 * MIB)
    put(b, "narrow", "wide", body)
    assert status["space"]["state"] == "nearly_full" and not any("refuse" in warning for warning in status["warnings"])
    assert "4+2 are written in the narrower code 2+2" in status["warnings"][0]
    status_when(b, lambda status: "no free space on host c (osd.4, osd.5)" in status["warnings"])

    cli(a, "fs", "create", "safest", "--code", "1+4")
    assert "full: buckets with the code 1+4 refuse writes; reads and deletes continue" in status_when(b)["warnings"]
    with pytest.raises(ClientError, match="InsufficientStorage|507"):
        put(a, "refused", "safest", body)


def waiting_stripes(node):
    repair = node.status()["repair"]
    return repair["state"] == "waiting" and (repair["waiting"], node.metrics()["holdfast_repair_waiting_stripes"])


def test_stripes_wait_when_one_of_exactly_k_plus_m_osds_is_lost(site):
    c = site.adopt(Cluster(site.work, osds=3, code="2+1", mount=False)).start()
    for count in range(5):
        put(c, f"kept-{count}", body=BODY * 5)
    c.stop()
    shutil.rmtree(Path(c.data, "osd.1"))
    c.start()
    wait_for("five waiting stripes", lambda: waiting_stripes(c) == (5, 5))
    assert "5 wait for an OSD" in cli(c, "status").stdout
    cli(c, "admin", "osd", "replace", 1)
    wait_for("the repair", lambda: c.status()["repair"]["state"] == "idle")
    assert c.metrics()["holdfast_repair_waiting_stripes"] == 0


@pytest.mark.full
def test_stripes_wait_while_one_of_exactly_k_plus_m_hosts_is_down(site):
    a = site.node("a", "--init").start()
    _, _, c = site.grow(a, "--roles", "osd")
    cli(a, "fs", "create", "tight", "--code", "2+1")
    for count in range(5):
        put(a, f"kept-{count}", "tight", BODY * 5)
    c.kill()
    wait_for("five waiting stripes", lambda: waiting_stripes(a) == (5, 5))
    c.start()
    status_when(a, lambda status: is_healthy(status) and status["repair"]["waiting"] == 0)
