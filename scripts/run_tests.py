#!/usr/bin/env python3
"""Builds and runs one test tier, overlapping the stages. A failure stops only the stages that depend on it. See docs/dev/TESTING.md."""
import argparse
import contextlib
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from xml.etree import ElementTree

REPO = Path(__file__).resolve().parents[1]
CARGO = os.environ.get("CARGO", "cargo")
VENV = Path(os.environ.get("VENV", REPO / ".venv"))
LOGS = REPO / "target/test-logs"
CORES = len(os.sched_getaffinity(0))
SUITES = ["lint", "units", "e2e", "kernel"]

BUILD_OPTIONS = ["--workspace", "--locked", "--profile=ci"]
# clippy-driver is rustc plus the lints. Compiling with it saves a second pass over the workspace and its dependencies.
# Lints are capped so that the tests still run; the final report fails on any warning.
WITH_CLIPPY = {"RUSTC_WORKSPACE_WRAPPER": "clippy-driver", "CLIPPY_ARGS": "--cap-lints=warn"}

# Repetitions in the default tier. The full tier uses the tests' own, larger defaults.
SHORT_RUNS = {"HOLDFAST_SIM_SEEDS": "100", "HOLDFAST_KILL_ROUNDS": "3", "HOLDFAST_CUTS": "6"}

# Work without real-time deadlines gets the CPU time that the other tests leave.
LOW_PRIORITY = ["nice", "-n", "15"]
SIMULATOR = "bench/sim"


@dataclass
class Result:
    """The outcome of one test. `detail` is the reason for a skip, or the output of a failed Rust test."""

    name: str
    outcome: str
    seconds: float
    detail: str = ""


class StageFailed(Exception):
    """The message holds the output to show."""


def execute(log_name: str, command: list[str], env: dict[str, str] | None = None) -> None:
    path = LOGS / f"{log_name}.log"
    with path.open("w") as log:
        code = subprocess.call(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=os.environ | (env or {}))
    if code != 0:
        raise StageFailed(f"{path.read_text(errors='replace')}\n{' '.join(command)} exited with status {code}")


def read_junit(suite: str, path: Path) -> Iterator[Result]:
    for case in ElementTree.parse(path).iter("testcase"):
        module = case.attrib["classname"].rpartition(".")[2]
        result = Result(f"tests/{suite}/{module}.py::{case.attrib['name'].partition('@')[0]}", "passed", float(case.attrib["time"]))
        if any(child.tag in ("failure", "error") for child in case):
            result.outcome = "failed"
        elif (skipped := case.find("skipped")) is not None:
            result.outcome, result.detail = "skipped", skipped.get("message", "")
        yield result


def list_rust_tests(executable: str, *flags: str) -> list[str]:
    listing = subprocess.check_output([executable, "--list", "--format=terse", *flags], text=True)
    return re.findall(r"^(.+): test$", listing, re.MULTILINE)


class Run:
    def __init__(self, full: bool) -> None:
        self.full = full
        self.started = time.monotonic()
        self.interrupted = threading.Event()
        self.stages = ThreadPoolExecutor(max_workers=32)
        self.results: list[Result] = []
        self.failures: dict[str, str] = {}
        self.warnings: set[str] = set()
        self.programs: dict[str, str] = {}

    def say(self, text: str) -> None:
        sys.stdout.write(f"[{time.monotonic() - self.started:5.0f} s] {text}\n")
        sys.stdout.flush()

    def stage(self, name: str, action: Callable[[], None], *needs: Future[bool]) -> Future[bool]:
        """Runs `action` on its own thread once all of `needs` have succeeded."""

        def attempt() -> bool:
            if not all(need.result() for need in needs) or self.interrupted.is_set():
                self.failures[name] = "not run: an earlier stage did not succeed"
                return False
            self.say(f"{name}: started")
            try:
                action()
            except Exception as error:
                self.failures[name] = str(error) if isinstance(error, StageFailed) else repr(error)
            self.say(f"{name}: {'FAILED' if name in self.failures else 'done'}")
            return name not in self.failures

        return self.stages.submit(attempt)

    def build(self, log_name: str, *targets: str) -> Iterator[dict[str, Any]]:
        """Yields cargo's message for each executable as soon as it is linked, and collects the warnings."""
        command, env = [*LOW_PRIORITY, CARGO, "build", "--keep-going", *BUILD_OPTIONS, *targets], os.environ | WITH_CLIPPY
        path, errors = LOGS / f"{log_name}.log", []
        with path.open("w") as log, subprocess.Popen([*command, "--message-format=json"], stdout=subprocess.PIPE, stderr=log, env=env) as p:
            for message in map(json.loads, p.stdout or ()):
                if message.get("executable"):
                    yield message
                elif message["reason"] == "compiler-message":
                    diagnostic = message["message"]
                    if diagnostic["level"] == "warning":
                        self.warnings.add(diagnostic["rendered"])
                    else:
                        errors.append(diagnostic["rendered"])
                        self.say(diagnostic["rendered"])
        if p.returncode != 0:
            raise StageFailed("".join(dict.fromkeys(errors)) + path.read_text()[-2000:])

    def build_programs(self) -> None:
        # --examples enables the features of dev-dependencies, so that the test build reuses every library.
        for artifact in self.build("build-programs", "--bins", "--examples"):
            self.programs[artifact["target"]["name"]] = artifact["executable"]

    def rust_tests(self) -> None:
        """Runs each test in its own process while the remaining test binaries compile."""
        pending = []
        with ThreadPoolExecutor(CORES) as normal, ThreadPoolExecutor(CORES) as simulations:
            for artifact in self.build("build-tests", "--tests"):
                if not artifact["profile"]["test"]:
                    continue
                executable, package = artifact["executable"], os.path.relpath(Path(artifact["manifest_path"]).parent)
                excluded = [] if self.full else list_rust_tests(executable, "--ignored")
                pool = simulations if package == SIMULATOR else normal
                names = [name for name in list_rust_tests(executable) if name not in excluded]
                pending += [pool.submit(self.rust_test, package, executable, name) for name in names]
            self.say("Rust tests: all compiled")
        failed = [result for future in pending if (result := future.result()) and result.outcome == "failed"]
        if failed:
            raise StageFailed("\n".join(f"---- {result.name}\n{result.detail}" for result in failed))

    def rust_test(self, package: str, executable: str, name: str) -> Result | None:
        if self.interrupted.is_set():
            return None
        command = [*(LOW_PRIORITY if package == SIMULATOR else []), executable, "--exact", name, "--include-ignored", "--nocapture"]
        limit, started = 3600 if self.full else 600, time.monotonic()
        try:
            done = subprocess.run(command, cwd=package, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, timeout=limit)
            output, problem = done.stdout, f"exit status {done.returncode}" if done.returncode else ""
        except subprocess.TimeoutExpired as timeout:
            output, problem = timeout.output or b"", f"killed after {limit} s"
        text = output.decode(errors="replace")
        result = Result(f"{package} {name}", "passed", time.monotonic() - started)
        if problem:
            result.outcome, result.detail = "failed", text + problem
            self.say(f"FAILED {result.name}")
            with (LOGS / "rust-failures.log").open("a") as log:
                log.write(f"---- {result.name}\n{result.detail}\n")
        elif skip := re.search(r"(?:^|\.\.\. )skipped: ([^:\n]+)", text, re.MULTILINE | re.IGNORECASE):
            # Rust's test harness cannot skip at run time. Such a test prints its reason and returns.
            result.outcome, result.detail = "skipped", skip[1]
        self.results.append(result)
        return result

    def pytest(self, suite: str, *options: str) -> None:
        report = LOGS / f"{suite}.xml"
        command = [f"{VENV}/bin/python", "-m", "pytest", f"tests/{suite}", "-q", f"--junitxml={report}", "--continue-on-collection-errors"]
        env = {name.upper(): os.environ.get(name.upper(), self.programs[name]) for name in ("holdfast", "faultdisk", "sdk_client")}
        try:
            execute(suite, [*command, *options, *([] if self.full else ["-m", "not full"])], env)
        finally:
            with contextlib.suppress(FileNotFoundError):
                self.results.extend(read_junit(suite, report))

    def start(self, suites: list[str]) -> None:
        programs = self.stage("build", self.build_programs)
        if "units" in suites:
            self.stage("Rust tests", self.rust_tests, programs)
            if self.full:
                doctests = [CARGO, "test", "--doc", "--no-fail-fast", *BUILD_OPTIONS]
                self.stage("doctests", lambda: execute("doctests", doctests, WITH_CLIPPY), programs)
        if suites == ["units"]:
            return
        # Not logged to a file, because sudo may ask for a password.
        install = ["scripts/deps.sh", str(VENV), "full" if "kernel" in suites else "test"]
        packages = self.stage("packages", lambda: subprocess.run(install).check_returncode())
        if "lint" in suites:
            self.stage("rustfmt", lambda: execute("rustfmt", [CARGO, "fmt", "--all", "--check"]))
            self.stage("ruff and mypy", lambda: execute("lint-python", ["scripts/lint-python.sh", str(VENV)]), packages)
        if "e2e" in suites:
            # These tests mostly wait for disks and timers, so they use more workers than there are cores.
            workers = os.environ.get("HOLDFAST_TEST_WORKERS", "6" if self.full else "4")
            self.stage("end-to-end tests", lambda: self.pytest("e2e", "-n", workers, "--dist=loadgroup"), programs, packages)
        if "kernel" in suites:
            self.stage("kernel tests", lambda: self.pytest("kernel"), programs, packages)

    def report(self) -> bool:
        """Prints the failures, the slowest tests and the totals. Returns whether the run passed."""
        if self.warnings:
            self.failures["clippy"] = "".join(sorted(self.warnings))
        if self.interrupted.is_set():
            self.failures["interrupted"] = "not every test ran"
        for name, output in self.failures.items():
            print(f"\n==== {name}\n{output}")
        durations = [f"{r.seconds:7.1f} s  {r.name}\n" for r in sorted(self.results, key=lambda r: -r.seconds)]
        (LOGS / "durations.txt").write_text("".join(durations))
        print(f"\nSlowest tests (wall time):\n{''.join(durations[:20])}")
        for reason, count in Counter(r.detail for r in self.results if r.outcome == "skipped").most_common():
            print(f"SKIPPED {count}: {reason}")
        if os.geteuid() != 0:
            print("Not running as root: tests that need mounts or loop devices were skipped.")
        for result in self.results:
            if result.outcome == "failed":
                print(f"FAILED {result.name}")
        totals, cpu = Counter(r.outcome for r in self.results), os.times()
        self.say(", ".join(f"{totals[outcome]} {outcome}" for outcome in ("passed", "failed", "skipped")))
        self.say(f"{cpu.children_user + cpu.children_system:.0f} s of CPU time; logs are in {LOGS.relative_to(REPO)}")
        self.say(f"FAILED: {', '.join(self.failures)}" if self.failures else "OK")
        return not self.failures


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--full", action="store_true", help="add all seeds, the long fault matrices and the kernel tests")
    parser.add_argument("--only", choices=SUITES[1:], help="run one suite")
    args = parser.parse_args()
    full = args.full or args.only == "kernel"
    os.chdir(REPO)
    shutil.rmtree(LOGS, ignore_errors=True)
    LOGS.mkdir(parents=True)
    os.environ["AWS_EC2_METADATA_DISABLED"] = "true"
    if not full:
        os.environ.update(SHORT_RUNS | os.environ)
    run = Run(full)
    # Ctrl-C also reaches the child processes. They clean up their mounts, and nothing new starts.
    signal.signal(signal.SIGINT, lambda *_: run.interrupted.set())
    run.start([args.only] if args.only else [suite for suite in SUITES if full or suite != "kernel"])
    run.stages.shutdown()
    return 0 if run.report() else 1


if __name__ == "__main__":
    sys.exit(main())
