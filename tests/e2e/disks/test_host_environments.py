"""Hosts that differ from plain ext4 with io_uring: buffered O_DIRECT, unwritten extents, copy-on-write, and seccomp."""
import contextlib
import errno
import os
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest
from botocore.exceptions import ClientError

from cluster import REPO, Cluster, filesystem, run, wait_for
from support.disks import loop_devices
from support.disks.faulty import FaultyDisk, named
from support.disks.power_cuts import FAULTDISK, SIZE, RecordingDisk
from support.lifetimes import running
from support.releases import fixtures as compat
from support.tiers import serial_devices
from support.workloads.writers import write

MIB = 1 << 20


def body(n):
    return bytes([n % 255 + 1]) * MIB


def get(s3, n):
    return s3.get_object(Bucket="home", Key=str(n))["Body"].read()


def put(s3, n):
    """Returns False if the cluster is full."""
    try:
        s3.put_object(Bucket="home", Key=str(n), Body=body(n))
    except ClientError as e:
        assert e.response["ResponseMetadata"]["HTTPStatusCode"] == 507, e
        return False
    return True


@pytest.mark.root
@pytest.mark.parametrize("files", [pytest.param("buffered", marks=pytest.mark.full), "unwritten"])
def test_puts_survive_a_power_cut_where_a_shared_flush_is_not_enough(work, files):
    """ext4 accepts O_DIRECT for a file with journalled data and buffers it, as it does with fscrypt."""
    count = 20
    with contextlib.closing(RecordingDisk(work)) as disk:
        data = os.path.join(disk.point, "data")
        os.mkdir(data)
        run("umount", disk.point)
        if files == "buffered":
            # The mount table does not show a default that is stored in the superblock.
            run("tune2fs", "-o", "journal_data", disk.loop)
        # No periodic journal commit may hide a missing flush.
        run("mount", "-o", "commit=600", disk.loop, disk.point)
        with running(Cluster(work, dirs=[data], mount=False)) as c, ThreadPoolExecutor(4) as clients:
            s3 = c.s3()
            assert all(clients.map(lambda n: put(s3, n), range(count)))
            disk.mark("cut")
            before = c.metrics()["holdfast_disk_flushes_total"]
            assert put(s3, count)
            flushes = c.metrics()["holdfast_disk_flushes_total"] - before
            c.kill()
    cut = run(FAULTDISK, "info", disk.log).stdout.split(" marks ")[1].split(":")[0]
    image = os.path.join(work, "image")
    run(FAULTDISK, "replay", disk.log, image, SIZE, f"upto={cut}", "keep=0", "sector=4096")
    run("mount", "-o", "loop", image, disk.point)
    try:
        with running(c):
            s3 = c.s3()
            assert [n for n in range(count) if get(s3, n) != body(n)] == []
    finally:
        run("umount", disk.point)
    assert flushes >= 7, "each of the six segments and the WAL needs its own fdatasync"


@pytest.mark.full
def test_zero_filled_segments_share_no_flush_where_direct_io_is_buffered(work):
    """The first release made no sparse segments, so only STATX_DIOALIGN keeps its OSDs from sharing a flush."""
    mkfs = ("sh", "-c", 'mkfs.ext4 -q -F "$0" && tune2fs -o journal_data "$0"')
    with filesystem(work, 1024, mkfs=mkfs) as point, compat.migrated(point, "clean") as c:
        s3 = c.start().s3()
        before = c.metrics()["holdfast_objects_domain_flushes_total"]
        assert all(put(s3, n) for n in range(4))
        assert c.metrics()["holdfast_objects_domain_flushes_total"] - before >= 4 * 5


def fill_host(path):
    with open(path, "ab", buffering=0) as f:
        for size in (MIB, 4096, 4096):
            with pytest.raises(OSError) as full:
                while True:
                    f.write(bytes(size))
            assert full.value.errno == errno.ENOSPC
            run("sync", "-f", path)


@pytest.mark.parametrize("snapshot", [False, pytest.param(True, marks=pytest.mark.full)], ids=["plain", "snapshot"])
def test_a_full_btrfs_refuses_writes_serves_reads_and_heals(work, snapshot):
    """After a snapshot every overwrite needs free space, as on ZFS."""
    with open("/proc/filesystems") as f:
        if "btrfs" not in f.read():
            pytest.skip("the kernel has no btrfs loaded")
    with filesystem(work, 400, mkfs=("mkfs.btrfs", "-q")) as point, running(Cluster(point, osds=3, code="2+1", mount=False)) as c:
        s3, other = c.s3(), os.path.join(point, "other")
        assert put(s3, 0) and put(s3, 1)
        if snapshot:
            run("btrfs", "subvolume", "snapshot", point, os.path.join(point, "snapshot"))
        fill_host(other)
        refused = next(n for n in range(2, 200) if not put(s3, n))
        assert get(s3, 1) == body(1)
        if not snapshot:
            s3.delete_object(Bucket="home", Key="0")
        assert {osd["state"] for osd in c.responsive_status()["osds"]} == {"up"}
        os.unlink(other)
        run("sync", "-f", point)
        wait_for("writes to resume", lambda: put(s3, refused))
        wait_for("health", lambda: c.status()["health"] == "ok")
        c.kill()
        s3 = c.start().s3()
        assert [n for n in range(1, refused + 1) if get(s3, n) != body(n)] == []


@pytest.mark.root
@serial_devices
def test_without_io_uring_a_hung_device_is_reported_and_survived(work):
    with contextlib.ExitStack() as stack:
        disks = [stack.enter_context(contextlib.closing(FaultyDisk(work, n))) for n in range(4)]
        c = loop_devices.cluster(work, [d.device for d in disks], "--code", "2+1")
        command = c.command()
        c.command = lambda: [sys.executable, str(REPO / "tests/e2e/support/without_io_uring.py"), *command]
        s3 = stack.enter_context(running(c)).s3()
        assert put(s3, 0)
        disks[1].order("hang")
        stack.callback(disks[1].order, "unhang")
        assert all(put(s3, n) for n in range(1, 6))
        write(c.path("file"), 4 * MIB, 1)
        assert all(get(s3, n) == body(n) for n in range(6))
        wait_for("status to report the device", lambda: named(c, "slow", "failed"))
        assert c.status()["io_engine"] == "threads" and c.metrics()["holdfast_disk_ring_ops_total"] == 0
