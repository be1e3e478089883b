"""A dispersed GlusterFS volume."""

from pathlib import Path

from cluster import wait_for
from support.multihost import PATIENCE, Lab

from .packages import PACKAGES, PackagedSystem
from .system import DISKS_PER_NODE

VOLUME = "bench"
# glusterd detaches its bricks. In a process namespace, they end with it.
CONTAINED = ["unshare", "--pid", "--kill-child", "--mount-proc"]


class GlusterFS(PackagedSystem):
    def __init__(self, lab: Lab, clients: int) -> None:
        super().__init__(lab, clients)
        first, *others = self.nodes

        for node in self.nodes:
            daemon = ["glusterd", "--no-daemon", f"--volfile={PACKAGES}/etc/glusterfs/glusterd.vol"]
            node.start(*CONTAINED, *daemon, until=node.path("/run/glusterd.socket").exists)

        for node in others:
            node.call("gluster", "peer", "status")
            self._gluster("peer", "probe", node.ip)
        wait_for("the GlusterFS peers", self._are_peers, PATIENCE)

        bricks = {Path(node.dir, f"brick{number}"): node for number in range(DISKS_PER_NODE) for node in self.nodes}
        places = [f"{node.ip}:{brick}" for brick, node in bricks.items()]
        self._gluster("volume", "create", VOLUME, "disperse", len(bricks), "redundancy", 2, *places, "force")
        self._gluster("volume", "start", VOLUME)
        wait_for("the bricks", lambda: self._online_bricks() == len(bricks), PATIENCE)

        self.cached = list(bricks)
        version = first.call("glusterfs", "--version").split()[1]
        self.note = f"GlusterFS {version} has a dispersed volume, its FUSE client and its default settings, without encryption."

    def mount_command(self) -> list[str]:
        return ["glusterfs", "--no-daemon", f"--volfile-server={self.nodes[0].ip}", f"--volfile-id={VOLUME}"]

    def _gluster(self, *words: object) -> str:
        return self.nodes[0].call("gluster", "--mode=script", *words)

    def _are_peers(self) -> bool:
        states = (node.call("gluster", "peer", "status") for node in self.nodes)
        return all(state.count("Peer in Cluster (Connected)") == len(self.nodes) - 1 for state in states)

    def _online_bricks(self) -> int:
        return self._gluster("volume", "status", VOLUME, "detail", "--xml").count("<status>1</status>")
