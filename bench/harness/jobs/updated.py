"""Reads of one large file before and after random updates, on a raw file, Holdfast at 4+2 and JuiceFS.

The systems run one after the other, so DIR needs only about three times the file's size. `bench ceiling` would need sixteen times.
Each job starts with no file data in memory. `largefile` has Holdfast's counts for such a file.
"""

import argparse
import contextlib
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from . import peers
from .common import MIB, Report, fio_job, listed, matching, positive
from .disks import evict
from .results import results
from .setups import Build, serving
from .sharing import COLUMNS
from .table import Table


class Job(NamedTuple):
    title: str
    unit: str
    options: str


BLOCKS = {"4k": "4 KiB", "128k": "128 KiB", "2m": "2 MiB"}
BUFFERED = "--rw=read --direct=0 --ioengine=psync"
LONE = "--rw=randread --ioengine=psync"
DEEP = "--bs=4k --iodepth=32"
# The first six are the jobs of SeaweedFS's published fio benchmark, which also uses 10 GiB.
FRESH = {
    **{
        f"buffered-read-{bs}": Job(f"fresh: sequential {size} buffered reads", "MiB/s", f"{BUFFERED} --bs={bs}")
        for bs, size in BLOCKS.items()
    },
    **{f"randread-{bs}": Job(f"fresh: random {size} reads, one at a time", "IOPS", f"{LONE} --bs={bs}") for bs, size in BLOCKS.items()},
    "randread-qd32": Job("fresh: random 4 KiB reads, 32 in flight", "IOPS", f"--rw=randread {DEEP}"),
}
UPDATED = {
    "update": Job("the updates: random 4 KiB writes, 32 in flight", "IOPS", f"--rw=randwrite {DEEP} --time_based --end_fsync=1"),
    "updated-randread": Job("updated: random 4 KiB reads, 32 in flight", "IOPS", f"--rw=randread {DEEP}"),
    "updated-read": Job("updated: sequential 2 MiB buffered reads", "MiB/s", f"{BUFFERED} --bs=2m"),
}


def flags(parser: argparse.ArgumentParser) -> None:
    system = matching("|".join(COLUMNS), f"one of {', '.join(COLUMNS)}")
    parser.add_argument("--systems", type=listed(system), default="raw,holdfast", help=f"of {', '.join(COLUMNS)} (default: %(default)s)")
    parser.add_argument("--mib", type=positive, default=10240, help="size of the file (default: %(default)s)")
    parser.add_argument("--rounds", type=positive, default=3, help="default: %(default)s")
    duration = matching(r"[1-9]\d*m?s", "a duration such as 5s or 100ms")
    parser.add_argument("--runtime", type=duration, default="5s", help="the longest time of a read job (default: %(default)s)")
    parser.add_argument("--sustain", type=duration, default="30s", help="length of each round's updates (default: %(default)s)")


def rates(file: Path, drop_caches: Callable[[], object], settle: Callable[[], object], args: argparse.Namespace) -> dict[str, list[float]]:
    fio_job(file, args.mib * MIB, "--rw=write", "--bs=1m", "--ioengine=psync", "--end_fsync=1")
    settle()
    rounds: dict[str, list[float]] = {}
    for name, job in [*FRESH.items()] * args.rounds + [*UPDATED.items()] * args.rounds:
        drop_caches()
        side, runtime = ("write", args.sustain) if name == "update" else ("read", args.runtime)
        done = fio_job(file, args.mib * MIB, *job.options.split(), "--randrepeat=0", f"--runtime={runtime}")[side]
        rounds.setdefault(name, []).append(done["iops"] if job.unit == "IOPS" else done["bw_bytes"] / MIB)
    return rounds


def measure_system(system: str, home: Path, args: argparse.Namespace, notes: list[str]) -> dict[str, list[float]]:
    with contextlib.ExitStack() as stack:
        if system == "holdfast":
            servers = stack.enter_context(serving(home, "4+2", Build()))
            notes.append("Holdfast is one process at 4+2 on the same disk.")
            return rates(servers.mount / "file", servers.drop_caches, servers.settle, args)
        file, stored = home / "file", home
        if system == "juicefs":
            notes.append(stack.enter_context(peers.juicefs(home)))
            file, stored = home / "client/mnt/file", home / "objects"
        return rates(file, lambda: evict(stored), lambda: None, args)


def measure(work: Path, args: argparse.Namespace) -> Report:
    notes = [
        f"Each round updates the file for {args.sustain}, and the reads follow at once with empty caches. Random I/O is direct.",
        "raw is a plain file. fio uses its own buffers, which can understate raw for large direct reads.",
    ]
    rounds = {}
    for system in args.systems:
        with tempfile.TemporaryDirectory(dir=work) as home:
            rounds[COLUMNS[system]] = measure_system(system, Path(home), args, notes)
    titles = {name: (job.title, job.unit) for name, job in (FRESH | UPDATED).items()}
    report, table = results(titles, rounds, notes, args.mib * MIB, runtime=args.runtime), Table(20, list(rounds), [])
    for row in report["rows"]:
        table.add(row["job"], {column["name"]: column["stats"]["median"] for column in row["columns"]}, row["unit"])
    return report
