"""The arrangements of processes that serve a mount, for the jobs that compare binaries."""

import argparse
import contextlib
import os
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from cluster import HOLDFAST, drop_kernel_caches, run, wait_for
from multihost import PATIENCE, Lab, Mount, Node
from s3_servers import reserve_port

from .background import Background
from .common import LIMIT_SECONDS, Holdfast

# The hosts, the OSDs of each, and the code.
NETWORKED = {"remote": ("a", 1, "1+0"), "hosts": ("abc", 2, "4+2")}
SETUPS = ["1+0", "4+2", "member", *NETWORKED]


@dataclass(frozen=True)
class Build:
    """A binary, and the mount options that it runs with."""

    binary: str = HOLDFAST
    options: tuple[str, ...] = ()

    def __str__(self) -> str:
        return ",".join([self.binary, *self.options])


def build(text: str) -> Build:
    binary, *options = text.split(",")
    if not os.path.isfile(binary) or not os.access(binary, os.X_OK):
        raise argparse.ArgumentTypeError(f"cannot run {binary}")
    return Build(os.path.abspath(binary), tuple(options))


def add_builds_flag(parser: argparse.ArgumentParser) -> None:
    text = "a binary to measure, with optional mount options; can be repeated (default: HOLDFAST)"
    parser.add_argument("--binary", dest="builds", metavar="FILE[,OPTION...]", type=build, action="append", help=text)


class OneProcess(Holdfast):
    """It stays in the job's session. The scheduler can give each session a share of its own, which would shield it from busy loops."""

    launcher = []


class RemoteMount(Mount):
    """A mount that answers commands as a node does."""

    cli, status, metrics = Node.cli, Node.status, Node.metrics

    @property
    def data(self) -> str:
        return self.mnt


class Servers:
    """The processes of one cluster. The first serves the mount."""

    def __init__(self, processes: Sequence[Any]) -> None:
        self.processes = processes
        self.mount = Path(processes[0].mnt)
        self.background = Background(processes)

    def threads(self) -> list[int]:
        """With `--supervise`, those of the supervisor and of its child."""
        started = [server.process.pid for server in self.processes]
        children = [child for pid in started for child in run("pgrep", "-P", pid, check=False).stdout.split()]
        return [int(thread) for pid in [*started, *children] for thread in os.listdir(f"/proc/{pid}/task")]

    def settle(self) -> float:
        """Makes all writes durable, and waits for the background work. Returns how long that work lasted, in seconds."""
        server = self.processes[0]
        server.run(server.binary, "admin", "sync", self.mount, timeout=LIMIT_SECONDS)
        return self.background.wait()

    def drop_caches(self) -> None:
        for server in self.processes:
            server.cli("admin", "drop-caches")
        drop_kernel_caches(self.mount)


@contextlib.contextmanager
def serving(
    work: Path, setup: str, build: Build, disks: Sequence[Path] = (), mount_flags: Sequence[str] = (), node_flags: Sequence[str] = ()
) -> Iterator[Servers]:
    """Runs a new cluster in `work`. One process can instead have an OSD on each of `disks`.

    The process that serves the mount gets `mount_flags`, and any others get `node_flags`.
    """
    flags = ["-o", ",".join(build.options)] if build.options else []
    flags += mount_flags
    with contextlib.ExitStack() as stack:
        if setup in NETWORKED:
            yield start_hosts(stack.enter_context(Lab(work)), setup, build.binary, flags, node_flags)
            return
        if setup == "member":
            flags += ["--init", "--listen", f"127.0.0.1:{stack.enter_context(reserve_port()).getsockname()[1]}"]
        code, dirs = "1+0" if setup == "member" else setup, [disk / "data" for disk in disks]
        yield Servers([stack.enter_context(OneProcess(work, code, *flags, binary=build.binary, dirs=dirs))])


def start_hosts(lab: Lab, setup: str, binary: str, flags: list[str], node_flags: Sequence[str] = ()) -> Servers:
    lab.binary = binary
    nodes = lab.cluster(*NETWORKED[setup], options=node_flags)
    wait_for("a healthy cluster", lambda: nodes[0].status()["health"] == "ok", PATIENCE)
    mount = RemoteMount(lab, "client", "shared", nodes[0].token("--client"), nodes, flags).start()
    return Servers([mount, *nodes])
