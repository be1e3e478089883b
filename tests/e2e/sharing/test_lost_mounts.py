"""What programs on other mounts meet after a remote mount has died."""
import os
import re
import signal
from pathlib import Path

import pytest

from cluster import abort_mounts, run, wait_for
from support.loopback import Site
from support.losses import Program, Rig, paused
from support.multihost import unmount_below

pytestmark = pytest.mark.root


@pytest.fixture
def site(work):
    with Site(work) as site:
        site.callback(unmount_below, work)
        yield site


def mounts(site, names, *flags):
    node = site.node("a", "--init", "--osds", 1, *flags).start()
    token = site.token(node, "--client")
    return [site.mount(name, "a", "home", token).start() for name in names]


def program(site, mount):
    started = Program(mount.mnt)
    site.callback(started.kill)
    return started


def test_a_file_with_lost_writes_can_be_emptied_and_otherwise_replaces_nothing(site):
    x, y, z = mounts(site, "xyz", "--lease", "3s")
    Path(y.path("doc")).write_text("good")
    writer = program(site, x).do("files = [os.open(name, os.O_CREAT | os.O_WRONLY) for name in ('written', 'emptied', 'updated')]")
    writer.do("for fd in files: os.write(fd, b'head'); os.fsync(fd)")
    writer.do(f"[os.write(fd, b'tail') for fd in files]; os.kill({x.process.pid}, {signal.SIGKILL:d})")
    # This open waits for the end of the lease, so the loss arrives before its truncation.
    Path(y.path("written")).write_text("new")

    # A program that started after the loss skips the error, so the loss stays unreported.
    program(site, y).do("fd = os.open('updated', os.O_RDWR); os.pwrite(fd, b'more', 8); os.fsync(fd); os.close(fd)")
    os.truncate(y.path("emptied"), 0)
    os.rename(y.path("emptied"), y.path("written"))
    y.stop()
    assert program(site, z)("os.rename('updated', 'doc')") == "EIO"
    assert Path(z.path("doc")).read_text() == "good"


def test_a_later_program_appends_without_an_error_and_the_loss_stays_pending(site):
    earlier = Program(site.work)
    site.callback(earlier.kill)
    x, y = mounts(site, "xy", "--lease", "3s")
    earlier.do(f"os.chdir('{y.mnt}')")
    append = "fd = os.open('log', os.O_CREAT | os.O_WRONLY | os.O_APPEND); os.write(fd, b'line\\n'); os.fsync(fd)"
    program(site, x).do(append).do(f"os.kill({x.process.pid}, {signal.SIGKILL:d})")
    # This read waits for the end of the lease.
    assert Path(y.path("log")).read_text() == "line\n"

    run("sh", "-ec", "echo shell >> log", cwd=y.mnt)
    program(site, y).do(append)
    assert Path(y.path("log")).read_text() == "line\nshell\nline\n"
    assert earlier(append) == "EIO"


def test_a_killed_mount_ends_although_a_mapped_page_was_dirty_when_its_lease_ended(site):
    node = site.node("a", "--init", "--osds", 1, "--lease", "3s").start()
    x = site.mount("x", "a", "home", site.token(node, "--client")).start()
    writer = program(site, x).do("fd = os.open('f', os.O_CREAT | os.O_RDWR); os.write(fd, bytes(8192)); os.fsync(fd)")
    site.callback(abort_mounts, f"{x.mnt}/")
    writer.do("mapping = mmap.mmap(fd, 8192); mapping[0] = mapping[4096] = 1")

    def resident_pages():
        mapping = Path(f"/proc/{writer.pid}/smaps").read_text().partition(f"{x.mnt}/f\n")[2]
        return int(re.search(r"Rss: +(\d+)", mapping)[1]) // 4

    assert resident_pages() == 2
    with paused(node.process.pid):
        # A thread that waits for the write-back outlives a kill on most kernels, and keeps the connection open.
        wait_for("the end of the lease takes the pages away", lambda: resident_pages() == 0 and not is_notifying(x.process.pid), 30)

        x.process.kill()
        writer.kill()
        assert [process.wait(20) for process in (x.process, writer)] == [-signal.SIGKILL] * 2


def is_notifying(pid):
    return any("(fuse-notify) D" in (task / "stat").read_text() for task in Path(f"/proc/{pid}/task").iterdir())


def test_a_signal_ends_the_wait_for_the_previous_holder_of_a_lock(site):
    x, y = mounts(site, "xy", "--lease", "10m")
    holder = program(site, x).do("fd = os.open('lock', os.O_CREAT)")
    waiter = program(site, y).do("fd = os.open('lock', os.O_RDONLY); import signal; signal.signal(signal.SIGALRM, lambda *_: os.close(-1))")
    # The first wait is for the recall of the delegated locks, and the second for the commit.
    for _ in range(2):
        holder.do("fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB); fcntl.flock(fd, fcntl.LOCK_UN)")
        with paused(x.process.pid):
            assert waiter("signal.setitimer(signal.ITIMER_REAL, 0.3); fcntl.flock(fd, fcntl.LOCK_EX)") == "EBADF"
        waiter.do("fcntl.fcntl(fd, fcntl.F_GETLK, bytes(32))")
    run("flock", "--nonblock", x.path("lock"), "true")


def test_a_stop_says_that_the_writes_were_lost_earlier(work):
    with Rig(work) as rig:
        rig.serve("remote", supervise=False)
        writer = rig.program()
        rig.evict(writer, "Path('unsynced').write_text('lost')")
        writer.kill()

        rig.server.process.terminate()
        assert rig.server.process.wait(60) == 1
        assert re.search(r"lost while the mount was running, most recently \d+ s ago.*`written data is lost`", rig.server.output)
        assert re.search("written data is lost.*inode", rig.server.output)
