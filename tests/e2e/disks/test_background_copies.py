"""Background copying never lowers redundancy, ends a backup hold, unshares data or takes the space of a writer."""
import errno
import itertools
import os
from pathlib import Path

import pytest

from cluster import Cluster, wait_for
from support.loopback import Site, cli, status_when, voters
from support.sizes import KIB, MIB
from support.stripes import noise, total

pytestmark = pytest.mark.root


@pytest.fixture
def site(work):
    with Site(work) as site:
        yield site


def small_cluster(site, capacity):
    return site.adopt(Cluster(site.work, osds=3, code="2+1", s3=False, options=["--capacity", capacity])).start()


def write_synced(directory, names, size):
    for name in names:
        with open(Path(directory, name), "wb", buffering=0) as file:
            file.write(noise(name, size))
            os.fsync(file.fileno())


def wrong_files(directory, names, size):
    return [name for name in names if Path(directory, name).read_bytes() != noise(name, size)]


def live_bytes(c):
    return sum(osd["live"] for osd in c.status()["osds"])


def test_repacking_leaves_the_stripes_of_a_backup_in_place(site):
    c, names = small_cluster(site, "900M"), [f"f{n}" for n in range(60)]
    write_synced(c.mnt, names, 512 * KIB)
    cli(c, "admin", "meta", "backup", site.work / "backup")
    cli(c, "admin", "repack")
    assert c.status()["backups"]["held_bytes"] <= 600 * MIB / 64
    cli(c, "admin", "meta", "release", "--all", "--yes")
    wait_for("repacking", lambda: cli(c, "admin", "repack") and c.status()["repack"]["copied_bytes"] >= 24 * MIB)
    assert not wrong_files(c.mnt, names, 512 * KIB)


def test_shared_bytes_do_not_hide_the_dead_bytes_of_members(site):
    c, names = small_cluster(site, "900M"), [f"f{n}" for n in range(40)]
    write_synced(c.mnt, ["shared"], 8 * MIB)
    for n in range(8):
        cli(c, "bucket", "clone", "home", f"clone{n}")
    write_synced(c.mnt, names, 900 * KIB)
    cli(c, "admin", "repack")
    assert c.status()["repack"]["copied_bytes"] >= 30 * MIB
    for name in names:
        os.truncate(c.path(name), 4 * KIB)
    c.sync()
    wait_for("the space to return", lambda: live_bytes(c) < 36 * MIB)
    assert not wrong_files(c.mnt, names, 4 * KIB) and not wrong_files(c.mnt, ["shared"], 8 * MIB)


@pytest.mark.full
def test_filling_a_cluster_does_not_copy_packs_once_per_clone(site):
    c, names = small_cluster(site, "900M"), [f"f{n}" for n in range(400)]
    for name in names:
        Path(c.path(name)).write_bytes(noise(name, 400 * KIB))
    c.sync()
    for name in names[::13]:
        os.unlink(c.path(name))
    del names[::13]
    c.sync()
    for n in range(6):
        cli(c, "bucket", "clone", "home", f"clone{n}")
    before = live_bytes(c)
    for _ in range(2):
        closed = []
        with pytest.raises(OSError) as full:
            for name in map("new{}".format, itertools.count()):
                Path(c.path(name)).write_bytes(noise(name, MIB))
                closed.append(name)
        assert full.value.errno == errno.ENOSPC
        c.sync()
        assert not wrong_files(c.mnt, closed, MIB)
        for path in Path(c.mnt).glob("new*"):
            path.unlink()
        wait_for("the space to return", lambda: live_bytes(c) <= before * 1.02)
    assert total(c, "meta_worn_copied_bytes") < 16 * MIB and not wrong_files(c.mnt, names, 400 * KIB)


def test_repacking_during_an_outage_keeps_a_copy_on_each_host(site):
    a = site.node("a", "--init", "--osds", 2).start()
    token = site.token(a)
    b, witness = site.joiner("b", token, "--osds", 2).start(), site.joiner("c", token, "--roles", "meta").start()
    status_when(a, lambda status: len(voters(status)) == 3)
    cli(a, "fs", "create", "mirror", "--code", "1+1")
    mount, names = site.mount("m", "abc", "mirror", site.token(a, "--client")).start(), [f"f{n}" for n in range(12)]
    write_synced(mount.mnt, names, 200 * KIB)
    mount.stop()
    for host in "ab":
        status_when(a, lambda status, host=host: sum(osd["live"] for osd in status["osds"] if osd["host"] == host) >= 2400 * KIB)

    b.stop()
    status_when(a, lambda status: all((osd["state"] == "up") == (osd["host"] == "a") for osd in status["osds"]))
    cli(a, "admin", "repack")
    assert status_when(a)["repack"]["copied_bytes"] == 0
    a.stop()
    b.start()
    assert not wrong_files(mount.start().mnt, names, 200 * KIB)

    a.start()
    wait_for("repacking", lambda: cli(witness, "admin", "repack") and status_when(witness)["repack"]["copied_bytes"] >= 2 * MIB)
