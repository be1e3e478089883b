"""Builds the binary of the previous release from the git history, and keeps it under target/."""
import os
import shutil
import subprocess
from pathlib import Path

from . import CARGO, REPO
from .processes import Processes

COMMIT = "88121586"
VARIABLE = f"HOLDFAST_RELEASED_{COMMIT}"
KEPT = REPO / f"target/release-{COMMIT}/holdfast"
WORK = REPO / "target/release-builds"


def binary() -> str | None:
    if given := os.environ.get(VARIABLE):
        return os.path.abspath(given)
    return str(KEPT) if KEPT.exists() else None


def needs_build() -> bool:
    """A shallow clone lacks the commit, and skips its tests."""
    return not binary() and subprocess.call(["git", "cat-file", "-e", COMMIT], stderr=subprocess.DEVNULL) == 0


def build(processes: Processes, log: Path) -> None:
    source = WORK / "source"
    shutil.rmtree(source, ignore_errors=True)
    source.mkdir(parents=True)
    processes.check(log, ["git", "archive", "-o", str(source / "source.tar"), COMMIT])
    # The archive has the commit's time. Without --touch, cargo would take the crates of an interrupted build for up to date.
    processes.check(log, ["tar", "--touch", "-xf", "source.tar"], cwd=source)

    options = ["--locked", "--profile=ci", "--config=profile.ci.codegen-units=1", f"--target-dir={WORK}/target"]
    env = os.environ | {"CARGO_INCREMENTAL": "0", "RUSTC_WORKSPACE_WRAPPER": "", "HOLDFAST_COMMIT": COMMIT}
    processes.check(log, [CARGO, "build", *options, "--bin=holdfast"], cwd=source, env=env)

    KEPT.parent.mkdir(exist_ok=True)
    os.rename(WORK / "target/ci/holdfast", KEPT)
    shutil.rmtree(WORK)
