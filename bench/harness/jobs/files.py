"""Create, stat, list and delete rates, memory and startup time, with any number of empty files.

Each size gets a new 1+0 cluster. Everything goes through the mount. 32 threads create and delete the files; the other steps use one.
The adjacent stats and the listing each follow a restart. The cold stats follow the adjacent ones, and the warm ones follow a stat of
every file. The kernel's caches are empty for all three. CPU time is that of the server.
"""

import argparse
import json
import os
import random
import sys
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from cluster import drop_kernel_caches

from .common import LIMIT_SECONDS, Holdfast, Report, listed, memory_mib, positive, settle

THREADS = 32
SAMPLE = 5000


class Files:
    """Numbered files, in directories of `per_dir` each."""

    def __init__(self, top: str, count: int, per_dir: int | None = None) -> None:
        self.top, self.count, self.per_dir = top, count, per_dir or count
        self.directories = [f"{top}/d{number}" for number in range(-(-count // self.per_dir))]

    def path(self, number: int) -> str:
        return f"{self.top}/d{number // self.per_dir}/file-{number:08}"

    def each(self, action: Callable[[str], object], numbers: Sequence[int]) -> None:
        for number in numbers:
            action(self.path(number))

    def in_parallel(self, action: Callable[[str], object]) -> None:
        # Small batches let Ctrl-C end the pool soon.
        batch = min(1000, -(-self.count // THREADS))
        batches = (range(first, min(first + batch, self.count)) for first in range(0, self.count, batch))
        with ThreadPoolExecutor(THREADS) as pool:
            list(pool.map(lambda numbers: self.each(action, numbers), batches))

    def create(self) -> None:
        for directory in self.directories:
            os.makedirs(directory)
        self.in_parallel(lambda path: os.close(os.open(path, os.O_CREAT | os.O_EXCL | os.O_WRONLY)))

    def walk(self, stat: bool) -> None:
        seen = sum(1 for directory in self.directories for entry in os.scandir(directory) if not stat or entry.stat())
        if seen != self.count:
            raise SystemExit(f"listed {seen} of {self.count} files")


def seconds(work: Callable[[], object]) -> float:
    start = time.monotonic()
    work()
    return time.monotonic() - start


def measure_size(cluster: Holdfast, files: Files) -> Report:
    row: Report = {"files": files.count}

    def rate(name: str, count: int, *steps: Callable[[], object]) -> None:
        clock = ~cluster.process.pid << 3 | 2  # what clock_getcpuclockid returns on Linux
        cpu, elapsed = time.clock_gettime(clock), sum(map(seconds, steps))
        row[name] = {"per_s": round(count / elapsed), "cpu_us": round((time.clock_gettime(clock) - cpu) / count * 1e6, 1)}
        print(files.count, name, json.dumps(row[name]), file=sys.stderr)

    def stat(name: str, numbers: Sequence[int]) -> None:
        drop_kernel_caches(cluster.mnt)
        rate(name, len(numbers), lambda: files.each(os.stat, numbers))

    def restart(name: str, stop: Callable[[], object]) -> None:
        row[name] = {"stop_s": round(seconds(stop), 2), "ready_s": round(seconds(lambda: cluster.start(LIMIT_SECONDS)), 2)}
        row[name]["rss_mib"] = memory_mib(cluster, "VmRSS")

    sample, choose = min(SAMPLE, -(-files.count // 4)), random.Random(1).sample
    rate("create", files.count, files.create, cluster.sync)
    row["create"]["peak_rss_mib"] = memory_mib(cluster)
    restart("kill", cluster.kill)
    stat("stat_adjacent", range(files.count // 2, files.count)[:sample])
    stat("stat_random_cold", choose(range(files.count), sample))
    restart("terminate", lambda: cluster.stop(LIMIT_SECONDS))
    rate("list", files.count, lambda: files.walk(stat=False))
    rate("list_and_stat", files.count, lambda: files.walk(stat=True))
    row["list_and_stat"]["peak_rss_mib"] = memory_mib(cluster)
    stat("stat_random_warm", choose(range(files.count), sample))
    row["state_bytes"] = sum(path.stat().st_size for path in Path(cluster.data).rglob("state.redb"))
    rate("delete", files.count, lambda: files.in_parallel(os.unlink), cluster.sync)
    row["delete"]["background_s"] = round(seconds(lambda: settle(cluster)), 1)
    return row | {"load_average": os.getloadavg()[0]}


def flags(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--sizes", type=listed(positive), default="1000,10000,100000,1000000", help="file counts (default: %(default)s)")
    parser.add_argument("--per-dir", type=positive, help="files in each directory (default: all in one)")
    parser.add_argument("--memory", default="1G", help="passed to holdfast (default: %(default)s)")


def measure(work: Path, args: argparse.Namespace) -> Report:
    rows = []
    for number, size in enumerate(args.sizes):
        with Holdfast(work / str(number), "1+0", "--memory", args.memory) as cluster:
            rows.append(measure_size(cluster, Files(cluster.mnt, size, args.per_dir)))
    return {"memory": args.memory, "per_dir": args.per_dir, "rows": rows}
