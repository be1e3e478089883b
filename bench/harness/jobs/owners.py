"""The rates of an ordinary user's creates and writes, with and without quotas for users and groups.

Each round runs both workloads on two new clusters, in alternating order. One has a default for all users and a quota for the user's
group. Each time ends when the writes are durable. No round starts after --seconds, so the job takes under two minutes by default.
"""

import argparse
import shutil
import statistics
import time
from pathlib import Path

from .common import Holdfast, Report, in_turns, percent, positive, run
from .workloads import write_archive

USER = 41001


def flags(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--rounds", type=positive, default=9, help="at most (default: %(default)s)")
    parser.add_argument("--seconds", type=positive, default=80, help="default: %(default)s")
    parser.add_argument("--files", type=positive, default=10_000, help="of 4 KiB each (default: %(default)s)")
    parser.add_argument("--mib", type=positive, default=512, help="the size of the large file (default: %(default)s)")
    parser.add_argument("--limit", default="500G", help="the quotas' limit on bytes (default: %(default)s)")


def measure_cluster(work: Path, archive: Path, args: argparse.Namespace, is_limited: bool) -> dict[str, float]:
    workloads = {
        "creates_per_s": (args.files, ["tar", "-xf", "-"]),
        "write_mib_per_s": (args.mib, ["dd", "if=/dev/zero", "of=large", "bs=1M", f"count={args.mib}", "conv=fsync"]),
    }
    rates = {}
    with Holdfast(work / "cluster", "4+2") as cluster:
        (work / "cluster/mnt").chmod(0o1777)
        for whose in (["--default-user"], ["--group", str(USER)]) if is_limited else ():
            cluster.cli("quota", "set", "home", *whose, "--bytes", args.limit, "--files", str(max(1_000_000, 2 * args.files)))

        for name, (amount, command) in workloads.items():
            with archive.open("rb") as files:
                start = time.monotonic()
                run(*command, stdin=files, cwd=cluster.mnt, user=USER, group=USER, extra_groups=[])
            cluster.sync()
            rates[name] = round(amount / (time.monotonic() - start), 1)
    shutil.rmtree(work / "cluster")
    return rates


def measure(work: Path, args: argparse.Namespace) -> Report:
    deadline = time.monotonic() + args.seconds
    archive = write_archive(work / "files.tar", [4096] * args.files, 50)
    turns: dict[bool, list[dict[str, float]]] = {False: [], True: []}
    for is_limited in in_turns(args.rounds, [False, True]):
        turns[is_limited].append(measure_cluster(work, archive, args, is_limited))
        if len(turns[False]) == len(turns[True]) and time.monotonic() > deadline:
            break

    report: Report = {}
    for name in turns[False][0]:
        without, under = ([rates[name] for rates in turns[is_limited]] for is_limited in (False, True))
        medians = {"without": statistics.median(without), "with_quotas": statistics.median(under)}
        report[name] = medians | {"percent_kept": percent(under, without), "rounds_without": without, "rounds_with_quotas": under}
    return report
