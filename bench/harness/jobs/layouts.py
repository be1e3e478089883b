"""Holdfast and its peers, each with redundancy, on the same six emulated devices. It prints a table on standard error.

one        one Holdfast process at 4+2
hosts      a remote mount of three Holdfast nodes at 4+2, with two devices each
seaweedfs  three volume servers with two devices each, and two copies
juicefs    one MinIO server at 4+2

Each system runs alone on empty ext4 filesystems. Holdfast keeps its metadata there, and the peers keep theirs in DIR.
The peers need `scripts/bench-deps.sh .venv`.
The time of a write job includes a sync of all devices, because the peers do not flush. Each read job starts with empty kernel caches.
The figures are operations per second, as the median over the rounds.
"""

import argparse
import contextlib
import json
import os
import shutil
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from cluster import HOLDFAST, run, wait_for
from s3_servers import reserve_port

from . import peers
from .common import MIB, Report, listed, matching, positive
from .disks import emulated_disks
from .table import Table
from .workloads import LargeFiles

DISKS = 6
# The first job creates the file. Small writes come last, because they fragment it.
SEQUENTIAL = ["write-1m", "write-buffered", "read-1m", "read-buffered"]
TIMED = ["read-128k", "read-4k", "read-4k-qd32", "write-4k-sync", "write-4k-qd32"]


@contextlib.contextmanager
def one(home: Path, disks: list[Path]) -> Iterator[str]:
    with peers.server(home / "client", os.path.abspath(HOLDFAST), "up", *disks, "--code", "4+2", "--mount", "mnt"):
        yield "Holdfast runs as one process at 4+2."


@contextlib.contextmanager
def three_nodes(
    home: Path, binary: str, data: Path, arguments: list[list[str]], code: str, round_trip: str | None = None
) -> Iterator[tuple[list[str], list[int]]]:
    """Runs a node for each list of arguments. `data` belongs to the first. Yields the command of a mount, and the process ids."""
    token, pids = home / "token", []

    def admin(*words: str) -> str:
        return str(run(binary, *words, "--data", data).stdout)

    token.touch(0o600)
    with contextlib.ExitStack() as stack:
        addresses = [f"127.0.0.1:{stack.enter_context(reserve_port()).getsockname()[1]}" for _ in range(3)]
        for number, address in enumerate(addresses):
            join = ["--join", addresses[0], "--token-file", str(token)] if number else ["--init"]
            flags = ["--host", f"host{number}", "--listen", address, *join]
            if round_trip:
                addresses[number] = stack.enter_context(peers.delayed(home / f"relay{number}", address, round_trip))
                flags += ["--advertise", addresses[number]]
            pids.append(stack.enter_context(peers.server(home / f"node{number}", binary, "up", *arguments[number], *flags)))
            token.write_text(admin("cluster", "token"))
        wait_for("three voters", lambda: sum(node["voter"] for node in json.loads(admin("status", "--json"))["nodes"]) == 3, 120)
        admin("bucket", "create", "bench", "--code", code)
        token.write_text(admin("cluster", "token", "--client"))
        yield [binary, "mount", f"{','.join(addresses)}/bench", "mnt", "--token-file", str(token)], pids


@contextlib.contextmanager
def hosts(home: Path, disks: list[Path]) -> Iterator[str]:
    pairs = [[str(disk) for disk in disks[first : first + 2]] for first in range(0, DISKS, 2)]
    with three_nodes(home, os.path.abspath(HOLDFAST), disks[0], pairs, "4+2") as (mount, _), peers.server(home / "client", *mount):
        yield "Holdfast runs as three nodes at 4+2 and a remote mount."


SYSTEMS: dict[str, Callable[[Path, list[Path]], contextlib.AbstractContextManager[str]]] = {
    "one": one,
    "hosts": hosts,
    "seaweedfs": peers.replicated_seaweedfs,
    "juicefs": peers.coded_juicefs,
}


def flags(parser: argparse.ArgumentParser) -> None:
    system = matching("|".join(SYSTEMS), f"one of {', '.join(SYSTEMS)}")
    parser.add_argument("--systems", type=listed(system), default=",".join(SYSTEMS), help="default: %(default)s")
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
            with tempfile.TemporaryDirectory(dir=work) as home, SYSTEMS[name](Path(home), dirs) as notes[name]:
                rounds[name].append(rates(Path(home, "client/mnt"), disks, args))
            for directory in dirs:
                shutil.rmtree(directory)
    table, jobs = Table(14, args.systems, list(notes.values())), {}
    for job in SEQUENTIAL + TIMED:
        jobs[job] = {name: round(statistics.median(turn[job] for turn in rounds[name]), 1) for name in rounds}
        table.add(job, jobs[job])
    return {"volume": args.volume, "notes": notes, "per_s": jobs, "by_round": rounds}
