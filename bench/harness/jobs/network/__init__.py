"""Holdfast, CephFS and GlusterFS on three hosts with limited links. It prints a table on standard error.

Every node and client has its own network namespace. In each round, the systems take turns, each alone on a new cluster at 4+2.
The peers need `scripts/deps.sh .venv cluster-peers`. If a system fails, its remaining jobs get no figures, and the exit status is 1.

link_percent           the program's rate, relative to TCP's on one link
client_bytes_per_byte  the traffic on the clients' links, for each byte of the program
node_bytes_per_byte    the same for the traffic between the nodes
cpu_percent            the load of all the machine's cores
p99_ms, stream_mib_s   beside a stream: the 99th percentile of the latency, and the stream's rate
"""

import argparse
from collections.abc import Iterator
from pathlib import Path

from support.multihost import Lab

from ..common import MIB, Report, add_list_flag, matching, positive
from ..machine import cpu_load
from ..results import Samples, detailed_results
from ..table import Table
from .comparison import COLUMNS, Comparison
from .links import Link, traffic
from .loads import JOBS, Load
from .system import System


def flags(parser: argparse.ArgumentParser) -> None:
    add_list_flag(parser, "--systems", COLUMNS)
    add_list_flag(parser, "--jobs", JOBS)
    parser.add_argument("--rounds", type=positive, default=1, help="default: %(default)s")
    parser.add_argument("--mbit", type=matching(r"\d+", "a rate"), default="1000", help="of each link; 0 is unlimited (default: 1000)")
    parser.add_argument("--queue-kib", type=positive, default=512, help="the queue of each port (default: %(default)s)")
    parser.add_argument("--mib", type=positive, default=512, help="the size of a large file (default: %(default)s)")
    parser.add_argument("--seconds", type=positive, default=6, help="the time of a timed job (default: %(default)s)")
    parser.add_argument("--writers", type=positive, default=4, help="the clients of the job `writers` (default: %(default)s)")
    parser.add_argument("--outage", type=positive, default=12, help="seconds from a host's loss to the next job (default: %(default)s)")
    parser.add_argument("-o", dest="options", metavar="OPTION", action="append", default=[], help="a mount option for Holdfast")


def measure(work: Path, args: argparse.Namespace) -> Report:
    comparison = Comparison(args.systems, max(args.writers, 2), args.options)
    link = Link(int(args.mbit), args.queue_kib)
    jobs = {name: (job.title, job.unit) for name, job in JOBS.items() if name in args.jobs}
    table = Table(30, ["link_percent", "client_bytes_per_byte", "node_bytes_per_byte", "cpu_percent", "value"], [])
    samples: Samples = {COLUMNS[name]: {job: [] for job in jobs} for name in args.systems}

    def record(name: str, lab: Lab, system: System) -> None:
        for job, figures in turn(lab, system, link, args):
            samples[COLUMNS[name]][job].append(figures)
            table.add(f"{name}/{job}", figures, JOBS[job].unit)

    comparison.run(work, args.rounds, record)

    settings = {"runtime": f"{args.seconds}s", "mbit": str(link.mbit), "queue-kib": str(link.queue_kib), "writers": str(args.writers)}
    report = detailed_results(jobs, samples, [*setup(link, args), *comparison.notes.values()], args.mib * MIB, **settings)
    return report | comparison.failures()


def turn(lab: Lab, system: System, link: Link, args: argparse.Namespace) -> Iterator[tuple[str, dict[str, float]]]:
    link.limit(lab)
    load = Load(system, Path(lab.work), args)

    for job in JOBS:
        if job in args.jobs:
            load.prepare(job)
            yield job, observe(lab, load, link, job)


def observe(lab: Lab, load: Load, link: Link, job: str) -> dict[str, float]:
    def moved() -> dict[str, int]:
        clients, nodes = traffic(lab, load.system.clients), traffic(lab, load.system.nodes)
        return {"client": clients.sent + clients.received, "node": nodes.received - clients.sent}

    before = moved()
    with cpu_load() as figures:
        done, stream = load.run(job)

    if stream:
        return figures | {"value": done.latency_ns(50) / 1e6, "p99_ms": done.latency_ns(99) / 1e6, "stream_mib_s": stream.mib_s}

    figures |= {f"{side}_bytes_per_byte": max(total - before[side], 0) / done.user_bytes for side, total in moved().items()}
    if link.mbit:
        figures["link_percent"] = 100 * done.mib_s * MIB / link.tcp_bytes_per_s
    return figures | {"value": done.mib_s if JOBS[job].unit == "MiB/s" else done.per_s}


def setup(link: Link, args: argparse.Namespace) -> list[str]:
    limit = f"Each has a link of {link.mbit:,} Mbit/s, which carries {link.tcp_bytes_per_s / MIB:.0f} MiB/s over TCP."
    return [
        "Three hosts store the data at 4+2, on one shared disk. Every host and client is a network namespace.",
        f"{limit} A port queues {link.queue_kib} KiB." if link.mbit else "The links have no limit.",
        "The systems take turns. Each job starts on a new mount with an empty page cache, but the servers keep their own caches.",
        *([f"The job with several clients has {args.writers} of them."] if "writers" in args.jobs else []),
    ]
