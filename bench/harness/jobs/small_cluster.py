"""Counts the requests of a deep scrub and a rebuild on real nodes, in the shape of the simulator's `Model::SMALL_CLUSTER`.

Like the model, it counts the calls of the OSDs. The kernel splits a call into several requests, by limits that differ between devices.
"""

import contextlib
from collections.abc import Callable, Sequence
from pathlib import Path

from cluster import wait_for

from .common import MIB, Holdfast, Report, counters
from .disks import emulated_device
from .setups import Servers, on_loopback
from .workloads import write_noise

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


def growth(nodes: Sequence[Holdfast], work: Callable[[], object]) -> dict[str, float]:
    before = counters(nodes, COUNTERS)
    work()
    return {name: value - before[name] for name, value in counters(nodes, COUNTERS).items()}


def fill(servers: Servers) -> None:
    first = servers.nodes[0]
    write_noise(servers.mount / "data", STRIPES * STRIPE_MIB)
    # Rebalancing starts within a second of the write. Its reads must not count as those of the measured scrub.
    first.cli("scrub", "--deep")
    wait_for("idle repair", lambda: all(first.status()[work]["state"] == "idle" for work in ("repair", "rebalance")), WAIT_SECONDS)


def lose(lost: Holdfast, survivor: Holdfast) -> None:
    """Stops the last node, and waits until its shards are rebuilt."""
    before = survivor.status()["repair"]["repaired_stripes"]

    def is_rebuilt() -> bool:
        repair = survivor.status()["repair"]
        return bool(repair["repaired_stripes"] > before and repair["state"] == "idle")

    lost.stop()
    survivor.cli("cluster", "set", "--rebuild-after", "10s")
    wait_for("the node to count as down", lambda: survivor.cli("node", "rebuild", f"host{HOSTS - 1}", check=False).returncode == 0)
    wait_for("the rebuild", is_rebuilt, WAIT_SECONDS)


def requests(work: Path) -> tuple[Report, float]:
    """Returns the counts under the model's names, and the mean MiB of a shard."""
    with contextlib.ExitStack() as stack:
        devices = [stack.enter_context(emulated_device(work / f"device{n}", LIMITS, DISK_MIB, TOUCHED_MIB)) for n in range(HOSTS)]
        disks = [device.path for device in devices]
        servers = stack.enter_context(on_loopback(work, CODE, "--format-devices", hosts=HOSTS, disks=disks, meta_apart=True))
        nodes = servers.nodes
        fill(servers)
        scrub = growth(nodes, lambda: nodes[0].cli("scrub", "--deep"))
        rebuild = growth(nodes[:-1], lambda: lose(nodes[-1], nodes[0]))
    names = {"reads_per_shard": "disk_reads", "writes_per_shard": "osd_records", "flushes_per_shard": "osd_log_flushes"}
    counts = {
        "small-scrub": {"reads_per_shard": scrub["disk_reads"] / scrub["repair_scrubbed_shards"]},
        "small-rebuild": {figure: rebuild[name] / rebuild["osd_puts"] for figure, name in names.items()},
    }
    return counts, scrub["repair_scrubbed_bytes"] / scrub["repair_scrubbed_shards"] / MIB
