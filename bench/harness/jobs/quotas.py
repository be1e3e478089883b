"""The server's CPU time for untar and fio, with and without quotas.

Each round runs every workload on two new clusters, in alternating order. One has a quota on its bucket and another on the directory
that the workload uses. The time ends when the writes are durable. Both clusters count their usage, so compare with HOLDFAST set to
an older binary and --baseline-only for the cost of counting.
"""

import argparse
import shutil
import statistics
from collections.abc import Callable
from pathlib import Path

from .common import Holdfast, Report, cpu_seconds, in_turns, positive, run
from .workloads import FOUR_IN_FLIGHT, LargeFiles, write_archive


def flags(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--rounds", type=positive, default=5, help="default: %(default)s")
    parser.add_argument("--files", type=positive, default=20_000, help="in the archive (default: %(default)s)")
    parser.add_argument("--mib", type=positive, default=1024, help="the size of fio's file (default: %(default)s)")
    parser.add_argument("--limit", default="100G", help="the quotas' limit on bytes (default: %(default)s)")
    parser.add_argument("--baseline-only", action="store_true", help="set no quota")


def measure(work: Path, args: argparse.Namespace) -> Report:
    archive = write_archive(work / "files.tar", [4096] * args.files, 50)
    file = LargeFiles(work / "cluster/mnt/team", args.mib << 20)
    workloads: dict[str, Callable[[], object]] = {
        "untar": lambda: run("tar", "-xf", archive, "-C", file.directory),
        "seq-write": lambda: file.run("write-1m", *FOUR_IN_FLIGHT),
        "rand-write": lambda: file.run("write-4k-qd32", "--iodepth=16", "--end_fsync=0", f"--io_size={file.size // 4}"),
    }
    limits = ["--bytes", args.limit, "--files", str(max(500_000, 2 * args.files))]
    variants = [False] if args.baseline_only else [False, True]
    seconds: dict[tuple[str, bool], list[float]] = {(name, is_limited): [] for name in workloads for is_limited in variants}
    for is_limited in in_turns(args.rounds, variants):
        with Holdfast(work / "cluster", "4+2") as cluster:
            file.directory.mkdir()
            for path in ("/", "team") if is_limited else ():
                cluster.cli("quota", "set", "home", "--path", path, *limits)
            for name, workload in workloads.items():
                before = cpu_seconds(cluster)
                workload()
                cluster.sync()
                seconds[name, is_limited].append(round(cpu_seconds(cluster) - before, 3))
        shutil.rmtree(work / "cluster")
    report: Report = {name: {"cpu_seconds": seconds[name, False]} for name in workloads}
    for name in () if args.baseline_only else workloads:
        ratio = statistics.median(seconds[name, True]) / max(statistics.median(seconds[name, False]), 0.001)
        report[name] |= {"cpu_seconds_with_quotas": seconds[name, True], "percent_added": round(100 * (ratio - 1), 1)}
    return report
