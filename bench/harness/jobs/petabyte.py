"""Startup, scrub and rebuild of 1 PiB on 96 modelled hard disks, in virtual time.

It runs the simulator of `cargo build --release -p holdfast-bench-sim`, and needs about 4 GiB of memory.
docs/dev/SIMULATION.md says what the model includes.
"""

import argparse
import json
import os
import subprocess
from pathlib import Path

from .common import Report, positive

SIMULATOR = Path(__file__).resolve().parents[3] / "target/release/holdfast-bench-sim"
# A scrub reads 80 MiB of each stripe, and a rebuild 64 MiB of a fifth of them.
SIZES = {"startup": 12, "scrub": 1200, "rebuild": 12_000, "rebuild-beside-slow-disk": 12_000}
# Otherwise glibc returns every shard buffer to the kernel, and page faults take half of the time.
KEEP_MEMORY = {"MALLOC_MMAP_MAX_": "0", "MALLOC_TRIM_THRESHOLD_": str(8 << 30)}


def flags(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--simulator", metavar="FILE", type=Path, default=SIMULATOR, help="default: the release build")
    parser.add_argument("--shrink", type=positive, default=1, help="divides the disks at startup, and the samples of stripes")


def measure(work: Path, args: argparse.Namespace) -> Report:
    if not args.simulator.is_file():
        raise SystemExit(f"{args.simulator} is missing; run: cargo build --release -p holdfast-bench-sim")
    return {
        part: json.loads(
            subprocess.check_output(
                [args.simulator.resolve(), "--petabyte", part, str(max(size // args.shrink, 1))], cwd=work, env=os.environ | KEEP_MEMORY
            )
        )
        for part, size in SIZES.items()
    }
