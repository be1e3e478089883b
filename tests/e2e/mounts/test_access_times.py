"""Reads advance the access time as with `relatime`, so that a cleaner keeps the files that are in use."""
import os
import time
from pathlib import Path

import pytest

from cluster import HOLDFAST, run, wait_for
from support.loopback import Site, cli
from support.multihost import unmount_below

pytestmark = pytest.mark.root
LONG_AGO = 1_000_000_000


def make_old(directory, **contents):
    directory.mkdir(exist_ok=True)
    for name, data in contents.items():
        (directory / name).write_bytes(data)
        os.utime(directory / name, (LONG_AGO, LONG_AGO))
    return directory


def unused(directory):
    return sorted(run("find", directory, "-type", "f", "-atime", "+30", "-printf", "%P\n").stdout.split())


def test_each_way_of_reading_counts_and_lasts_but_changes_no_snapshot(cluster):
    small = dict.fromkeys(["cached", "uncached", "stealthily", "reset", "unread"], b"data")
    files = make_old(Path(cluster.path("d")), **small, empty=b"", copied=os.urandom(1 << 20))
    cli(cluster, "snapshot", "create", "home", "before")
    assert len(unused(files)) == 7

    # The kernel has the pages of the first, and reads neither through the mount.
    run("cat", files / "cached", files / "empty")
    assert len(unused(files)) == 5

    cluster.restart()
    changed = (files / "uncached").stat().st_ctime_ns
    run("cat", files / "uncached", files / "reset", cluster.path(".snapshots/before/d/unread"))
    run("dd", f"if={files}/stealthily", "iflag=noatime")
    os.utime(files / "reset", (LONG_AGO, LONG_AGO))
    run("cp", files / "copied", cluster.path("copy"))
    assert unused(files) == ["reset", "stealthily", "unread"]

    cluster.restart()
    assert unused(files) == ["reset", "stealthily", "unread"] and (files / "uncached").stat().st_ctime_ns == changed
    assert len(unused(cluster.path(".snapshots/before/d"))) == 7

    # A read after a change counts too, and a second one does not.
    fresh = Path(cluster.path("fresh"))
    fresh.write_text("mail")
    run("cat", fresh)
    first = fresh.stat()
    run("cat", fresh)
    assert fresh.stat().st_atime_ns == first.st_atime_ns > first.st_mtime_ns


def test_first_reads_share_commits_and_reach_a_cleaner_on_another_mount(work):
    count = 300
    with Site(work) as site:
        site.callback(unmount_below, work)
        node = site.node("a", "--init", "--osds", 1).start()
        token = site.token(node, "--client", "--bucket", "home")
        reader, cleaner = (site.mount(name, "a", "home", token).start() for name in "xy")
        make_old(Path(reader.path("d")), unread=b"data", **{f"f{n}": b"data" for n in range(count)})
        reader.stop()
        reader.start()

        def read_all():
            for n in range(count):
                assert Path(reader.path(f"d/f{n}")).read_bytes() == b"data"

        def metric(mount, name):
            lines = run(HOLDFAST, "admin", "metrics", "--data", mount.mnt).stdout.splitlines()
            return sum(int(line.split()[1]) for line in lines if line.startswith(f"holdfast_vfs_{name}_total "))

        assert len(unused(cleaner.path("d"))) == count + 1
        recalls, began = metric(cleaner, "recalls"), time.monotonic()
        read_all()
        wait_for("the cleaner sees the reads", lambda: unused(cleaner.path("d")) == ["unread"])
        wait_for("the answer to the last commit", lambda: metric(reader, "read_notes") == count)

        # A mount commits its notes twice a second, however many there are.
        commits = metric(reader, "read_note_commits")
        print(f"{count} first reads took {commits} commits")
        assert commits <= 2 * (time.monotonic() - began) + 1 and commits <= count / 5
        assert metric(cleaner, "recalls") == recalls

        applied = node.metrics()["holdfast_meta_commands_total"]
        read_all()
        assert (metric(reader, "read_notes"), metric(reader, "read_note_commits")) == (count, commits)
        assert node.metrics()["holdfast_meta_commands_total"] - applied < count / 5


@pytest.mark.parametrize("option", ["ro", "noatime"])
def test_a_mount_notes_nothing_until_it_is_remounted(shared, module_work, option):
    files, point = make_old(Path(shared.path(option)), f=b"data"), Path(module_work, option)
    point.mkdir()
    run(HOLDFAST, "mount", shared.data, point, "--background", "-o", option)
    run("cat", point / option / "f")
    assert unused(point / option) == ["f"]
    run("umount", point)
    assert unused(files) == ["f"]

    run(HOLDFAST, "mount", shared.data, point, "--background", "-o", option)
    run("mount", "-i", "--options-mode", "ignore", "-o", "remount,rw,relatime", point)
    wait_for("a read that counts", lambda: (point / option / "f").read_bytes() and unused(files) == [])
    run("umount", point)
