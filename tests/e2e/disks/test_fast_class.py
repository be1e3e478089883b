"""Short writes land on a bucket's fast class, and repacking drains it."""
import contextlib
import json
import mmap
import os
import shutil
from pathlib import Path

import pytest

from cluster import HOLDFAST, Cluster, filesystem, run, wait_for
from support.loopback import Site, cli, status_when, voters

KIB, MIB = 1 << 10, 1 << 20
SHORT = 60 * KIB
# A copy and its header. Less than two of them are not worth a pack.
COPY = SHORT + 4 * KIB


def live(node):
    return {of["class"]: of["live"] for of in node.status()["classes"]}


def write_short(path, count):
    """Each direct write becomes a stripe of its own. With a sync after each, they would go to the metadata log."""
    data, aligned = os.urandom(count * SHORT), mmap.mmap(-1, SHORT)
    with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_DIRECT), "wb", 0) as file:
        for start in range(0, len(data), SHORT):
            aligned[:] = data[start:start + SHORT]
            file.write(aligned)
        os.fdatasync(file.fileno())
    return data


def assert_stored(mount, files):
    run(HOLDFAST, "admin", "drop-caches", mount.mnt)
    assert [name for name, data in files.items() if Path(mount.mnt, name).read_bytes() != data] == []


def refusal(node, *flags):
    result = cli(node, "bucket", "set", "home", *flags, check=False)
    assert result.returncode, result
    return result.stderr


def set_classes(node, flash, count):
    cli(node, "disk", "set", *(osd for osd in range(count) if osd not in flash), "--class", "hdd")
    cli(node, "disk", "set", *flash, "--class", "ssd")


def five_disks(work, flash_dirs=None):
    """2+1 on three hard disks, and two SSDs."""
    dirs = [Path(work, f"disk{number}") for number in range(3)] + (flash_dirs or [Path(work, f"flash{number}") for number in range(2)])
    return Cluster(work, dirs=dirs, code="2+1", s3=False, env={"HOLDFAST_TEST_FOLDERS_ARE_DEVICES": "1"})


@pytest.mark.parametrize(("change", "flags", "says"), [
    (["drain", 4], ["--class", "hdd"], "short writes miss the fast class"),
    (["remove", 4], [], "short writes miss the fast class"),
    (["set", 4, "--class", "hdd"], [], "short writes miss the fast class"),
    (["drain", 0], [], "bulk data goes to flash too"),
    (["drain", 0], ["--class", "hdd"], "hdd has too few OSDs for the code 2+1"),
])
def test_a_change_of_disks_that_costs_a_bucket_its_class_asks_first(work, change, flags, says):
    def warnings():
        return " ".join(found["text"] for found in c.status()["conditions"] if found["code"] == "ClassNotMet")

    with Site(work) as site:
        c = site.adopt(five_disks(work))
        c.mnt = None
        set_classes(c.start(), [3, 4], 5)
        cli(c, "bucket", "set", "home", *flags, "--fast-class", "ssd")

        refused = cli(c, "disk", *change, check=False)
        assert refused.returncode and says in refused.stdout and "--yes" in refused.stderr, refused
        assert warnings() == "" and len(c.status()["osds"]) == 5

        cli(c, "disk", *change, "--yes")
        info = cli(c, "bucket", "info", "home")
        assert says in warnings() and says in info.stderr and "short writes go to" not in info.stdout


def test_short_writes_land_on_flash_until_they_are_repacked(work):
    with Site(work) as site:
        c = site.adopt(five_disks(work))
        c.start()
        set_classes(c, [4], 5)
        assert "needs 2 OSDs, and 1 have the class ssd" in refusal(c, "--fast-class", "ssd")
        set_classes(c, [3, 4], 5)
        cli(c, "bucket", "set", "home", "--class", "hdd", "--fast-class", "ssd")
        assert "add --fast-class none" in refusal(c, "--class", "ssd")
        c.restart()
        assert json.loads(cli(c, "bucket", "info", "home", "--json").stdout)["fast_class"] == "ssd"

        files = {"large": os.urandom(3 * MIB)}
        Path(c.path("large")).write_bytes(files["large"])
        c.sync()
        assert live(c)["ssd"] == 0

        files["log"] = write_short(c.path("log"), 20)
        assert live(c)["ssd"] == 20 * 2 * COPY
        assert "ssd 2.5 MiB stored" in cli(c, "status").stdout

        cli(c, "admin", "repack")
        wait_for("an empty flash", lambda: live(c)["ssd"] == 0)
        cli(c, "bucket", "set", "home", "--fast-class", "none")
        files["later"] = write_short(c.path("later"), 3)
        assert live(c)["ssd"] == 0
        assert_stored(c, files)


@pytest.mark.full
def test_writes_go_on_without_the_flash_and_only_its_files_are_lost(work):
    with Site(work) as site:
        c = site.adopt(five_disks(work))
        c.start()
        set_classes(c, [3, 4], 5)
        cli(c, "bucket", "set", "home", "--class", "hdd", "--fast-class", "ssd")
        files = {"drained": write_short(c.path("drained"), 5)}
        cli(c, "admin", "repack")
        wait_for("an empty flash", lambda: live(c)["ssd"] == 0)
        write_short(c.path("recent"), 5)

        c.stop()
        for flash in c.dirs[3:]:
            shutil.rmtree(flash)
        c.start()
        files["later"] = write_short(c.path("later"), 5)
        assert_stored(c, files)

        def unreadable():
            return run(HOLDFAST, "admin", "unreadable", "--data", c.data, check=False).stdout

        wait_for("the list of lost files", lambda: "home/recent" in unreadable())
        assert [name for name in files if f"home/{name}" in unreadable()] == []


@pytest.mark.full
def test_three_times_the_flash_is_written_and_drained(work):
    flash_mib = 96
    with contextlib.ExitStack() as devices:
        flash = [Path(devices.enter_context(filesystem(work, flash_mib, f"ssd{number}")), "osd") for number in range(2)]
        site = devices.enter_context(Site(work))
        c = site.adopt(five_disks(work, flash))
        c.start()
        set_classes(c, [3, 4], 5)
        cli(c, "bucket", "set", "home", "--class", "hdd", "--fast-class", "ssd")
        count = c.status()["osds"][3]["total"] // SHORT

        cli(c, "admin", "repack", "--pause")
        files = {"overflowing": write_short(c.path("overflowing"), count)}
        full = live(c)
        assert full["hdd"] > 0 and full["ssd"] > count * COPY // 2

        # Nobody asks for a pass, and no write is old enough for the periodic one.
        cli(c, "admin", "repack", "--resume")
        wait_for("the flash to drain", lambda: live(c)["ssd"] <= 2 * COPY, 120)

        files["more"] = write_short(c.path("more"), 2 * count)
        cli(c, "admin", "repack")
        wait_for("an empty flash", lambda: live(c)["ssd"] <= 2 * COPY, 120)
        assert_stored(c, files)


@pytest.mark.full
def test_one_ssd_in_each_of_three_hosts(work):
    with Site(work) as site:
        a, _, c = site.grow(site.node("a", "--init", "--osds", 3).start(), "--osds", 3)
        status = status_when(a, lambda status: len(voters(status)) == 3 and len(status["osds"]) == 9)
        on = {host: [int(osd["id"].removeprefix("osd.")) for osd in status["osds"] if osd["host"] == host] for host in "abc"}
        cli(a, "bucket", "set", "home", "--code", "4+2", "--yes")

        set_classes(a, [*on["a"][:2], on["b"][0]], 9)
        assert "that a short write survives would fall from 2 to 1" in refusal(a, "--fast-class", "ssd")
        set_classes(a, [osds[0] for osds in on.values()], 9)
        cli(a, "bucket", "set", "home", "--class", "hdd", "--fast-class", "ssd")

        mount = site.mount("x", "abc", "home", site.token(a, "--client")).start()
        files = {"log": write_short(Path(mount.mnt, "log"), 20)}
        wait_for("three copies of each write", lambda: live(a)["ssd"] == 20 * 3 * COPY)

        c.kill()
        assert_stored(mount, files)
        files["later"] = write_short(Path(mount.mnt, "later"), 5)
        c.start()
        status_when(a, lambda status: status["health"] == "ok")

        cli(a, "admin", "repack")
        wait_for("an empty flash", lambda: live(a)["ssd"] == 0, 120)
        assert_stored(mount, files)
