"""The names of drives, and error counts that last."""
import os
from pathlib import Path

import pytest

from cluster import filesystem, run, wait_for, write_directly
from support.disks.filesystems import shut_down, unmount
from support.disks.hosts import Hosts
from support.loopback import Site, cli, start_together, status_when

pytestmark = pytest.mark.root

NO_ERRORS = {"read": 0, "write": 0, "checksum": 0}
BLOCK = os.urandom(4096)
UDEV_ENTRY = "S:disk/by-id/ata-Big_Disk_SECRET1234\nE:ID_MODEL=Big_Disk\nE:ID_SERIAL_SHORT=SECRET1234\n"


def record(node, osd):
    found = node.status()["osds"][osd]
    return [drive["name"] for drive in found["drives"]], found["errors"]


def loop_name(point):
    return os.path.basename(run("findmnt", "-no", "SOURCE", point).stdout.strip())


def corrupt(directory):
    segment, offset = next((path, at) for path in Path(directory).rglob("*.segment") if (at := path.read_bytes().find(BLOCK)) >= 0)
    write_directly(segment, offset, bytes(len(BLOCK)))


def test_counts_last_through_a_failure_and_restarts_until_they_are_cleared(work):
    with filesystem(work, 200) as point, Site(work) as site:
        node = site.process("a", "up", "data", point, "third", "--code", "1+2", "--s3", "0").start()
        names = [loop_name(point)]
        wait_for("the name", lambda: record(node, 1) == (names, NO_ERRORS))
        node.s3().put_object(Bucket="home", Key="first", Body=BLOCK * 256)
        corrupt(f"{point}/osd.1")
        cli(node, "scrub", "--deep", check=False)
        wait_for("the repair", lambda: node.status()["health"] == "ok" and record(node, 1)[1]["checksum"])
        node.restart()
        checksum = record(node, 1)[1]["checksum"]
        shut_down(point)
        node.s3().put_object(Bucket="home", Key="second", Body=BLOCK * 256)
        wait_for("the failed write", lambda: record(node, 1)[1]["write"])
        node.stop()
        unmount(point)

        kept, errors = record(node.start(), 1)
        assert kept == names and errors["write"] > 0 and errors["checksum"] == checksum > 0
        assert f"{errors['write']} write, {checksum} checksum" in cli(node, "disk", "list").stdout
        assert record(node, 0)[1] == NO_ERRORS
        cli(node, "disk", "clear", 1)
        node.kill()
        assert record(node.start(), 1) == (names, NO_ERRORS)


def test_the_open_page_shows_only_the_end_of_a_serial_number(work):
    with filesystem(work, 200) as point, Site(work) as site:
        node = site.process("a", "up", point, "--metrics", "0")
        node.data, command, device = point, node.command(), os.stat(point).st_dev
        entry = f"/run/udev/data/b{os.major(device)}:{os.minor(device)}"
        script = f'mount -t tmpfs none /run && mkdir -p /run/udev/data && echo "$0" > {entry} && exec "$@"'
        node.command = lambda: ["unshare", "--mount", "sh", "-c", script, UDEV_ENTRY, *command]
        node.start()
        for words in (["status", "--all"], ["disk", "list"]):
            assert "drive: ata-Big_Disk_SECRET1234, model Big Disk, serial SECRET1234" in cli(node, *words).stdout
        _, page = node.get("/status.json")
        assert "Big Disk …1234" in page and "SECRET" not in page


@pytest.mark.full
def test_a_new_leader_knows_the_dead_drive_of_the_old_one_until_it_is_replaced(work):
    os.mkdir(f"{work}/a")
    with filesystem(f"{work}/a", 512, "2") as point, Hosts(work) as hosts:
        a, b, c = hosts.form()
        names = [loop_name(point)]
        shut_down(point)
        a.s3().put_object(Bucket="shared", Key="later", Body=BLOCK * 256)
        unmount(point)
        wait_for("the errors", lambda: record(b, 1)[1] != NO_ERRORS)
        a.stop()
        status_when(b, lambda status: status["leader"] != 1 and status["osds"][1]["errors"])
        before = record(b, 1)
        assert before[0] == names and before[1] != NO_ERRORS
        b.kill()
        c.kill()
        start_together(a, b, c)
        wait_for("the same record", lambda: record(c, 1) == before)

        run("mkfs.ext4", "-q", "-F", f"{point}.image")
        run("mount", "-o", "loop", f"{point}.image", point)
        hosts.replace("a2")
        wait_for("a new record", lambda: record(c, 1) == ([loop_name(point)], NO_ERRORS))
