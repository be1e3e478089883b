"""Records each result as its test ends, one JSON object per line. The last line for a suite and a test counts."""
import contextlib
import hashlib
import json
import os
import shutil
import subprocess
import time
from dataclasses import asdict, dataclass
from pathlib import Path

from . import REPO

LOGS = REPO / "target/test-logs"
JOURNAL = LOGS / "results.jsonl"
# Enough for one run of each suite, and the attempts that follow.
RUNS_KEPT = 100


@dataclass
class Result:
    # The name of the directory with the run's logs.
    run: str
    tree: str
    suite: str
    name: str
    # passed, flaky, failed or skipped
    outcome: str
    seconds: float
    # The reason for a skip, or the file with the output of the failure.
    detail: str
    # A shared cluster counts for the test after which it stops.
    cpu_seconds: float = 0.0


def tree_hash() -> str:
    """Covers every file that git does not ignore, and the variables that change what a test does."""
    digest = hashlib.sha256()
    names = subprocess.check_output(["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"], cwd=REPO)
    for name in sorted(set(names.split(b"\0"))):
        if (path := REPO / os.fsdecode(name)).is_file():
            digest.update(name + b"\0" + hashlib.sha256(path.read_bytes()).digest())
    for variable, value in sorted(os.environ.items()):
        if variable.startswith(("HOLDFAST", "FAULTDISK")) and variable != "HOLDFAST_TEST_WORKERS":
            modified = os.path.getmtime(value) if os.path.isfile(value) else None
            digest.update(repr((variable, value, modified)).encode())
    return digest.hexdigest()[:16]


def read(offset: int = 0) -> dict[tuple[str, str], Result]:
    results = {}
    for line in JOURNAL.read_bytes()[offset:].splitlines() if JOURNAL.exists() else ():
        # A killed run may leave half a line.
        with contextlib.suppress(ValueError, TypeError):
            result = Result(**json.loads(line))
            results[result.suite, result.name] = result
    return results


def start_run() -> Path:
    """Drops superseded results and the oldest logs. Returns a new directory for logs."""
    compacted = JOURNAL.with_suffix(".new")
    compacted.write_text("".join(json.dumps(asdict(result)) + "\n" for result in read().values()))
    compacted.replace(JOURNAL)
    for old in sorted(LOGS.glob("run-*"))[:-RUNS_KEPT]:
        shutil.rmtree(old)
    logs = LOGS / f"run-{time.strftime('%Y%m%d-%H%M%S', time.gmtime())}-{os.getpid()}"
    logs.mkdir()
    (LOGS / "latest").unlink(missing_ok=True)
    (LOGS / "latest").symlink_to(logs.name)
    return logs


class Recorder:
    """Records one attempt at the tests of a suite. Several threads and processes may record at once."""

    def __init__(self, run: str, tree: str, suite: str) -> None:
        self.run, self.tree, self.suite, self.earlier = run, tree, suite, read()

    def record(self, name: str, outcome: str, seconds: float, cpu_seconds: float, detail: str = "") -> None:
        earlier = self.earlier.get((self.suite, name))
        if outcome == "failed":
            path = LOGS / self.run / f"failure-{hashlib.sha256(name.encode()).hexdigest()[:8]}.log"
            with path.open("a", errors="replace") as log:
                log.write(f"---- {name}\n{detail}\n")
            detail = str(path.relative_to(REPO))
        elif outcome == "passed" and earlier and (earlier.tree, earlier.outcome) == (self.tree, "failed"):
            outcome, detail = "flaky", earlier.detail
        result = Result(self.run, self.tree, self.suite, name, outcome, round(seconds, 2), detail, round(cpu_seconds, 2))
        with JOURNAL.open("a") as journal:
            journal.write(json.dumps(asdict(result)) + "\n")
