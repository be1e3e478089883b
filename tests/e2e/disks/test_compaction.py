"""Small random writes through the kernel: batching, compaction, and readers during compaction."""
import hashlib
import json

import pytest

from cluster import run, wait_for
from support.stripes import stripes

MIB = 1 << 20
SIZE = 16 * MIB


def fio(cluster, *options):
    common = ["--name=job", f"--filename={cluster.path('f')}", f"--size={SIZE}", "--direct=1", "--end_fsync=1", "--output-format=json"]
    return json.loads(run("fio", *common, *options, cwd=cluster.work).stdout)["jobs"][0]


def overwrite(cluster, *options):
    return fio(cluster, "--rw=randwrite", "--bs=4k", "--ioengine=libaio", "--iodepth=32", "--verify=crc32c", *options)


def compacted(cluster):
    status = cluster.status()
    idle = status["debt"]["compaction_chunks"] == status["debt"]["deleting"] == 0
    return idle and status["debt"]["worn_bytes"] == 0 and list(stripes(cluster.path("f"))) == ["4+2"]


def test_random_writes_share_stripes_and_are_compacted_behind_a_cached_map(cluster):
    fio(cluster, "--rw=write", "--bs=1m")
    writes = overwrite(cluster)["write"]["total_ios"]
    assert cluster.metrics()["holdfast_vfs_stripes_written_total"] < writes / 2
    with open(cluster.path("f"), "rb") as f:
        digest = hashlib.sha256(f.read()).digest()
    # The mount caches the fragmented map again, which compaction then makes stale.
    overwrite(cluster, "--verify_only")
    wait_for("compaction", lambda: compacted(cluster))
    assert cluster.metrics()["holdfast_meta_compacted_bytes_total"] >= SIZE
    assert hashlib.sha256(cluster.s3().get_object(Bucket="home", Key="f")["Body"].read()).digest() == digest
    assert overwrite(cluster, "--verify_only")["read"]["io_bytes"] == SIZE


@pytest.mark.full
def test_fragments_left_by_a_crash_are_compacted_after_the_restart(cluster):
    fio(cluster, "--rw=write", "--bs=1m")
    overwrite(cluster, "--do_verify=0")
    cluster.kill()
    cluster.start()
    wait_for("compaction", lambda: compacted(cluster))
    assert overwrite(cluster, "--verify_only")["read"]["io_bytes"] == SIZE
