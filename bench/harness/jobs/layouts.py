"""Holdfast and its peers, each with redundancy, on the same six emulated devices. It prints a table on standard error.

one        one Holdfast process at 4+2
hosts      a remote mount of three Holdfast nodes at 4+2, with two devices each
seaweedfs  three volume servers with two devices each, and two copies
juicefs    one MinIO server at 4+2

Each system runs alone on empty ext4 filesystems. Holdfast keeps its metadata there, and the peers keep theirs in DIR.
The peers need `scripts/bench-deps.sh .venv`, and JuiceFS also `juicefs` on the PATH.
The time of a write job includes a sync of all devices, because the peers do not flush. Each read job starts with empty kernel caches.
The figures are operations per second, as the median over the rounds.
"""

import argparse
import shutil
import statistics
import subprocess
import tempfile
import time
from pathlib import Path

from .common import MIB, Report, add_list_flag, positive
from .disks import emulated_disks
from .peers import installed
from .setups import filesystem
from .table import Table
from .workloads import LargeFiles

SYSTEMS = ["one", "hosts", "seaweedfs", "juicefs"]
DISKS = 6
# The first job creates the file. Small writes come last, because they fragment it.
SEQUENTIAL = ["write-1m", "write-buffered", "read-1m", "read-buffered"]
TIMED = ["read-128k", "read-4k", "read-4k-qd32", "write-4k-sync", "write-4k-qd32"]


def flags(parser: argparse.ArgumentParser) -> None:
    add_list_flag(parser, "--systems", SYSTEMS, installed(SYSTEMS))
    parser.add_argument("--volume", metavar="LIMITS", default="cloud,bps=60M", help="as for `bench ceiling` (default: %(default)s)")
    parser.add_argument("--mib", type=positive, default=512, help="size of the file (default: %(default)s)")
    parser.add_argument("--seconds", type=positive, default=2, help="length of a random job (default: %(default)s)")
    parser.add_argument("--rounds", type=positive, default=3, help="default: %(default)s")


def sync(disks: list[Path]) -> float:
    """Syncs all disks at once, and returns the seconds that this took."""
    start = time.monotonic()
    for child in [subprocess.Popen(["sync", "--file-system", disk]) for disk in disks]:
        if child.wait() != 0:
            raise RuntimeError("cannot sync a device")
    return time.monotonic() - start


def rates(mount: Path, disks: list[Path], args: argparse.Namespace) -> dict[str, float]:
    file, result = LargeFiles(mount, args.mib * MIB), {}
    for job in SEQUENTIAL + TIMED:
        sync(disks)
        Path("/proc/sys/vm/drop_caches").write_text("1")
        done = file.run(job, *([f"--runtime={args.seconds}", "--randrepeat=0"] if job in TIMED else []))
        result[job] = done.operations / (done.seconds + (sync(disks) if job.startswith("write") else 0))
    return result


def measure(work: Path, args: argparse.Namespace) -> Report:
    rounds: dict[str, list[dict[str, float]]] = {name: [] for name in args.systems}
    notes = {}
    # Two passes of two copies, and room for small writes.
    with emulated_disks(work, DISKS, args.volume, max(1536, 3 * args.mib)) as disks:
        for name in args.systems * args.rounds:
            dirs = [Path(tempfile.mkdtemp(dir=disk)) for disk in disks]
            with tempfile.TemporaryDirectory(dir=work) as home, filesystem(name, Path(home), disks=dirs) as system:
                notes[name] = system.note
                rounds[name].append(rates(system.mount, disks, args))
            for directory in dirs:
                shutil.rmtree(directory)
    table, jobs = Table(14, args.systems, list(notes.values())), {}
    for job in SEQUENTIAL + TIMED:
        jobs[job] = {name: round(statistics.median(turn[job] for turn in rounds[name]), 1) for name in rounds}
        table.add(job, jobs[job])
    return {"volume": args.volume, "notes": notes, "per_s": jobs, "by_round": rounds}
