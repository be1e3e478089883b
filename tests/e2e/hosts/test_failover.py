"""Remote mounts and S3 gateways through leader failures and expired leases: 3 hosts with 2 OSDs each, and a 4+2 code."""
import errno
import os
import re
import signal
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from cluster import HOLDFAST, run, wait_for
from support.tiers import full

# Holds its files in a separate process, because the test must have none open on a stopped mount.
HOLDER = """
import os, signal, sys, time
directory, daemon, go = sys.argv[1:]
def attempt(call, *args):
    try:
        print(call(*args), flush=True)
    except OSError as error:
        print(error.errno, flush=True)
cached, dirty = os.open(directory + "/cached", os.O_RDONLY), os.open(directory + "/dirty", os.O_RDWR)
attempt(os.pread, cached, 3, 0)
os.pwrite(dirty, b"written under the lost lease", 0)
os.kill(int(daemon), signal.SIGSTOP)
print("stopped", flush=True)
while not os.path.exists(go):
    time.sleep(0.05)
print("reading", flush=True)
attempt(os.pread, cached, 3, 0)
attempt(os.fsync, dirty)
attempt(os.fsync, dirty)
"""


def check_coherence(x, y):
    """Each mount sees the other's unsynced changes to data, sizes and names that it has cached."""
    for number, (writer, reader) in enumerate([(x, y), (y, x)]):
        there, here = Path(writer.path(f"file-{number}")), Path(reader.path(f"file-{number}"))
        assert not here.exists()
        there.write_bytes(b"first")
        with open(here, "rb", buffering=0) as cached, open(there, "r+b", buffering=0) as changing:
            for version in range(8):
                data = b"version %d" % version
                os.pwrite(changing.fileno(), data, 0)
                assert os.pread(cached.fileno(), 99, 0) == data
            changing.truncate(3)
            assert here.stat().st_size == 3
            there.unlink()
            assert not here.exists()
            assert os.pread(cached.fileno(), 99, 0) == b"ver"


def check_appends(x, y):
    """The records cross page borders, where the page cache would split them."""
    def append(writer):
        with open((x, y)[writer % 2].path("log"), "ab", buffering=0) as log:
            for record in records[writer::4]:
                assert log.write(record) == len(record)

    records = [b"%03d" % number * 500 + b"\n" for number in range(40)]
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(append, range(4)))
    assert sorted(Path(x.path("log")).read_bytes().splitlines(keepends=True)) == records


@pytest.mark.parametrize(("fail", "recover"), [("kill", "start"), full("isolate", "rejoin")])
def test_a_leader_failure_causes_no_loss_and_no_error(lab, fail, recover):
    nodes = lab.cluster()
    x, y = lab.mount("x"), lab.mount("y")
    Path(x.path("orphan")).write_bytes(b"still open")
    with open(x.path("orphan"), "r+b", buffering=0) as orphan, lab.load(mounts=[x, y], gateways=nodes, pause=1) as load:
        os.unlink(y.path("orphan"))
        leader = lab.leader()
        getattr(leader, fail)()
        load.progress()
        getattr(leader, recover)()
        load.progress(1)
        assert orphan.read() == b"still open"
    assert not [error for writer in load.writers if writer.host is not leader for error in writer.errors()]
    check_coherence(x, y)
    check_appends(x, y)


def test_a_mount_stopped_past_its_lease_changes_nothing(lab):
    a, *_ = lab.cluster(options=["--lease", "8s"])
    x, y = lab.mount("x"), lab.mount("y")
    gateway = lab.node("g", osds=0, options=["--roles", "gateway"]).join(a)
    for name in ("cached", "dirty"):
        gateway.s3().put_object(Bucket="shared", Key=name, Body=b"old")
    go, log = Path(lab.work, "go"), Path(lab.work, "holder.log")
    gateway.pause()
    holder = lab.spawn([sys.executable, "-S", "-c", HOLDER, x.mnt, x.process.pid, go], log)
    wait_for("the mount is stopped", lambda: "stopped" in log.read_text())

    for name in ("cached", "dirty"):
        Path(y.path(name)).write_bytes(b"new")
    go.touch()
    wait_for("the holder reads its cached page", lambda: "reading" in log.read_text())
    x.resume()
    assert holder.wait(120) == 0
    assert log.read_text().split() == ["b'old'", "stopped", "reading", "b'new'", str(errno.EIO), "None"]
    assert [Path(mount.path("dirty")).read_bytes() for mount in (x, y)] == [b"new", b"new"]

    gateway.resume()
    Path(x.path("later")).write_bytes(b"both have new sessions")
    assert gateway.s3().get_object(Bucket="shared", Key="later")["Body"].read() == b"both have new sessions"


@pytest.mark.full
def test_mounts_wait_out_a_cluster_outage_longer_than_their_lease(lab):
    nodes = lab.cluster(options=["--lease", "8s"])
    mounts = [lab.mount("x"), lab.mount("y")]
    with lab.load(mounts=mounts) as load:
        for node in nodes:
            node.kill()
        wait_for("the leases lapse", lambda: all("the lease has lapsed" in mount.output for mount in mounts))
        lab.start_all()
        load.progress()
    assert not any("evicted" in mount.output for mount in mounts)


LATE_WRITER = """
import os, sys, time
fd = os.open(sys.argv[1], os.O_WRONLY | os.O_CREAT | os.O_SYNC)
os.write(fd, b"kept")
print("synced", flush=True)
while not os.path.exists(sys.argv[2]):
    time.sleep(0.1)
os.write(fd, b"never written")
"""


@pytest.mark.full
def test_a_program_that_waits_for_a_stopped_cluster_can_be_killed(lab):
    [node] = lab.cluster(hosts="a", osds=1, code="1+0", options=["--lease", "8s"])
    mount, reader, writer = lab.mount("x"), lab.host("reader"), lab.host("writer")
    writer.spawn(sys.executable, "-c", LATE_WRITER, mount.path("file"), os.path.join(lab.work, "go"))
    wait_for("the file is open", lambda: "synced" in writer.output)
    node.kill()
    wait_for("the lease lapses", lambda: "the lease has lapsed" in mount.output)
    reader.spawn("ls", mount.path("absent"))
    Path(lab.work, "go").touch()
    for host in (reader, writer):
        wchan = Path(f"/proc/{host.process.pid}/wchan")
        wait_for("the program blocks", lambda wchan=wchan: re.search("request_wait_answer|fuse", wchan.read_text()))
        host.process.terminate()
        assert host.process.wait(60) == -signal.SIGTERM
    assert "network namespace" in run(HOLDFAST, "status", mount.mnt, check=False).stderr
    node.start()
    assert Path(mount.path("file")).read_bytes() == b"kept"
