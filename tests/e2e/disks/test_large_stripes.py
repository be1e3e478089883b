"""Large stripes and repacking: what they cost in shards, space and reads, and what they survive."""
import errno
import json
import mmap
import os
import random
from pathlib import Path

import pytest

from cluster import HOLDFAST, Cluster, filesystem, run, wait_for
from support.disks.power_cuts import CUTS, FAULTDISK, RecordingDisk, attach
from support.loopback import Site, address, cli, status_when
from support.sizes import GIB, KIB, MIB
from support.stripes import info, noise, stripes, total
from support.tiers import full
from support.workloads.coded_files import is_finished, lose

# The size of each file (None for one file), the size of each write, and the flags.
PATTERNS = {
    "buffered": (None, MIB, 0), "direct-1m": (None, MIB, os.O_DIRECT), "direct-128k": (None, 128 * KIB, os.O_DIRECT),
    "files-2m": (2 * MIB, MIB, 0), "files-96k": (96 * KIB, 96 * KIB, 0),
}
# A stream, files that are packed later, and files that share a stripe at once.
MIXED = {"stream": 21 * MIB, **{f"synced{n}": 900_000 + n for n in range(8)}, **{f"small{n}": 70_000 * n for n in range(1, 9)}}


@pytest.fixture
def site(work):
    with Site(work) as site:
        yield site


def write_mixed(directory, synced=lambda name: None):
    for name, size in MIXED.items():
        with open(Path(directory, name), "wb", buffering=0) as file:
            file.write(noise(name, size))
            if not name.startswith("small"):
                os.fsync(file.fileno())
                synced(name)
    run(HOLDFAST, "admin", "sync", directory)
    synced(name)


def wrong_files(directory, names=MIXED):
    return [name for name in names if Path(directory, name).read_bytes() != noise(name, MIXED[name])]


@pytest.mark.root
@pytest.mark.parametrize("pattern, size", [("direct-1m", 64 * MIB), *(full(pattern, GIB) for pattern in PATTERNS)])
def test_shards_and_raw_bytes_at_16_4_after_packing(site, pattern, size):
    # Disks of less than 2 GiB each would get smaller shards.
    disk = site.enter_context(filesystem(site.work, 64 << 10, mkfs=("mkfs.ext4", "-q", "-N", "4096", "-O", "^has_journal")))
    c = site.adopt(Cluster(site.work, osds=20, code="16+4", dirs=[f"{disk}/data"], s3=False, options=["--memory", "1G"])).start()
    file_bytes, piece, flags = PATTERNS[pattern]
    buffer, files = mmap.mmap(-1, piece), range(size // (file_bytes or size))
    buffer.write(noise(pattern, piece))
    for n in files:
        with open(os.open(c.path(str(n)), os.O_CREAT | os.O_WRONLY | flags), "wb", buffering=0) as file:
            for _ in range((file_bytes or size) // piece):
                file.write(buffer)
    c.sync()
    cli(c, "admin", "repack")
    found = info(c.mnt)
    shards = sum(osd["shards"] for osd in found["osds"])
    raw = (sum(osd["bytes"] for osd in found["osds"]) + shards * 8 * KIB) / found["bytes"]
    print(f"{pattern}: {shards * GIB // size} shards per GiB, {raw:.3f} raw bytes per byte")
    assert not found["partial"] and 0 < shards * GIB / size <= 640 and raw <= 1.30
    wait_for("the old shards to go", lambda: sum(osd["live"] for osd in c.status()["osds"]) <= 1.30 * size)
    c.restart()
    with open(c.path(str(files[-1])), "rb") as file:
        assert set(iter(lambda: file.read(piece), b"")) == {buffer[:]}


@pytest.mark.parametrize("piece", [MIB, full(128 * KIB)])
def test_repacking_finds_nothing_to_join_in_a_direct_stream(site, piece):
    c = site.adopt(Cluster(site.work, osds=6, code="4+2", s3=False)).start()
    buffer = mmap.mmap(-1, piece)
    buffer.write(noise("stream", piece))

    def write(name, offsets):
        with open(os.open(c.path(name), os.O_CREAT | os.O_WRONLY | os.O_DIRECT), "wb", buffering=0) as file:
            for offset in offsets:
                os.pwrite(file.fileno(), buffer, offset)
            os.fsync(file.fileno())
        cli(c, "admin", "repack")
        return c.status()["repack"]["copied_bytes"]

    assert write("stream", range(0, 32 * MIB, piece)) == 0
    assert Path(c.path("stream")).read_bytes() == buffer[:] * (32 * MIB // piece)
    assert write("backwards", reversed(range(0, 16 * MIB, piece))) >= 8 * MIB


def test_a_small_read_of_a_large_stripe_reads_one_block_or_k(site):
    c = site.adopt(Cluster(site.work, code="4+2", options=["--memory", "1G"])).start()
    data = noise("object", 16 * MIB)
    c.s3().put_object(Bucket="home", Key="object", Body=data)
    assert stripes(c.path("object")) == {"4+2": 1}

    def blocks_read(offset):
        before, block = total(c, "osd_get_bytes"), mmap.mmap(-1, 4 * KIB)
        with open(os.open(c.path("object"), os.O_RDONLY | os.O_DIRECT), "rb") as file:
            os.preadv(file.fileno(), [block], offset)
        assert block[:] == data[offset:offset + 4 * KIB]
        return (total(c, "osd_get_bytes") - before) / (4 * KIB)

    offsets = range(MIB, len(data), 4 * MIB)
    assert set(map(blocks_read, offsets)) == {1}
    costs = set()
    # Two of any three OSDs may hold the parity.
    for osd in range(3):
        c.stop()
        os.rename(f"{c.data}/osd.{osd}", site.work / "away")
        c.start()
        costs.update(map(blocks_read, offsets))
        c.stop()
        os.rename(site.work / "away", f"{c.data}/osd.{osd}")
        c.start()
        if 4 in costs:
            break
    assert costs == {1, 4}


def test_overwriting_whole_chunks_frees_their_large_stripe(site):
    c = site.adopt(Cluster(site.work, code="4+2", s3=False, options=["--memory", "1G"])).start()
    old, new = noise("old", 16 * MIB), noise("new", 4 * MIB)
    with open(c.path("file"), "wb", buffering=0) as file:
        for data in (old, new):
            os.pwrite(file.fileno(), data, 0)
            os.fsync(file.fileno())
    wait_for("the old stripe to go", lambda: sum(osd["live"] for osd in c.status()["osds"]) < 25 * MIB)
    c.restart()
    assert Path(c.path("file")).read_bytes() == new + old[len(new):]


def test_a_pause_outlasts_a_restart_and_a_backup_outlasts_repacking(site):
    c, backup = site.adopt(Cluster(site.work, code="4+2", s3=False)).start(), site.work / "backup"
    write_mixed(c.mnt)
    before = stripes(c.mnt)
    cli(c, "admin", "meta", "backup", backup)
    cli(c, "admin", "repack", "--pause")
    c.restart()
    assert c.status()["repack"]["state"] == "paused" and "--resume" in cli(c, "admin", "repack", check=False).stderr
    cli(c, "admin", "repack", "--resume")
    cli(c, "admin", "repack")
    assert stripes(c.mnt)["4+2"] <= before["4+2"] - 7 and not wrong_files(c.mnt)
    cli(c, "admin", "meta", "check")
    c.stop()
    cli(c, "admin", "meta", "restore", backup, "--yes")
    lose(c, 0)
    c.start()
    assert stripes(c.mnt) == before and not wrong_files(c.mnt)


def test_metadata_has_a_directory_of_its_own_beside_data_directories(site):
    meta, dirs = site.work / "ssd", [site.work / f"disk{n}" for n in range(3)]
    c = site.adopt(Cluster(site.work, dirs=dirs, code="2+1", s3=False, options=["--meta", str(meta)])).start()
    Path(c.path("file")).write_bytes(noise("file", MIB))
    c.restart()
    assert Path(c.path("file")).read_bytes() == noise("file", MIB)
    assert c.status()["metadata"]["path"] == str(meta / "meta")
    assert [Path(osd["path"]).parent for osd in c.status()["osds"]] == dirs
    c.stop()
    assert "cannot move it" in run(HOLDFAST, "up", *dirs, "--meta", site.work / "other", check=False).stderr
    assert "pass --meta once" in run(HOLDFAST, "up", *dirs, "--meta", meta, "--meta", site.work / "other", check=False).stderr


def test_a_node_keeps_its_metadata_in_the_directory_of_its_own(site):
    a = site.node("a", "--init", "--meta", "ssd")
    for _ in range(2):
        a.start()
        status = status_when(a, lambda status: any(worker["name"] == "metadata-disk" and worker["done"] for worker in status["workers"]))
        assert status["metadata"]["path"] == f"{a.work}/ssd/meta"
        a.stop()


def test_a_startup_from_an_outdated_directory_keeps_the_osds_that_were_added_since(site):
    dirs = [site.work / f"disk{n}" for n in range(4)]
    c = site.adopt(Cluster(site.work, osds=None, dirs=dirs[:3], code="2+1", mount=False, s3=False)).start()
    outdated = (dirs[1] / "holdfast.json").read_bytes()
    cli(c, "admin", "osd", "add", dirs[3])
    c.stop()
    (dirs[1] / "holdfast.json").write_bytes(outdated)
    c.dirs = [str(dirs[1])]
    assert len(c.start().status()["osds"]) == 4


@pytest.mark.full
def test_scoped_mounts_with_disk_caches_read_through_repacking_and_a_smaller_k(site):
    a, _, c = site.three_voters()

    def mount(bucket):
        token = site.token(a, "--client", "--bucket", bucket)
        return site.process(bucket, "mount", f"{address('a')}/{bucket}", "mnt", "--token-file", token, "--cache-dir", "cache", mount=True)

    cli(a, "fs", "create", "source", "--code", "4+2")
    source = mount("source").start()
    write_mixed(source.mnt)
    cli(a, "snapshot", "create", "source", "s")
    cli(a, "bucket", "clone", "source", "copy")
    copy = mount("copy").start()
    os.unlink(source.path("small1"))
    cli(a, "admin", "repack")
    assert a.status()["repack"]["copied_bytes"] > 7_000_000 and not wrong_files(source.path(".snapshots/s"))
    # The mount now knows the stripe that will be split.
    with open(copy.path("stream"), "rb") as file:
        file.read(1)
    for bucket in ("source", "copy"):
        cli(a, "fs", "set", bucket, "--code", "1+2", "--yes")
    status_when(a, is_finished)
    assert [use["code"] for use in json.loads(cli(a, "info", "/", "--bucket", "copy", "--json").stdout)["codes"]] == ["1+2"]
    cli(a, "admin", "meta", "check")
    c.kill()
    source.restart()
    assert not wrong_files(copy.mnt) and not wrong_files(source.path(".snapshots/s"))


@pytest.mark.full
@pytest.mark.parametrize("size", [96 * KIB, 2 * MIB])
def test_the_space_of_deleted_members_can_be_written_again(site, size):
    c = site.adopt(Cluster(site.work, osds=20, code="16+4", s3=False, options=["--capacity", "8G"])).start()
    data, space = noise("file", size), os.statvfs(c.mnt)

    def fill(prefix, count):
        for n in range(count):
            try:
                Path(c.path(f"{prefix}{n}")).write_bytes(data)
            except OSError as error:
                assert error.errno != errno.ENOSPC, f"full after {n} of {count} files"
                raise
        c.sync()

    def free():
        return os.statvfs(c.mnt).f_bavail * space.f_frsize

    count = int(0.85 * space.f_bavail * space.f_frsize / size)
    fill("old", count)
    cli(c, "admin", "repack")
    before, deleted = free(), set(random.Random(1).sample(range(count), count * 3 // 10))
    for n in deleted:
        os.unlink(c.path(f"old{n}"))
    fill("new", int(before / size + 0.8 * len(deleted)))
    c.restart()
    assert all(Path(c.path(f"old{n}")).read_bytes() == data for n in range(0, count, 7) if n not in deleted)


@pytest.mark.full
@pytest.mark.root
@pytest.mark.timeout(300 + 90 * CUTS)
def test_power_cuts_while_large_stripes_are_written_repacked_and_split(site):
    def cluster(point):
        return site.adopt(Cluster(site.work, code="4+2", dirs=[f"{point}/data"], s3=False))

    disk = RecordingDisk(site.work, size="8G")
    c = cluster(disk.point)
    try:
        c.start()
        run("sync", "-f", disk.point)
        disk.mark("start")
        write_mixed(c.mnt, disk.mark)
        assert stripes(c.path("stream"))["4+2"] <= 3
        cli(c, "snapshot", "create", "home", "s")
        cli(c, "admin", "repack")
        cli(c, "fs", "set", "home", "--code", "1+1", "--yes")
        wait_for("the new code", lambda: is_finished(c.status()), 120)
        disk.mark("end")
        c.kill()
    finally:
        c.destroy()
        disk.close()
    marks = run(FAULTDISK, "info", disk.log).stdout.split(" marks ")[1].strip().split(",")
    marks = {name: int(record) for record, name in (mark.split(":") for mark in marks)}
    for cut in random.Random(1).sample(range(marks["start"], marks["end"]), CUTS):
        run(FAULTDISK, "replay", disk.log, site.work / "image", "8G", f"upto={cut}", "keep=0.5", f"seed={cut}", "sector=4096")
        loop, _ = attach(site.work / "image", False)
        run("mount", loop, disk.point)
        c = cluster(disk.point)
        try:
            c.start()
            assert not wrong_files(c.mnt, [name for name in MIXED if marks.get(name, marks["small8"]) <= cut]), cut
            cli(c, "admin", "meta", "check")
            c.stop()
        finally:
            c.destroy()
            run("umount", disk.point)
            run("losetup", "-d", loop)
            os.unlink(site.work / "image")
