"""The results.json that scripts/bench-docs.py reads: from `holdfast bench`, or from the rounds of a job."""

import json
import os
import platform
import statistics
import subprocess
import sys
import time
from pathlib import Path
from typing import TextIO

from cluster import HOLDFAST, run

from . import machine
from .common import Report

# The figure of each round, by column and job.
Rounds = dict[str, dict[str, list[float]]]
# The same with several named figures in each round.
Samples = dict[str, dict[str, list[dict[str, float]]]]


def run_bench(work: Path, *arguments: str | Path, tables: TextIO = sys.stderr) -> None:
    """Runs `holdfast bench`. If the job is interrupted, the command gets time to clean up."""
    with subprocess.Popen([HOLDFAST, "bench", *arguments, f"--out={work}/report"], stdout=tables) as child:
        try:
            if child.wait():
                raise SystemExit(f"holdfast bench exited with {child.returncode}")
        finally:
            child.terminate()
            child.wait()


def read_results(work: Path) -> Report:
    """Reads what `run_bench` wrote to `work/report`, without the temporary path."""
    return dict(json.loads((work / "report/results.json").read_text().replace(str(work), "DIR")))


def results(jobs: dict[str, tuple[str, str]], rounds: Rounds, notes: list[str], file_bytes: int = 0, **settings: str) -> Report:
    """`jobs` has the title and the unit of each job."""

    def column(name: str, job: str) -> Report:
        values = [rounded(value) for value in rounds[name][job]]
        return {"name": name, "stats": {"median": statistics.median(values), "min": min(values), "max": max(values)} if values else None}

    environment = {
        "date": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()),
        "commit": run(HOLDFAST, "--version").stdout.partition("(")[2].partition(")")[0],
        "kernel": platform.release(),
        "cores": os.cpu_count(),
        "rounds": max(len(values) for by_job in rounds.values() for values in by_job.values()),
        "file_bytes": file_bytes,
        "settings": settings,
        "notes": notes,
    }
    rows = [
        {"job": job, "title": title, "unit": unit, "columns": [column(name, job) for name in rounds]} for job, (title, unit) in jobs.items()
    ]
    return {"environment": environment, "rows": rows}


def detailed_results(jobs: dict[str, tuple[str, str]], samples: Samples, notes: list[str], file_bytes: int = 0, **settings: str) -> Report:
    """The figure `value` becomes the statistics of a cell. The median of each other figure becomes a field."""
    rounds = {name: {job: [turn["value"] for turn in turns] for job, turns in by_job.items()} for name, by_job in samples.items()}
    report = results(jobs, rounds, notes, file_bytes, **settings)
    report["environment"] |= machine.description()

    for row in report["rows"]:
        for cell in row["columns"]:
            if turns := samples[cell["name"]][row["job"]]:
                cell |= {key: rounded(statistics.median(turn[key] for turn in turns)) for key in turns[0] if key != "value"}
    return report


def rounded(value: float) -> float:
    return round(value, 1 if value >= 10 else 3)
