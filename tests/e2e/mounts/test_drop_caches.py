"""Many tests rely on `Cluster.drop_caches` to make the next read reach the OSDs."""
import os
from pathlib import Path


def test_closed_and_open_files_are_read_from_the_osds_again(cluster):
    path, body = Path(cluster.path("file")), os.urandom(1 << 20)
    path.write_bytes(body)
    cluster.sync()

    def shard_reads_after_drop(read):
        assert read() == body
        cluster.drop_caches()
        before = cluster.metrics()["holdfast_objects_gets_total"]
        assert read() == body
        return cluster.metrics()["holdfast_objects_gets_total"] - before

    assert shard_reads_after_drop(path.read_bytes) > 0
    with path.open("rb") as held:
        assert shard_reads_after_drop(lambda: os.pread(held.fileno(), len(body), 0)) > 0
