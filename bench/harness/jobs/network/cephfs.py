"""CephFS on an erasure-coded pool, mounted with ceph-fuse. It has no manager, and therefore no telemetry."""

import json
import os
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from cluster import wait_for
from support.multihost import PATIENCE, Lab

from .packages import PackagedHost, PackagedSystem
from .system import DISKS_PER_NODE

CONFIG = """\
[global]
fsid = {fsid}
mon_host = v2:{monitor}:3300
mon_initial_members = a
public_network = {monitor}/24
ms_bind_msgr1 = false
auth_cluster_required = none
auth_service_required = none
auth_client_required = none

run_dir = /run
log_file = /var/log/$name.log
mon_cluster_log_file = /var/log/cluster.log
mon_data = /var/lib/$name
osd_data = /var/lib/$name
mds_data = /var/lib/$name
mon_data_avail_crit = 1

osd_pool_default_pg_autoscale_mode = off
# The file is sparse.
bluestore_block_size = 32G
# A virtual disk claims to rotate, which would select the slower settings for hard disks.
bluestore_debug_enforce_settings = ssd
"""
FILESYSTEM = [
    "osd erasure-code-profile set coded k=4 m=2 crush-failure-domain=osd",
    "osd pool create coded 32 32 erasure coded",
    "osd pool set coded allow_ec_overwrites true",
    # The default of 5 would stop all I/O without one host.
    "osd pool set coded min_size 4",
    "osd pool create metadata 16",
    # The first data pool holds the backtraces of all files, and should be replicated.
    "osd pool create backtraces 16",
    "fs new bench metadata backtraces",
    "fs add_data_pool bench coded",
]


class CephFS(PackagedSystem):
    def __init__(self, lab: Lab, clients: int) -> None:
        super().__init__(lab, clients)
        # The degraded jobs lose the last node, so it has only OSDs.
        monitor, metadata, _ = self.nodes

        config = Path(lab.work, "ceph.conf")
        config.write_text(CONFIG.format(fsid=uuid.uuid4(), monitor=monitor.ip))
        for host in lab.hosts:
            host.env["CEPH_CONF"] = str(config)

        monitor.call("ceph-mon", "--id=a", "--mkfs")
        monitor.start("ceph-mon", "--id=a", "--foreground")

        hosts = [*self.nodes] * DISKS_PER_NODE
        with ThreadPoolExecutor(len(hosts)) as pool:
            list(pool.map(self._add_osd, hosts))
        wait_for("the Ceph OSDs", lambda: json.loads(self._ceph("osd stat --format=json"))["num_up_osds"] == len(hosts), PATIENCE)

        for command in FILESYSTEM:
            self._ceph(command)
        metadata.path("/var/lib/mds.a").mkdir()
        metadata.start("ceph-mds", "--id=a", "--foreground")
        wait_for("the metadata server", lambda: "up:active" in self._ceph("mds stat"), PATIENCE)

        os.setxattr(self.mount(0), "ceph.dir.layout.pool", b"coded")
        self.unmount(0)

        self.note = (
            f"CephFS {monitor.call('ceph-mon', '--version').split()[2]} has one monitor, one metadata server, BlueStore's settings for "
            "SSDs, and a coded pool with 32 placement groups and `min_size 4`. It neither authenticates nor encrypts. "
            "The client is ceph-fuse; Ceph's kernel client is usually faster, and was not measured."
        )

    def mount_command(self) -> list[str]:
        return ["ceph-fuse", "-f"]

    def _ceph(self, command: str) -> str:
        return self.nodes[0].call("ceph", *command.split())

    def _add_osd(self, host: PackagedHost) -> None:
        identity = uuid.uuid4()
        number = int(self._ceph(f"osd new {identity}"))

        host.path(f"/var/lib/osd.{number}").mkdir()
        host.call("ceph-osd", f"--id={number}", "--mkfs", f"--osd-uuid={identity}")
        host.start("ceph-osd", f"--id={number}", "--foreground", f"--crush_location=root=default host={host.name}")
