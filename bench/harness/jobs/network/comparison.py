"""The systems of a comparison on several hosts, and their turns."""

import contextlib
import sys
import tempfile
import traceback
from collections.abc import Callable, Sequence
from pathlib import Path

from support.multihost import Lab

from ..common import Report, in_turns
from .cephfs import CephFS
from .glusterfs import GlusterFS
from .packages import PACKAGES
from .system import Holdfast, System

COLUMNS = {"holdfast": "Holdfast", "cephfs": "CephFS", "glusterfs": "GlusterFS"}


class Comparison:
    """`options` are Holdfast's mount options."""

    def __init__(self, systems: Sequence[str], clients: int, options: Sequence[str]) -> None:
        if set(systems) != {"holdfast"} and not PACKAGES.is_dir():
            raise SystemExit("CephFS and GlusterFS are missing: run `scripts/deps.sh .venv cluster-peers`")

        self.systems, self.clients, self.options = systems, clients, options
        self.notes: dict[str, str] = {}
        self.failed: list[str] = []

    def run(self, work: Path, rounds: int, turn: Callable[[str, Lab, System], None]) -> None:
        """Calls `turn` with each system's name and a new cluster. A failure ends only that turn."""
        for name in in_turns(rounds, self.systems):
            try:
                # A lab that fails prints its logs, and standard output is for the report.
                with contextlib.redirect_stdout(sys.stderr), tempfile.TemporaryDirectory(dir=work) as home, Lab(home) as lab:
                    system = self._start(name, lab)
                    self.notes[name] = system.note
                    turn(name, lab, system)
            except Exception:
                traceback.print_exc()
                self.failed.append(COLUMNS[name])

    def failures(self) -> Report:
        """The field of a report that makes its job exit with 1."""
        return {"failed_systems": self.failed} if self.failed else {}

    def _start(self, name: str, lab: Lab) -> System:
        if name == "holdfast":
            return Holdfast(lab, self.clients, self.options)
        return CephFS(lab, self.clients) if name == "cephfs" else GlusterFS(lab, self.clients)
