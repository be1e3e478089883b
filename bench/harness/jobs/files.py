"""Create, stat, list and delete rates, memory, startup and failover time, with any number of empty files.

Each size gets a new 1+0 cluster, and everything goes through its mount. Four processes create the files with mknod, and delete
--sample of them. One process lists and calls stat, with empty kernel caches. CPU time is that of the server.

stat_adjacent, stat_random_cold   follow a kill and a restart
open_file_read_us                 4 KiB direct reads of an open file: alone, beside cold lookups, and beside the same lookups again
list                              --sample files, after another restart
list_and_stat, stat_random_warm   all files; then random ones, after a lookup of every 16th name. Above --warm-max files: only
                                  the sample, and no warm figure
failover                          with --failover: two more voters copy the metadata, and the leader is killed
"""

import argparse
import functools
import itertools
import json
import mmap
import multiprocessing
import os
import random
import sys
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from pathlib import Path

from cluster import drop_kernel_caches, wait_for
from support.multihost import Lab, Node

from .background import Background
from .common import LIMIT_SECONDS, MIB, Holdfast, Report, counter, cpu_seconds, listed, memory_mib, positive, seconds, wait_until_idle

THREADS = 32
PROCESSES = 4
STATS = 5000
WARMING_STEP = 16
# The kernel's caches are dropped after this many creates. Ten million cached inodes would take 10 GiB.
WAVE = 200_000
# The most files in one task. Small tasks let Ctrl-C end a pool soon.
BATCH = 1000


def processes() -> ProcessPoolExecutor:
    return ProcessPoolExecutor(PROCESSES, multiprocessing.get_context("fork"))


def batches(numbers: range, size: int = BATCH) -> list[range]:
    return [numbers[first : first + size] for first in range(0, len(numbers), size)]


class Files:
    """Numbered files, in directories of `per_dir` each."""

    def __init__(self, top: str, count: int, per_dir: int | None = None) -> None:
        self.top, self.count, self.per_dir = top, count, per_dir or count

    def path(self, number: int) -> str:
        return f"{self.top}/d{number // self.per_dir}/file-{number:08}"

    def each(self, action: Callable[[str], object], numbers: Sequence[int]) -> None:
        for number in numbers:
            action(self.path(number))

    def fill(self, contents: Callable[[], bytes]) -> None:
        """Creates the files, and writes each."""
        self.create()
        write = functools.partial(self.each, lambda path: Path(path).write_bytes(contents()))
        with ThreadPoolExecutor(THREADS) as pool:
            list(pool.map(write, batches(range(self.count), min(BATCH, -(-self.count // THREADS)))))

    def in_directories(self, action: Callable[..., object], numbers: range) -> None:
        """Calls `action(name, dir_fd=...)`, which saves the path walk. Creates missing directories."""
        for index, members in itertools.groupby(numbers, lambda number: number // self.per_dir):
            os.makedirs(f"{self.top}/d{index}", exist_ok=True)
            directory = os.open(f"{self.top}/d{index}", os.O_RDONLY)
            try:
                for number in members:
                    action(f"file-{number:08}", dir_fd=directory)
            finally:
                os.close(directory)

    def create(self, mount: str | None = None, seconds_max: float = LIMIT_SECONDS) -> list[int]:
        """Returns the rate of each wave. After `seconds_max` it stops, and `count` becomes the number created."""
        end, rates = time.monotonic() + seconds_max, []
        with processes() as pool:
            for wave in batches(range(self.count), WAVE):
                start = time.monotonic()
                list(pool.map(self.in_directories, itertools.repeat(os.mknod), batches(wave)))
                if mount and wave.stop < self.count:
                    drop_kernel_caches(mount)
                rates.append(round(len(wave) / (time.monotonic() - start)))
                print(f"created {wave.stop} files, {rates[-1]} per second", file=sys.stderr)
                if time.monotonic() > end:
                    self.count = wave.stop
                    break
        return rates

    def delete(self, numbers: range) -> None:
        with processes() as pool:
            list(pool.map(self.in_directories, itertools.repeat(os.unlink), batches(numbers)))

    def walk(self, count: int, stat: bool) -> None:
        """Lists the first `count` files."""
        seen = 0
        for index in range(-(-count // self.per_dir)):
            with os.scandir(f"{self.top}/d{index}") as entries:
                seen += sum(1 for entry in itertools.islice(entries, count - seen) if not stat or entry.stat())
        if seen != count:
            raise SystemExit(f"listed {seen} of {count} files")


def forget_files(cluster: Holdfast) -> None:
    """Empties the kernel's caches, and waits until the server has handled the FORGET of every inode."""
    drop_kernel_caches(cluster.mnt)
    wait_until_idle([cluster], 0.2)


def read_latency(path: str, files: Files, lookups: Sequence[int]) -> Report:
    """Reads for as long as other processes look up those files, and at least 1,000 times."""
    took: list[float] = []
    with processes() as pool, mmap.mmap(-1, 4096) as buffer, open(os.open(path, os.O_RDONLY | os.O_DIRECT), "rb", 0) as file:
        os.preadv(file.fileno(), [buffer], 0)
        start = time.monotonic()
        tasks = [pool.submit(files.each, os.stat, lookups[first::PROCESSES]) for first in range(PROCESSES) if lookups]
        while len(took) < 1000 or not all(task.done() for task in tasks):
            took.append(seconds(lambda: os.preadv(file.fileno(), [buffer], random.randrange(0, 4 * MIB, 4096))))
        elapsed = time.monotonic() - start
        for task in tasks:
            task.result()
    took.sort()
    ranks = {"p50": len(took) // 2, "p99": len(took) * 99 // 100, "max": -1}
    return {name: round(took[rank] * 1e6) for name, rank in ranks.items()} | {"lookups_per_s": round(len(lookups) / elapsed)}


def first_node(lab: Lab, cluster: Holdfast, options: Sequence[str]) -> Node:
    """Restarts a single process as the first node of a networked cluster."""
    cluster.stop(LIMIT_SECONDS)
    node = lab.node("a", osds=0, options=options)
    node.data = cluster.data
    return node.start(wait=False).wait_ready(LIMIT_SECONDS)


def add_voters(first: Node, others: list[Node]) -> None:
    for node in others:
        node.join(first, wait=False)

    def joined() -> bool:
        for node in [first, *others]:
            assert node.running, f"{node} has exited"
        return bool(sum(member["voter"] for member in first.members()) == 3)

    wait_for("three voters", joined, LIMIT_SECONDS)


def failover(cluster: Holdfast, files: Files, options: Sequence[str]) -> Report:
    with Lab(cluster.work) as lab:
        first = first_node(lab, cluster, options)
        others = [lab.node(name, osds=0, s3=False, options=["--roles", "meta", *options]) for name in "bc"]
        report = {"copy_to_two_voters_s": round(seconds(lambda: add_voters(first, others)), 1)}
        mount, leader = lab.mount("x", "home"), lab.leader()

        def commit(name: str) -> None:
            os.stat(Files(mount.mnt, files.count, files.per_dir).path(random.randrange(files.count // 2, files.count)))
            os.mkdir(mount.path(name))
            directory = os.open(mount.mnt, os.O_RDONLY)
            os.fsync(directory)
            os.close(directory)

        commit("before")
        return report | {"leader_kill_s": round(seconds(leader.kill) + seconds(lambda: commit("after")), 2)}


def measure_size(cluster: Holdfast, files: Files, args: argparse.Namespace) -> Report:
    row: Report = {}

    def note(name: str, result: Report) -> None:
        row.setdefault(name, {}).update(result)
        print(files.count, name, json.dumps(result), file=sys.stderr)

    def rate(name: str, count: int | None, *steps: Callable[[], object]) -> None:
        cpu, elapsed = cpu_seconds(cluster), sum(map(seconds, steps))
        count = count or files.count
        note(name, {"count": count, "per_s": round(count / elapsed), "cpu_us": round((cpu_seconds(cluster) - cpu) / count * 1e6, 1)})

    def stat(name: str, numbers: Sequence[int]) -> None:
        forget_files(cluster)
        before = counter(cluster, "meta_cold_reads")
        rate(name, len(numbers), lambda: files.each(os.stat, numbers))
        note(name, {"cache_misses": round(counter(cluster, "meta_cold_reads") - before)})

    def restart(name: str, stop: Callable[[], object]) -> None:
        times = {"stop_s": round(seconds(stop), 2), "ready_s": round(seconds(lambda: cluster.start(LIMIT_SECONDS)), 2)}
        note(name, times | {"rss_mib": memory_mib(cluster, "VmRSS")})

    data = Path(cluster.mnt, "data")
    data.write_bytes(os.urandom(4 * MIB))
    rate("create", None, lambda: note("create", {"waves_per_s": files.create(cluster.mnt, args.fill_seconds)}), cluster.sync)
    note("create", {"peak_rss_mib": memory_mib(cluster)})
    stats, sample, choose = min(STATS, -(-files.count // 4)), min(args.sample, files.count), random.Random(1).sample
    restart("kill", cluster.kill)
    stat("stat_adjacent", range(files.count // 2, files.count)[:stats])
    stat("stat_random_cold", choose(range(files.count), stats))
    restart("terminate", lambda: cluster.stop(LIMIT_SECONDS))
    rate("list", sample, lambda: files.walk(sample, stat=False))
    walked = files.count if files.count <= args.warm_max else sample
    rate("list_and_stat", walked, lambda: files.walk(walked, stat=True))
    note("list_and_stat", {"peak_rss_mib": memory_mib(cluster)})
    if walked == files.count:
        # A listing does not read the index of names. Each page of that index has more names than this step.
        forget_files(cluster)
        files.each(os.stat, range(0, files.count, WARMING_STEP))
        stat("stat_random_warm", choose(range(files.count), stats))
    cluster.stop(LIMIT_SECONDS)
    cluster.start(LIMIT_SECONDS)
    lookups = choose(range(files.count), stats)
    for name, numbers in {"alone": [], "beside_cold": lookups, "beside_warm": lookups}.items():
        forget_files(cluster)
        note("open_file_read_us", {name: read_latency(str(data), files, numbers)})
    row["state_bytes"] = sum(path.stat().st_size for path in Path(cluster.data).rglob("state.redb"))
    # The failover needs the upper half.
    deleted = min(sample, files.count // 2) if args.failover else sample
    rate("delete", deleted, lambda: files.delete(range(deleted)), cluster.sync)
    note("delete", {"background_s": round(Background([cluster]).wait(), 1)})
    if args.failover:
        note("failover", failover(cluster, files, ["--memory", args.memory]))
    return {"files": files.count} | row | {"load_average": os.getloadavg()[0]}


def flags(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--sizes", type=listed(positive), default="1000,10000,100000,1000000", help="file counts (default: %(default)s)")
    parser.add_argument("--per-dir", type=positive, help="files in each directory; 1000 fills fastest (default: all in one)")
    parser.add_argument("--memory", default="1G", help="passed to holdfast (default: %(default)s)")
    parser.add_argument("--sample", type=positive, default=100_000, help="files to list and to delete (default: %(default)s)")
    parser.add_argument("--warm-max", type=positive, default=2_000_000, help="the largest size to warm up (default: %(default)s)")
    parser.add_argument("--fill-seconds", type=positive, default=LIMIT_SECONDS, help="then go on with the files created so far")
    parser.add_argument("--failover", action="store_true", help="also measure a leader failover")


def measure(work: Path, args: argparse.Namespace) -> Report:
    rows = []
    for number, size in enumerate(args.sizes):
        with Holdfast(work / str(number), "1+0", "--memory", args.memory) as cluster:
            rows.append(measure_size(cluster, Files(cluster.mnt, size, args.per_dir), args))
    return {"memory": args.memory, "per_dir": args.per_dir, "rows": rows}
