"""What the comparison needs from a cluster, and Holdfast as one."""

from abc import ABC, abstractmethod
from collections.abc import Sequence
from pathlib import Path

from cluster import HOLDFAST, run
from support.multihost import Host, Lab, Mount

NODES = "abc"
DISKS_PER_NODE = 2


class System(ABC):
    """Three nodes at 4+2, and hosts for clients. The constructor starts the nodes, and they end with the lab."""

    nodes: Sequence[Host]
    clients: Sequence[Host]
    # The version and the settings, for the published results.
    note: str
    # The directories that the servers read through the page cache.
    cached: Sequence[Path] = ()

    @abstractmethod
    def mount(self, client: int) -> Path:
        """Starts a new mount process, and returns its directory."""

    @abstractmethod
    def unmount(self, client: int) -> None:
        """Returns when the mount has sent all its writes and ended."""

    @abstractmethod
    def inside(self, client: int) -> list[str]:
        """The prefix of a command that runs in the root of the client's mount."""

    def lose_node(self) -> None:
        self.nodes[-1].kill()


class Holdfast(System):
    clients: Sequence[Mount]

    def __init__(self, lab: Lab, clients: int, options: Sequence[str]) -> None:
        flags = [f"-o{option}" for option in options]
        self.nodes = lab.cluster(NODES, DISKS_PER_NODE, "4+2")
        self.clients = [lab.mount(f"client{number}", options=flags, start=False) for number in range(clients)]

        version = run(HOLDFAST, "--version").stdout.split()[1]
        settings = f"the mount options `{','.join(options)}`" if options else "its default settings"
        self.note = f"Holdfast {version} has three voters and {settings}. It encrypts all traffic."

    def mount(self, client: int) -> Path:
        return Path(self.clients[client].start().mnt)

    def unmount(self, client: int) -> None:
        self.clients[client].stop()

    def inside(self, client: int) -> list[str]:
        return ["env", f"--chdir={self.clients[client].mnt}"]
