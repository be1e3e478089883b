"""The rates of busy writers with and without regular snapshots, and the time that each snapshot takes.

Each workload runs on two new clusters, which take turns of two seconds. The other cluster is paused meanwhile, so both meet the same
noise of the host and each pays for its own background work. One takes a snapshot in its first turn and then at each interval.
"""

import argparse
import itertools
import shutil
import statistics
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from .common import Holdfast, Report, paused, positive, run, seconds
from .workloads import LargeFiles, write_archive

ARCHIVE_FILES = 1000
TURN_SECONDS = 2

# Runs for one turn, and returns its rate.
Workload = Callable[[Holdfast], float]


def flags(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--seconds", type=positive, default=120, help="for each cluster (default: %(default)s)")
    parser.add_argument("--every", type=positive, default=60, help="seconds of work between snapshots (default: %(default)s)")
    parser.add_argument("--mib", type=positive, default=512, help="the size of fio's file (default: %(default)s)")


def take_snapshot(cluster: Holdfast, name: str) -> float:
    """Waits for the writer to start. Returns the seconds that the command took."""
    time.sleep(TURN_SECONDS / 3)
    return round(seconds(lambda: cluster.cli("snapshot", "create", "home", name)), 3)


def compare(home: Path, workload: Workload, args: argparse.Namespace) -> Report:
    without, with_snapshots, taken = [], [], []
    with Holdfast(home / "plain", "4+2") as plain, Holdfast(home / "snapshots", "4+2") as other, ThreadPoolExecutor() as pool:
        for cluster in (plain, other):
            LargeFiles(Path(cluster.mnt), args.mib << 20).run("write-1m")
        for elapsed in range(0, args.seconds, TURN_SECONDS):
            with paused(other):
                without.append(workload(plain))
            with paused(plain):
                snapshot = pool.submit(take_snapshot, other, f"s{elapsed}") if elapsed % args.every < TURN_SECONDS else None
                with_snapshots.append(workload(other))
                taken += [snapshot.result()] if snapshot else []
    shutil.rmtree(home)
    percent = round(100 * sum(with_snapshots) / sum(without))
    return {"per_second": round(statistics.mean(without)), "percent_with_snapshots": percent, "snapshot_seconds": taken}


def measure(work: Path, args: argparse.Namespace) -> Report:
    archive = write_archive(work / "files.tar", [4096] * ARCHIVE_FILES, 50)
    names = itertools.count()

    def untar(cluster: Holdfast) -> float:
        start, rounds = time.monotonic(), 0
        while time.monotonic() < start + TURN_SECONDS:
            run("tar", "-xf", archive, f"--one-top-level=round{next(names)}", "-C", cluster.path())
            rounds += 1
        return rounds * ARCHIVE_FILES / (time.monotonic() - start)

    def overwrite(workload: str) -> Workload:
        options = ["--ioengine=libaio", "--iodepth=16", "--randrepeat=0", "--end_fsync=0"]
        return lambda cluster: LargeFiles(Path(cluster.mnt), args.mib << 20).run_for(workload, TURN_SECONDS, *options).per_s

    workloads = {"seq-write": overwrite("write-1m"), "rand-write": overwrite("write-4k"), "untar": untar}
    return {name: compare(work / name, workload, args) for name, workload in workloads.items()}
