"""The jobs of the comparison, and the programs that run them on a system's mounts."""

import argparse
import os
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

from cluster import run

from ..common import LIMIT_SECONDS, MIB, beside
from ..peers import evict
from ..workloads import NOISE, Done, LargeFiles
from .system import System


class Job(NamedTuple):
    title: str
    unit: str
    # A workload of `LargeFiles` with further options for fio, or what to do with each small file.
    workload: str
    # The name of the large file, or a key of `SMALL_BYTES`.
    data: str
    # The workload of a stream on another file.
    beside: str = ""


SMALL_BYTES = {"photos": 400_000, "sources": 12_000, "documents": 100_000}
DURABLE = "write-4k --sync=dsync"
# In running order. The lost host does not return.
JOBS = {
    "write": Job("write a large file", "MiB/s", "write-buffered", "fresh"),
    "writers": Job("several clients write large files", "MiB/s", "write-buffered", "own"),
    "read": Job("read a large file", "MiB/s", "read-buffered", "fresh"),
    "randread": Job("random 4 KiB reads", "IOPS", "read-4k", "fresh"),
    "randread-qd32": Job("random 4 KiB reads, 32 in flight", "IOPS", "read-4k-qd32", "fresh"),
    "randread-128k": Job("random 128 KiB buffered reads", "MiB/s", "read-128k --direct=0", "fresh"),
    "read-beside-reader": Job("a 4 KiB read beside a reader", "ms", "read-4k", "fresh", "read-buffered"),
    "read-beside-writer": Job("a 4 KiB read beside a writer", "ms", "read-4k", "fresh", "write-buffered"),
    "sync-beside-writer": Job("a durable 4 KiB write beside a writer", "ms", DURABLE, "database", "write-buffered"),
    "copy-photos": Job("write files of 400 kB", "MiB/s", "copy", "photos"),
    "read-photos": Job("read files of 400 kB", "MiB/s", "read", "photos"),
    "copy-sources": Job("write files of 12 kB", "files/s", "copy", "sources"),
    "read-sources": Job("read files of 12 kB", "files/s", "read", "sources"),
    "save": Job("write and sync files of 100 kB", "files/s", "save", "documents"),
    "randwrite-sync": Job("durable random 4 KiB writes", "IOPS", "write-4k-sync", "database"),
    "randwrite-64k-sync": Job("durable random 64 KiB writes", "IOPS", "write-4k-sync --bs=64k", "database"),
    "randwrite-qd32": Job("random 4 KiB writes, 32 in flight", "IOPS", "write-4k-qd32", "database"),
    "read-updated": Job("read a large file after random updates", "MiB/s", "read-buffered", "stream"),
    "degraded-read": Job("a host is down: read a large file", "MiB/s", "read-buffered", "fresh"),
    "degraded-randread": Job("a host is down: random 4 KiB reads", "IOPS", "read-4k", "fresh"),
    "degraded-write": Job("a host is down: write a large file", "MiB/s", "write-buffered", "late"),
}
# Repeated offsets would find the blocks of an earlier job in the servers' caches.
FIO_OPTIONS = ["--thread", "--randrepeat=0"]
STREAM_LEAD_SECONDS = 1
# A multiple of the time of a job. The peers would need minutes for the updates, and overwrite in place anyway.
UPDATE_TIMES = 3
# Before each job. For this long, Holdfast's nodes still count the previous job's client as a second writer.
PAUSE_SECONDS = 1


class Load:
    def __init__(self, system: System, home: Path, args: argparse.Namespace) -> None:
        self.system, self.home, self.args = system, home, args
        self.mounts: dict[int, Path] = {}
        self.small_files: dict[str, int] = {}
        self.is_degraded = False

        # The second mount stays idle, so that no system can use shortcuts for a lone client.
        self._mount(2)

        needed = {JOBS[name].data for name in args.jobs if JOBS[name].workload != "write-buffered"} - SMALL_BYTES.keys()
        needed |= {"stream" for name in args.jobs if JOBS[name].beside}
        for data in sorted(needed - ({"fresh"} if "write" in args.jobs else set())):
            self._large(data).run("write-buffered", *FIO_OPTIONS)

    def prepare(self, name: str) -> None:
        """Leaves a new mount, and none of the job's data in the page cache."""
        job = JOBS[name]
        if job.workload == "read" and job.data not in self.small_files:
            self._mount(2)
            self._small(job._replace(workload="copy"))

        if name == "read-updated":
            self._mount(2)
            limits = [f"--io_size={self.args.mib * MIB // 4}", f"--runtime={UPDATE_TIMES * self.args.seconds}"]
            self._large(job.data).run("write-4k-qd32", *FIO_OPTIONS, *limits)

        for client in self.mounts.keys() - {1}:
            self._unmount(client)

        if name.startswith("degraded") and not self.is_degraded:
            self.system.lose_node()
            self.is_degraded = True
            time.sleep(self.args.outage)

        self._sync()
        for directory in self.system.cached:
            evict(directory)
        self._mount(self.args.writers if name == "writers" else 2)
        time.sleep(PAUSE_SECONDS)

    def run(self, name: str) -> tuple[Done, Done | None]:
        """Returns what the job did, and what the stream beside it did."""
        job = JOBS[name]
        if job.beside:
            return self._beside_stream(job)
        if job.data in SMALL_BYTES:
            return self._small(job), None
        if name == "writers":
            return self._writers(job), None

        # A buffered read makes at most one pass, because a cache would serve the second.
        limits = [] if job.workload == "write-buffered" else [f"--runtime={self.args.seconds}"]
        limits += ["--time_based"] if job.unit == "IOPS" else []
        return self._large(job.data).run(*job.workload.split(), *FIO_OPTIONS, *limits), None

    def _beside_stream(self, job: Job) -> tuple[Done, Done]:
        def stream(_: int, __: threading.Event) -> Done:
            return self._large("stream").run_for(job.beside, STREAM_LEAD_SECONDS + self.args.seconds, *FIO_OPTIONS)

        workload, *options = job.workload.split()
        with beside(1, stream) as streams:
            time.sleep(STREAM_LEAD_SECONDS)
            done = self._large(job.data).run_for(workload, self.args.seconds, *options, *FIO_OPTIONS, "--thinktime=10ms")
        return done, streams[0]

    def _writers(self, job: Job) -> Done:
        def write(client: int) -> Done:
            files = LargeFiles(self.mounts[client], max(self.args.mib // 2, 1) * MIB, name=f"{job.data}{client}-")
            return files.run(job.workload, *FIO_OPTIONS)

        with ThreadPoolExecutor(self.args.writers) as pool:
            each = list(pool.map(write, range(self.args.writers)))
        return Done(sum(done.operations for done in each), max(done.seconds for done in each), sum(done.user_bytes for done in each))

    def _small(self, job: Job) -> Done:
        directory, content = self.mounts[0] / job.data, NOISE[: SMALL_BYTES[job.data]]
        directory.mkdir(exist_ok=True)

        start, count = time.monotonic(), 0
        while time.monotonic() - start < self.args.seconds and count != self.small_files.get(job.data):
            small_file(job.workload, directory / str(count), content)
            count += 1
        self.small_files.setdefault(job.data, count)

        if job.workload == "copy":
            self._unmount(0)
            self._sync()
        return Done(count, time.monotonic() - start, count * len(content))

    def _large(self, data: str) -> LargeFiles:
        return LargeFiles(self.mounts[0], self.args.mib * MIB, name=data)

    def _mount(self, count: int) -> None:
        self.mounts |= {client: self.system.mount(client) for client in range(count) if client not in self.mounts}

    def _unmount(self, client: int) -> None:
        del self.mounts[client]
        self.system.unmount(client)

    def _sync(self) -> None:
        run("sync", "--file-system", self.home, timeout=LIMIT_SECONDS)


def small_file(action: str, path: Path, content: bytes) -> None:
    with path.open("rb" if action == "read" else "wb", buffering=0) as file:
        is_whole = file.read() == content if action == "read" else file.write(content) == len(content)
        if not is_whole:
            raise RuntimeError(f"{path} has the wrong contents")

        if action == "save":
            os.fsync(file)
