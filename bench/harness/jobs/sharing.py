"""Several mounts write at once, apart and on one file or directory. It prints a table on standard error.

raw       one directory of DIR's filesystem, with as many writers
holdfast  remote mounts of three nodes at 4+2
juicefs   mounts of one JuiceFS; it needs `juicefs` on the PATH, and `scripts/bench-deps.sh .venv`

`holdfast bench sharing` of HOLDFAST runs the jobs and verifies the data. The JSON is its results.json.
"""

import argparse
import contextlib
from pathlib import Path

from .common import Report, add_list_flag, listed, positive
from .results import read_results, run_bench
from .setups import COLUMNS, add_build_flag, filesystem


def flags(parser: argparse.ArgumentParser) -> None:
    add_list_flag(parser, "--systems", COLUMNS, "holdfast")
    add_build_flag(parser)
    parser.add_argument("--mounts", type=positive, default=2, help="default: %(default)s")
    parser.add_argument("--round-trip", metavar="TIME", help="added to each connection to a Holdfast node, such as 1ms")
    parser.add_argument("--jobs", type=listed(str), default=[], help="names, separated by commas (default: all)")
    for flag, default in {"workers": "2", "rounds": "3", "runtime": "5s", "size": "4G", "settle": "60s"}.items():
        parser.add_argument(f"--{flag}", default=default, help="as for `holdfast bench sharing` (default: %(default)s)")


def measure(work: Path, args: argparse.Namespace) -> Report:
    command = [f"--job={job}" for job in args.jobs]
    command += [f"--{flag}={getattr(args, flag)}" for flag in ("workers", "rounds", "runtime", "size", "settle")]
    notes = [f"{args.mounts} mounts have {args.workers} writers each."]
    if args.round_trip:
        notes.append(f"Only the round trips of Holdfast have {args.round_trip} added.")
    with contextlib.ExitStack() as stack:
        for name in dict.fromkeys(args.systems):
            kind = "hosts" if name == "holdfast" else name
            system = stack.enter_context(filesystem(kind, work / name, mounts=args.mounts, build=args.build, round_trip=args.round_trip))
            command += [*(f"{COLUMNS[name]}={point}" for point in system.mounts), f"--server-data={COLUMNS[name]}={system.data[0]}"]
            notes.append(system.note)
        run_bench(work, "sharing", *command)
    results = read_results(work)
    results["environment"]["notes"][:0] = notes
    return results
