"""One run: it compiles and installs first, and then runs one suite at a time. A failure stops only what depends on it."""
import contextlib
import itertools
import json
import os
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from . import CARGO, CORES, VENV, cargo, journal, releases, report, suites
from .journal import Recorder, Result
from .processes import Interrupted, Processes, StageFailed
from .selection import Selection, unfinished
from .suites import DEFAULT, Suite, Test

PYTEST = [f"{VENV}/bin/python", "-m", "pytest", "-q", "-c", "tests/pytest.ini", "-p", "testrunner.pytest_plugin"]
# Their tools come from scripts/deps.sh.
SCRIPT_LINTS = [Test(f"lint::{language}", command=(f"scripts/lint-{language}.sh", str(VENV))) for language in ("python", "javascript")]
LINTS = [Test("lint::rustfmt", command=(CARGO, "fmt", "--all", "--check")), *SCRIPT_LINTS]
RUST_CHECKS = [
    Test("doctests", is_long=True, command=(CARGO, "test", "--doc", "--no-fail-fast", "--workspace", *cargo.OPTIONS)),
    *(Test(f"sanitizers::{kind}", is_long=True, command=("tests/sanitizers/run.sh", kind)) for kind in ("address", "thread")),
]
# These have no real-time deadlines, so they get the CPU time that the other tests leave.
LOW_PRIORITY = ("bench/sim/", "bench/fuzz/", "meta/core/", "objstore/ec/", "lint::", "doctests")


class Run:
    def __init__(self, selection: Selection, installs: bool) -> None:
        self.selection, self.installs = selection, installs
        self.started = time.monotonic()
        self.logs, self.tree = journal.start_run(), journal.tree_hash()
        self.processes = Processes()
        self.build = cargo.Build(self.processes, self.logs)
        self.sessions = itertools.count(1)
        self.problems: dict[str, str] = {}
        self.results: list[Result] = []
        self.summaries: list[str] = []

    def say(self, text: str) -> None:
        sys.stderr.write(f"[{time.monotonic() - self.started:5.0f} s] {text}\n")

    @contextlib.contextmanager
    def stage(self, name: str) -> Iterator[None]:
        try:
            yield
        except Interrupted:
            pass
        except (StageFailed, OSError, subprocess.SubprocessError) as error:
            self.problems[name] = str(error)
            self.say(f"{name}: FAILED")

    def install(self, tools: str) -> None:
        if self.installs and not self.processes.interrupted_at:
            with self.stage(f"packages ({tools})"):
                # It stays on the terminal, because sudo may ask for a password.
                subprocess.run(["scripts/deps.sh", str(VENV), tools], check=True)

    def find_tests(self, builds_programs: bool) -> dict[Suite, list[Test]]:
        selection = self.selection
        with ThreadPoolExecutor(1) as pool:
            collected = pool.submit(self.pytest_tests)
            tests = self.compile(builds_programs and bool(selection.pytest_paths())) + collected.result()
        tests += LINTS if selection.only in (None, "lint") else []
        tests += RUST_CHECKS if selection.only in (None, "units") else []
        chosen = {suite: [test for test in tests if selection.includes(test, suite)] for suite in selection.suites or suites.ALL}
        return {suite: tests for suite, tests in chosen.items() if tests}

    def compile(self, programs: bool) -> list[Test]:
        """Returns the Rust tests."""
        targets = list(filter(self.selection.needs, cargo.targets()))
        commands = cargo.commands_for(targets)
        if self.selection.needs_everything():
            commands = [cargo.EVERYTHING]
        elif programs and not {"HOLDFAST", "FAULTDISK", "RACES", "SDK_CLIENT"} <= os.environ.keys():
            commands.append(cargo.PROGRAMS)
        for command in commands:
            self.say(f"cargo {' '.join(command)}")
            with self.stage("build"):
                self.build.compile(command)
        built = self.build.test_executables
        return [test for target in targets if target.root in built for test in target.tests(built[target.root])]

    def pytest_tests(self) -> list[Test]:
        selection, listing = self.selection, self.logs / "collected.json"
        paths = selection.pytest_paths()
        if paths or (selection.only != "units" and any(selection.includes(lint, DEFAULT) for lint in SCRIPT_LINTS)):
            self.install("test")
        if paths:
            with self.stage("collection"):
                command = [*PYTEST, "-q", "--collect-only", f"--list-to={listing}", "-k", selection.keyword, *paths]
                # Status 5 means that no test matches.
                self.processes.check(self.logs / "collection.log", command, accepted=(0, 5))
        return [Test(**fields) for fields in json.loads(listing.read_text())] if listing.exists() else []

    def run_suite(self, suite: Suite, tests: list[Test], passed: set[str], retries: bool) -> None:
        """`passed` names the tests whose earlier results stand."""
        pending = unfinished(tests, passed)
        if pending and not self.processes.interrupted_at:
            pending = self.prepare(suite, pending)
            self.say(f"{suite.name}: running {len(pending)} of {len(tests)} tests")
        started = time.monotonic()
        self.attempt(suite, pending, alone=False)
        failed = {result.name for result in self.results_of(suite, pending, set()) if result.outcome == "failed"}
        if retries and failed:
            self.say(f"{suite.name}: retrying {len(failed)} tests")
            self.attempt(suite, [test for test in pending if test.name in failed], alone=True)
        results = self.results_of(suite, tests, passed)
        self.results += results
        summary = f"{suite.name}: {report.totals(results)} in {time.monotonic() - started:.0f} s"
        if earlier := sum(result.run != self.logs.name for result in results):
            summary += f"; {earlier} from earlier runs"
        if len(results) < len(tests):
            summary += f"; {len(tests) - len(results)} did not run"
            self.problems["incomplete"] = "Not every test ran. Continue with --resume."
        self.summaries.append(summary)
        self.say(summary)

    def results_of(self, suite: Suite, tests: list[Test], passed: set[str]) -> list[Result]:
        recorded = journal.read()
        results = (recorded.get((suite.name, test.name)) for test in tests)
        return [result for result in results if result and (result.run == self.logs.name or result.name in passed)]

    def prepare(self, suite: Suite, tests: list[Test]) -> list[Test]:
        """Returns the tests with their final commands."""
        for tools in suite.tools:
            self.install(tools)
        if self.installs and suite != DEFAULT and any(test.runs_release for test in tests) and releases.needs_build():
            self.say(f"building release {releases.COMMIT}")
            with self.stage(f"release {releases.COMMIT}"):
                releases.build(self.processes, self.logs / f"release-{releases.COMMIT}.log")
        if suite.is_optimised:
            self.say(f"{suite.name}: building with optimisation")
            with self.stage("optimised build"):
                return self.build.optimised(tests)
        return tests

    def attempt(self, suite: Suite, tests: list[Test], alone: bool) -> None:
        recorder = Recorder(self.logs.name, self.tree, suite.name)
        env = (suites.SHORT_RUNS if suite == DEFAULT else {}) | self.build.programs | dict(os.environ)
        commands, scripted = [test for test in tests if test.command], [test for test in tests if not test.command]
        if alone:
            for test in commands:
                self.run_command(test, recorder, env)
            self.run_pytest(scripted, 1, recorder, env)
            return
        with ThreadPoolExecutor(CORES) as normal, ThreadPoolExecutor(CORES) as low:
            futures = [(low if t.name.startswith(LOW_PRIORITY) else normal).submit(self.run_command, t, recorder, env) for t in commands]
            self.run_pytest(scripted, int(os.environ.get("HOLDFAST_TEST_WORKERS", suite.workers)), recorder, env)
        for future in futures:
            future.result()

    def run_command(self, test: Test, recorder: Recorder, env: dict[str, str]) -> None:
        is_low = test.name.startswith(LOW_PRIORITY)
        command = ["nice", "-n", "15", *test.command] if is_low else test.command
        # The random search needs over an hour of CPU time, and yields to everything else on the machine.
        usual, low = (600, 3600) if recorder.suite == DEFAULT.name else (3600, 4 * 3600)
        limit, started = low if is_low else usual, time.monotonic()
        with self.stage(test.name), tempfile.TemporaryFile("w+", errors="replace") as log:
            status, cpu = self.processes.call(command, limit, cwd=test.directory, env=env, stdout=log, stderr=log)
            log.seek(0)
            output, seconds = log.read(), time.monotonic() - started
            if status != 0:
                self.say(f"FAILED {test.name}")
                ending = f"killed after {limit} s" if seconds >= limit else f"exit status {status}"
                recorder.record(test.name, "failed", seconds, cpu, output + ending)
            elif skip := re.search(r"(?:^|\.\.\. )skipped: ([^:\n]+)", output, re.MULTILINE | re.IGNORECASE):
                # Rust's test harness cannot skip at run time. Such a test prints its reason and returns.
                recorder.record(test.name, "skipped", seconds, cpu, skip[1])
            else:
                recorder.record(test.name, "passed", seconds, cpu)
            # A test can put a table at the end of the report.
            self.summaries += re.findall(r"^==== summary\n(.*?)\n==== end$", output, re.MULTILINE | re.DOTALL)

    def run_pytest(self, tests: list[Test], workers: int, recorder: Recorder, env: dict[str, str]) -> None:
        """A test that exceeds its timeout ends its worker. xdist can hang after replacing one, so a new session runs the other tests."""
        suite, names = recorder.suite, [test.name for test in tests]
        # Without the variable, the binary did not compile.
        while names and "HOLDFAST" in env:
            plan = self.logs / f"pytest-{next(self.sessions)}-{suite}.json"
            plan.write_text(json.dumps({"recorder": [recorder.run, recorder.tree, suite], "tests": names}))
            files = suites.files_in_order(names)
            options = [f"--plan={plan}", f"--numprocesses={min(workers, len(names))}", "--dist=loadgroup", "--max-worker-restart=0"]
            offset = journal.JOURNAL.stat().st_size
            with self.stage(f"pytest ({suite})"):
                # Status 1 means that tests failed. The journal has them.
                self.processes.check(plan.with_suffix(".log"), [*PYTEST, *options, *files], accepted=(0, 1), env=env)
            ended = journal.read(offset)
            left = [name for name in names if (suite, name) not in ended]
            if left == names:
                return
            names = left

    def finish(self) -> bool:
        if self.build.warnings:
            self.problems["clippy"] = "".join(sorted(self.build.warnings))
        if self.processes.interrupted_at:
            self.problems["incomplete"] = "The run was interrupted. Continue with --resume."
        wall_time = f"{time.monotonic() - self.started:.0f} s in all, on tree {self.tree}"
        return report.print_report(self.results, self.problems, [*self.summaries, wall_time], self.logs)
