"""A supervised mount that tests crash or evict, and programs that they direct line by line."""
import contextlib
import json
import os
import signal
import subprocess
import sys
from pathlib import Path

from cluster import HOLDFAST, run, suspend, wait_for
from support.loopback import Site, address, cli
from support.multihost import unmount_below

INTERPRETER = """
import errno, fcntl, mmap, os, sqlite3, sys
from pathlib import Path
os.chdir(sys.argv[1])
def sync(path):
    fd = os.open(path, os.O_RDONLY)
    try:
        os.fsync(fd)
    finally:
        os.close(fd)
for line in sys.stdin:
    result = "ok"
    try:
        exec(line)
    except OSError as error:
        result = errno.errorcode[error.errno]
    except sqlite3.Error as error:
        result = error
    print(result, flush=True)
"""


class Program(subprocess.Popen):
    def __init__(self, directory):
        super().__init__([sys.executable, "-Sc", INTERPRETER, directory], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def send(self, line):
        print(line, file=self.stdin, flush=True)

    def __call__(self, line):
        """Returns `ok`, the name of an error, or what the line has assigned to `result`."""
        self.send(line)
        return self.stdout.readline().strip()

    def do(self, line):
        assert self(line) == "ok"
        return self


class Rig(Site):
    """`server` is the supervisor of the mount `point`, and `storage` the node of a remote mount."""

    def __init__(self, work):
        super().__init__(work)
        self.callback(unmount_below, work)
        self.server = self.storage = None

    def serve(self, kind, *flags, binary=HOLDFAST, supervise=True):
        if kind == "local":
            source = ["up", "data", "--osds", 1, "--mount", "mnt"]
        else:
            self.storage = self.storage or self.node("a", "--init", "--osds", 1).start()
            source = ["mount", f"{address('a')}/home", "mnt", "--token-file", self.token(self.storage, "--client")]
        server = self.server = self.process("x", *source, *["--supervise"] * supervise, *flags, mount=True)
        server.command = lambda: ["env", "-C", server.work, binary, *server.args]
        self.callback(server.destroy)
        self.point = Path(server.start().mnt)
        self.pid = self.status()["pid"]
        return self

    def program(self):
        program = Program(self.point)
        self.callback(program.kill)
        return program.do("pass")

    def status(self, condition=lambda status: True):
        def ready():
            status = json.loads(run(HOLDFAST, "status", self.point, "--json", check=False).stdout or "null")
            return status and (not status["supervisor"] or status["supervisor"]["is_ready"]) and condition(status) and status

        return wait_for("the expected status", ready, 120)

    def successor(self):
        status = self.status(lambda status: status["pid"] != self.pid)
        self.pid = status["pid"]
        return status

    def admin(self, command, **options):
        return run(HOLDFAST, "admin", command, self.point, **options)

    def restart(self):
        self.admin("restart")
        return self.successor()

    def crash(self, program=None, after="pass"):
        """The program sends the signal itself, so that nothing is written back after its last line."""
        if program:
            program.do(f"{after}; os.kill({self.pid}, {signal.SIGKILL:d})")
        else:
            os.kill(self.pid, signal.SIGKILL)
        return self.successor()

    def evict(self, program=None, after="pass"):
        def sessions():
            clients = json.loads(cli(self.storage, "admin", "clients", "--json").stdout)
            return [int(each["session"].removeprefix("session.")) for each in clients if each["kind"] == "mount"]

        old = max(sessions())
        if program:
            program.do(f"{after}; os.kill({self.pid}, {signal.SIGSTOP:d})")
        with paused(self.pid):
            cli(self.storage, "admin", "evict", old, "--now", "--yes")
        wait_for("the next session", lambda: max(sessions(), default=old) > old)
        return self.status()


@contextlib.contextmanager
def paused(*pids):
    """A negative id names a process group."""
    try:
        for pid in pids:
            with contextlib.suppress(ProcessLookupError):
                if pid > 0:
                    suspend(pid)
                else:
                    os.kill(pid, signal.SIGSTOP)
        yield
    finally:
        for pid in pids:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGCONT)
