"""The arrangements of processes that serve a mount. The jobs start their clusters here."""

import argparse
import contextlib
import os
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple

from cluster import HOLDFAST, drop_kernel_caches, run, wait_for
from multihost import PATIENCE, Lab, Mount, Node

from . import peers
from .background import Background
from .common import LIMIT_SECONDS, Holdfast, shards
from .disks import evict

# The number of hosts, and the code.
NETWORKED = {"remote": (1, "1+0"), "hosts": (3, "4+2")}
SETUPS = ["1+0", "4+2", "member", *NETWORKED]
# The systems of a comparison, each with its column in results.json.
COLUMNS = {"raw": "raw", "holdfast": "Holdfast", "juicefs": "JuiceFS"}
BUCKET = "bench"


@dataclass(frozen=True)
class Build:
    """A binary, and the mount options that it runs with."""

    binary: str = HOLDFAST
    options: tuple[str, ...] = ()

    def __str__(self) -> str:
        return ",".join([self.binary, *self.options])

    @property
    def mount_flags(self) -> list[str]:
        return [f"-o{option}" for option in self.options]


DEFAULT_BUILD = Build()


def build(text: str) -> Build:
    binary, *options = text.split(",")
    if not os.path.isfile(binary) or not os.access(binary, os.X_OK):
        raise argparse.ArgumentTypeError(f"cannot run {binary}")
    return Build(os.path.abspath(binary), tuple(options))


def add_build_flag(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--binary", dest="build", metavar="FILE[,OPTION...]", type=build, default=HOLDFAST, help="the binary to measure")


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


class LoopbackMount(Holdfast):
    """A remote mount on `work/mnt`. `source` has the addresses and the bucket."""

    def __init__(self, work: Path, source: str, token: Path, build: Build) -> None:
        super().__init__(work, None, binary=build.binary)
        (work / "mnt").mkdir()
        self.data = self.mnt
        self.options = [source, self.mnt, "--token-file", str(token), *build.mount_flags]

    def arguments(self) -> list[str]:
        return ["mount", *self.options]


class Servers:
    """The processes of one cluster. Without `nodes`, the process of the mount is also the only node."""

    def __init__(self, clients: Sequence[Any], nodes: Sequence[Any] = ()) -> None:
        self.client = clients[0]
        self.mount = Path(self.client.mnt)
        self.mounts = [Path(client.mnt) for client in clients]
        self.nodes = nodes or clients
        self.processes = [*clients, *nodes]
        self.background = Background(self.processes)

    def threads(self) -> list[int]:
        """With `--supervise`, those of the supervisor and of its child."""
        started = [server.process.pid for server in self.processes]
        children = [child for pid in started for child in run("pgrep", "-P", pid, check=False).stdout.split()]
        return [int(thread) for pid in [*started, *children] for thread in os.listdir(f"/proc/{pid}/task")]

    def sync(self) -> None:
        self.client.run(self.client.binary, "admin", "sync", self.mount, timeout=LIMIT_SECONDS)

    def settle(self) -> float:
        """Makes all writes durable, and waits for the background work. Returns how long that work lasted, in seconds."""
        self.sync()
        return self.background.wait()

    def drop_caches(self) -> None:
        for server in self.processes:
            server.cli("admin", "drop-caches")
        drop_kernel_caches(self.mount)


def is_healthy(node: Any) -> bool:
    status = node.status()
    return status["health"] == "ok" and status["repair"]["state"] == "idle"


@contextlib.contextmanager
def serving(
    work: Path,
    setup: str,
    build: Build = DEFAULT_BUILD,
    disks: Sequence[Path] = (),
    mount_flags: Sequence[str] = (),
    node_flags: Sequence[str] = (),
) -> Iterator[Servers]:
    """Runs one of `SETUPS` in `work`. One process can instead have an OSD on each of `disks`.

    The process that serves the mount gets `mount_flags`, and any others get `node_flags`.
    """
    flags = [*build.mount_flags, *mount_flags]
    with contextlib.ExitStack() as stack:
        if setup in NETWORKED:
            yield stack.enter_context(in_namespaces(work, *NETWORKED[setup], build.binary, flags, node_flags))
            return
        if setup == "member":
            flags += ["--init", "--listen", f"127.0.0.1:{peers.free_port(stack)}"]
        code, dirs = "1+0" if setup == "member" else setup, [disk / "data" for disk in disks]
        yield Servers([stack.enter_context(OneProcess(work, code, *flags, binary=build.binary, dirs=dirs))])


@contextlib.contextmanager
def one_process(work: Path, code: str, *flags: str, **settings: Any) -> Iterator[Servers]:
    """Unlike with `serving`, the process has a session of its own, as a peer's server has."""
    with Holdfast(work, code, *flags, **settings) as cluster:
        yield Servers([cluster])


@contextlib.contextmanager
def in_namespaces(
    work: Path, hosts: int, code: str, binary: str = HOLDFAST, mount_flags: Sequence[str] = (), node_flags: Sequence[str] = ()
) -> Iterator[Servers]:
    """A remote mount and its nodes, each in a network namespace. There is one OSD for each shard."""
    with Lab(work) as lab:
        lab.binary = binary
        nodes = lab.cluster([f"host{number}" for number in range(hosts)], shards(code) // hosts, code, options=node_flags)
        wait_for("a healthy cluster", lambda: is_healthy(nodes[0]), PATIENCE)
        yield Servers([RemoteMount(lab, "client", "shared", nodes[0].token("--client"), nodes, mount_flags).start()], nodes)


@contextlib.contextmanager
def on_loopback(
    work: Path,
    code: str,
    *node_flags: str,
    build: Build = DEFAULT_BUILD,
    hosts: int = 3,
    disks: Sequence[Path] = (),
    mounts: int = 1,
    round_trip: str | None = None,
    **settings: Any,
) -> Iterator[Servers]:
    """Remote mounts and their nodes, in the job's network namespace. The first mount is on `work/client/mnt`.

    The nodes share `disks` equally, or else have one OSD for each shard. Each connection to a node has `round_trip` added.
    """
    token = work / "token"
    nodes: list[Holdfast] = []
    addresses: list[str] = []
    work.mkdir(exist_ok=True)
    token.touch(0o600)
    with contextlib.ExitStack() as stack:
        for number in range(hosts):
            port = peers.free_port(stack)
            advertised = stack.enter_context(peers.delayed(work / f"relay{number}", port, round_trip)) if round_trip else port
            addresses.append(f"127.0.0.1:{advertised}")
            flags = [f"--host=host{number}", f"--listen=127.0.0.1:{port}", f"--advertise={addresses[-1]}", *node_flags]
            flags += ["--join", addresses[0], "--token-file", str(token)] if nodes else ["--init"]
            flags += [] if disks else [f"--osds={shards(code) // hosts}"]
            own = disks[number * len(disks) // hosts : (number + 1) * len(disks) // hosts]
            node = Holdfast(work / f"node{number}", None, *flags, binary=build.binary, dirs=own, mount=False, **settings)
            nodes.append(stack.enter_context(node))
            token.write_text(nodes[0].cli("cluster", "token").stdout)
        wait_for("the voters", lambda: sum(member["voter"] for member in nodes[0].status()["nodes"]) == hosts, PATIENCE)
        nodes[0].cli("bucket", "create", BUCKET, "--code", code)
        token.write_text(nodes[0].cli("cluster", "token", "--client").stdout)
        source = f"{','.join(addresses)}/{BUCKET}"
        clients = [stack.enter_context(LoopbackMount(work / f"client{number or ''}", source, token, build)) for number in range(mounts)]
        yield Servers(clients, nodes)


class Mounted(NamedTuple):
    mount: Path
    notes: list[str]
    drop_caches: Callable[[], object]
    settle: Callable[[], object] = lambda: None


@contextlib.contextmanager
def filesystem(system: str, home: Path, code: str = "4+2") -> Iterator[Mounted]:
    """`holdfast` or `juicefs` with all data in `home`. Any other system is that directory itself."""
    if system == "holdfast":
        with serving(home, code) as servers:
            yield Mounted(servers.mount, [f"Holdfast is one process at {code} on the same disk."], servers.drop_caches, servers.settle)
    elif system == "juicefs":
        with peers.juicefs(home) as note:
            yield Mounted(home / "client/mnt", [note], lambda: evict(home / "objects"))
    else:
        yield Mounted(home, [], lambda: evict(home))
