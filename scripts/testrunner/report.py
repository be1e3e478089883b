"""Prints the end of a run. The last line has the totals."""
import os
import re
from collections import Counter
from pathlib import Path

from . import REPO
from .journal import Result


def totals(results: list[Result]) -> str:
    counts = Counter(result.outcome for result in results)
    return f"{counts['passed'] + counts['flaky']} passed, {counts['failed']} failed, {counts['skipped']} skipped"


def first_error(log: Path) -> str:
    """The start of pytest's error or of a panic, for readers who get only the end of the report."""
    found = re.search(r"^(E  |thread .* panicked at ).*(\n.*){,3}", log.read_text() if log.exists() else "", re.MULTILINE)
    return "".join(f"    {line[:300]}\n" for line in found[0].splitlines()) if found else ""


def print_report(results: list[Result], problems: dict[str, str], summaries: list[str], logs: Path) -> bool:
    """Returns whether the run passed. `problems` are the failures outside of tests."""
    notable = [result for outcome in ("flaky", "failed") for result in results if result.outcome == outcome]
    for result in notable:
        if (path := REPO / result.detail).exists():
            print(f"\n{path.read_text()}")
    for stage, output in problems.items():
        print(f"\n==== {stage}\n{output}")
    durations = [f"{r.seconds:7.1f} s {r.cpu_seconds:6.1f} s  {r.suite}  {r.name}\n" for r in sorted(results, key=lambda r: -r.seconds)]
    (logs / "durations.txt").write_text("".join(durations))
    if durations:
        print(f"\nSlowest tests (wall time, CPU time):\n{''.join(durations[:20])}")
    for reason, count in Counter(r.detail for r in results if r.outcome == "skipped").most_common():
        print(f"SKIPPED {count}: {reason}")
    for result in notable:
        print(f"{result.outcome.upper()} {result.name} ({result.detail})")
        print(end=first_error(REPO / result.detail))
    print(*summaries, sep="\n")
    cpu = os.times()
    print(f"{cpu.children_user + cpu.children_system:.0f} s of CPU time; logs are in {logs.relative_to(REPO)}")
    failed = [*problems, *sorted({result.suite for result in results if result.outcome == "failed"})]
    print(f"FAILED: {', '.join(failed)}" if failed else "OK")
    print(totals(results))
    return not failed
