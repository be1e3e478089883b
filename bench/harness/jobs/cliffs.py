"""Rates at about half of a cache's limit and at ten times the limit. It prints a table on standard error.

A small --memory or --meta-cache scales each limit of docs/design/architecture.md down. Every size gets a new cluster.

inodes       files in directories of 1,000. Below the limit, the kernel answers a repeated stat by itself
names        files in one directory. They also exceed the limit on inodes
database     files, with an empty kernel cache
delegations  files on a remote mount that has memory for all of them
writers      buffered sequential writers
readers      direct sequential readers
headers      lone 4 KiB reads, of which 0 or 100 % find neither their record header nor their map cached.
             Ten times that cache would need 150 GiB, so the job restarts the process and reads each shard once
transfers    S3 clients with objects of 4 MiB
"""

import argparse
import mmap
import os
import random
import statistics
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from pathlib import Path
from typing import NamedTuple

from .common import MIB, Holdfast, Report, add_list_flag, counter, positive, seconds
from .files import Files, forget_files
from .results import read_results, run_bench
from .setups import Servers, one_process, serving
from .table import Table
from .workloads import LargeFiles

Figures = dict[str, float]

# The large database cache keeps that limit out of the other measurements.
SMALL_TABLES = ["--memory", "64M", "--meta-cache", "256M"]
# With less, the buffers would not hold a few full stripes.
SMALL_BUFFERS = ["--memory", "256M"]
DATA_MIB = 2400
SHARD_BYTES = 4 * MIB
STATS = 20_000


def create(servers: Servers, files: Files) -> Figures:
    return {"creates_per_s": files.count / (seconds(files.create) + seconds(servers.sync))}


def stat_rate(files: Files, numbers: Sequence[int]) -> float:
    return len(numbers) / seconds(lambda: files.each(os.stat, numbers))


def use_files(servers: Servers, count: int, shrink: int) -> Figures:
    files = Files(str(servers.mount), count // shrink, 1000)
    figures = create(servers, files)
    figures["walked_per_s"] = files.count / seconds(lambda: files.walk(files.count, stat=True))
    return figures | {"stats_per_s": stat_rate(files, random.choices(range(files.count), k=STATS // shrink))}


def names(servers: Servers, count: int, shrink: int) -> Figures:
    files = Files(str(servers.mount), count // shrink)
    figures = create(servers, files)
    for figure in ("listed_per_s", "listed_again_per_s"):
        figures[figure] = files.count / seconds(lambda: files.walk(files.count, stat=False))
    return figures


def database(servers: Servers, count: int, shrink: int) -> Figures:
    files = Files(servers.client.mnt, count // shrink, 1000)
    figures = create(servers, files)
    # Until a checkpoint, the rows are in memory outside the cache.
    servers.client.restart()
    numbers = random.sample(range(files.count), min(files.count, STATS))
    warming, measured = numbers[::2], numbers[1::2]
    files.each(os.stat, warming)
    forget_files(servers.client)
    before = counter(servers.client, "meta_cold_reads")
    figures["stats_per_s"] = stat_rate(files, measured)
    return figures | {"misses_per_stat": (counter(servers.client, "meta_cold_reads") - before) / len(measured)}


def stream_bytes(streams: int, shrink: int) -> int:
    return max(DATA_MIB // shrink // streams, 1) * MIB


def writers(servers: Servers, count: int, shrink: int) -> Figures:
    done = LargeFiles(servers.mount, stream_bytes(count, shrink), count).run("write-buffered", "--thread")
    stripes = counter(servers.client, "vfs_stripes_written")
    return {"mib_per_s": done.mib_s, "mib_per_stripe": done.user_bytes / MIB / max(stripes, 1)}


def readers(servers: Servers, count: int, shrink: int) -> Figures:
    size = stream_bytes(count, shrink)
    file = LargeFiles(servers.mount, size * count)
    file.run("write-buffered")
    servers.drop_caches()
    before = counter(servers.client, "disk_read_bytes")
    regions = [f"--filename_format={file.first}", f"--size={size}", f"--numjobs={count}", f"--offset_increment={size}"]
    done = file.run("read-1m", "--thread", *regions)
    return {"mib_per_s": done.mib_s, "amplification": (counter(servers.client, "disk_read_bytes") - before) / done.user_bytes}


def read_each_shard(cluster: Holdfast, large: LargeFiles) -> Figures:
    offsets = [start + random.randrange(0, SHARD_BYTES, 4096) for start in range(0, large.size - SHARD_BYTES + 1, SHARD_BYTES)]
    random.shuffle(offsets)
    before = counter(cluster, "disk_reads")
    with mmap.mmap(-1, 4096) as buffer, open(os.open(large.first, os.O_RDONLY | os.O_DIRECT), "rb", 0) as file:
        start = time.monotonic()
        for offset in offsets:
            os.preadv(file.fileno(), [buffer], offset)
        elapsed = time.monotonic() - start
    return {"reads_per_s": len(offsets) / elapsed, "device_reads": (counter(cluster, "disk_reads") - before) / len(offsets)}


def headers(servers: Servers, uncached_percent: int, shrink: int) -> Figures:
    file = LargeFiles(servers.mount, stream_bytes(1, shrink))
    file.run("write-buffered")
    rounds = []
    for _ in range(5):
        servers.client.restart()
        if not uncached_percent:
            read_each_shard(servers.client, file)
        rounds.append(read_each_shard(servers.client, file))
    return {figure: statistics.median(row[figure] for row in rounds) for figure in rounds[0]}


def transfers(servers: Servers, count: int, shrink: int) -> Figures:
    home = Path(servers.client.work)
    target = [f"{servers.client.endpoint}/home", "--credentials", f"{servers.client.data}/credentials"]
    jobs = "--job put-4m --job get-4m --rounds 1 --unsigned-payload --keep".split()
    sizes = f"--clients {count} --runtime {max(4 // shrink, 1)}s --objects {4000 // shrink}".split()
    run_bench(home, "s3", *target, *jobs, *sizes)
    rows = read_results(home)["rows"]
    return {f"{row['job'].removesuffix('-4m')}s_per_s": row["columns"][0]["stats"]["median"] for row in rows}


class Cliff(NamedTuple):
    figures: Callable[[Servers, int, int], Figures]
    below: int
    beyond: int
    setup: Callable[[Path], AbstractContextManager[Servers]]


CLIFFS = {
    "inodes": Cliff(use_files, 4000, 80_000, lambda home: serving(home, "1+0", mount_flags=SMALL_TABLES)),
    "names": Cliff(names, 7000, 190_000, lambda home: serving(home, "1+0", mount_flags=SMALL_TABLES)),
    "database": Cliff(database, 5000, 100_000, lambda home: one_process(home, "1+0", "--meta-cache", "4M")),
    "delegations": Cliff(
        use_files, 6000, 125_000, lambda home: serving(home, "remote", mount_flags=["--memory=2G"], node_flags=SMALL_TABLES)
    ),
    "writers": Cliff(writers, 2, 30, lambda home: one_process(home, "4+2", *SMALL_BUFFERS)),
    "readers": Cliff(readers, 2, 40, lambda home: one_process(home, "4+2", *SMALL_BUFFERS)),
    "headers": Cliff(headers, 0, 100, lambda home: one_process(home, "4+2")),
    "transfers": Cliff(transfers, 4, 80, lambda home: one_process(home, "4+2", *SMALL_BUFFERS, s3=True)),
}


def flags(parser: argparse.ArgumentParser) -> None:
    add_list_flag(parser, "--limits", CLIFFS)
    parser.add_argument("--shrink", type=positive, choices=[1, 10, 100], default=1, help="divides the files and bytes, for a smoke test")


def measure(work: Path, args: argparse.Namespace) -> Report:
    def figures_at(cliff: Cliff, size: int) -> Figures:
        with tempfile.TemporaryDirectory(dir=work) as home, cliff.setup(Path(home)) as servers:
            return cliff.figures(servers, size, args.shrink)

    report: Report = {}
    table = Table(28, ["below_limit", "beyond_limit", "percent"], [])
    for name in args.limits:
        cliff = CLIFFS[name]
        below, beyond = figures_at(cliff, cliff.below), figures_at(cliff, cliff.beyond)
        for figure in below:
            row = {"below_limit": round(below[figure], 2), "beyond_limit": round(beyond[figure], 2)}
            if figure.endswith("_per_s"):
                row["percent"] = round(100 * beyond[figure] / below[figure], 1)
            report[f"{name}/{figure}"] = row
            table.add(f"{name}/{figure}", row, f"at {cliff.below} and {cliff.beyond}" if args.shrink == 1 else "")
    return report
