"""Nodes keep the bound of docs/deploy/plan.md while a hundred mounts offer more data than the disks can take."""
import argparse
import os
from pathlib import Path

import pytest

from jobs import fleet
from jobs.common import counters, memory_mib

pytestmark = [pytest.mark.root, pytest.mark.full, pytest.mark.timeout(1200)]

MOUNTS = int(os.environ.get("HOLDFAST_FLEET_MOUNTS", "100"))
# A hundred mounts send 400 MiB to each node. The budget is small, so that a node which buffers them exceeds the bound.
BUDGET_MIB = 128
# The manual adds a quarter for the shards of remote writers, and 100 MiB for code and request buffers.
BOUND_MIB = BUDGET_MIB + BUDGET_MIB // 4 + 100
# The resident code of a release build. The build that the tests run has more.
RELEASE_CODE_MIB = 34


def test_the_nodes_keep_their_bound_in_a_burst_of_many_mounts(work):
    parser = argparse.ArgumentParser()
    fleet.flags(parser)
    args = parser.parse_args([f"--clients={MOUNTS}", "--hosts=3", "--mib=8", f"--node-memory={BUDGET_MIB}M"])

    with fleet.running("burst", Path(work), args) as cluster:
        nodes, peaks = cluster.servers.nodes, {}
        for step, figures in cluster.burst():
            peaks[step] = [memory_mib(node) - memory_mib(node, "RssFile") + RELEASE_CODE_MIB for node in nodes]
            print(f"{step}: peaks of {peaks[step]} MiB, bound {BOUND_MIB} MiB, {figures}")

        assert max(peaks["burst-write"] + peaks["burst-read"]) <= BOUND_MIB, peaks

        counted = counters(nodes, ["osd_put_bytes", "osd_get_bytes", "meta_evictions"])
        assert min(counted["osd_put_bytes"], counted["osd_get_bytes"]) >= MOUNTS * args.mib << 20
        assert counted["meta_evictions"] == 0
