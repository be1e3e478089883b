"""Commands that warn of a likely mistake, keep what it would destroy, or name the way out."""
import contextlib
import os
import subprocess
from pathlib import Path

import pytest

from cluster import HOLDFAST, Cluster, run
from support.loopback import Site, cli
from support.manual import confirming_terminal


def test_a_backup_of_another_cluster_is_moved_aside_with_its_cluster_file(work):
    backup, companion = Path(work, "meta"), Path(work, "meta.holdfast.json")
    with Site(work) as site:
        first, second = (site.process(name, "up", "data", "--s3", "0").start() for name in "ab")
        aside = Path(work, f"meta.{cli(first, 'cluster', 'id').stdout[:8]}")
        for _ in range(2):
            assert "another cluster" not in cli(first, "meta", "backup", backup).stderr
        kept = backup.read_bytes()
        companion.write_text("devices")

        assert f"is kept as {aside}" in cli(second, "meta", "backup", backup).stderr
        assert aside.read_bytes() == kept != backup.read_bytes()
        assert Path(f"{aside}.holdfast.json").read_text() == "devices" and not companion.exists()

        cli(first, "meta", "backup", backup)
        assert f"is kept as {aside}.2" in cli(second, "meta", "backup", backup).stderr
        assert aside.read_bytes() == kept


@pytest.mark.root
def test_a_new_osd_alone_on_the_root_filesystem_is_questioned(work):
    if os.stat(work).st_dev != os.stat("/").st_dev:
        pytest.skip("needs a test directory on the root filesystem")
    with contextlib.ExitStack() as stack:
        for name in "abc":
            os.mkdir(f"{work}/{name}")
            run("mount", "-t", "tmpfs", "-o", "size=1g", "tmpfs", f"{work}/{name}")
            stack.callback(run, "umount", "-l", f"{work}/{name}")
        cluster = Cluster(work, dirs=[f"{work}/a/data", f"{work}/b/data"], mount=False, s3=False)
        stack.callback(cluster.kill)
        cluster.start()

        assert "root filesystem" not in cli(cluster, "disk", "add", f"{work}/c/data").stderr
        add = [HOLDFAST, "disk", "add", f"{work}/typo", "--data", cluster.data]
        with confirming_terminal(b"no") as terminal:
            asked = subprocess.run(add, stdin=terminal, capture_output=True, text=True, timeout=60, check=False)
        assert asked.returncode == 1 and "on the root filesystem" in asked.stderr and not os.path.exists(f"{work}/typo")

        assert f"warning: {work}/typo is on the root filesystem" in cli(cluster, "disk", "replace", "2", f"{work}/typo").stderr
        assert "root filesystem" not in cli(cluster, "disk", "add", f"{work}/second").stderr


@pytest.mark.root
def test_the_mount_of_a_flat_bucket_names_the_setting_for_writable_buckets(work):
    cluster = Cluster(work, osds=1, mount=False)
    os.mkdir(point := f"{work}/photos")
    try:
        cluster.start().s3().create_bucket(Bucket="photos")
        output = run(HOLDFAST, "mount", cluster.data, point, "--bucket", "photos", "--background").stdout
        assert "`holdfast cluster set --new-buckets tree`" in output
        run(HOLDFAST, *output.split("`holdfast ")[1].split("`")[0].replace("NEW", "copy").split(), "--data", cluster.data)
    finally:
        cluster.destroy()


def test_a_join_leaves_no_worker_failing(work):
    with Site(work) as site:
        founder, *_ = site.three_voters()
        [walk] = [worker for worker in founder.status()["workers"] if worker["name"] == "walk"]
        assert not walk["failing"], walk
