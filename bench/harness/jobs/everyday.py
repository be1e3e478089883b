"""The everyday jobs of `holdfast bench meta` on a remote mount, with and without an added round trip.

Two clusters of three nodes at 4+2 take turns. In the column `delayed`, every connection to a node
has the round trip added, also those between the nodes. The tables go to standard error.
The JSON is the results.json of `bench meta`. Its added field `slowdown` has each job's time on `delayed`, divided by that on `remote`.
"""

import argparse
import contextlib
from pathlib import Path

from .common import Report, listed
from .results import read_results, run_bench
from .setups import add_build_flag, on_loopback
from .table import Table

PASSED_ON = {"files": "10000", "entries": "8820", "rounds": "3", "settle": "60s"}


def flags(parser: argparse.ArgumentParser) -> None:
    add_build_flag(parser)
    parser.add_argument("--round-trip", metavar="TIME", default="1ms", help="default: %(default)s")
    parser.add_argument("--jobs", type=listed(str), default="everyday", help="names, separated by commas (default: all everyday jobs)")
    for flag, default in PASSED_ON.items():
        parser.add_argument(f"--{flag}", default=default, help="as for `holdfast bench meta` (default: %(default)s)")


def measure(work: Path, args: argparse.Namespace) -> Report:
    command = [f"--job={job}" for job in args.jobs]
    command += [f"--{flag}={getattr(args, flag)}" for flag in PASSED_ON]
    with contextlib.ExitStack() as stack:
        for name, round_trip in {"remote": None, "delayed": args.round_trip}.items():
            servers = stack.enter_context(on_loopback(work / name, "4+2", build=args.build, round_trip=round_trip))
            command += [f"--peer={name}={servers.mount}", *(f"--peer-data={name}={node.data}" for node in servers.nodes)]
        run_bench(work, "meta", work, *command)
    results = read_results(work)
    results["environment"]["notes"].insert(0, f"remote and delayed have three nodes each at 4+2. delayed has {args.round_trip} added.")
    results["slowdown"] = {}
    table = Table(22, ["slowdown"], [])
    for row in results["rows"]:
        medians = {column["name"]: column["stats"]["median"] for column in row["columns"]}
        # The released jobs of `bench meta` report a time, and the everyday jobs a rate.
        ratio = medians["delayed"] / medians["remote"] if row["unit"] == "ms" else medians["remote"] / medians["delayed"]
        results["slowdown"][row["job"]] = round(ratio, 2)
        table.add(row["job"], {"slowdown": ratio})
    return results
