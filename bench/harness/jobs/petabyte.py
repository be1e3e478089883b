"""Startup, scrub and rebuild of 1 PiB on 96 modelled hard disks, in virtual time.

It runs the simulator that `make test` builds, and needs about 6 GiB of memory. Of the times, only `compute_seconds` depends on the build.
The part `comparison` runs a small cluster in the model and with HOLDFAST, and fails if a request count differs by more than 10 %.
docs/dev/SIMULATION.md says what the model includes.
"""

import argparse
import json
import os
import subprocess
from pathlib import Path

from . import small_cluster
from .common import Report, add_list_flag, positive

SIMULATOR = Path(__file__).resolve().parents[3] / "target/ci/holdfast-bench-sim"
# A scrub reads 80 MiB of each stripe, and a rebuild 64 MiB of a fifth of them.
SIZES = {"startup": 12, "scrub": 1200, "rebuild": 12_000, "rebuild-beside-slow-disk": 12_000}
PARTS = ["comparison", *SIZES]
TOLERANCE = 0.1
# Otherwise glibc returns every shard buffer to the kernel, and page faults take half of the time.
KEEP_MEMORY = {"MALLOC_MMAP_MAX_": "0", "MALLOC_TRIM_THRESHOLD_": str(8 << 30)}


def flags(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--simulator", metavar="FILE", type=Path, default=SIMULATOR, help="default: the build of the tests")
    add_list_flag(parser, "--parts", PARTS, ",".join(SIZES))
    parser.add_argument("--shrink", type=positive, default=1, help="divides the disks at startup, and the samples of stripes")


def model(simulator: Path, part: str, size: int) -> Report:
    return dict(json.loads(subprocess.check_output([simulator.resolve(), "--petabyte", part, str(size)], env=os.environ | KEEP_MEMORY)))


def compare(work: Path, simulator: Path) -> Report:
    counts, shard_mib = small_cluster.requests(work)
    report: Report = {"real_shard_mib": round(shard_mib, 2)}
    different = []
    for part, figures in counts.items():
        modelled = model(simulator, part, small_cluster.STRIPES)
        for name, real in figures.items():
            report[f"{part}/{name}"] = {"model": modelled[name], "real": round(real, 2)}
            if abs(modelled[name] - real) > TOLERANCE * real:
                different.append(f"{part}/{name}")
    if different:
        raise SystemExit(f"{json.dumps(report, indent=2)}\nthe model is more than {TOLERANCE:.0%} off in {', '.join(different)}")
    return report


def measure(work: Path, args: argparse.Namespace) -> Report:
    if not args.simulator.is_file():
        raise SystemExit(f"{args.simulator} is missing; run: scripts/run_tests.py bench/sim/tests -k petabyte")
    return {
        part: model(args.simulator, part, max(SIZES[part] // args.shrink, 1)) if part in SIZES else compare(work, args.simulator)
        for part in args.parts
    }
