"""Decides from the command line what to build and which tests to run."""
import os
from dataclasses import dataclass

from . import suites
from .cargo import Target
from .journal import Result
from .suites import DEFAULT, Suite, Test

PYTEST_ROOTS = ["tests/e2e", "tests/kernel"]


def is_within(name: str, prefix: str) -> bool:
    return name == prefix or name.startswith((f"{prefix}/", f"{prefix}::", f"{prefix}["))


@dataclass
class Selection:
    # Without suites, each test runs in its first one.
    suites: list[Suite]
    # Directories, files or names of tests. Empty for all.
    paths: list[str]
    keyword: str
    # lint, units, e2e, or None for all three.
    only: str | None
    # With --failed: the suite and the name of each test to run.
    failed: set[tuple[str, str]] | None = None

    def narrow_to_failed(self, results: list[Result]) -> None:
        names = {suite.name for suite in self.suites or suites.ALL}
        self.failed = {(r.suite, r.name) for r in results if r.outcome == "failed" and r.suite in names and self.covers(r.name)}
        self.suites = [suite for suite in suites.ALL if any(name == suite.name for name, _ in self.failed)]
        self.paths = sorted({name for _, name in self.failed})

    def covers(self, name: str) -> bool:
        return not self.paths or any(is_within(name, path) for path in self.paths)

    def matches_keyword(self, name: str) -> bool:
        """For the tests that pytest does not select."""
        return any(word.strip().lower() in name.lower() for word in self.keyword.split(" or "))

    def includes(self, test: Test, suite: Suite) -> bool:
        if self.failed is not None and (suite.name, test.name) not in self.failed:
            return False
        in_suite = suite in self.suites and suite in test.suites() if self.suites else suite == test.suites()[0]
        return in_suite and self.covers(test.name) and (not test.command or self.matches_keyword(test.name))

    def needs_everything(self) -> bool:
        """The default suite compiles every target, because that also lints it."""
        return DEFAULT in self.suites and not self.paths and self.only != "e2e"

    def needs(self, target: Target) -> bool:
        is_named = self.covers(target.name) or any(is_within(path, target.name) for path in self.paths)
        if self.only not in (None, "units") or not is_named:
            return False
        if not self.suites or DEFAULT in self.suites:
            return True
        return any(suite in self.suites for suite in suites.of_target(target.name)) and target.has_long_tests()

    def pytest_paths(self) -> list[str]:
        has_tests = any(suite == DEFAULT or suite.patterns[0].startswith(("tests/", "*")) for suite in self.suites or suites.ALL)
        if self.only not in (None, "e2e") or not has_tests:
            return []
        whole = [root for root in PYTEST_ROOTS if self.covers(root)]
        files = {path.partition("::")[0] for path in self.paths for root in PYTEST_ROOTS if root not in whole and is_within(path, root)}
        return [path for path in [*whole, *sorted(files)] if os.path.exists(path)]


def unfinished(tests: list[Test], passed: set[str]) -> list[Test]:
    """What a resumed run repeats. A group starts again from its first test."""
    groups = {test.group for test in tests if test.group and test.name not in passed}
    return [test for test in tests if test.name not in passed or test.group in groups]
