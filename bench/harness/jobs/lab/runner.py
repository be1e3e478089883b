"""Times a step on a system's mounts, and compares its result with that of a local directory."""

import difflib
import itertools
import os
import sys
import time
from pathlib import Path

from cluster import run

from ..common import seconds
from ..machine import cpu_load
from ..network.system import System
from . import mapped, sources
from .steps import STEPS

WORKER, OTHER = 0, 1


class Runner:
    def __init__(self, work: Path, files: int) -> None:
        source, local = work / "source", work / "local"
        sources.create(source, files)
        local.mkdir()

        variables = {"SOURCE": str(source), "PYTHON": sys.executable, "MAPPED": mapped.__file__, "LC_ALL": "C"}
        self.environment = os.environ | sources.GIT_ENVIRONMENT | variables

        inside = ["env", f"--chdir={local}"]
        self.expected = {name: self._shell(inside, step.command) + self._shell(inside, step.check) for name, step in STEPS.items()}

    def measure(self, system: System, name: str) -> dict[str, float]:
        step = STEPS[name]

        # With a second mount, no system can use shortcuts for a lone client.
        system.mount(OTHER)
        system.mount(WORKER)
        self._shell(system.inside(OTHER), step.elsewhere)

        with cpu_load() as figures:
            start = time.monotonic()
            output = self._shell(system.inside(WORKER), step.command)
            figures["value"] = time.monotonic() - start

        figures["unmount_s"] = seconds(lambda: system.unmount(WORKER))
        system.unmount(OTHER)

        self._compare(name, output + self._check(system, step.check))
        return figures

    def _check(self, system: System, command: str) -> str:
        if not command:
            return ""

        system.mount(OTHER)
        output = self._shell(system.inside(OTHER), command)
        system.unmount(OTHER)
        return output

    def _compare(self, name: str, output: str) -> None:
        if output != self.expected[name]:
            lines = difflib.unified_diff(self.expected[name].splitlines(), output.splitlines(), "local", "mount", lineterm="", n=0)
            raise RuntimeError("\n".join([f"the result of {name} differs from that of a local directory:", *itertools.islice(lines, 20)]))

    def _shell(self, inside: list[str], command: str) -> str:
        return str(run(*inside, "bash", "-e", "-o", "pipefail", "-c", command, env=self.environment).stdout) if command else ""
