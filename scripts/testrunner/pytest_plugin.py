"""Lists pytest's tests for the runner, runs those that the runner chose, and records their results."""
import functools
import gc
import inspect
import json
import os
from collections import defaultdict
from collections.abc import Generator
from pathlib import Path
from types import CodeType
from typing import Any

import pytest

from . import REPO, suites
from .journal import Recorder

CPU_BEFORE = pytest.StashKey[float]()


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--list-to", type=Path, help="write the collected tests to this file")
    parser.addoption("--plan", type=Path, help="run the tests that this file names")


def pytest_configure(config: pytest.Config) -> None:
    if config.option.plan and not hasattr(config, "workerinput"):
        config.pluginmanager.register(Reports(Recorder(*json.loads(config.option.plan.read_text())["recorder"])))


def name_of(nodeid: str) -> str:
    # xdist appends @GROUP.
    return "tests/" + (nodeid.rpartition("@")[0] if nodeid.rfind("@") > nodeid.rfind("]") else nodeid)


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if config.option.plan:
        chosen = set(json.loads(config.option.plan.read_text())["tests"])
        items[:] = [item for item in items if name_of(item.nodeid) in chosen]


def names_in(code: CodeType) -> set[str]:
    return set(code.co_names).union(*(names_in(inner) for inner in code.co_consts if isinstance(inner, CodeType)))


def runs_release(item: Any) -> bool:
    """Whether the test, its fixtures or the functions that they call use `require_release`."""
    pending, seen = [item.function, *(vars(item.module).get(name) for name in item.fixturenames)], set()
    while pending:
        function = inspect.unwrap(pending.pop())
        if inspect.isfunction(function) and function not in seen and function.__code__.co_filename.startswith(str(REPO / "tests")):
            seen.add(function)
            names = names_in(function.__code__)
            if "require_release" in names:
                return True
            pending += filter(inspect.isfunction, map(function.__globals__.get, names))
    return False


def pytest_collection_finish(session: Any) -> None:
    # The modules and the collected tests live until the end, so the garbage collector need not visit them again.
    gc.freeze()
    if not session.config.option.list_to:
        return
    repeats = functools.cache(lambda path: suites.repeats(path.read_text()))
    tests = [
        {
            "name": name_of(item.nodeid),
            "is_long": item.get_closest_marker("full") is not None,
            "repeats": repeats(item.path),
            "runs_release": runs_release(item),
            "group": item.path.stem if "module_work" in item.fixturenames else "",
        }
        for item in session.items
    ]
    session.config.option.list_to.write_text(json.dumps(tests))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_setup(item: pytest.Item) -> Generator[None, None, None]:
    item.stash[CPU_BEFORE] = sum(os.times()[:4])
    return (yield)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(item: pytest.Item) -> Generator[None, None, None]:
    try:
        return (yield)
    finally:
        item.user_properties.append(("cpu_seconds", sum(os.times()[:4]) - item.stash[CPU_BEFORE]))


class Reports:
    """Joins the setup, the call and the teardown of a test into one result."""

    def __init__(self, recorder: Recorder) -> None:
        self.recorder = recorder
        self.phases: dict[str, list[Any]] = defaultdict(list)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        phases = self.phases[report.nodeid]
        phases.append(report)
        # xdist reports the crash of a worker as an unknown phase, with no teardown.
        if report.when in ("setup", "call"):
            return
        outcome, detail = "passed", ""
        if failures := [phase.longreprtext for phase in phases if phase.failed]:
            outcome, detail = "failed", "\n".join([*failures, *(f"-- {title}\n{text}" for title, text in report.sections)])
        elif skips := [phase.longrepr for phase in phases if phase.skipped]:
            outcome, detail = "skipped", skips[0][2].removeprefix("Skipped: ") if isinstance(skips[0], tuple) else "expected to fail"
        cpu_seconds = dict(phases[-1].user_properties).get("cpu_seconds", 0.0)
        self.recorder.record(name_of(report.nodeid), outcome, sum(phase.duration for phase in phases), cpu_seconds, detail)
