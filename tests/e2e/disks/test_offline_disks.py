"""`holdfast disk offline` and `holdfast disk online`."""
import contextlib
import fcntl
import os
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from cluster import HOLDFAST, Cluster, copy_sparse, filesystem, run, wait_for
from support.disks.hosts import Hosts, answer
from support.disks.loop_devices import Loops
from support.loopback import address, cli, status_when
from support.servers import etcd_servers
from support.tiers import full, serial_devices

BODY = os.urandom(1 << 20)
SEPARATE = {"HOLDFAST_TEST_FOLDERS_ARE_DEVICES": "1"}

site = etcd_servers.site


@pytest.fixture
def stack(work):
    with contextlib.ExitStack() as stack:
        yield stack


def started(stack, cluster):
    stack.callback(cluster.destroy)
    stack.callback(lambda: print(cluster.output))
    return cluster.start()


def refusal(node, *args):
    result = cli(node, "disk", *args, check=False)
    assert result.returncode != 0, result
    return result.stderr


def states(node):
    return [osd["state"] for osd in node.status()["osds"]]


def await_health(node):
    wait_for("full redundancy", lambda: (status := node.status())["health"] == "ok" and status["repair"]["state"] == "idle", 120)


def put(node, keys, bucket="home"):
    s3 = node.s3()
    for key in keys:
        s3.put_object(Bucket=bucket, Key=str(key), Body=BODY)


def assert_readable(node, keys, bucket="home"):
    cli(node, "admin", "drop-caches")
    s3 = node.s3()
    assert all(s3.get_object(Bucket=bucket, Key=str(key))["Body"].read() == BODY for key in keys)


@contextlib.contextmanager
def fio(directory):
    """Writes and verifies in rounds, of which none may fail. Yields a function that waits for a whole further round."""
    rounds, ended = [], []

    def work():
        while not ended:
            rounds.append(run("fio", "--name=load", f"--directory={directory}", "--size=4M", "--bs=256k", "--rw=randwrite", "--direct=1",
                              "--fsync=4", "--rate=16M", "--verify=crc32c", "--verify_state_save=0", stdin=subprocess.DEVNULL))

    def progress():
        goal = len(rounds) + 2
        wait_for("a round of fio", lambda: len(rounds) >= goal or job.done(), 120)

    with ThreadPoolExecutor(1) as pool:
        job = pool.submit(work)
        try:
            yield progress
        finally:
            ended.append(True)
        job.result()


def remount_under_load(node, osd, point, directory):
    with fio(directory) as progress:
        progress()
        cli(node, "disk", "offline", osd)
        run("umount", point)
        assert states(node)[osd] == "offline" and "mount its disk there" in refusal(node, "online", osd)
        progress()
        assert os.listdir(point) == []
        run("mount", "-o", "loop", f"{point}.image", point)
        cli(node, "disk", "online", f"osd.{osd}")
        progress()
    await_health(node)


@pytest.mark.root
@pytest.mark.parametrize("order", [[0], full([1, 0, 2])], ids=["first", "each"])
def test_disks_of_one_process_are_remounted_under_fio(work, stack, order):
    points = [stack.enter_context(filesystem(work, 400, f"disk{n}")) for n in range(3)]
    c = started(stack, Cluster(work, dirs=[f"{point}/data" for point in points], code="2+1"))
    put(c, range(2))
    for osd in order:
        remount_under_load(c, osd, points[osd], c.mnt)
        assert not c.status()["metadata"]["path"].startswith(points[osd])
    c.kill()
    assert_readable(c.start(), range(2))
    await_health(c)
    assert c.status()["warnings"] == [] and c.status()["tolerance"]["metadata"]["disks"] == 1


@pytest.mark.root
def test_the_connection_of_the_command_keeps_no_disk_busy(work, stack):
    point = stack.enter_context(filesystem(work, 400))
    c = started(stack, Cluster(work, dirs=[f"{point}/data", f"{work}/b", f"{work}/c"], code="2+1", mount=False, env=SEPARATE))

    # A full pipe holds the command at its last line, while it is still connected.
    reader, writer = os.pipe()
    os.write(writer, bytes(fcntl.fcntl(writer, fcntl.F_GETPIPE_SZ)))
    with subprocess.Popen([HOLDFAST, "disk", "offline", "0", "--data", c.data], stdout=writer) as command, open(reader, "rb") as output:
        os.close(writer)
        threads = Path(f"/proc/{command.pid}/task")
        wait_for("the reply", lambda: any("pipe" in channel.read_text() for channel in threads.glob("*/wchan")))
        run("umount", point)
        assert b"osd.0 is offline" in output.read()


@pytest.mark.root
@pytest.mark.full
@pytest.mark.parametrize("name, osd", [("a", 0), ("b", 2)])
def test_the_metadata_disk_of_a_voter_is_remounted_under_fio(work, name, osd):
    os.mkdir(f"{work}/{name}")
    with filesystem(f"{work}/{name}", 512, "1") as point, Hosts(work) as hosts:
        a, _, c = hosts.form()
        mount = hosts.mount("m", "abc", "shared", hosts.token(a, "--client")).start()
        remount_under_load(c, osd, point, mount.mnt)
        hosts.await_health()
        c.kill()
        hosts.assert_readable(a)


def test_an_osd_stays_offline_across_a_crash_and_gets_only_what_it_missed(work, stack):
    c = started(stack, Cluster(work, osds=3, code="2+1", mount=False))
    path = Path(c.data, "osd.1")
    put(c, range(6))
    copy_sparse(path, f"{work}/older")
    put(c, range(6, 12))
    assert "is still in use" in cli(c, "disk", "offline", 1, "--for", "2 hours").stdout
    assert "12 stripes would have too few shards" in refusal(c, "offline", 2)
    assert "at most 7 days" in refusal(c, "offline", 1, "--for", "8d")
    assert all("there is no osd.9" in refusal(c, verb, 9) for verb in ["offline", "online", "clear"])
    assert "online already" in cli(c, "disk", "online", 0).stdout
    put(c, range(12, 14))
    c.kill()
    assert states(c.start()) == ["up", "offline", "up"]
    assert "OsdOffline" in [found["code"] for found in c.status()["conditions"]]
    assert "its rebuild starts in" in cli(c, "disk", "list").stdout

    path.rename(f"{work}/newest")
    os.rename(f"{work}/older", path)
    assert all("stale" in refusal(c, "online", 1) for _ in range(10)) and states(c)[1] == "offline"
    path.rename(f"{work}/older")
    os.rename(f"{work}/newest", path)
    cli(c, "disk", "online", 1)
    await_health(c)
    wait_for("the two missed shards", lambda: 'holdfast_osd_puts_total{osd="1"} 2\n' in cli(c, "admin", "metrics").stdout)
    cli(c, "disk", "offline", 2)
    assert_readable(c, range(14))


@pytest.mark.full
def test_one_process_starts_without_an_offline_disk_and_rebuilds_when_the_time_is_over(work, stack):
    c = started(stack, Cluster(work, dirs=[f"{work}/{n}" for n in range(4)], code="2+1", mount=False, env=SEPARATE))
    put(c, range(12))
    cli(c, "disk", "offline", 0)
    c.kill()
    os.rename(c.dirs[0], f"{work}/away")
    c.data = c.dirs[1]
    assert states(c.start())[0] == "offline" and "too few shards" in refusal(c, "offline", 3)
    cli(c, "disk", "offline", 0, "--for", "1s")
    wait_for("the rebuild", lambda: c.status()["tolerance"]["data"]["disks"] == 1)
    assert "rebuild has begun" in refusal(c, "offline", 0)
    cli(c, "disk", "offline", 3)
    assert_readable(c, range(12))
    os.rename(f"{work}/away", c.dirs[0])
    cli(c, "disk", "online", 0)
    wait_for("the replacement of an offline OSD", lambda: cli(c, "disk", "replace", 3, "--yes", check=False).returncode == 0)
    await_health(c)
    assert states(c.restart()) == ["up"] * 4
    assert_readable(c, range(12))


@pytest.mark.full
def test_a_lost_database_is_rebuilt_with_the_shards_of_offline_disks(work, stack):
    c = started(stack, Cluster(work, dirs=[f"{work}/{n}" for n in range(6)], code="4+2", mount=False, env=SEPARATE))
    put(c, range(3))
    s3 = c.s3()
    # A small snapshot is stored as whole copies.
    for number in range(200):
        s3.put_object(Bucket="home", Key=f"many/{number}", Metadata={"a": os.urandom(900).hex()})
    cli(c, "meta", "snapshot")
    for osd in [1, 2]:
        cli(c, "disk", "offline", osd)
    c.stop()
    os.rename(c.dirs[0], f"{work}/away")
    c.data = c.dirs[5]
    assert states(c.start())[1:] == ["up"] * 5
    assert_readable(c, range(3))


@pytest.mark.full
def test_a_bucket_without_parity_and_an_only_database_keep_a_disk_online(work, stack):
    c = started(stack, Cluster(work, dirs=[f"{work}/{n}" for n in range(3)], code="2+1", mount=False))
    assert "no copy of its database on another disk" in refusal(c, "offline", 0)
    cli(c, "bucket", "create", "scratch", "--code", "3+0")
    assert "exceeds the parity of these buckets: scratch (3+0)" in refusal(c, "offline", 1)
    assert states(c) == ["up"] * 3


@pytest.mark.parametrize("first", ["together", full("offline"), full("stop")])
def test_an_offline_disk_and_a_stop_exclude_each_other(work, first):
    with Hosts(work) as hosts, ThreadPoolExecutor(2 if first == "together" else 1) as pool:
        a, b, c = hosts.form()
        wait_for("c may stop", lambda: not answer(a, "c"))
        requests = [lambda: cli(a, "disk", "offline", 3, check=False).stderr, lambda: answer(c, "c", "--reserve")]
        refusals = list(pool.map(lambda request: request(), requests[::-1] if first == "stop" else requests))
        assert refusals.count("") == 1, refusals
        if states(b)[3] == "offline":
            wait_for("the reason", lambda: "too few shards to be read" in answer(a, "c"))
        else:
            assert "has reserved the next stop" in refusal(b, "offline", 3)
        hosts.assert_readable(b)


@pytest.mark.full
def test_every_leader_delays_the_rebuild_until_the_time_is_over(work):
    with Hosts(work) as hosts:
        a, b, c = hosts.form()
        cli(a, "bucket", "create", "narrow", "--code", "2+1")
        put(a, range(16), "narrow")
        cli(a, "cluster", "set", "--rebuild-after", "1s")
        cli(a, "disk", "offline", 2)
        for node in (b, a, c):
            assert "osd.2 is out:" not in node.output
            node.restart()
        status = status_when(a, lambda status: [osd["state"] for osd in status["osds"]].count("up") == 5)
        assert status["osds"][2]["state"] == "offline" and status["osds"][2]["offline_until_ns"]
        wait_for("the refusal", lambda: "too few shards" in refusal(a, "offline", 5))
        assert "osd.2 is out:" not in a.output + b.output + c.output
        cli(c, "disk", "offline", 2, "--for", "1s")
        wait_for("the rebuild", lambda: "osd.2 is out:" in a.output + b.output + c.output)
        cli(c, "disk", "online", 2)
        await_health(a)
        assert_readable(a, range(16), "narrow")


@pytest.mark.full
def test_a_sole_voter_and_a_node_without_metadata_leave_their_first_disks(work):
    with Hosts(work) as hosts:
        a = hosts.host("a", "--init", "--code", "1+1").start()
        b = hosts.host("b", "--join", address("a"), "--token-file", hosts.token(a), "--roles", "osd").start()
        put(a, range(4))
        for node, osd in [(a, 0), (b, 2)]:
            await_health(a)
            cli(node, "disk", "offline", osd)
            assert f"{node.work}/1" not in run("ls", "-l", f"/proc/{node.process.pid}/fd", check=False).stdout
            node.kill()
            os.rename(node.data, f"{work}/away")
            node.start()
            os.rename(f"{work}/away", node.data)
            cli(node, "disk", "online", osd)
        await_health(a)
        assert_readable(a, range(4))


@pytest.mark.root
@pytest.mark.full
@serial_devices
def test_a_block_device_returns_under_another_name(work, stack):
    loops = stack.enter_context(contextlib.closing(Loops(work)))
    options = ["--meta", f"{work}/meta", "--format-devices"]
    c = started(stack, Cluster(work, dirs=[loops.add() for _ in range(3)], code="2+1", mount=False, options=options))
    c.data = f"{work}/meta"
    put(c, range(4))
    cli(c, "disk", "offline", 1)
    loops.detach(1)
    assert "no block device holds it" in refusal(c, "online", 1)
    loops.add()
    c.dirs[1] = loops.attach(1)
    cli(c, "disk", "online", 1)
    assert c.status()["osds"][1]["drives"][0]["name"] == os.path.basename(c.dirs[1])
    cli(c, "disk", "offline", 2)
    assert states(c.restart()) == ["up", "up", "offline"]
    os.close(os.open(c.dirs[2], os.O_RDONLY | os.O_EXCL))
    assert_readable(c, range(4))
    cli(c, "disk", "online", 2)
    await_health(c)


@pytest.mark.root
@pytest.mark.full
@pytest.mark.parametrize("is_member", [False, True])
def test_on_etcd_only_a_member_moves_its_database(site, is_member):
    site.start_etcd()
    c = site.node("a", mount=False) if is_member else site.process(mount=False)
    c.dirs += [f"{c.data}{n}" for n in (1, 2)]
    c.code = "2+1"
    c.env.update(SEPARATE)
    put(c.start(), range(4))
    osd = 0 if is_member else 1
    assert is_member or "stop Holdfast instead" in refusal(c, "offline", 0)
    cli(c, "disk", "offline", osd)
    c.stop()
    os.rename(c.dirs[osd], site.work / "away")
    c.data = c.dirs[2]
    assert states(c.start())[osd] == "offline"
    assert_readable(c, range(4))
    os.rename(site.work / "away", c.dirs[osd])
    cli(c, "disk", "online", osd)
    await_health(c)


@pytest.mark.root
@pytest.mark.full
def test_a_cluster_on_an_s3_store_has_no_disks(site):
    site.start_etcd()
    site.start_store()
    c = site.process(mount=False).start()
    assert all("has no OSDs" in refusal(c, verb, 0) for verb in ["offline", "online", "clear"])
