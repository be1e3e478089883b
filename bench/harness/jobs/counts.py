"""What one operation costs, in counts that repeat on a busy machine. It prints a table on standard error.

Setups: 1+0 and 4+2 are one process. member is a networked node at 1+0 with its own mount. remote is a mount of one node at 1+0,
and hosts a mount of three nodes at 4+2. Each count is the sum over all processes. Those marked ~ depend on timing.
In the job idle, an operation is one second.

fuse         requests from the kernel                  reads, writes  device requests, with their KiB
calls        system calls without polls                flushes        device flushes
polls ~      calls that only look for work             unwritten      ext4 lookups of unwritten extents, two for a write to one
sleeps ~     times that a thread went to sleep         log_records    records in the metadata log, over all voters
handoffs     disk calls handed to a kernel worker      rpcs           calls between processes or services
allocations  heap allocations, with --allocations      later_kib      device traffic after the job, until background work has ended
cpu_us ~     CPU time, with polling
"""

import argparse
import functools
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

from .common import MIB, Report, add_list_flag, positive, regex
from .disks import memory_disks
from .events import Unavailable
from .probe import Probe
from .setups import SETUPS, Build, Servers, add_builds_flag, serving
from .table import Table, figure
from .workloads import NEED_SMALL_FILES, SMALL, Done, LargeFiles, idle, on_small_files

# The jobs in order, each with its number of operations. Small writes come last, because they fragment the file.
OPERATIONS = {
    "idle": 3,
    **{"read-4k": 2000, "read-4k-qd32": 8000, "read-128k": 500, "read-1m": 128, "read-2m": 64, "write-1m": 128},
    **dict.fromkeys(SMALL, 300),
    **{"write-4k-sync": 1000, "write-4k": 2000, "write-4k-qd32": 16000},
}
COLUMNS = "fuse calls polls sleeps handoffs allocations reads read_kib writes write_kib flushes unwritten log_records rpcs later_kib cpu_us"


def flags(parser: argparse.ArgumentParser) -> None:
    add_builds_flag(parser)
    add_list_flag(parser, "--setups", SETUPS, "1+0,4+2,member,hosts")
    parser.add_argument("--jobs", metavar="REGEX", type=regex, default="", help=f"selects among {', '.join(OPERATIONS)}")
    parser.add_argument("--mib", type=positive, default=128, help="file size; a job makes at most one pass (default: %(default)s)")
    parser.add_argument("--allocations", action="store_true", help="also count allocations, which slows the servers")


def prepare(servers: Servers, jobs: list[str], size: int) -> Iterator[tuple[str, Callable[[], Done]]]:
    """Yields each job once its files exist and the servers are idle."""
    large = LargeFiles(servers.mount, size)
    large.run("write-1m")
    large.run("read-1m")  # Loads the extent map.
    has_small_files = "create" in jobs
    for job in jobs:
        if job in NEED_SMALL_FILES:
            if not has_small_files:
                on_small_files(servers.mount, "create", OPERATIONS[job])
                has_small_files = True
            servers.settle()
            servers.drop_caches()
        servers.settle()
        if job == "idle":
            yield job, functools.partial(idle, OPERATIONS[job])
        elif job in SMALL:
            yield job, functools.partial(on_small_files, servers.mount, job, OPERATIONS[job])
        else:
            yield job, functools.partial(large.run, job, f"--number_ios={OPERATIONS[job]}")


def count(work: Path, setup: str, build: Build, jobs: list[str], args: argparse.Namespace) -> Iterator[tuple[str, dict[str, float]]]:
    with memory_disks(work, 1) as [disk], serving(disk, setup, build) as servers, Probe(servers, disk) as probe:
        try:
            probe.trace()
            if args.allocations:
                probe.trace_allocations()
        except Unavailable as error:
            sys.exit(str(error))
        for job, workload in prepare(servers, jobs, args.mib * MIB):
            yield job, probe.count_until_settled(workload)


def breakdown(counts: dict[str, float], total: str) -> str:
    parts = {name.partition(".")[2]: value for name, value in counts.items() if name.startswith(f"{total}.")}
    return ", ".join(f"{name} {figure(value)}" for name, value in parts.items() if value >= 0.1)


def measure(work: Path, args: argparse.Namespace) -> list[Report]:
    builds, jobs = args.builds or [Build()], list(filter(args.jobs.search, OPERATIONS))
    if not jobs:
        sys.exit(f"--jobs matches none of {', '.join(OPERATIONS)}")
    table, rows = Table(24, COLUMNS.split(), builds), []
    for setup in args.setups:
        for number, build in enumerate(builds, 1):
            for job, counts in count(work, setup, build, jobs, args):
                table.add(f"{setup:6} {job:13} #{number}", counts, f"{breakdown(counts, 'fuse')}; {breakdown(counts, 'calls')}")
                rounded = {name: round(value, 3) for name, value in counts.items()}
                rows.append({"setup": setup, "job": job, "binary": str(build)} | rounded)
    return rows
