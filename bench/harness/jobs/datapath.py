"""The rates and the CPU time of several binaries on the data path, in interleaved rounds. It prints a table on standard error.

The first binary is the baseline. Each figure is the median over the rounds. A ratio compares the turns of one round.

per_s, mib_s     the rate, with the final fsync of a write job
ratio            the rate relative to the baseline
cpu_us           the server's CPU time per operation, and with cpu_ratio the same relative to the baseline
thread_percent   the share of the busiest thread in that time
disk_kib         what the server read and wrote per operation

The jobs 1+0/* and 4+2/* have their OSDs in DIR. disks/* is 4+2 on six loop devices in memory. threads/* runs one stream and four,
at 1+0 on four such devices with the mount option threads=4. aged/read overwrites a file at 4+2 and reads it before and after.
hosts/* is a remote mount of three nodes at 4+2, with the CPU time of all four processes.
"""

import argparse
import collections
import contextlib
import statistics
import sys
import tempfile
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from cluster import run

from .common import Report, in_turns, matching, positive, regex
from .disks import memory_disks
from .setups import Build, add_builds_flag, serving
from .table import Table, figure
from .turns import STREAMS, Figures, Measurements, Turns
from .workloads import FIO


@dataclass(frozen=True)
class Group:
    """Jobs that share a cluster."""

    name: str
    code: str
    jobs: Sequence[str]
    turn: Callable[[Turns, Sequence[str]], Measurements]
    disks: int = 0
    options: tuple[str, ...] = ()

    @property
    def keeps_cluster(self) -> bool:
        """Readers leave it unchanged. After writers it is ended, which is quicker than waiting for its background work."""
        return self.turn in (Turns.reads, Turns.streams)


GROUPS = [
    Group("1+0", "1+0", ["read-4k"], Turns.reads),
    Group("4+2", "4+2", ["read-4k", "read-1m", "read-2m", "read-buffered"], Turns.reads),
    Group("disks", "4+2", ["read-4k-qd32"], Turns.reads, disks=6),
    Group("1+0", "1+0", ["write-1m"], Turns.overwrites),
    *(Group("4+2", "4+2", [job], Turns.overwrites) for job in FIO if job.startswith("write")),
    Group("4+2", "4+2", ["create", "stat"], Turns.small),
    Group("threads", "1+0", ["read-4k", "read-1m"], Turns.streams, disks=STREAMS, options=(f"threads={STREAMS}",)),
    Group("hosts", "hosts", ["read-1m", "read-4k-qd32"], Turns.reads),
    Group("hosts", "hosts", ["write-1m", "write-4k-sync"], Turns.overwrites),
    Group("aged", "4+2", ["read"], Turns.aged),
]
NAMES = [f"{group.name}/{job}" for group in GROUPS for job in group.jobs]
COLUMNS = ["per_s", "mib_s", "ratio", "cpu_us", "cpu_ratio", "thread_percent", "disk_kib"]


def flags(parser: argparse.ArgumentParser) -> None:
    def seconds(text: str) -> float:
        return max(float(matching(r"\d*\.?\d+", "a number of seconds")(text)), 0.001)

    add_builds_flag(parser)
    parser.add_argument("--jobs", metavar="REGEX", type=regex, default="", help=f"selects among {', '.join(NAMES)}")
    parser.add_argument("--rounds", type=positive, default=7, help="default: %(default)s")
    parser.add_argument("--seconds", type=seconds, default=0.5, help="length of a job on large files (default: %(default)s)")
    parser.add_argument("--mib", type=positive, default=128, help="size of each large file (default: %(default)s)")
    parser.add_argument("--files", type=positive, default=2000, help="number of small files (default: %(default)s)")
    parser.add_argument("--sustain", type=seconds, default=2, help="aged: length of the overwrites (default: %(default)s)")
    parser.add_argument("--aged-rounds", type=positive, default=3, help="aged: at most this many rounds (default: %(default)s)")
    parser.add_argument("--busy", metavar="N", type=positive, default=0, help="run N busy loops beside each measurement")


@contextlib.contextmanager
def new_cluster(work: Path, group: Group, build: Build, args: argparse.Namespace) -> Iterator[Turns]:
    with contextlib.ExitStack() as stack:
        # Otherwise the filesystem would free the cluster's files during the next turn.
        stack.callback(run, "sync", "--file-system", work)
        home = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=work)))
        disks = stack.enter_context(memory_disks(home, group.disks)) if group.disks else []
        servers = stack.enter_context(serving(home, group.code, replace(build, options=group.options + build.options), disks))
        yield Turns(servers, args)
        servers.client.kill()


def interleave(work: Path, group: Group, builds: list[Build], args: argparse.Namespace) -> dict[str, list[list[Figures]]]:
    """The figures by measurement, build and round."""
    results: dict[str, list[list[Figures]]] = collections.defaultdict(lambda: [[] for _ in builds])
    with contextlib.ExitStack() as stack:
        kept = [stack.enter_context(new_cluster(work, group, build, args)) for build in builds if group.keeps_cluster]
        rounds = min(args.rounds, args.aged_rounds) if group.turn is Turns.aged else args.rounds
        for index in in_turns(rounds, range(len(builds))):
            with contextlib.nullcontext(kept[index]) if kept else new_cluster(work, group, builds[index], args) as turns:
                for name, figures in group.turn(turns, group.jobs):
                    results[name][index].append(figures)
                if kept:
                    turns.servers.settle()
    return results


def medians(rounds: list[Figures], baseline: list[Figures]) -> Figures:
    compared = [
        own | {"ratio": own["per_s"] / base["per_s"], "cpu_ratio": own["cpu_us"] / base["cpu_us"]}
        for own, base in zip(rounds, baseline, strict=True)
    ]
    return {name: round(statistics.median(figures[name] for figures in compared), 3) for name in compared[0]}


def measure(work: Path, args: argparse.Namespace) -> list[Report]:
    builds = args.builds or [Build()]
    groups = [replace(group, jobs=[job for job in group.jobs if args.jobs.search(f"{group.name}/{job}")]) for group in GROUPS]
    if not any(group.jobs for group in groups):
        sys.exit(f"--jobs matches none of {', '.join(NAMES)}")
    table, rows = Table(22, COLUMNS, builds), []
    for group in filter(lambda group: group.jobs, groups):
        for name, by_build in interleave(work, group, builds, args).items():
            for number, (build, rounds) in enumerate(zip(builds, by_build, strict=True), 1):
                job, figures = f"{group.name}/{name}", medians(rounds, by_build[0])
                others = ", ".join(f"{key} {figure(value)}" for key, value in figures.items() if key not in COLUMNS)
                table.add(f"{job:19} #{number}", figures, others)
                rates = [round(one["per_s"], 1) for one in rounds]
                rows.append({"job": job, "binary": str(build), **figures, "per_s_by_round": rates})
    return rows
