"""Several mounts write at once, apart and on one file or directory. It prints a table on standard error.

raw       one directory of DIR's filesystem, with as many writers
holdfast  remote mounts of three nodes at 4+2
juicefs   mounts of one JuiceFS; it needs `scripts/bench-deps.sh .venv`

`holdfast bench sharing` of HOLDFAST runs the jobs and verifies the data. The JSON is its results.json.
"""

import argparse
import contextlib
import subprocess
import sys
from pathlib import Path

from cluster import HOLDFAST

from . import peers
from .common import Report, add_list_flag, listed, positive
from .results import read_results
from .setups import COLUMNS, add_build_flag, on_loopback


def flags(parser: argparse.ArgumentParser) -> None:
    add_list_flag(parser, "--systems", COLUMNS, "holdfast")
    add_build_flag(parser)
    parser.add_argument("--mounts", type=positive, default=2, help="default: %(default)s")
    parser.add_argument("--round-trip", metavar="TIME", help="added to each connection to a Holdfast node, such as 1ms")
    parser.add_argument("--jobs", type=listed(str), default=[], help="names, separated by commas (default: all)")
    for flag, default in {"workers": "2", "rounds": "3", "runtime": "5s", "size": "4G", "settle": "60s"}.items():
        parser.add_argument(f"--{flag}", default=default, help="as for `holdfast bench sharing` (default: %(default)s)")


def start(system: str, home: Path, args: argparse.Namespace, stack: contextlib.ExitStack) -> tuple[list[Path], Path, str]:
    """Returns the mount points, a directory with the server's data, and a description."""
    home.mkdir()
    if system == "raw":
        return [home] * args.mounts, home, "raw is one local directory with as many writers."
    if system == "juicefs":
        clients = [home / f"client{number or ''}" for number in range(args.mounts)]
        return [client / "mnt" for client in clients], home / "objects", stack.enter_context(peers.juicefs(home, clients[1:]))
    servers = stack.enter_context(on_loopback(home, "4+2", build=args.build, mounts=args.mounts, round_trip=args.round_trip))
    delay = f" Only its round trips have {args.round_trip} added." if args.round_trip else ""
    return servers.mounts, servers.nodes[0].data, f"Holdfast has three nodes at 4+2 on one disk.{delay}"


def measure(work: Path, args: argparse.Namespace) -> Report:
    command = [HOLDFAST, "bench", "sharing", f"--out={work}/report", *(f"--job={job}" for job in args.jobs)]
    command += [f"--{flag}={getattr(args, flag)}" for flag in ("workers", "rounds", "runtime", "size", "settle")]
    notes = [f"{args.mounts} mounts have {args.workers} writers each."]
    with contextlib.ExitStack() as stack:
        for system in dict.fromkeys(args.systems):
            points, data, note = start(system, work / system, args, stack)
            command += [*(f"{COLUMNS[system]}={point}" for point in points), f"--server-data={COLUMNS[system]}={data}"]
            notes.append(note)
        subprocess.run(command, stdout=sys.stderr, check=True)
    results = read_results(work)
    results["environment"]["notes"][:0] = notes
    return results
