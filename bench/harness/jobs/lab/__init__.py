"""A lab's everyday steps and an unplugged mount, on Holdfast, CephFS and GlusterFS. It prints a table on standard error.

The clusters are those of the job `network`. The clients' links have a delay instead of a limited rate.
Each step must give the result that it gave in a local directory. Otherwise the system's turn ends, and the exit status is 1.
The peers need `scripts/deps.sh .venv cluster-peers`.

value        the seconds of the step's program
unmount_s    the seconds of the unmount after it, which sends the changes that the mount has kept back
cpu_percent  the load of all the machine's cores during the program
unplugged    for each system and round: the exit code of `mv`, and how many files are whole at the source, on the mount, or nowhere
"""

import argparse
import statistics
import sys
from pathlib import Path

from support.multihost import Lab

from ..common import Report, add_list_flag, positive
from ..network import links
from ..network.comparison import COLUMNS, Comparison
from ..network.system import System
from ..results import Samples, detailed_results
from ..table import Table
from . import sources, unplugged
from .runner import Runner
from .steps import STEPS


def flags(parser: argparse.ArgumentParser) -> None:
    add_list_flag(parser, "--systems", COLUMNS)
    parser.add_argument("--rounds", type=positive, default=1, help="default: %(default)s")
    parser.add_argument("--files", type=positive, default=600, help="in the tree, and in the flat directory (default: %(default)s)")
    parser.add_argument("--round-trip-us", type=positive, default=1000, help="added to each client's link (default: %(default)s)")
    parser.add_argument("--outage", type=positive, default=60, help="the seconds for which a client is unplugged (default: %(default)s)")
    parser.add_argument("-o", dest="options", metavar="OPTION", action="append", default=[], help="a mount option for Holdfast")


def measure(work: Path, args: argparse.Namespace) -> Report:
    comparison = Comparison(args.systems, 2, args.options)
    runner = Runner(work, args.files)

    table = Table(30, ["value", "unmount_s", "cpu_percent"], [])
    samples: Samples = {COLUMNS[name]: {step: [] for step in STEPS} for name in args.systems}
    outcomes: dict[str, list[Report]] = {column: [] for column in samples}
    round_trips = []

    def turn(name: str, lab: Lab, system: System) -> None:
        for client in system.clients:
            links.delay(lab, client, args.round_trip_us / 1e6)
        round_trips.append(links.round_trip(system.clients[0], system.nodes[0]))

        for step in STEPS:
            figures = runner.measure(system, step)
            samples[COLUMNS[name]][step].append(figures)
            table.add(f"{name}/{step}", figures, "s")

        outcome = unplugged.move_photos(lab, system, args.outage)
        outcomes[COLUMNS[name]].append(outcome)
        print(f"{name}/unplugged: {outcome}", file=sys.stderr, flush=True)

    comparison.run(work, args.rounds, turn)

    jobs = {name: (step.title, "s") for name, step in STEPS.items()}
    settings = {"files": str(args.files), "round-trip-us": str(args.round_trip_us), "outage": str(args.outage)}
    report = detailed_results(jobs, samples, [*setup(args, round_trips), *comparison.notes.values()], 0, **settings)
    return report | {"unplugged": outcomes} | comparison.failures()


def setup(args: argparse.Namespace, round_trips: list[float]) -> list[str]:
    measured = f", and measured {1e3 * statistics.median(round_trips):.2f} ms" if round_trips else ""
    return [
        "Three hosts store the data at 4+2, on one shared disk. Every host and client is a network namespace.",
        f"A client's round trip has {args.round_trip_us / 1e3:g} ms added{measured}.",
        "The hosts reach each other without delay, which favours the systems whose servers replicate.",
        sources.description(args.files),
        "Each step starts on a new mount, beside a second one. The servers keep their caches. Results are checked against local files.",
    ]
