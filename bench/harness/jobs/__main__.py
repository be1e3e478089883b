"""Runs one benchmark on temporary clusters under DIR, and prints JSON.

Run it as root with .venv/bin/python, after `make deps build`. HOLDFAST selects another binary.
"""

import argparse
import importlib
import json
import os
import signal
import sys
import tempfile
from pathlib import Path

# Each is a module with `flags(parser)` and `measure(work, args)`. That returns the report, or `None` if it has printed its own.
JOBS = "files rebuild hosts voter store cache sustained overwrite checkpoints snapshots quotas restarts counts datapath layouts".split()
JOBS += ["compression", "terabyte"]
JOBS += ["cliffs", "harddisks", "largefile", "petabyte", "pgbench", "updated", "sharing", "replica", "everyday", "serial", "owners"]
JOBS += ["network", "lab", "fleet", "shortwrites", "ceilings", "du"]


def main() -> None:
    sys.path[0] = str(Path(__file__).resolve().parents[1])
    parser = argparse.ArgumentParser("bench/harness/jobs", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    commands = parser.add_subparsers(metavar="JOB", required=True)
    for name in JOBS:
        job = importlib.import_module(f"jobs.{name}")
        summary = str(job.__doc__).splitlines()[0]
        command = commands.add_parser(name, help=summary, description=job.__doc__, formatter_class=parser.formatter_class)
        command.add_argument("directory", metavar="DIR", nargs="?", type=Path, default="/var/tmp", help="default: %(default)s")
        command.add_argument("--json", metavar="FILE", type=argparse.FileType("w"), help="also write the results to this file")
        command.set_defaults(measure=job.measure)
        job.flags(command)
    args = parser.parse_args()
    if not args.directory.is_dir():
        parser.error(f"{args.directory} is not a directory")
    if os.geteuid() != 0:
        parser.error("mounts, loop devices and network namespaces need root")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with tempfile.TemporaryDirectory(prefix="holdfast-bench.", dir=args.directory.resolve()) as work:
        report = args.measure(Path(work), args)
    if report is None:
        return
    for output in filter(None, [sys.stdout, args.json]):
        print(json.dumps(report, indent=2), file=output, flush=True)
    if "failed_systems" in report:
        sys.exit(f"failed: {', '.join(report['failed_systems'])}")


if __name__ == "__main__":
    main()
