"""Collects the output of a child process."""
import os
import select
import threading
from typing import IO


class Output:
    """A thread empties the pipe so that the process never blocks. A reader empties it too, because that thread may lag."""

    def __init__(self, pipe: IO[bytes]) -> None:
        self._pipe, self._lock = pipe, threading.Lock()
        self._lines: list[str] = []
        self._unfinished, self._has_ended = b"", False
        os.set_blocking(pipe.fileno(), False)
        threading.Thread(target=self._follow, daemon=True).start()

    def lines(self) -> list[str]:
        """Every line that the process has completed before this call."""
        self._drain()
        return list(self._lines)

    def _follow(self) -> None:
        poller = select.poll()
        poller.register(self._pipe, select.POLLIN)
        while not self._has_ended:
            poller.poll()
            self._drain()
        self._pipe.close()

    def _drain(self) -> None:
        with self._lock:
            while not self._has_ended:
                try:
                    data = os.read(self._pipe.fileno(), 1 << 16)
                except BlockingIOError:
                    return
                text, self._has_ended = self._unfinished + data, not data
                end = len(text) if self._has_ended else text.rfind(b"\n") + 1
                self._lines += [line.decode(errors="replace") for line in text[:end].splitlines()]
                self._unfinished = text[end:]
