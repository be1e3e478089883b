"""Builds the binaries of earlier releases from the git history, and keeps them under target/."""
import os
import shutil
import subprocess
from pathlib import Path

from . import CARGO, REPO
from .processes import Processes

COMMITS = ["40e203f", "1b00535", "2f2fba71", "40f9d604", "6709e4d5", "9c8a9cfa", "6f7944fa", "92ac6178"]
# The releases share the dependencies that are compiled here.
WORK = REPO / "target/release-builds"


def variable(commit: str) -> str:
    return "HOLDFAST_RELEASED" if commit == COMMITS[0] else f"HOLDFAST_RELEASED_{commit.upper()}"


def kept(commit: str) -> Path:
    return REPO / f"target/release-{commit}/holdfast"


def binary(commit: str) -> str | None:
    if given := os.environ.get(variable(commit)):
        return os.path.abspath(given)
    return str(kept(commit)) if kept(commit).exists() else None


def missing_for(test_names: list[str]) -> list[str]:
    """The commits to build. A test whose name has no commit may need any. A shallow clone lacks the commits, and skips their tests."""
    needed = {commit for name in test_names for commit in [c for c in COMMITS if c in name] or COMMITS}
    unbuilt = [commit for commit in COMMITS if commit in needed and not binary(commit)]
    return [commit for commit in unbuilt if subprocess.call(["git", "cat-file", "-e", commit], stderr=subprocess.DEVNULL) == 0]


def build(commit: str, processes: Processes, log: Path) -> None:
    source = WORK / "source"
    shutil.rmtree(source, ignore_errors=True)
    source.mkdir(parents=True)
    processes.check(log, ["git", "archive", "-o", str(source / "source.tar"), commit])
    # The archive has the commit's time. Without --touch, cargo would take the previous release's crates for up to date.
    processes.check(log, ["tar", "--touch", "-xf", "source.tar"], cwd=source)
    # The first release lacks the ci profile, which compiles faster than its dev profile.
    manifest = (REPO / "Cargo.toml").read_text()
    (source / "profile.toml").write_text(manifest[manifest.index("[profile.ci]"):])
    options = ["--locked", "--profile=ci", "--config=profile.toml", "--config=profile.ci.codegen-units=1", f"--target-dir={WORK}/target"]
    env = os.environ | {"CARGO_INCREMENTAL": "0", "RUSTC_WORKSPACE_WRAPPER": "", "HOLDFAST_COMMIT": commit}
    processes.check(log, [CARGO, "build", *options, "--bin=holdfast"], cwd=source, env=env)
    # Cargo's file is a hard link to one that the next build replaces.
    copy = shutil.copy(WORK / "target/ci/holdfast", source)
    kept(commit).parent.mkdir(exist_ok=True)
    os.rename(copy, kept(commit))
    if all(map(binary, COMMITS)):
        shutil.rmtree(WORK)
