"""Counts the requests of a deep scrub and a rebuild on real nodes, in the shape of the simulator's `Model::SMALL_CLUSTER`.

Like the model, it counts the calls of the OSDs. The kernel splits a call into several requests, by limits that differ between devices.
"""

import contextlib
import os
from collections.abc import Callable
from pathlib import Path

from cluster import wait_for
from multihost import Lab, Node

from .common import MIB, Report, counters
from .disks import emulated_device

HOSTS = 8
CODE = "4+2"
STRIPE_MIB = 16
# Each disk's shards fit into one segment, as in the model.
STRIPES = 48
DISK_MIB = 16 << 10
TOUCHED_MIB = 256
# The model's disk at a quarter of its speed, so that the disks are the limit on two cores too.
LIMITS = "bps=50000000,latency=0,seek=0.032s,flush=0.032s"
WAIT_SECONDS = 300
# The disk counters of writes and flushes would include the metadata log.
COUNTERS = ["disk_reads", "osd_puts", "osd_records", "osd_log_flushes", "repair_scrubbed_shards", "repair_scrubbed_bytes"]


class DeviceNode(Node):
    def __init__(self, lab: Lab, name: str, device: Path) -> None:
        super().__init__(lab, name, osds=0, s3=False)
        self.device = device

    def command(self, *flags: str) -> list[str]:
        storage = [str(self.device), "--meta", self.data, "--format-devices"]
        return [self.binary, "up", *storage, "--host", self.name, "--listen", self.address, *flags]


def growth(nodes: list[DeviceNode], work: Callable[[], object]) -> dict[str, float]:
    before = counters(nodes, COUNTERS)
    work()
    return {name: value - before[name] for name, value in counters(nodes, COUNTERS).items()}


def fill(lab: Lab, nodes: list[DeviceNode]) -> None:
    first = nodes[0]
    first.init()
    for node in nodes[1:]:
        node.join(first)
    lab.wait_voters(5)
    first.cli("bucket", "create", "shared", "--code", CODE)
    stripe = os.urandom(STRIPE_MIB * MIB)
    with open(lab.mount("client").path("data"), "wb") as file:
        file.writelines([stripe] * STRIPES)
        file.flush()
        os.fsync(file)
    # Rebalancing starts within a second of the write. Its reads must not count as those of the measured scrub.
    first.cli("scrub", "--deep")
    wait_for("idle repair", lambda: all(first.status()[work]["state"] == "idle" for work in ("repair", "rebalance")), WAIT_SECONDS)


def lose(lost: DeviceNode, survivor: DeviceNode) -> None:
    """Stops a node, and waits until its shards are rebuilt."""
    before = survivor.status()["repair"]["repaired_stripes"]

    def is_rebuilt() -> bool:
        repair = survivor.status()["repair"]
        return bool(repair["repaired_stripes"] > before and repair["state"] == "idle")

    lost.stop()
    survivor.cli("cluster", "set", "--rebuild-after", "10s")
    wait_for("the node to count as down", lambda: survivor.cli("node", "rebuild", lost.name, check=False).returncode == 0)
    wait_for("the rebuild", is_rebuilt, WAIT_SECONDS)


def requests(work: Path) -> tuple[Report, float]:
    """Returns the counts under the model's names, and the mean MiB of a shard."""
    with contextlib.ExitStack() as stack:
        devices = [stack.enter_context(emulated_device(work / f"device{n}", LIMITS, DISK_MIB, TOUCHED_MIB)) for n in range(HOSTS)]
        lab = stack.enter_context(Lab(work / "hosts"))
        nodes = [DeviceNode(lab, f"host{number}", device.path) for number, device in enumerate(devices)]
        fill(lab, nodes)
        scrub = growth(nodes, lambda: nodes[0].cli("scrub", "--deep"))
        rebuild = growth(nodes[:-1], lambda: lose(nodes[-1], nodes[0]))
    names = {"reads_per_shard": "disk_reads", "writes_per_shard": "osd_records", "flushes_per_shard": "osd_log_flushes"}
    counts = {
        "small-scrub": {"reads_per_shard": scrub["disk_reads"] / scrub["repair_scrubbed_shards"]},
        "small-rebuild": {figure: rebuild[name] / rebuild["osd_puts"] for figure, name in names.items()},
    }
    return counts, scrub["repair_scrubbed_bytes"] / scrub["repair_scrubbed_shards"] / MIB
