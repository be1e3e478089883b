"""Hosts that run the Debian packages which `scripts/deps.sh .venv cluster-peers` has unpacked.

The programs have compiled-in paths, so each host lays the packages over /usr in a private mount namespace. Nothing is installed.
"""

import subprocess
import sys
from abc import abstractmethod
from collections.abc import Callable, Sequence
from pathlib import Path

from cluster import run, wait_for
from support.multihost import PATIENCE, Host, Lab

from .system import NODES, System

PACKAGES = Path(sys.prefix, "cluster-peers")
SETUP = """
set -e
# Copies of other clusters' mounts would keep those filesystems alive.
findmnt -rno TARGET,FSTYPE | grep -E 'holdfast-test[.]|[.]holdfast$' | cut -d' ' -f1 | tac | xargs -r umount -lc || true

mount -t overlay overlay -o "lowerdir=$PACKAGES/usr:/usr" /usr
[ ! -d "$PACKAGES/lib" ] || mount -t overlay overlay -o "lowerdir=$PACKAGES/lib:/usr/lib" /usr/lib
mount -t tmpfs tmpfs /run
for name in lib log; do
  mkdir -p "$STATE/$name/glusterfs"
  mount --bind "$STATE/$name" "/var/$name"
done

echo ready
exec sleep infinity
"""


class PackagedHost(Host):
    """Its own process only keeps the mount namespace alive."""

    def __init__(self, lab: Lab, name: str) -> None:
        super().__init__(lab, name)
        self.env |= {"PACKAGES": str(PACKAGES), "STATE": self.dir, "PATH": "/usr/sbin:/usr/bin"}
        self.daemons: list[subprocess.Popen[bytes]] = []

        self.spawn("unshare", "--mount", "--propagation", "private", "sh", "-c", SETUP)
        wait_for(f"the packages on {name}", lambda: "ready" in self.output.splitlines() or not self.running, PATIENCE)
        if not self.running:
            raise RuntimeError(self.output)

        self.inside = ["nsenter", f"--target={self.process.pid}", "--mount", "--net"]

    def path(self, path: str) -> Path:
        """Leads to the host's `path` from outside its namespace."""
        return Path(f"/proc/{self.process.pid}/root{path}")

    def call(self, *command: object) -> str:
        return str(run(*self.inside, *command, env=self.env).stdout)

    def start(self, *command: object, until: Callable[[], bool] = lambda: True) -> None:
        daemon = self.lab.spawn([*self.inside, *command], self.logs[-1], self.env)
        self.daemons.append(daemon)

        wait_for(f"{command[0]} on {self.name}", lambda: daemon.poll() is not None or until(), PATIENCE)
        if daemon.poll() is not None:
            raise RuntimeError(f"{command[0]} exited:\n{self.output[-2000:]}")

    def kill(self) -> None:
        for daemon in self.daemons:
            daemon.kill()
            daemon.wait(PATIENCE)
        super().kill()


class PackagedSystem(System):
    nodes: Sequence[PackagedHost]
    clients: Sequence[PackagedHost]

    def __init__(self, lab: Lab, clients: int) -> None:
        self.nodes = [PackagedHost(lab, name) for name in NODES]
        self.clients = [PackagedHost(lab, f"client{number}") for number in range(clients)]

    @abstractmethod
    def mount_command(self) -> list[str]:
        """It stays in the foreground, and takes the mount point as a further argument."""

    def mount(self, client: int) -> Path:
        host = self.clients[client]
        point = host.path("/run/mnt")
        point.mkdir(exist_ok=True)

        host.start(*self.mount_command(), "/run/mnt", until=lambda: point.stat().st_dev != point.parent.stat().st_dev)
        return point

    def unmount(self, client: int) -> None:
        host = self.clients[client]
        host.call("umount", "/run/mnt")
        host.daemons.pop().wait(PATIENCE)

    def inside(self, client: int) -> list[str]:
        # Git needs the path of its working directory, which exists only in the host's mount namespace.
        return [*self.clients[client].inside, "env", "--chdir=/run/mnt"]
