"""flock, fcntl and OFD locks between two mounts, and killing programs that wait."""
import contextlib
import fcntl
import os
import re
import signal
import struct
import subprocess
import sys
from pathlib import Path

import pytest

from cluster import HOLDFAST, Cluster, filesystem, run, wait_for
from support.loopback import Site

pytestmark = pytest.mark.root

# Opens a file, then evaluates one expression per line.
PROGRAM = """
import ctypes, errno, os, signal, struct, sys
from fcntl import *
fd = os.open(sys.argv[1], os.O_RDWR | os.O_CREAT)
def record(command, kind, start=0, length=0):
    kind, _, *rest = struct.unpack("hhqqi4x", fcntl(fd, command, struct.pack("hhqqi4x", kind, 0, start, length, 0)))
    return [kind, *rest] if command == F_GETLK else None
def lock(api, wait=False):
    if api == "flock":
        return flock(fd, LOCK_EX | (0 if wait else LOCK_NB))
    return record({"posix": [F_SETLK, F_SETLKW], "ofd": [F_OFD_SETLK, F_OFD_SETLKW]}[api][wait], F_WRLCK)
def write_synced(data, rwf_sync=4):
    iovec = struct.pack("PN", ctypes.cast(data, ctypes.c_void_p).value, len(data))
    return ctypes.CDLL(None).pwritev2(fd, iovec, 1, ctypes.c_int64(0), rwf_sync)
def interrupt(*_):
    raise OSError(errno.EINTR, "")
signal.signal(signal.SIGUSR1, interrupt)
for line in sys.stdin:
    try:
        print(eval(line) or "ok", flush=True)
    except OSError as e:
        print(errno.errorcode[e.errno], flush=True)
"""


class Program(subprocess.Popen):
    def __init__(self, path):
        super().__init__([sys.executable, "-Sc", PROGRAM, path], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, bufsize=1)
        assert self("None") == "ok"

    def __call__(self, expression):
        print(expression, file=self.stdin)
        return self.result()

    def result(self):
        return self.stdout.readline().strip()

    def block_in(self, expression):
        print(expression, file=self.stdin)
        wait_for("the program blocks", lambda: re.search("request_wait_answer|fuse", Path(f"/proc/{self.pid}/wchan").read_text()))

    def end(self):
        self.kill()
        assert self.wait(60) == -signal.SIGKILL


@pytest.fixture
def start():
    with contextlib.ExitStack() as stack:
        def start(path):
            program = stack.enter_context(Program(path))
            stack.callback(program.kill)
            return program

        yield start


@pytest.fixture(scope="module")
def mounts(shared):
    second = Path(shared.work, "second")
    second.mkdir()
    run(HOLDFAST, "mount", shared.data, second, "--background")
    return Path(shared.mnt), second


@pytest.mark.parametrize("api", ["flock", "posix", "ofd"])
def test_a_lock_excludes_other_mounts_and_its_wait_is_interruptible(mounts, start, api):
    holder, waiter, killed = start(mounts[0] / api), start(mounts[1] / api), start(mounts[0] / api)
    attempt, wait = f"lock({api!r})", f"lock({api!r}, True)"
    assert [holder(attempt), waiter(attempt), killed(attempt)] == ["ok", "EAGAIN", "EAGAIN"]
    waiter.block_in(wait)
    waiter.send_signal(signal.SIGUSR1)
    assert waiter.result() == "EINTR"
    killed.block_in(wait)
    killed.end()
    waiter.block_in(wait)
    holder.end()
    assert waiter.result() == "ok"
    assert waiter("os.close(os.dup(fd))") == "ok"
    assert start(mounts[0] / api)(attempt) == ("ok" if api == "posix" else "EAGAIN")


def test_a_closed_file_is_never_locked_on_another_remote_mount(work):
    whole_file = struct.pack("hhqqi4x", fcntl.F_WRLCK, 0, 0, 0, 0)
    takes = [lambda file: fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB), lambda file: fcntl.fcntl(file, fcntl.F_OFD_SETLK, whole_file)]
    with Site(work) as site:
        token = site.token(site.node("a", "--init").start(), "--client")
        paths = [site.mount(name, "a", "home", token).start().path("file") for name in "xy"]
        for take in takes:
            holder = open(paths[0], "ab")
            take(holder)
            for turn in range(1, 151):
                # Opened beforehand, so that only the close lies between the two locks.
                successor = open(paths[turn % 2], "ab")
                holder.close()
                take(successor)
                holder = successor
            holder.close()


def test_a_query_that_waits_for_a_dead_delegate_can_be_killed(work, start):
    with Site(work) as site:
        node = site.node("a", "--init", "--osds", 1, "--lease", "120s").start()
        token = site.token(node, "--client")
        x, y = (site.mount(name, "a", "home", token).start() for name in "xy")
        holder, asker = (start(Path(mount.mnt, "file")) for mount in (x, y))
        assert holder("lock('posix')") == "ok"
        x.kill()
        asker.block_in("record(F_GETLK, F_WRLCK)")
        asker.end()
        assert asker.result() == ""


def test_lock_ranges_split_convert_and_name_their_holder(mounts, start):
    a, near, far = (start(mounts[n] / "ranges") for n in (0, 0, 1))
    for change in ["F_WRLCK, 0, 30", "F_RDLCK, 10, 10", "F_UNLCK, 25, 1"]:
        assert a(f"record(F_SETLK, {change})") == "ok"
    assert near("record(F_GETLK, F_RDLCK, 10)") == str([fcntl.F_WRLCK, 20, 5, a.pid])
    assert far("record(F_GETLK, F_WRLCK, 10)") == str([fcntl.F_RDLCK, 10, 10, 0])
    assert [far(f"record(F_OFD_SETLK, F_RDLCK, {at}, 1)") for at in (9, 10, 25, 26, 30)] == ["EAGAIN", "ok", "ok", "EAGAIN", "ok"]
    assert a("flock(fd, LOCK_SH)") == far("flock(fd, LOCK_SH)") == "ok"
    # A failed flock upgrade gives up the shared lock, as on a local filesystem.
    assert [a("lock('flock')"), far("lock('flock')")] == ["EAGAIN", "ok"]


@pytest.mark.parametrize("option", ["local_lock", "binding=fuser"])
def test_the_kernel_can_keep_the_locks(shared, start, option):
    point = Path(shared.work, option)
    point.mkdir()
    run(HOLDFAST, "mount", shared.data, point, "--background", "-o", option)
    assert [start(Path(at, option))("lock('flock')") for at in (point, point, shared.mnt)] == ["ok", "EAGAIN", "ok"]


@pytest.mark.parametrize("options, query", [("rw", fcntl.F_OFD_GETLK), ("local_lock", fcntl.F_GETLK)])
def test_the_documented_ways_to_get_pid_minus_1_for_an_ofd_lock(shared, start, options, query):
    point = Path(shared.work, f"ofd-{options}")
    point.mkdir()
    run(HOLDFAST, "mount", shared.data, point, "--background", "-o", options)
    assert start(point / point.name)("lock('ofd')") == "ok"
    with open(point / point.name) as f:
        kind, *_, pid = struct.unpack("hhqqi4x", fcntl.fcntl(f, query, struct.pack("hhqqi4x", fcntl.F_WRLCK, 0, 0, 0, 0)))
    assert (kind, pid) == (fcntl.F_WRLCK, -1)


def test_programs_that_wait_for_a_frozen_disk_can_be_killed(work, start):
    with filesystem(work, 512) as disk:
        c = Cluster(work, osds=1, dirs=[f"{disk}/data"], s3=False, options=["-o", "dirsync"])
        try:
            c.start()
            writer, maker, survivor = (start(c.path(name)) for name in ("written", "other", "survivor"))
            assert writer("lock('posix')") == "ok"
            run("fsfreeze", "--freeze", disk)
            try:
                writer.block_in("write_synced(b'old' * 30000)")
                maker.block_in(f"os.mkdir({c.path('directory')!r})")
                survivor.block_in("write_synced(b'kept')")
                writer.end()
                maker.end()
            finally:
                run("fsfreeze", "--unfreeze", disk)
            assert survivor.result() == "4"
            Path(c.path("written")).write_text("new")
            assert start(c.path("written"))("lock('posix', True) or os.fsync(fd) or os.close(fd)") == "ok"
            assert Path(c.path("written")).read_text() == "new"
            os.makedirs(c.path("directory"), exist_ok=True)
            survivor.end()
        finally:
            c.destroy()


@pytest.mark.full
def test_locks_through_a_failover_and_a_kill_without_a_leader(lab, start):
    lab.cluster(osds=1, code="1+2", options=["--lease", "60s"])
    x, y = lab.mount("x", options=["-o", "dirsync"]), lab.mount("y")
    holder, waiter, maker = start(x.path("file")), start(y.path("file")), start(x.path("other"))
    assert holder("lock('ofd') or lock('flock')") == "ok"
    first = lab.leader()
    first.kill()
    assert [waiter("lock('posix')"), waiter("lock('flock')")] == ["EAGAIN", "EAGAIN"]
    waiter.block_in("lock('flock', True)")
    assert maker("os.fchmod(fd, 0o644)") == "ok"
    lab.leader().kill()
    maker.block_in("os.fchmod(fd, 0o600) or os.fsync(fd)")
    maker.end()
    holder.end()
    first.start()
    assert waiter.result() == "ok"
    wait_for("the mounts agree", lambda: os.stat(x.path("other")).st_mode == os.stat(y.path("other")).st_mode)
