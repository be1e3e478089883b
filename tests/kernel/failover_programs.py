"""Runs inside the emulated client. Each connection gets a process of the user alice, which answers calls in JSON, one on each line."""
import errno
import hashlib
import itertools
import json
import os
import socketserver
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from export_checks import become_alice, store, sync, try_lock, write

PORT = 7000
FILES_PER_DIRECTORY = 8


def contents(seed: str) -> bytes:
    """Three pages, which tell their seed from any other."""
    return hashlib.shake_128(seed.encode()).digest(12 << 10)


def load_file(number: int) -> str:
    return f"{number // FILES_PER_DIRECTORY}/{number}"


class Load:
    """Creates, syncs and renames files in a thread. Any error ends it, except that of a call that was executed twice."""

    def start(self, directory: str) -> None:
        self.files, self.repeated, self.stopping = 0, [], threading.Event()
        self.work = ThreadPoolExecutor(1).submit(self.run, Path(directory))

    def run(self, directory: Path) -> None:
        for number in itertools.count():
            final = directory / load_file(number)
            draft = final.with_suffix(".draft")
            if number % FILES_PER_DIRECTORY == 0:
                self.change_name(errno.EEXIST, final.parent.mkdir)
            store(draft, contents(str(number)))
            self.change_name(errno.ENOENT, draft.rename, final)

            self.files += 1
            if self.stopping.is_set():
                return

    def change_name(self, error_if_repeated: int, change, *arguments) -> None:
        """The test checks later that the change has happened."""
        try:
            change(*arguments)
        except OSError as error:
            if error.errno != error_if_repeated:
                raise
            self.repeated.append(str(error))

    def progress(self) -> int:
        if self.work.done():
            self.work.result()
        return self.files

    def stop(self) -> tuple[int, list[str]]:
        self.stopping.set()
        self.work.result()
        return self.files, self.repeated


LOAD = Load()
CALLS = {
    "chdir": os.chdir,
    "listdir": os.listdir,
    "makedirs": os.makedirs,
    "rename": os.rename,
    "create": lambda path: Path(path).touch(exist_ok=False),
    "store": lambda path, seed: store(Path(path), contents(seed)),
    "write": lambda path, block, seed: write(path, block * len(contents(seed)), contents(seed)),
    "sync": sync,
    "try_lock": try_lock,
    "start_load": LOAD.start,
    "progress": LOAD.progress,
    "stop_load": LOAD.stop,
}


class Program(socketserver.StreamRequestHandler):
    def handle(self) -> None:
        become_alice()
        for line in self.rfile:
            name, *arguments = json.loads(line)
            try:
                answer = [0, CALLS[name](*arguments)]
            except OSError as error:
                answer = [error.errno, str(error)]
            self.wfile.write(f"{json.dumps(answer)}\n".encode())


if __name__ == "__main__":
    socketserver.ForkingTCPServer(("10.0.0.11", PORT), Program).serve_forever()
