"""Space goes away after a mount has accepted writes for it."""
import contextlib
import json
import os
import signal
from pathlib import Path

import pytest

from cluster import HOLDFAST, Cluster, filesystem, run, wait_for
from support.loopback import Site, cli
from support.losses import Program
from support.multihost import unmount_below
from support.service_manager import manager
from support.tiers import full

pytestmark = pytest.mark.root
MIB = 1 << 20


class Rig(Site):
    """One OSD on a small filesystem. `server` is the process of the mount, and `node` that of the OSD."""

    def serve(self, kind, mib=512):
        self.device = Path(self.enter_context(filesystem(self.work, mib)))
        self.callback(unmount_below, str(self.work / "x"))
        data = self.device / "data"
        if kind == "local":
            self.node = self.server = self.adopt(Cluster(self.work / "x", dirs=[data], osds=1, s3=False)).start()
        else:
            self.node = super().node("a", "--init", "--osds", 1)
            self.node.args[1] = self.node.data = str(data)
            self.server = self.mount("x", "a", "home", self.token(self.node.start(), "--client")).start()
        self.point = Path(self.server.mnt)
        return self

    def status(self):
        return json.loads(run(HOLDFAST, "status", self.point, "--json").stdout)

    def program(self):
        program = Program(self.point)
        self.callback(program.kill)
        return program

    def fill_filesystem(self):
        with open(self.device / "other", "ab") as other, contextlib.suppress(OSError):
            os.posix_fallocate(other.fileno(), 0, 1 << 30)

    def free_filesystem(self):
        (self.device / "other").unlink()

    def stall(self):
        """Twelve open files have accepted 2 MiB each, and then the filesystem is full. Returns the program that closes them."""
        writer = self.program().do("files = [os.open(f'new{n}', os.O_CREAT | os.O_WRONLY) for n in range(12)]")
        writer.do("for n, fd in enumerate(files): os.write(fd, bytes([n]) * (2 << 20))")
        self.fill_filesystem()
        for number in range(12):
            assert writer(f"os.close(files[{number}])") in ("ok", "ENOSPC")
        wait_for("the wait for space", lambda: self.status()["awaiting_space"])
        return writer

    def check_accepted_files(self):
        run(HOLDFAST, "admin", "sync", self.point)
        assert self.status()["dropped_writes"] == []
        self.server.stop()
        self.server.start()
        assert [n for n in range(12) if (self.point / f"new{n}").read_bytes() != bytes([n]) * 2 * MIB] == []


@pytest.fixture
def rig(work):
    with Rig(work) as rig:
        yield rig


@pytest.mark.parametrize("kind", ["local", full("remote")])
def test_mv_onto_a_filesystem_that_another_program_has_filled_loses_no_file(rig, kind):
    rig.serve(kind)
    files = {f"file{n}": os.urandom(2 * MIB) for n in range(8)}
    for name, data in files.items():
        (rig.work / name).write_bytes(data)

    rig.fill_filesystem()
    moved = run("mv", *(rig.work / name for name in files), rig.point, check=False)
    if moved.returncode == 0:
        wait_for("the write-back or its wait", lambda: (status := rig.status())["awaiting_space"] or status["unsynced_bytes"] == 0)
    rig.free_filesystem()
    rig.server.stop()

    rig.server.start()
    for name, data in files.items():
        place = rig.work if (rig.work / name).exists() else rig.point
        assert (place / name).read_bytes() == data, name


@pytest.mark.parametrize("kind", ["local", full("remote")])
def test_the_stores_of_a_mapping_wait_for_space_until_a_file_is_deleted(rig, kind):
    size = 16 * MIB
    program = rig.serve(kind).program()
    program.do(f"fd = os.open('mapped', os.O_CREAT | os.O_RDWR); os.posix_fallocate(fd, 0, {size}); mapping = mmap.mmap(fd, {size})")
    program.do("os.close(fd)")
    assert "No space" in run("dd", "if=/dev/urandom", f"of={rig.point}/filler", "bs=1M", "count=1024", check=False).stderr
    rig.fill_filesystem()

    program.do(f"mapping[:] = b'stored!!' * {size // 8}")
    program.send("mapping.close()")
    wait_for("the wait for space", lambda: (status := rig.status())["awaiting_space"] or status["dropped_writes"])
    assert rig.status()["dropped_writes"] == []

    run("rm", rig.point / "filler")
    assert program.stdout.readline().strip() in ("ok", "ENOSPC")
    program.kill()
    wait_for("the end of the wait", lambda: not rig.status()["awaiting_space"], 120)
    run(HOLDFAST, "admin", "sync", rig.point)
    rig.server.stop()
    rig.server.start()
    assert (rig.point / "mapped").read_bytes().count(b"stored!!") == size // 8


@pytest.mark.full
@pytest.mark.parametrize("kind", ["local", "remote"])
@pytest.mark.parametrize("remedy", ["rm", "purge", "disk add", "stop"])
def test_status_shows_the_wait_and_each_remedy_ends_it(rig, kind, remedy):
    rig.serve(kind)
    if remedy == "purge":
        cli(rig.node, "bucket", "set", "home", "--keep-versions", "1d")
    (rig.point / "old").write_bytes(os.urandom(80 * MIB))

    rig.server.stop()
    if kind == "remote":
        rig.node.stop()
        rig.node.start()
    env, messages = rig.enter_context(manager(rig.work))
    rig.server.env["NOTIFY_SOCKET"] = env["NOTIFY_SOCKET"]
    rig.server.start()

    writer = rig.stall()
    assert "accepted writes until there is space" in run(HOLDFAST, "status", rig.point).stdout
    wait_for("the leader's reason", lambda: any("wait for space" in reason for reason in rig.node.status()["reasons"]))
    assert writer("Path('refused').write_text('data')") == "ENOSPC"
    assert "old" in run("ls", "-l", rig.point).stdout

    if remedy == "disk add":
        # The command must rewrite the cluster file, although no block is free.
        rig.fill_filesystem()
        assert os.statvfs(rig.device).f_bavail == 0
        cli(rig.node, "disk", "add", rig.work / "second")
    elif remedy == "stop":
        rig.server.process.send_signal(signal.SIGTERM)
        # This outlasts the limits of a stop in an outage.
        wait_for("the stop's reminders", lambda: messages().count("EXTEND_TIMEOUT_USEC=120000000") > 8, 180)
        assert "the stop waits for space" in rig.server.output
        assert "old" in run("ls", rig.point).stdout
        rig.free_filesystem()
        assert rig.server.process.wait(90) == 0
        rig.server.start()
    else:
        run("rm", rig.point / "old")
    if remedy == "purge":
        cli(rig.node, "versions", "purge", "--bucket", "home", "old", "--yes")
    wait_for("the end of the wait", lambda: rig.status()["unsynced_bytes"] == 0)

    if remedy != "stop":
        rig.free_filesystem()
    rig.check_accepted_files()


@pytest.mark.full
def test_open_files_keep_their_writes_when_a_large_disk_fails(rig):
    disks = [Path(rig.enter_context(filesystem(rig.work, mib, f"disk{n}"))) for n, mib in enumerate((512, 512, 128))]
    rig.server = rig.adopt(Cluster(rig.work / "x", dirs=[disk / "data" for disk in disks], code="1+1", s3=False)).start()
    rig.point = Path(rig.server.mnt)
    with open(rig.point / "old", "wb") as old:
        old.write(bytes(rig.status()["space"]["usable_free"] * 7 // 10))
    rig.server.sync()

    writer = rig.program().do("files = [os.open(f'new{n}', os.O_CREAT | os.O_WRONLY) for n in range(12)]")
    writer.do("for n, fd in enumerate(files): os.write(fd, bytes([n]) * (2 << 20))")
    # EXT4_IOC_SHUTDOWN, without a flush.
    writer.do(f"disk = os.open('{disks[1]}', os.O_RDONLY); fcntl.ioctl(disk, 0x8004587D, (2).to_bytes(4, sys.byteorder)); os.close(disk)")
    writer.send("for fd in files: os.fsync(fd); os.close(fd)")
    wait_for("the wait for space", lambda: rig.status()["awaiting_space"])

    run("rm", rig.point / "old")
    assert writer.stdout.readline() == "ok\n"
    rig.server.drop_caches()
    assert [n for n in range(12) if (rig.point / f"new{n}").read_bytes() != bytes([n]) * 2 * MIB] == []


@pytest.mark.full
@pytest.mark.parametrize("kind", ["local", "remote"])
def test_overwriting_one_range_waits_for_its_own_garbage(rig, kind):
    rig.serve(kind, 256)
    with open(rig.point / "old", "wb") as old:
        old.write(bytes(rig.node.status()["space"]["usable_free"] - 22 * MIB))
    run(HOLDFAST, "admin", "sync", rig.point)

    writer = rig.program().do("fd = os.open('hot', os.O_CREAT | os.O_WRONLY)")
    writer.do("for n in range(100): os.pwrite(fd, bytes([n]) * (1 << 20), 0)").do("os.fsync(fd)")
    assert (rig.point / "hot").read_bytes() == bytes([99]) * MIB
