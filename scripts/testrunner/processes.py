"""Runs child processes, and passes an interrupt on to them so that they remove their mounts."""
import contextlib
import os
import signal
import subprocess
import threading
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any


class StageFailed(Exception):
    """The message holds the output to show."""


class Interrupted(Exception):
    """The process did not start, or its result means nothing."""


class Processes:
    def __init__(self) -> None:
        self.groups: set[int] = set()
        self.interrupted_at = 0.0

    def interrupt(self, *_: object) -> None:
        # `make` and `timeout` repeat a signal at once. A second interrupt would abort pytest's cleanup.
        if time.monotonic() > self.interrupted_at + 1:
            self.interrupted_at = time.monotonic()
            for group in list(self.groups):
                with contextlib.suppress(ProcessLookupError):
                    os.killpg(group, signal.SIGINT)

    def call(self, command: Sequence[str], timeout: float | None = None, **options: Any) -> tuple[int, float]:
        """Returns the exit status and the CPU seconds. A process that exceeds the timeout is killed with its children."""
        if self.interrupted_at:
            raise Interrupted
        with subprocess.Popen(command, stdin=subprocess.DEVNULL, process_group=0, **options) as process:
            self.groups.add(process.pid)
            limit = 0 if self.interrupted_at else timeout or threading.TIMEOUT_MAX
            killer = threading.Timer(limit, os.killpg, (process.pid, signal.SIGKILL))
            killer.start()
            try:
                _, status, usage = os.wait4(process.pid, 0)
                process.returncode = os.waitstatus_to_exitcode(status)
            finally:
                killer.cancel()
                self.groups.remove(process.pid)
        if self.interrupted_at:
            raise Interrupted
        return process.returncode, usage.ru_utime + usage.ru_stime

    def check(self, log: Path, command: Sequence[str], accepted: Sequence[int] = (0,), **options: Any) -> None:
        with log.open("w") as output:
            status, _ = self.call(command, stdout=output, stderr=output, **options)
        if status not in accepted:
            raise StageFailed(f"{log.read_text(errors='replace')[-20_000:]}\nexit status {status}; see {log}")
