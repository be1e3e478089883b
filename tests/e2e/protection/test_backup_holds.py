"""Metadata backups hold the data that they refer to."""
import os
import pathlib
import random
import shutil

import pytest

from cluster import HOLDFAST, Cluster, run, wait_for
from support.backups import admin, holds, meta
from support.clocks import YEAR, Clock
from support.multihost import PATIENCE
from support.sizes import MIB

pytestmark = pytest.mark.root


def contents(root):
    return {path.name: path.read_bytes() for path in pathlib.Path(root).iterdir()}


def fill(c, name, mib):
    return run("dd", "if=/dev/zero", f"of={c.path(name)}", "bs=1M", f"count={mib}", "conv=fsync", check=False).returncode


def test_a_backup_restores_every_file_after_deletes_rewriting_and_moved_shards(work):
    c, backup, rng = Cluster(work, osds=5, code="2+1", s3=False).start(), f"{work}/backup", random.Random(1)
    try:
        for n in range(100):
            pathlib.Path(c.path(f"small{n}")).write_bytes(rng.randbytes(3000))
        for n in range(8):
            pathlib.Path(c.path(f"large{n}")).write_bytes(rng.randbytes(MIB))
        c.sync()
        with open(c.path("large0"), "r+b", buffering=0) as scattered:
            # Compaction leaves a held stripe alone until two thirds of it are overwritten.
            for block in range(0, 256, 4):
                os.pwrite(scattered.fileno(), rng.randbytes(3 * 4096), block * 4096)
        c.sync()
        assert "hold 1 keeps its data" in meta(c, "backup", backup).stdout
        wanted = contents(c.mnt)

        wait_for("packing and compaction", lambda: c.metrics()["holdfast_meta_compacted_chunks_total"] > 0
                 and c.status()["metadata"]["packs"]["staged"] == 0)
        pathlib.Path(c.path("large1")).write_bytes(b"overwritten")
        for name in wanted:
            os.unlink(c.path(name))
        c.sync()
        wait_for("the hold", lambda: c.status()["backups"]["held_bytes"] >= 8 * MIB and c.status()["debt"]["deleting"] == 0)
        # Some stripes have a shard on both, and then keep too few in their old places.
        for osd in (0, 1):
            run(HOLDFAST, "admin", "osd", "drain", osd, "--data", c.data)
            wait_for("the drain", lambda osd=osd: c.status()["osds"][osd]["state"] == "drained")
        wait_for("the old shards to go", lambda: all(osd["live"] == 0 for osd in c.status()["osds"][:2]))
        shutil.rmtree(f"{c.data}/osd.2")
        c.restart()
        run(HOLDFAST, "admin", "osd", "replace", 2, "--data", c.data)
        wait_for("the rebuild", lambda: c.status()["osds"][2]["state"] == "up")
        assert "holds all data of the backup" in meta(c, "restore", backup, "--dry-run").stdout

        c.stop()
        assert "restored" not in meta(c, "restore", backup, "--dry-run").stdout
        meta(c, "restore", backup, "--yes")
        c.start()
        meta(c, "confirm")
        run(HOLDFAST, "admin", "scrub", "--deep", "--data", c.data)
        assert contents(c.mnt) == wanted
        meta(c, "check")
    finally:
        c.destroy()


def test_confirming_waits_for_an_osd_that_may_have_the_moved_shards(work):
    c, backup = Cluster(work, osds=4, code="2+1", s3=False).start(), f"{work}/backup"
    try:
        for n in range(24):
            pathlib.Path(c.path(f"file{n}")).write_bytes(os.urandom(MIB))
        c.sync()
        meta(c, "backup", backup, "--keep", "0")
        # Without a hold, the shards leave their recorded places for good. The search cannot tell that from a move.
        for n in range(24):
            os.unlink(c.path(f"file{n}"))
        c.sync()
        wait_for("the shards to go", lambda: all(osd["live"] < MIB for osd in c.status()["osds"]))
        c.stop()
        meta(c, "restore", backup, "--yes")
        shutil.rmtree(f"{c.data}/osd.3")
        c.start()
        assert "nothing was confirmed" in meta(c, "confirm", check=False).stderr
        assert "confirmed: " in meta(c, "confirm", "--force").stdout
    finally:
        c.destroy()


def test_shards_on_a_disk_that_was_added_after_the_backup_outlast_a_forced_confirmation(work):
    c, backup, added = Cluster(work, osds=2, code="1+0", s3=False).start(), f"{work}/backup", f"{work}/added"
    try:
        for n in range(12):
            pathlib.Path(c.path(f"file{n}")).write_bytes(os.urandom(MIB))
            # Each file gets its own stripe, so that some lie on every OSD.
            c.sync()
        meta(c, "backup", backup)
        wanted = contents(c.mnt)
        admin(c, "osd", "add", added)
        admin(c, "osd", "drain", 1)
        wait_for("the drain", lambda: c.status()["osds"][1]["state"] == "drained")
        admin(c, "osd", "remove", 1)
        c.stop()
        meta(c, "restore", backup, "--yes")
        os.rename(f"{added}/osd.2", f"{work}/away")
        c.start()
        assert "nothing was confirmed" in meta(c, "confirm", check=False).stderr
        assert "stripes were not found" in meta(c, "confirm", "--force").stdout
        c.stop()
        os.rename(f"{work}/away", f"{added}/osd.2")
        c.start()
        admin(c, "scrub", "--deep", check=False)
        wait_for("the shards to be found", lambda: c.status()["repair"]["lost"] == 0)
        assert contents(c.mnt) == wanted
    finally:
        c.destroy()


@pytest.mark.full
def test_a_restore_on_a_node_that_missed_a_join_finds_the_shards_on_the_new_node(lab):
    a = lab.node("a", osds=1).init("--code", "1+0")
    spare = lab.node("spare", osds=0, options=["--roles", "meta"]).join(a)
    wanted, backup = {f"file{n}": os.urandom(MIB) for n in range(8)}, f"{lab.work}/backup"
    for key, data in wanted.items():
        a.s3().put_object(Bucket="home", Key=key, Body=data)
    a.cli("admin", "meta", "backup", backup)
    spare.stop()
    new = lab.node("new", osds=1, options=["--roles", "osd"]).join(a)
    a.cli("admin", "osd", "drain", 0)
    wait_for("the drain", lambda: a.status()["osds"][0]["state"] == "drained", PATIENCE)
    new.stop()
    a.wipe()

    spare.cli("admin", "meta", "restore", backup, "--yes")
    assert [node["host"] for node in spare.start().members()] == ["a", "spare"]
    assert "nothing was confirmed" in spare.cli("admin", "meta", "confirm", check=False).stderr
    new.start()
    wait_for("the confirmation", lambda: spare.cli("admin", "meta", "confirm", check=False).returncode == 0, PATIENCE)
    spare.cli("admin", "scrub", "--deep", check=False)
    assert {key: spare.s3().get_object(Bucket="home", Key=key)["Body"].read() for key in wanted} == wanted


@pytest.mark.full
def test_the_lost_stripes_of_an_older_hold_do_not_block_a_confirmation(lab):
    a, backup = lab.node("a", osds=1).init(), f"{lab.work}/backup"
    a.s3().put_object(Bucket="home", Key="old", Body=os.urandom(4 * MIB))
    a.cli("admin", "meta", "backup", f"{lab.work}/older")
    a.s3().delete_object(Bucket="home", Key="old")
    wait_for("the hold", lambda: a.status()["backups"]["held_bytes"] >= 4 * MIB)
    a.cli("admin", "meta", "backup", backup)
    a.cli("admin", "meta", "release", 1)
    wait_for("the shards to go", lambda: a.status()["osds"][0]["live"] < MIB, PATIENCE)
    a.stop()
    a.cli("admin", "meta", "restore", backup, "--yes")
    assert "confirmed: " in a.start().cli("admin", "meta", "confirm").stdout
    wait_for("the report", lambda: "(backup holds)/1" in a.cli("admin", "unreadable", check=False).stdout)
    a.cli("admin", "meta", "release", 1)
    wait_for("good health", lambda: a.status()["health"] == "ok", PATIENCE)


def test_a_clock_jump_and_a_restart_end_no_backup(work):
    directory, clock = pathlib.Path(work, "backups"), Clock(work)
    directory.mkdir()
    options = ["--meta-backup-dir", str(directory), "--meta-backup-every", "1h", "--meta-backup-keep", "1h"]
    c = Cluster(work, osds=1, s3=False, mount=False, options=options, env=clock.env).start()
    try:
        for years in range(3):
            wait_for("a backup", lambda years=years: sum(hold["complete"] for hold in holds(c)) == years + 1)
            c.stop()
            clock.shift((years + 1) * YEAR)
            c.start()
        assert holds(c)[0]["id"] == 1 and len(list(directory.glob("*.meta"))) >= 3
    finally:
        c.destroy()


def test_a_default_hold_gives_way_and_an_explicit_one_stays_until_it_is_released(work):
    c, backup = Cluster(work, osds=1, s3=False, options=["--capacity", "256M"]).start(), f"{work}/backup"
    try:
        mib = c.status()["space"]["usable_free"] * 2 // 3 // MIB
        assert fill(c, "first", mib) == 0
        meta(c, "backup", backup)
        assert c.status()["backups"]["newest_ns"] == holds(c)[0]["created_ns"]
        os.unlink(c.path("first"))
        wait_for("the hold", lambda: c.status()["backups"]["held_bytes"] == mib * MIB)
        assert fill(c, "second", mib) == 0
        assert holds(c) == [] and any("no longer holds its data" in warning for warning in c.status()["warnings"])
        assert "may be unreadable" in meta(c, "restore", backup, "--dry-run").stdout
        c.restart()
        assert any("no longer holds its data" in warning for warning in c.status()["warnings"])

        meta(c, "backup", backup, "--keep", "1h")
        assert not any("no longer holds its data" in warning for warning in c.status()["warnings"])
        os.unlink(c.path("second"))
        assert fill(c, "third", mib) != 0
        assert any(warning.startswith("metadata backups hold") for warning in c.status()["warnings"])
        meta(c, "release", holds(c)[0]["id"])
        wait_for("free space", lambda: c.status()["space"]["state"] == "ok")
        assert "does not hold" in meta(c, "backup", backup, "--keep", "0").stdout and holds(c) == []
    finally:
        c.destroy()


def test_scheduled_backups_are_pruned_and_their_holds_expire(work):
    directory = pathlib.Path(work, "backups")
    options = ["--meta-backup-dir", str(directory), "--meta-backup-every", "1s", "--meta-backup-keep", "2s"]
    c = Cluster(work, osds=1, s3=False, mount=False, options=options)
    assert "not an existing directory" in run(*c.command(), check=False).stderr
    directory.mkdir()
    (directory / "mine.meta").touch()
    c.start()
    try:
        wait_for("six backups", lambda: any(hold["id"] >= 6 for hold in holds(c)))
        assert min(hold["id"] for hold in holds(c)) > 1
    finally:
        c.destroy()
    backups = sorted(directory.glob("holdfast-*.meta"))
    assert 2 <= len(backups) <= 4 and (directory / "mine.meta").exists()
    run(HOLDFAST, "dump", backups[-1])


@pytest.mark.full
def test_a_check_and_a_restore_sort_in_a_temporary_file(work):
    """The names exceed the 2 MiB that the check sorts in memory."""
    c, backup, names = Cluster(work, osds=1, s3=False).start(), f"{work}/backup", {f"{n:0255}" for n in range(8000)}
    try:
        for name in names:
            os.mknod(c.path(name))
        c.sync()
        assert "sound" in meta(c, "check").stdout
        meta(c, "backup", backup)
        c.stop()
        meta(c, "restore", backup, "--yes")
        assert not list(pathlib.Path(c.data).rglob("check-*"))
        assert set(os.listdir(c.start().mnt)) == names
    finally:
        c.destroy()
