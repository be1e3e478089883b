"""The parts of scripts/run_tests.py. See docs/dev/TESTING.md."""
import os
from pathlib import Path

REPO = Path(__file__).resolve().parents[2]
CARGO = os.environ.get("CARGO", "cargo")
VENV = Path(os.environ.get("VENV", REPO / ".venv"))
CORES = len(os.sched_getaffinity(0))
