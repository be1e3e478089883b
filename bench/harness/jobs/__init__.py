"""Benchmarks that start, kill or connect processes. They use the clusters and servers of the end-to-end tests."""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[3] / "tests/e2e"))
