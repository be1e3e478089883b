"""Builds parts of the workspace with one profile and one set of features, and lists the Rust tests."""
import functools
import json
import os
import re
import subprocess
from dataclasses import dataclass
from pathlib import Path

from . import CARGO, REPO, suites
from .processes import Processes, StageFailed
from .suites import Test

OPTIONS = ["--locked", "--profile=ci"]
OPTIMISED = ["--locked", "--profile=scale"]
# Together these packages enable every feature of the workspace. bench/tidy checks it.
FEATURE_PACKAGES = ["holdfast", "faultdisk", "holdfast-bench-features"]
# clippy-driver is rustc plus the lints. Compiling with it saves a second pass over the workspace and its dependencies.
# Lints are capped so that the tests still run; the final report fails on any warning.
WITH_CLIPPY = {"RUSTC_WORKSPACE_WRAPPER": str(REPO / "scripts/testrunner/rustc.sh"), "CLIPPY_ARGS": "--cap-lints=warn"}
# The compiler's allocator then keeps its heap in huge pages, which avoids most page faults.
HUGE_PAGES = {"MALLOC_CONF": "thp:always,metadata_thp:always,dirty_decay_ms:-1"}
EVERYTHING = ["build", "--keep-going", "--workspace", "--bins", "--examples", "--tests"]
# An example enables the features of dev-dependencies, as a test does.
ONLY_HOLDFAST = ["build", "--workspace", "--bin=holdfast", "--example=sdk_client"]
PROGRAMS = [*ONLY_HOLDFAST, "--keep-going", "--bin=faultdisk", "--bin=races"]


@dataclass(frozen=True)
class Target:
    """A test executable."""

    package: str
    directory: str
    root: Path
    flag: str

    @property
    def name(self) -> str:
        """The directory of its sources. It begins the name of each of its tests."""
        return os.path.relpath(self.root.parent, REPO)

    @functools.cached_property
    def sources(self) -> dict[str, str]:
        """The text of each module, by the prefix of its tests."""
        sources: dict[str, str] = {}
        for path in self.root.parent.rglob("*.rs"):
            parts = path.relative_to(self.root.parent).with_suffix("").parts
            sources["" if path == self.root else "".join(f"{part}::" for part in parts if part != "mod")] = path.read_text()
        return sources

    def has_long_tests(self) -> bool:
        return any(re.search(r"^\s*#\[ignore", text, re.MULTILINE) or suites.repeats(text) for text in self.sources.values())

    def tests(self, executable: str) -> list[Test]:
        def names(*flags: str) -> list[str]:
            listing = subprocess.check_output([executable, "--list", "--format=terse", *flags], text=True)
            return re.findall(r"^(.+): test$", listing, re.MULTILINE)

        ignored = names("--ignored")
        repeating = tuple(module for module, text in self.sources.items() if suites.repeats(text))
        command = (executable, "--include-ignored", "--nocapture", "--exact")
        return [
            Test(f"{self.name}::{name}", name in ignored, name.startswith(repeating), command=(*command, name), directory=self.directory)
            for name in names()
        ]


def targets() -> list[Target]:
    found = []
    for package in json.loads(subprocess.check_output([CARGO, "metadata", "--no-deps", "--format-version=1"]))["packages"]:
        for target in package["targets"]:
            if target["test"]:
                flag = "--lib" if target["kind"] == ["lib"] else f"--{target['kind'][0]}={target['name']}"
                found.append(Target(package["name"], os.path.dirname(package["manifest_path"]), Path(target["src_path"]), flag))
    return found


def commands_for(targets: list[Target]) -> list[list[str]]:
    """One command for each flag, because cargo applies a flag to every selected package."""
    packages: dict[str, set[str]] = {}
    for target in targets:
        packages.setdefault(target.flag, set(FEATURE_PACKAGES)).add(target.package)
    return [["test", "--no-run", flag, *(f"--package={name}" for name in sorted(names))] for flag, names in packages.items()]


class Build:
    def __init__(self, processes: Processes, logs: Path) -> None:
        self.processes, self.logs = processes, logs
        self.warnings: set[str] = set()
        # By the variables that the end-to-end tests read.
        self.programs: dict[str, str] = {}
        self.test_executables: dict[Path, str] = {}

    def optimised(self, tests: list[Test]) -> list[Test]:
        """The same tests, in executables of the `scale` profile."""
        rebuilt: dict[str, Test] = {}
        for target in targets():
            if any(test.name.startswith(f"{target.name}::") for test in tests):
                self.compile(["test", "--no-run", target.flag, f"--package={target.package}"], is_optimised=True)
                rebuilt |= {test.name: test for test in target.tests(self.test_executables[target.root])}
        return [rebuilt.get(test.name, test) for test in tests]

    def compile(self, arguments: list[str], is_optimised: bool = False) -> None:
        options, overrides = (OPTIMISED, {"RUSTC_WORKSPACE_WRAPPER": ""}) if is_optimised else (OPTIONS, {})
        path, messages, errors = self.logs / "build.log", self.logs / "build.json", []
        with path.open("a") as log, messages.open("w") as output:
            command = [CARGO, *arguments, *options, "--message-format=json"]
            status, _ = self.processes.call(command, env=HUGE_PAGES | os.environ | overrides, stdout=output, stderr=log)
        for message in map(json.loads, messages.read_text().splitlines()):
            if executable := message.get("executable"):
                if message["profile"]["test"]:
                    self.test_executables[Path(message["target"]["src_path"])] = executable
                elif message["target"]["name"] in ("holdfast", "faultdisk", "races", "sdk_client"):
                    self.programs[message["target"]["name"].upper()] = executable
            elif message["reason"] == "compiler-message":
                diagnostic = message["message"]
                if diagnostic["level"] == "warning":
                    self.warnings.add(diagnostic["rendered"])
                else:
                    errors.append(diagnostic["rendered"])
        messages.unlink()
        if status != 0:
            raise StageFailed("".join(dict.fromkeys(errors)) + path.read_text()[-2000:])
