"""The client's side of the jobs: large files, small files, archives and objects."""

import contextlib
import http.client
import io
import json
import mmap
import os
import tarfile
import time
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import NamedTuple

from cluster import run

from .common import LIMIT_SECONDS, MIB, Report

DEEP = "--ioengine=libaio --iodepth=32"
FOUR_IN_FLIGHT = ["--ioengine=libaio", "--iodepth=4"]
# fio's options beyond direct I/O at depth 1. Every write job includes the sync that makes it durable.
FIO = {
    "read-4k": "--rw=randread --bs=4k",
    "read-4k-qd32": f"--rw=randread --bs=4k {DEEP}",
    "read-128k": "--rw=randread --bs=128k",
    "read-1m": "--rw=read --bs=1m",
    "read-2m": "--rw=randread --bs=2m",
    "read-buffered": "--rw=read --bs=1m --direct=0 --invalidate=1",
    "write-1m": "--rw=write --bs=1m --end_fsync=1",
    "write-buffered": "--rw=write --bs=1m --direct=0 --end_fsync=1",
    "write-4k-sync": "--rw=randwrite --bs=4k --fdatasync=1",
    "write-4k": "--rw=randwrite --bs=4k --end_fsync=1",
    "write-4k-qd32": f"--rw=randwrite --bs=4k {DEEP} --end_fsync=1",
    "mixed-4k-qd32": f"--rw=randrw --rwmixread=70 --bs=4k {DEEP}",
}
FIO_COMMON = "--output-format=json --name=job --direct=1 --ioengine=psync --invalidate=0 --fallocate=none --group_reporting".split()
NOISE = os.urandom(MIB)
# Direct writes need an aligned buffer.
ALIGNED_NOISE = mmap.mmap(-1, MIB)
ALIGNED_NOISE.write(NOISE)
SMALL_FILE = bytes(range(256)) * 16


class Done(NamedTuple):
    operations: float
    seconds: float
    user_bytes: int = 0
    # fio's statistics of the completion latency, for the reads and for the writes.
    latencies: tuple[Report, ...] = ()

    @property
    def per_s(self) -> float:
        return self.operations / self.seconds

    @property
    def mib_s(self) -> float:
        return self.user_bytes / MIB / self.seconds

    def latency_ns(self, percentile: float) -> int:
        return max(side["percentile"][f"{percentile:.6f}"] for side in self.latencies)


class LargeFiles(NamedTuple):
    """One file of `size` bytes for each stream. Every job that runs fio is a preset of this workload."""

    directory: Path
    size: int
    streams: int = 1
    name: str = "large"

    @property
    def first(self) -> Path:
        return self.directory / f"{self.name}0"

    def run(self, workload: str, *options: str) -> Done:
        """Makes one pass over the files. `options` add to those of the workload, or replace them."""
        files = [f"--filename_format={self.directory}/{self.name}$jobnum", f"--size={self.size}", f"--numjobs={self.streams}"]
        output = run("fio", *FIO_COMMON, *files, *FIO[workload].split(), *options, timeout=LIMIT_SECONDS).stdout
        job = json.loads(output)["jobs"][0]
        sides = [job[side] for side in ("read", "write") if job[side]["total_ios"]]
        return Done(
            operations=sum(side["total_ios"] for side in sides),
            seconds=max(1, *(side["runtime"] for side in sides)) / 1000,
            user_bytes=sum(side["io_bytes"] for side in sides),
            latencies=tuple(side["clat_ns"] for side in sides),
        )

    def run_for(self, workload: str, seconds: float, *options: str) -> Done:
        return self.run(workload, "--time_based", f"--runtime={round(seconds * 1000)}ms", *options)


def write_noise(path: Path | str, mib: int, flags: int = 0) -> float:
    """Writes a file, and syncs it. Returns MiB per second."""
    start = time.monotonic()
    with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | flags, 0o644), "wb", buffering=0) as file:
        for _ in range(mib):
            file.write(ALIGNED_NOISE)
        os.fsync(file)
    return mib / (time.monotonic() - start)


def read_noise(path: Path | str, size: int, flags: int = 0) -> float:
    """Reads and checks a file with `size` bytes of `NOISE`. Returns MiB per second."""
    buffer = mmap.mmap(-1, MIB)
    start = time.monotonic()
    with open(os.open(path, os.O_RDONLY | flags), "rb", buffering=0) as file:
        received = sum(iter(lambda: file.readinto(buffer) or 0, 0))
    seconds = time.monotonic() - start
    if received != size or buffer[:size] != NOISE[:size]:
        raise SystemExit(f"{path} has wrong data")
    return size / MIB / seconds


def transfer(endpoint: str, method: str, urls: Iterable[str], buffer: bytearray, reply_bytes: int, body: bytes | None = None) -> None:
    """Requests presigned URLs on one connection."""
    with contextlib.closing(http.client.HTTPConnection(endpoint.removeprefix("http://"), timeout=LIMIT_SECONDS)) as connection:
        for url in urls:
            connection.request(method, url.removeprefix(endpoint), body)
            with connection.getresponse() as response:
                if response.status >= 300:
                    raise SystemExit(f"a {method} returned status {response.status}: {response.read()!r}")
                received = sum(iter(lambda: response.readinto(buffer), 0))
            if received != reply_bytes:
                raise SystemExit(f"a {method} returned {received} bytes instead of {reply_bytes}")


def write_archive(path: Path, sizes: Iterable[int], per_directory: int) -> Path:
    """A tar archive with one file for each size."""
    with tarfile.open(path, "w") as archive:
        for number, size in enumerate(sizes):
            member = tarfile.TarInfo(f"{number // per_directory}/{number}")
            member.size = size
            archive.addfile(member, io.BytesIO(NOISE))
    return path


def idle(seconds: float) -> Done:
    """Each second counts as one operation."""
    start = time.monotonic()
    time.sleep(seconds)
    elapsed = time.monotonic() - start
    return Done(elapsed, elapsed)


def create(path: str, sync: bool = False) -> None:
    file = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL)
    try:
        os.write(file, SMALL_FILE)
        if sync:
            os.fsync(file)
    finally:
        os.close(file)


def read(path: str) -> None:
    file = os.open(path, os.O_RDONLY)
    try:
        if os.read(file, len(SMALL_FILE)) != SMALL_FILE:
            raise RuntimeError(f"{path} has the wrong contents")
    finally:
        os.close(file)


# The call for each small file. `stat` and `read-small` use the files of `create`.
SMALL: dict[str, Callable[[str], object]] = {
    "create": create,
    "stat": os.stat,
    "read-small": read,
    "create-fsync": lambda path: create(f"{path}.synced", sync=True),
}
NEED_SMALL_FILES = ["stat", "read-small"]


def on_small_files(mount: Path, workload: str, count: int) -> Done:
    paths, call = [f"{mount}/small{number}" for number in range(count)], SMALL[workload]
    start = time.perf_counter()
    for path in paths:
        call(path)
    return Done(count, time.perf_counter() - start)
