"""The latency of a 4 KiB write and fsync, during and between checkpoints of the metadata.

Other processes create files, and a small memory budget makes checkpoints frequent. A raw file takes turns with the mount, as a control.
"""

import argparse
import contextlib
import datetime
import os
import statistics
import subprocess
import time
from pathlib import Path

from .common import Holdfast, Report, positive

CREATE_FILES = 'for ((n = 0; ; n++)); do ((n % 1000)) || mkdir "$0-$((n / 1000))"; : >"$0-$((n / 1000))/$n"; done'


def flags(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--seconds", type=positive, default=60, help="default: %(default)s")
    parser.add_argument("--creators", type=positive, default=4, help="processes that create files (default: %(default)s)")


def measure(work: Path, args: argparse.Namespace) -> Report:
    def logged(message: str) -> list[float]:
        return [datetime.datetime.fromisoformat(line.split()[0]).timestamp() for line in cluster.lines if message in line]

    syncs = []
    with contextlib.ExitStack() as stack:
        cluster = stack.enter_context(Holdfast(work, "1+0", "--memory", "64M", env={"HOLDFAST_LOG": "holdfast_meta_server=debug,warn"}))
        for number in range(args.creators):
            stack.callback(stack.enter_context(subprocess.Popen(["bash", "-ec", CREATE_FILES, cluster.path(str(number))])).kill)
        files = {name: stack.enter_context(open(f"{top}/synced", "wb")) for name, top in [("mount", cluster.mnt), ("raw", work)]}
        end = time.time() + args.seconds
        while time.time() < end:
            for name, file in files.items():
                start = time.time()
                os.pwrite(file.fileno(), os.urandom(4096), 0)
                os.fsync(file.fileno())
                syncs.append((name, start, time.time()))
    spans = list(zip(logged("a checkpoint begins"), logged("a checkpoint is over"), strict=False))
    groups: dict[str, list[float]] = {}
    for name, start, end in syncs:
        during = any(start <= over and end >= begin for begin, over in spans)
        groups.setdefault(f"{name}_{'during' if during else 'between'}", []).append(round((end - start) * 1e3, 2))
    report: Report = {"checkpoints": len(spans)}
    for name, times in sorted(groups.items()):
        report[name] = {"syncs": len(times), "median_ms": statistics.median_low(times), "p99_ms": sorted(times)[len(times) * 99 // 100]}
    return report
