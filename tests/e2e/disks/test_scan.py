"""What the scan reads after a restart."""
from pathlib import Path

import pytest

from cluster import Cluster, wait_for
from support.workloads.coded_files import put, verify

OBJECTS = range(100)


@pytest.fixture
def c(work):
    cluster = Cluster(work, mount=False)
    try:
        yield cluster.start()
    finally:
        cluster.destroy()


def scanned(c):
    """The stripes that were confirmed by a digest, and the records that were read."""
    wait_for("the scan", lambda: (status := c.status())["reconcile"]["passes"] and status["repair"]["state"] == "idle")
    metrics = c.metrics()
    return metrics["holdfast_repair_skipped_stripes_total"], metrics["holdfast_repair_scanned_records_total"]


def test_a_restart_reads_no_summarised_record_but_notices_lost_shards(c):
    s3 = c.s3()
    for number in OBJECTS:
        put(s3, number)
    c.restart()
    assert scanned(c)[1] >= len(OBJECTS)
    c.restart()
    skipped, read = scanned(c)
    assert skipped >= len(OBJECTS) > read
    c.stop()
    min(Path(c.data, "osd.2", "log").glob("*.segment")).unlink()
    c.start()
    wait_for("the repair", lambda: c.status()["repair"]["repaired_stripes"] and c.status()["health"] == "ok")
    verify(c.s3(), OBJECTS)
