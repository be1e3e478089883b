"""Several mounts write at once, apart and on one file or directory. It prints a table on standard error.

raw       one directory of DIR's filesystem, with as many writers
holdfast  remote mounts of three nodes at 4+2
juicefs   mounts of one JuiceFS; it needs `scripts/bench-deps.sh .venv`

`holdfast bench sharing` of HOLDFAST runs the jobs and verifies the data. The JSON is its results.json.
"""

import argparse
import contextlib
import json
import subprocess
import sys
from pathlib import Path

from cluster import HOLDFAST

from . import peers
from .common import Report, listed, matching, positive
from .layouts import three_nodes
from .setups import build

COLUMNS = {"raw": "raw", "holdfast": "Holdfast", "juicefs": "JuiceFS"}


def flags(parser: argparse.ArgumentParser) -> None:
    system = matching("|".join(COLUMNS), f"one of {', '.join(COLUMNS)}")
    parser.add_argument("--systems", type=listed(system), default="holdfast", help="default: %(default)s")
    parser.add_argument("--binary", dest="build", metavar="FILE[,OPTION...]", type=build, default=HOLDFAST, help="the binary to measure")
    parser.add_argument("--mounts", type=positive, default=2, help="default: %(default)s")
    parser.add_argument("--round-trip", metavar="TIME", help="added to each connection to a Holdfast node, such as 1ms")
    parser.add_argument("--jobs", type=listed(str), default=[], help="names, separated by commas (default: all)")
    for flag, default in {"workers": "2", "rounds": "3", "runtime": "5s", "size": "4G", "settle": "60s"}.items():
        parser.add_argument(f"--{flag}", default=default, help="as for `holdfast bench sharing` (default: %(default)s)")


def start(system: str, home: Path, args: argparse.Namespace, stack: contextlib.ExitStack) -> tuple[list[Path], Path, str]:
    """Returns the mount points, a directory with the server's data, and a description."""
    home.mkdir()
    clients = [home / f"client{number or ''}" for number in range(args.mounts)]
    points = [client / "mnt" for client in clients]
    if system == "raw":
        return [home] * args.mounts, home, "raw is one local directory with as many writers."
    if system == "juicefs":
        return points, home / "objects", stack.enter_context(peers.juicefs(home, clients[1:]))
    nodes = [[f"{home}/data{number}", "--osds=2"] for number in range(3)]
    mount, _ = stack.enter_context(three_nodes(home, args.build.binary, home / "data0", nodes, "4+2", args.round_trip))
    for client in clients:
        stack.enter_context(peers.server(client, *mount, *(f"-o{option}" for option in args.build.options)))
    delay = f" Only its round trips have {args.round_trip} added." if args.round_trip else ""
    return points, home / "data0", f"Holdfast has three nodes at 4+2 on one disk.{delay}"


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
    results: Report = json.loads((work / "report/results.json").read_text().replace(str(work), "DIR"))
    results["environment"]["notes"][:0] = notes
    return results
