"""The arrangements of processes that serve a mount. The jobs start their clusters here.

All listen on loopback. A job that cuts or shapes a link uses the network namespaces of `multihost.Lab` instead.
"""

import argparse
import contextlib
import os
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from cluster import HOLDFAST, drop_kernel_caches, run, wait_for
from support.multihost import PATIENCE

from . import peers
from .background import Background
from .common import LIMIT_SECONDS, Holdfast, shards, thread_ids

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


class LoopbackMount(Holdfast):
    """A remote mount on `work/mnt`. `source` has the addresses and the bucket."""

    def __init__(self, work: Path, source: str, *flags: str, **settings: Any) -> None:
        super().__init__(work, None, source, str(work / "mnt"), *flags, **settings)
        (work / "mnt").mkdir()
        self.data = self.mnt

    def arguments(self) -> list[str]:
        return ["mount", *self.options]


class Servers:
    """The processes of one cluster. Without `nodes`, the process of the mount is also the only node."""

    def __init__(self, note: str, clients: Sequence[Holdfast], nodes: Sequence[Holdfast] = ()) -> None:
        self.note = note
        self.client = clients[0]
        self.mount = Path(self.client.mnt)
        self.mounts = [Path(client.mnt) for client in clients]
        self.nodes = nodes or clients
        self.data = [Path(node.data) for node in self.nodes]
        self.processes = [*clients, *nodes]
        self.background = Background(self.processes)

    def threads(self) -> list[int]:
        return thread_ids(self.processes)

    def sync(self) -> None:
        run(self.client.binary, "admin", "sync", self.mount, timeout=LIMIT_SECONDS)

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
    All stay in the job's session. The scheduler can give each session a share of its own, which would shield them from busy loops.
    """
    if setup in NETWORKED:
        hosts, code = NETWORKED[setup]
        with on_loopback(work, code, *node_flags, build=build, hosts=hosts, mount_flags=mount_flags, own_session=False) as servers:
            wait_for("a healthy cluster", lambda: is_healthy(servers.nodes[0]), PATIENCE)
            yield servers
        return
    with contextlib.ExitStack() as stack:
        member = ["--init", "--listen", f"127.0.0.1:{peers.free_port(stack)}"] if setup == "member" else []
        dirs = [disk / "data" for disk in disks]
        with one_process(work, "1+0" if member else setup, *mount_flags, *member, build=build, disks=dirs, own_session=False) as servers:
            yield servers


@contextlib.contextmanager
def one_process(
    work: Path, code: str, *flags: str, build: Build = DEFAULT_BUILD, disks: Sequence[Path] = (), **settings: Any
) -> Iterator[Servers]:
    """By default the process has a session of its own, as a peer's server has."""
    with Holdfast(work, code, *build.mount_flags, *flags, binary=build.binary, dirs=disks, **settings) as cluster:
        yield Servers(f"Holdfast runs as one process at {code}{'' if disks else ' on one disk'}.", [cluster])


@contextlib.contextmanager
def on_loopback(
    work: Path,
    code: str,
    *node_flags: str,
    build: Build = DEFAULT_BUILD,
    hosts: int = 3,
    disks: Sequence[Path] = (),
    mounts: int = 1,
    mount_flags: Sequence[str] = (),
    round_trip: str | None = None,
    own_session: bool = True,
    **settings: Any,
) -> Iterator[Servers]:
    """Remote mounts and their nodes, which are named `host0`, `host1` and so on.

    The nodes share `disks` equally, or else have one OSD for each shard. Each connection to a node has `round_trip` added.
    """
    token = work / "token"
    nodes: list[Holdfast] = []
    addresses: list[str] = []
    process: dict[str, Any] = {"binary": build.binary, "own_session": own_session}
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
            nodes.append(stack.enter_context(Holdfast(work / f"node{number}", None, *flags, dirs=own, mount=False, **process, **settings)))
            token.write_text(nodes[0].cli("cluster", "token").stdout)
        voters = max(count for count in (1, 3, 5) if count <= hosts)
        wait_for("the voters", lambda: sum(member["voter"] for member in nodes[0].status()["nodes"]) == voters, PATIENCE)
        nodes[0].cli("bucket", "create", BUCKET, "--code", code)
        token.write_text(nodes[0].cli("cluster", "token", "--client").stdout)
        source = f"{','.join(addresses)}/{BUCKET}"
        flags = [f"--token-file={token}", *build.mount_flags, *mount_flags]
        clients = [stack.enter_context(LoopbackMount(work / f"client{number}", source, *flags, **process)) for number in range(mounts)]
        yield Servers(f"Holdfast runs as {hosts} nodes at {code}{'' if disks else ' on one disk'}, with remote mounts.", clients, nodes)


@contextlib.contextmanager
def gateway_of(servers: Servers, work: Path, *flags: str, host: str = "gateway") -> Iterator[Holdfast]:
    """A further node of a cluster on loopback. It only serves S3."""
    first, token = servers.nodes[0], work / "token"
    work.mkdir()
    token.touch(0o600)
    token.write_text(first.cli("cluster", "token").stdout)
    address = next(flag for flag in first.options if flag.startswith("--advertise=")).partition("=")[2]
    with contextlib.ExitStack() as stack:
        own = ["--roles=gateway", f"--host={host}", f"--listen=127.0.0.1:{peers.free_port(stack)}", *flags]
        yield stack.enter_context(Holdfast(work, None, f"--join={address}", f"--token-file={token}", *own, mount=False, s3=True))


Filesystem = Servers | peers.Peer


def filesystem(
    system: str, home: Path, code: str = "4+2", *flags: str, disks: Sequence[Path] = (), mounts: int = 1, **settings: Any
) -> contextlib.AbstractContextManager[Filesystem]:
    """One system of a comparison, with its data on `disks` or else in `home`. `code` and `settings` apply only to Holdfast."""
    match system:
        case "one" | "dirs" | "holdfast":
            return one_process(home, code, *flags, disks=disks, **settings)
        case "hosts":
            return on_loopback(home, code, *flags, disks=disks, mounts=mounts, **settings)
        case "juicefs":
            return peers.juicefs(home, *flags, disks=disks, mounts=mounts)
        case "seaweedfs":
            return peers.seaweedfs(home, disks)
    assert system in ("raw", "plain"), system
    home.mkdir(exist_ok=True)
    return contextlib.nullcontext(peers.Peer(disks or [home] * mounts, disks or [home], f"{system} is a local directory."))
