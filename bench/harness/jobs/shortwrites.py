"""Short writes on hard disks that are busy with streams, without and with a fast class. It prints a table on standard error.

Three nodes at 4+2 each have two emulated hard disks and one emulated NVMe drive. Metadata lies in DIR. The bucket has the class `hdd`.
One mount reads six large files, while another updates a file with direct writes. The two settings take turns on one cluster.
`value` is the median time of an update in ms. `flash_bytes_per_byte` is what the NVMe drives stored for each written byte.
"""

import argparse
import contextlib
import mmap
import os
import random
import statistics
import threading
import time
from pathlib import Path
from typing import NamedTuple

from cluster import wait_for

from .common import LIMIT_SECONDS, MIB, Report, beside, in_turns, positive
from .disks import emulated_device
from .harddisks import BYTES_PER_SECOND, DISK_MIB, SEEK_SECONDS
from .results import Samples, detailed_results
from .setups import BUCKET, on_loopback
from .table import Table
from .turns import Figures
from .workloads import ALIGNED_NOISE, write_noise

# At the full rate, two cores would limit the streams, and the disks would have no queue.
RATE = BYTES_PER_SECOND // 2
HARD_DISK = f"bps={RATE},latency=0,seek={SEEK_SECONDS}s,flush={SEEK_SECONDS}s,queue=32"
HOSTS = 3
CLASSES_IN_HOST = ["hdd", "hdd", "nvme"]
STREAMS = 6
UPDATES_PER_SECOND = 20
# The value of --fast-class in each column.
COLUMNS = {"Hard disks only": "none", "With a fast class": "nvme"}


class Job(NamedTuple):
    title: str
    kib: int
    writes: int
    is_synced: bool


JOBS = {
    "direct-4k": Job("a direct 4 KiB write", 4, 1, False),
    "sync-2x16k": Job("two 16 KiB writes and a sync", 16, 2, True),
    "sync-4k": Job("a durable 4 KiB write", 4, 1, True),
    "sync-32k": Job("a durable 32 KiB write", 32, 1, True),
    "sync-64k": Job("a durable 64 KiB write", 64, 1, True),
}


class Bench:
    """A cluster on new disks, with its files. It runs until `stack` closes."""

    def __init__(self, work: Path, args: argparse.Namespace, stack: contextlib.ExitStack) -> None:
        self.args, self.stack = args, stack
        classes = CLASSES_IN_HOST * HOSTS
        disks = [self._add_disk(work / f"device{number}", kind) for number, kind in enumerate(classes)]
        servers = stack.enter_context(on_loopback(work, "4+2", "--format-devices", hosts=HOSTS, disks=disks, mounts=2, meta_apart=True))
        self.node, (self.writer, self.reader) = servers.nodes[0], servers.mounts

        # The nodes have joined in order, so the OSDs are numbered as the disks are.
        for osd, kind in enumerate(classes):
            self.node.cli("disk", "set", osd, "--class", kind)
        self.node.cli("bucket", "set", BUCKET, "--class", "hdd")

        for number in range(STREAMS):
            write_noise(self.writer / f"stream{number}", args.mib)

    def begin_turn(self, fast_class: str) -> None:
        """Gives the turn a new file, so that no background work on the earlier one runs meanwhile."""
        (self.writer / "updated").unlink(missing_ok=True)
        wait_for("empty flash", lambda: self._flash_bytes() == 0, LIMIT_SECONDS)

        self.node.cli("bucket", "set", BUCKET, "--fast-class", fast_class)
        write_noise(self.writer / "updated", self._updated_mib())

    def observe(self, job: Job) -> Figures:
        flash_before, start = self._flash_bytes(), time.monotonic()
        with beside(STREAMS, self._stream) as streamed_mib:
            times = self._update(job)
        seconds = time.monotonic() - start

        return {
            "value": statistics.median(times),
            "p99_ms": sorted(times)[len(times) * 99 // 100],
            "updates": len(times),
            "stream_mib_s": sum(streamed_mib) / seconds,
            "flash_bytes_per_byte": (self._flash_bytes() - flash_before) / (len(times) * job.writes * job.kib << 10),
        }

    def _add_disk(self, home: Path, kind: str) -> Path:
        limits, touched_mib = (HARD_DISK, 2 * self.args.mib) if kind == "hdd" else (kind, self._updated_mib())
        return self.stack.enter_context(emulated_device(home, limits, DISK_MIB, min(touched_mib, DISK_MIB))).path

    def _updated_mib(self) -> int:
        return max(int(self.args.mib) // 3, 1)

    def _flash_bytes(self) -> int:
        return sum(of["live"] for of in self.node.status()["classes"] if of["class"] == "nvme")

    def _stream(self, number: int, stop: threading.Event) -> int:
        """Returns the MiB that it has read."""
        buffer, mib = mmap.mmap(-1, MIB), 0
        with open(os.open(self.reader / f"stream{number}", os.O_RDONLY | os.O_DIRECT), "rb", buffering=0) as file:
            while not stop.is_set():
                os.preadv(file.fileno(), [buffer], mib % self.args.mib * MIB)
                mib += 1
        return mib

    def _update(self, job: Job) -> list[float]:
        """Returns the time of each update in ms."""
        size = job.kib << 10
        data, places, times = memoryview(ALIGNED_NOISE)[:size], self._updated_mib() * MIB // size, []
        end = time.monotonic() + self.args.seconds

        with open(os.open(self.writer / "updated", os.O_WRONLY | os.O_DIRECT), "wb", buffering=0) as file:
            while (start := time.monotonic()) < end:
                for _ in range(job.writes):
                    os.pwrite(file.fileno(), data, random.randrange(places) * size)
                if job.is_synced:
                    os.fdatasync(file)
                times.append(1000 * (time.monotonic() - start))
                time.sleep(max(start + 1 / UPDATES_PER_SECOND - time.monotonic(), 0))
            os.fdatasync(file)
        return times


def flags(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--rounds", type=positive, default=3, help="default: %(default)s")
    parser.add_argument("--seconds", type=positive, default=15, help="of each job (default: %(default)s)")
    parser.add_argument("--mib", type=positive, default=192, help="size of each streamed file (default: %(default)s)")


def measure(work: Path, args: argparse.Namespace) -> Report:
    samples: Samples = {column: {job: [] for job in JOBS} for column in COLUMNS}
    table = Table(30, ["value", "p99_ms", "updates", "stream_mib_s", "flash_bytes_per_byte"], [])
    with contextlib.ExitStack() as stack:
        bench = Bench(work, args, stack)
        for column in in_turns(args.rounds, COLUMNS):
            bench.begin_turn(COLUMNS[column])
            for name, job in JOBS.items():
                samples[column][name].append(bench.observe(job))
                table.add(f"{column}/{name}", samples[column][name][-1])

    titles = {name: (job.title, "ms") for name, job in JOBS.items()}
    notes = [
        "Three hosts at 4+2 each have two emulated hard disks and one emulated NVMe drive. Metadata is on the virtual disk.",
        f"The hard disks move {RATE // 10**6} MB/s each, seek in {SEEK_SECONDS * 1000:.0f} ms and reorder 32 requests.",
        "One mount reads six files at once. "
        f"Another makes up to {UPDATES_PER_SECOND} random updates a second with direct writes, one at a time.",
        "A durable write includes its `fdatasync`. In both columns, most of those go to the metadata log.",
        "With at most 100 updates in a round, the 99th percentile is the slowest one.",
    ]
    return detailed_results(titles, samples, notes, args.mib * MIB, runtime=f"{args.seconds}s")
