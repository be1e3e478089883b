"""Disk usage: new data is written once, and directory OSDs grow and shrink with their data."""
import contextlib
import os

import pytest

from cluster import HOLDFAST, Cluster, filesystem, run, wait_for
from support.disks import loop_devices
from support.lifetimes import running
from support.workloads.writers import fill, write

MIB = 1 << 20


def disk_usage(*paths):
    # A temporary file may vanish while du runs.
    return int(run("du", "-scB1", *paths, check=False).stdout.splitlines()[-1].split()[0])


def osd_usage(c):
    return disk_usage(*(osd["path"] for osd in c.status()["osds"]))


def agrees_with_df(c):
    space, df = c.status()["space"], os.statvfs(c.mnt)
    fields = {"usable_total": df.f_blocks, "usable_used": df.f_blocks - df.f_bfree, "usable_free": df.f_bavail}
    return all(abs(space[field] - blocks * df.f_frsize) <= df.f_frsize for field, blocks in fields.items())


def bytes_written(devices):
    """Counted by the kernel, so the WAL and the host filesystem's journal are included."""
    total = 0
    for device in devices:
        with open(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat") as f:
            total += int(f.read().split()[6]) * 512
    return total


@pytest.mark.parametrize("mib", [64, pytest.param(2048, marks=pytest.mark.full)])
@pytest.mark.parametrize("osds, code, limit", [(1, "1+0", 1.07), pytest.param(6, "4+2", 1.6, marks=pytest.mark.full)])
@pytest.mark.parametrize("kind", ["directories", "devices"])
def test_new_data_is_written_once(work, kind, osds, code, limit, mib):
    mkfs = ("mkfs.ext4", "-q", "-F", "-E", "lazy_itable_init=0,lazy_journal_init=1")
    with filesystem(work, 32 << 10, mkfs=mkfs) as point, contextlib.closing(loop_devices.Loops(work)) as loops:
        if kind == "devices":
            c = loop_devices.cluster(point, [loops.add(8 << 10) for _ in range(osds)], "--code", code)
        else:
            c = Cluster(point, osds=osds, code=code)
        devices = [os.stat(point).st_dev, *(os.stat(d).st_rdev for d in loops.devices)]
        with running(c):
            # Startup zero-fills five WAL segments in the background: two in service, a spare and two ahead.
            wait_for("the WAL's first segments", lambda: disk_usage(os.path.join(c.data, "meta", "wal")) >= 80 * MIB)
            before = bytes_written(devices)
            write(c.path("file"), mib * MIB, 1)
            ratio = (bytes_written(devices) - before) / (mib * MIB)
            print(f"{kind} {code}: {ratio:.3f} device bytes per user byte")
            assert 1 <= ratio <= limit


def test_an_empty_cluster_stays_small_across_restarts(cluster):
    for n in range(10):
        assert disk_usage(cluster.data) <= 256 * MIB, f"after {n} restarts"
        cluster.restart()
        write(cluster.path(f"small{n}"), 100_000, n)
    assert disk_usage(cluster.data) <= 256 * MIB
    for n in range(10):
        with open(cluster.path(f"small{n}"), "rb") as f:
            assert f.read() == bytes([n]) * 100_000


def test_freed_space_returns_to_the_host_and_status_agrees_with_df(work):
    with running(Cluster(work, osds=1, options=["--capacity", "5G"])) as c:
        for n in range(24):
            write(c.path(str(n)), 4 * MIB, n)
        assert osd_usage(c) >= 96 * MIB
        for n in range(0, 24, 2):
            os.unlink(c.path(str(n)))
        wait_for("all twelve deletions", lambda: c.status()["space"]["live"] < 49 * MIB)
        wait_for("the space to return", lambda: osd_usage(c) <= 1.1 * 48 * MIB + 8 * MIB)
        wait_for("status to agree with du", lambda: abs(c.status()["space"]["allocated"] - osd_usage(c)) < MIB)
        # Segment cleaning may still change the free space between the two readings.
        wait_for("status to agree with df", lambda: agrees_with_df(c))
        table = run(HOLDFAST, "status", "--all", "--data", c.data).stdout
        assert "48.1 MiB used" in table and "48.1 MiB live" in table, table
        c.kill()
        c.start()
        for n in range(1, 24, 2):
            with open(c.path(str(n)), "rb") as f:
                assert f.read() == b"".join(bytes([n + i]) * MIB for i in range(4))


def test_capacity_limits_the_osds_and_can_be_changed(work):
    c = Cluster(work, osds=3, code="2+1", options=["--capacity", "10M"])
    refused = run(*c.command(), check=False)
    assert refused.returncode == 1 and "at least 61M" in refused.stderr and not os.path.exists(c.data), refused.stderr
    c.options = ["--capacity", "120M"]
    with running(c):
        assert fill(c.path("filler")) >= 40 * MIB
        assert osd_usage(c) <= 120 * MIB
        c.kill()
        c.options = ["--capacity", "300M"]
        c.start()
        write(c.path("more"), 24 * MIB, 1)
        # A limit below the stored data still allows deletes.
        c.options = ["--capacity", "80M"]
        c.restart()
        assert c.status()["space"]["usable_free"] == 0
        os.unlink(c.path("filler"))
        os.unlink(c.path("more"))
        wait_for("free space", lambda: c.status()["space"]["usable_free"] >= 8 * MIB)
        write(c.path("again"), 4 * MIB, 1)
