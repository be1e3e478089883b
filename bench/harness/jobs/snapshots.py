"""The rates of busy writers with and without regular snapshots, and the time that each snapshot takes.

Each workload runs on a new cluster twice: alone, and beside a thread that takes a snapshot at the start and then at each interval.
"""

import argparse
import io
import shutil
import tarfile
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from .common import HOLDFAST, Holdfast, Report, fio, positive, run

ARCHIVE_FILES = 2000


def flags(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--seconds", type=positive, default=130, help="for each run (default: %(default)s)")
    parser.add_argument("--every", type=positive, default=60, help="seconds between snapshots (default: %(default)s)")
    parser.add_argument("--mib", type=positive, default=512, help="the size of fio's file (default: %(default)s)")


def take_snapshots(cluster: Holdfast, every: int, stop: threading.Event) -> list[float]:
    """Returns the seconds that each took."""
    times: list[float] = []
    while not stop.wait(every if times else 0.5):
        start = time.monotonic()
        run(HOLDFAST, "snapshot", "create", "home", f"s{len(times)}", "--data", cluster.data)
        times.append(round(time.monotonic() - start, 3))
    return times


def measure(work: Path, args: argparse.Namespace) -> Report:
    archive = work / "files.tar"
    with tarfile.open(archive, "w") as tar:
        for number in range(ARCHIVE_FILES):
            member = tarfile.TarInfo(f"{number // 50}/{number}")
            member.size = 4096
            tar.addfile(member, io.BytesIO(bytes(member.size)))

    def untar(cluster: Holdfast) -> float:
        start, rounds = time.monotonic(), 0
        while time.monotonic() < start + args.seconds:
            run("tar", "-xf", archive, f"--one-top-level=round{rounds}", "-C", cluster.path())
            rounds += 1
        return rounds * ARCHIVE_FILES / (time.monotonic() - start)

    def overwrite(*options: str) -> Callable[[Holdfast], float]:
        timed = ["--time_based", f"--runtime={args.seconds}", "--iodepth=16"]
        return lambda cluster: float(fio(cluster.path("file"), args.mib << 20, *timed, *options)["iops"])

    workloads = {"seq-write": overwrite("--rw=write", "--bs=1M"), "rand-write": overwrite("--rw=randwrite", "--bs=4k"), "untar": untar}
    report: Report = {}
    for name, workload in workloads.items():
        rates, times = [], []
        for has_snapshots in (False, True):
            home, stop = work / "cluster", threading.Event()
            home.mkdir()
            with Holdfast(home, "4+2") as cluster, ThreadPoolExecutor() as pool:
                fio(cluster.path("file"), args.mib << 20, "--rw=write", "--bs=1M")
                taken = pool.submit(take_snapshots, cluster, args.every, stop) if has_snapshots else None
                try:
                    rates.append(workload(cluster))
                finally:
                    stop.set()
                times = taken.result() if taken else []
            shutil.rmtree(home)
        percent = round(100 * rates[1] / rates[0])
        report[name] = {"per_second": round(rates[0]), "percent_with_snapshots": percent, "snapshot_seconds": times}
    return report
