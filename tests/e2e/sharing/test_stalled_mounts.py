"""A wait for one mount does not spread to work that does not need that mount."""
import contextlib
import itertools
import json
import os
from pathlib import Path

import pytest

from cluster import HOLDFAST, filesystem, run, wait_for
from support.loopback import Site, cli
from support.losses import Program
from support.multihost import unmount_below

pytestmark = pytest.mark.root
MIB = 1 << 20


def promptly(*argv):
    """The deadline only bounds a hang."""
    return run("timeout", "--signal=KILL", 60, *argv).stdout


def status(mount):
    return json.loads(run(HOLDFAST, "status", mount.mnt, "--json").stdout)


class Rig(Site):
    """One OSD on a small filesystem, and two remote mounts. Their directory `d` has three old files."""

    def serve(self):
        self.device = Path(self.enter_context(filesystem(self.work, 512)))
        self.node = super().node("a", "--init", "--osds", 1)
        self.node.args[1] = self.node.data = str(self.device / "data")
        token = self.token(self.node.start(), "--client")

        self.mounts = []
        for name in "xy":
            self.callback(unmount_below, str(self.work / name))
            self.mounts.append(self.mount(name, "a", "home", token).start())
        self.dirs = [Path(mount.mnt) / "d" for mount in self.mounts]

        self.dirs[0].mkdir()
        for number in range(3):
            (self.dirs[0] / f"old{number}").write_text("old")
        run(HOLDFAST, "admin", "sync", self.mounts[0].mnt)
        return self

    def stall(self, count):
        """The first `count` mounts copy into `d` in turns, while the filesystem fills up. Returns the names of their files."""
        writers = [Program(directory).do("files = []") for directory in self.dirs[:count]]
        for writer in writers:
            self.callback(writer.kill)

        def create(stem, count):
            """Yields the names that were not refused."""
            for number, (index, writer) in itertools.product(range(count), enumerate(writers)):
                name = f"{stem}{number}-{index}"
                if writer(f"files.append(os.open('{name}', os.O_CREAT | os.O_WRONLY))") == "ok":
                    yield name

        def close():
            for writer in writers:
                while writer("result = len(files)") != "0":
                    assert writer("os.close(files.pop())") in ("ok", "ENOSPC")

        names = list(create("new", 8))
        for writer in writers:
            writer.do("for fd in files: os.write(fd, b'x' * (2 << 20))")
        with open(self.device / "other", "ab") as other, contextlib.suppress(OSError):
            os.posix_fallocate(other.fileno(), 0, 1 << 30)

        # The later names are queued behind the data.
        close()
        names += create("late", 2)
        close()

        wait_for("the wait for space", lambda: all(status(mount)["awaiting_space"] for mount in self.mounts[:count]))
        return names


@pytest.fixture
def rig(work):
    with Rig(work) as rig:
        yield rig.serve()


def test_two_stalled_mounts_list_and_delete_in_their_common_directory(rig):
    names = rig.stall(2)

    for index, directory in enumerate(rig.dirs):
        promptly("rm", directory / f"old{index}")
    for directory in rig.dirs:
        assert sorted(promptly("ls", directory).split()) == sorted([*names, "old2"])
        assert promptly("cat", directory / "old2") == "old"

    (rig.device / "other").unlink()
    assert [name for name in names if (rig.dirs[1] / name).read_bytes() != (b"x" * 2 * MIB if "new" in name else b"")] == []


@pytest.mark.full
def test_deleting_the_waiting_files_ends_the_wait_although_a_snapshot_waits(rig):
    names = rig.stall(1)
    cli(rig.node, "snapshot", "schedule", "home", "--every", "2s", "--keep", "4s")
    assert sorted(promptly("ls", rig.dirs[1]).split()) == sorted([*names, "old0", "old1", "old2"])

    promptly("rm", *(rig.dirs[0] / name for name in names))
    wait_for("the end of the wait", lambda: not (now := status(rig.mounts[0]))["awaiting_space"] and now["unsynced_bytes"] == 0)
    assert status(rig.mounts[0])["dropped_writes"] == []
    assert promptly("ls", rig.dirs[1]).split() == ["old0", "old1", "old2"]


@pytest.mark.full
def test_status_names_a_mount_that_reaches_too_few_osds(lab):
    lab.cluster(osds=1, code="2+1")
    x, y = lab.mount("x"), lab.mount("y")
    for name in ("old0", "old1"):
        Path(x.path(name)).write_text("old")
    run(HOLDFAST, "admin", "sync", x.mnt)

    writer = Program(Path(x.mnt)).do("fd = os.open('new', os.O_CREAT | os.O_WRONLY); os.write(fd, b'x' * (2 << 20))")
    x.block(lab.followers())
    writer.do("os.close(fd); os.close(os.open('late', os.O_CREAT | os.O_WRONLY))")
    writer.kill()

    def reasons():
        return [condition for condition in lab.leader().status()["conditions"] if condition["code"] == "MountMissesOsds"]

    [condition] = wait_for("the reason", reasons)
    assert str(condition).count("osd.") >= 2 and lab.leader().status()["health"] == "degraded"
    promptly("rm", y.path("old0"))
    assert promptly("ls", y.mnt).split() == ["late", "new", "old1"]

    lab.heal()
    assert Path(y.path("new")).read_bytes() == b"x" * 2 * MIB
    wait_for("the end of the reason", lambda: not reasons())
    assert json.loads(x.run(HOLDFAST, "status", x.mnt, "--json").stdout)["dropped_writes"] == []
