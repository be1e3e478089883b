"""The turns of the job `datapath`. A turn yields the figures of each of its measurements."""

import argparse
import contextlib
import subprocess
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from cluster import drop_kernel_caches

from .common import MIB, counters, cpu_seconds, thread_seconds
from .disks import space_samples
from .setups import Servers
from .workloads import NEED_SMALL_FILES, Done, LargeFiles, on_small_files

Figures = dict[str, float]
Measurements = Iterator[tuple[str, Figures]]

STREAMS = 4
DISK_BYTES = ["disk_read_bytes", "disk_write_bytes"]
SPACE_SAMPLE_SECONDS = 0.25


@contextlib.contextmanager
def busy_loops(count: int) -> Iterator[None]:
    with contextlib.ExitStack() as stack:
        for _ in range(count):
            loop = stack.enter_context(subprocess.Popen(["setpriv", "--pdeathsig", "KILL", "sh", "-c", "while :; do :; done"]))
            stack.callback(loop.kill)
        yield


class Turns:
    """The kinds of turn on one cluster."""

    def __init__(self, servers: Servers, args: argparse.Namespace) -> None:
        self.servers, self.args = servers, args
        self.files: LargeFiles | None = None

    def reads(self, workloads: Sequence[str]) -> Measurements:
        files = self._large_files("write-1m")
        for workload in workloads:
            yield workload, self._run_for(files, workload, self.args.seconds)

    def overwrites(self, workloads: Sequence[str]) -> Measurements:
        # Buffered writes fill whole chunks, so there is no wait until compaction has examined them.
        files = self._large_files("write-buffered")
        drop_kernel_caches(self.servers.mount)
        for workload in workloads:
            yield workload, self._run_for(files, workload, self.args.seconds)

    def small(self, workloads: Sequence[str]) -> Measurements:
        def run(workload: str) -> Figures:
            self.servers.settle()
            if workload in NEED_SMALL_FILES:
                self.servers.drop_caches()
            return self._observe(lambda: on_small_files(self.servers.mount, workload, self.args.files))

        if "create" not in workloads:
            on_small_files(self.servers.mount, "create", self.args.files)
        for workload in workloads:
            yield workload, run(workload)

    def streams(self, workloads: Sequence[str]) -> Measurements:
        files = self._large_files("write-1m", STREAMS)
        for workload in workloads:
            one = self._run_for(files._replace(streams=1), workload, self.args.seconds)
            several = self._run_for(files, workload, self.args.seconds)
            yield f"{workload}-x1", one
            yield f"{workload}-x{STREAMS}", several | {"cpu_to_one_stream": several["cpu_us"] / one["cpu_us"]}

    def aged(self, _: Sequence[str]) -> Measurements:
        files = self._large_files("write-1m")
        fresh = self._observe(lambda: files.run("read-1m"))
        random = self._run_for(files, "read-4k-qd32", self.args.seconds)
        with space_samples(Path(self.servers.client.data), SPACE_SAMPLE_SECONDS) as space:
            overwrites = self._run_for(files, "write-4k-qd32", self.args.sustain)
            at_once = self._observe(lambda: files.run("read-1m"))
            background_s = self.servers.settle()
        settled = self._observe(lambda: files.run("read-1m"))
        yield "fresh", fresh
        yield "random", random
        yield "overwrite", overwrites | {"peak_mib": max(space) / MIB, "settled_mib": space[-1] / MIB, "background_s": background_s}
        yield "at-once", at_once | {"to_random": at_once["mib_s"] / random["mib_s"]}
        yield "settled", settled | {"to_fresh": settled["mib_s"] / fresh["mib_s"]}

    def _large_files(self, first_write: str, streams: int = 1) -> LargeFiles:
        if not self.files:
            self.files = LargeFiles(self.servers.mount, max(self.args.mib, 2) * MIB, streams)
            self.files.run(first_write)
            self.servers.settle()
        return self.files

    def _run_for(self, files: LargeFiles, workload: str, seconds: float) -> Figures:
        return self._observe(lambda: files.run_for(workload, seconds))

    def _observe(self, workload: Callable[[], Done]) -> Figures:
        processes = self.servers.processes
        disk_before = sum(counters(processes, DISK_BYTES).values())
        with busy_loops(self.args.busy):
            cpu_before, threads_before = sum(map(cpu_seconds, processes)), thread_seconds(processes)
            done = workload()
            threads, cpu = thread_seconds(processes), sum(map(cpu_seconds, processes)) - cpu_before
        disk_bytes = sum(counters(processes, DISK_BYTES).values()) - disk_before
        busiest = max(seconds - threads_before.get(thread, 0) for thread, seconds in threads.items())
        figures = {
            "per_s": done.per_s,
            "cpu_us": 1e6 * cpu / done.operations,
            "thread_percent": 100 * busiest / cpu,
            "disk_kib": disk_bytes / 1024 / done.operations,
        }
        return figures | ({"mib_s": done.mib_s} if done.user_bytes else {})
