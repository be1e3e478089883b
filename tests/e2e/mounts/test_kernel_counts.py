"""What an operation costs, as the kernel counts it on a disk that only this cluster uses.

The bounds hold on a busy machine and in an unoptimised build. Their margins cover the opening of files and periodic commits.
`bench/harness/jobs counts` prints all the counts, with those that depend on timing.
"""

import contextlib
import os
from pathlib import Path

import pytest

from jobs.disks import memory_disks
from jobs.events import Unavailable, tracepoint_ids
from jobs.probe import Probe
from jobs.setups import Build, serving
from jobs.workloads import LargeFiles, idle, on_small_files
from support.tiers import full

pytestmark = pytest.mark.root

# Large enough that few random reads hit the cache.
FILE_BYTES = 128 << 20
# Per second: twice what the timers of the background workers and of Raft cause. A busy machine only merges wake-ups.
TIMER_WAKEUPS_MAX = {"1+0": 100, "member": 320}


class Counted:
    """A new cluster with one large file."""

    def __init__(self, setup, servers, disk):
        self.setup, self.servers, self.disk = setup, servers, disk
        self.file = LargeFiles(servers.mount, FILE_BYTES)
        self.file.run("write-1m")
        servers.settle()

    @contextlib.contextmanager
    def probe(self, *events):
        with Probe(self.servers, self.disk) as probe:
            try:
                probe.trace(events)
            except Unavailable as error:
                pytest.skip(str(error))
            yield probe

    def fio(self, workload, operations, *events):
        with self.probe(*events) as probe:
            return probe.count(lambda: self.file.run(workload, f"--number_ios={operations}"))

    def small_writes(self, workload, operations, *events):
        """Counts a run that met no compaction of earlier writes, which reads each fragment.

        A slow run also meets the packing of its own inline writes. That takes a few large transfers, which the margins cover.
        """
        for _ in range(5):
            with self.repacking_paused():
                self.file.run(workload, "--number_ios=200")  # The log learns that its records are small.
                counts = self.fio(workload, operations, *events)
            if counts["reads"] < 0.03:
                return counts
            self.servers.settle()
        pytest.fail(f"every run met compaction: {counts}")

    @contextlib.contextmanager
    def repacking_paused(self):
        self.servers.processes[0].cli("admin", "repack", "--pause")
        yield
        self.servers.processes[0].cli("admin", "repack", "--resume")


@contextlib.contextmanager
def new_cluster(work, setup, *options):
    with memory_disks(Path(work), 1) as [disk], serving(disk, setup, Build(options=options)) as servers:
        yield Counted(setup, servers, disk)


@pytest.fixture(scope="module", params=["1+0", "member"])
def counted(request, module_work):
    """The tests share it in file order. Readers come first, so that no background work adds to their counts."""
    with new_cluster(module_work, request.param) as cluster:
        yield cluster


def test_an_idle_mount_only_wakes_for_its_timers(counted):
    counted.file.run("read-4k", "--number_ios=100")
    with counted.probe("sleeps", "polls") as probe:
        per_second = probe.count(lambda: idle(2))
    assert per_second["sleeps"] < TIMER_WAKEUPS_MAX[counted.setup] and per_second["polls"] < 100, per_second
    assert per_second["cpu_us"] < 150_000, per_second


def test_a_4_kib_read_is_one_request_and_one_device_read(counted):
    counts = counted.fio("read-4k", 500, "fuse", "fuse.read")
    assert counts["fuse.read"] == 1 and counts["fuse"] < 1.05, counts
    assert 0.5 < counts["reads"] < 1.3 and counts["read_kib"] < 8, counts


def test_a_4_kib_read_needs_no_kernel_worker(counted):
    counts = counted.fio("read-4k", 500, "handoffs")
    assert counts["reads"] > 0.5 and counts["handoffs"] < 0.05, counts


def test_a_2_mib_read_is_at_most_two_requests_and_reads_its_bytes_once(counted):
    counts = counted.fio("read-2m", 64, "fuse.read")
    assert 1 <= counts["fuse.read"] <= 2 and 1024 < counts["read_kib"] < 1.25 * 2048, counts


def test_a_1_mib_write_is_one_request_and_writes_its_bytes_once(counted):
    counts = counted.fio("write-1m", 32, "fuse.write")
    assert counts["fuse.write"] == 1 and 1024 <= counts["write_kib"] < 1.05 * 1024, counts


def test_creating_writing_and_closing_a_file_takes_few_requests(counted):
    with counted.probe("fuse", "fuse.create") as probe:
        counts = probe.count(lambda: on_small_files(counted.servers.mount, "create", 200))
    # Linux 6.18 sends LOOKUP, CREATE, GETATTR, GETXATTR, WRITE, FLUSH and RELEASE, to release 0.4.0 too.
    requests = 6 if int(os.uname().release.split(".")[0]) >= 7 else 7
    assert counts["fuse.create"] == 1 and counts["fuse"] < requests + 0.1, counts


def test_a_4_kib_write_is_one_request_and_one_device_write_without_a_flush(counted):
    counts = counted.small_writes("write-4k", 1000, "fuse.write", "writes")
    assert counts["fuse.write"] == 1 and counts["writes"] < 1.3 and counts["flushes"] < 0.2, counts


def test_4_kib_writes_go_to_written_blocks(counted):
    counts = counted.small_writes("write-4k", 1000, "unwritten")
    # A write to an unwritten extent counts 2. Zeroing ahead converts one extent for many writes.
    assert counts["unwritten"] < 0.2, counts


def test_a_4_kib_write_with_fdatasync_is_two_requests_and_one_flush(counted):
    counts = counted.small_writes("write-4k-sync", 500, "fuse")
    assert counts["fuse"] < 2.05 and 0.99 <= counts["flushes"] < 1.5 and 0.99 <= counts["log_records"] < 1.5, counts


def test_a_4_kib_write_with_fdatasync_is_one_disk_call(counted):
    calls = ["calls.pwritev2", "calls.fdatasync", "calls.io_uring_enter"]
    counts = counted.small_writes("write-4k-sync", 500, *calls)
    assert counts["flushes"] >= 0.99 and 0.99 <= sum(counts[call] for call in calls) < 1.7, counts


@pytest.mark.parametrize(("setup", "kib_max"), [("1+0", 30), full("member", 30), full("4+2", 90)])
def test_scattered_synced_writes_cause_little_later_traffic(work, setup, kib_max):
    with new_cluster(work, setup) as cluster, cluster.probe() as probe:
        counts = probe.count_until_settled(lambda: cluster.file.run("write-4k-sync", "--number_ios=1000"))
    assert counts["later_kib"] <= kib_max, counts


def test_the_fragments_of_one_read_reach_the_device_together(work):
    with new_cluster(work, "1+0") as cluster:
        LargeFiles(cluster.servers.mount, 1 << 20).run("write-4k")
        cluster.servers.processes[0].cli("admin", "drop-caches")
        with cluster.probe("calls.io_uring_enter") as probe:
            [enter] = tracepoint_ids(["syscalls/sys_enter_io_uring_enter"]).values()
            # No device's queue is shorter than 8.
            probe.add_tracepoint("batches", enter, cluster.servers.threads(), "to_submit >= 8")
            counts = probe.count(lambda: cluster.file.run("read-1m", "--number_ios=1"))
            one_at_a_time = probe.count(lambda: cluster.file.run("read-4k", "--number_ios=256"))
    # The first call fills the device's queue. The number of calls that refill it depends on timing.
    assert counts["batches"] >= 1 and one_at_a_time["batches"] == 0, (counts, one_at_a_time)
    assert counts["read_kib"] >= 1024 and counts["calls.io_uring_enter"] < 250, counts


@pytest.mark.full
def test_idle_serving_threads_neither_wake_nor_poll(work):
    def idle_counts(threads):
        with new_cluster(work, "1+0", f"threads={threads}") as cluster, cluster.probe("sleeps", "polls") as probe:
            cluster.file.run("read-4k", "--number_ios=200", "--numjobs=4", f"--filename={cluster.servers.mount}/large0")
            return probe.count(lambda: idle(2))

    one, four = idle_counts(1), idle_counts(4)
    # The margin is for timers that merge in only one of the runs.
    assert four["sleeps"] < one["sleeps"] + 25 and four["polls"] < one["polls"] + 25, (one, four)
    assert four["cpu_us"] < 150_000, four
