"""The cluster demo and the cluster benchmark, with small files."""
import json
import os
import sys

import pytest

from cluster import REPO, run

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]


def test_the_demo_verifies_both_files_and_cleans_up(work):
    output = run(sys.executable, REPO / "scripts/cluster-demo.py", work, "--mib", 4, timeout=500).stdout
    assert output.count("4 MiB written without an error") == output.count("4 MiB verified") == 2, output
    assert os.listdir(work) == []


@pytest.mark.full
def test_the_benchmark_reports_every_figure(work):
    report = json.loads(run(sys.executable, REPO / "scripts/cluster-bench.py", work, "--mib", 16, "--rounds", 1, timeout=500).stdout)
    assert list(report["failover"]) == ["leader_kill", "leader_partition", "dead_mount"]
    assert list(report["throughput"]["median_mib_s"]) == ["tls", "raw_write", "raw_read", "mount_write", "mount_read"]
    assert report["throughput"]["tls_cipher"] == "TLS_AES_128_GCM_SHA256"
