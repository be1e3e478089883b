"""Reads of one large file before and after random updates, on a raw file, Holdfast at 4+2 and JuiceFS.

The systems run one after the other, so DIR needs only about three times the file's size. `bench ceiling` would need sixteen times.
Each job starts with no file data in memory. `largefile` has Holdfast's counts for such a file.
"""

import argparse
import tempfile
from pathlib import Path

from .common import MIB, Report, add_list_flag, matching, positive
from .results import results
from .setups import COLUMNS, Filesystem, filesystem
from .table import Table
from .workloads import LargeFiles

# Each job has a title, a unit, a workload and options for it. The first six are SeaweedFS's published fio benchmark, also on 10 GiB.
FRESH = {
    "buffered-read-4k": ("fresh: sequential 4 KiB buffered reads", "MiB/s", "read-buffered", "--bs=4k"),
    "buffered-read-128k": ("fresh: sequential 128 KiB buffered reads", "MiB/s", "read-buffered", "--bs=128k"),
    "buffered-read-2m": ("fresh: sequential 2 MiB buffered reads", "MiB/s", "read-buffered", "--bs=2m"),
    "randread-4k": ("fresh: random 4 KiB reads, one at a time", "IOPS", "read-4k"),
    "randread-128k": ("fresh: random 128 KiB reads, one at a time", "IOPS", "read-128k"),
    "randread-2m": ("fresh: random 2 MiB reads, one at a time", "IOPS", "read-2m"),
    "randread-qd32": ("fresh: random 4 KiB reads, 32 in flight", "IOPS", "read-4k-qd32"),
}
UPDATED = {
    "update": ("the updates: random 4 KiB writes, 32 in flight", "IOPS", "write-4k-qd32", "--time_based"),
    "updated-randread": ("updated: random 4 KiB reads, 32 in flight", "IOPS", "read-4k-qd32"),
    "updated-read": ("updated: sequential 2 MiB buffered reads", "MiB/s", "read-buffered", "--bs=2m"),
}


def flags(parser: argparse.ArgumentParser) -> None:
    add_list_flag(parser, "--systems", COLUMNS, "raw,holdfast")
    parser.add_argument("--mib", type=positive, default=10240, help="size of the file (default: %(default)s)")
    parser.add_argument("--rounds", type=positive, default=3, help="default: %(default)s")
    duration = matching(r"[1-9]\d*m?s", "a duration such as 5s or 100ms")
    parser.add_argument("--runtime", type=duration, default="5s", help="the longest time of a read job (default: %(default)s)")
    parser.add_argument("--sustain", type=duration, default="30s", help="length of each round's updates (default: %(default)s)")


def rates(system: Filesystem, args: argparse.Namespace) -> dict[str, list[float]]:
    file = LargeFiles(system.mount, args.mib * MIB)
    file.run("write-1m")
    system.settle()
    rounds: dict[str, list[float]] = {}
    for name, (_, unit, *workload) in [*FRESH.items()] * args.rounds + [*UPDATED.items()] * args.rounds:
        system.drop_caches()
        runtime = args.sustain if name == "update" else args.runtime
        done = file.run(*workload, "--invalidate=1", "--randrepeat=0", f"--runtime={runtime}")
        rounds.setdefault(name, []).append(done.per_s if unit == "IOPS" else done.mib_s)
    return rounds


def measure(work: Path, args: argparse.Namespace) -> Report:
    notes = [
        f"Each round updates the file for {args.sustain}, and the reads follow at once with empty caches. Random I/O is direct.",
        "fio uses its own buffers, which can understate raw for large direct reads.",
    ]
    rounds = {}
    for name in args.systems:
        with tempfile.TemporaryDirectory(dir=work) as home, filesystem(name, Path(home), own_session=False) as system:
            notes.append(system.note)
            rounds[COLUMNS[name]] = rates(system, args)
    titles = {name: (title, unit) for name, (title, unit, *_) in (FRESH | UPDATED).items()}
    report, table = results(titles, rounds, notes, args.mib * MIB, runtime=args.runtime), Table(20, list(rounds), [])
    for row in report["rows"]:
        table.add(row["job"], {column["name"]: column["stats"]["median"] for column in row["columns"]}, row["unit"])
    return report
