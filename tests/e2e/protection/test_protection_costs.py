"""Snapshots, schedules and backup holds have a bounded cost, and report when they stop protecting."""
import os
import pathlib
import random
import re
import resource
import shutil
import subprocess

import pytest

from cluster import HOLDFAST, Cluster, run, wait_for
from support.backups import holds, meta, snapshot
from support.sizes import MIB

pytestmark = [pytest.mark.root, pytest.mark.full]


def test_backups_of_a_database_keep_at_most_twice_the_overwritten_bytes(cluster):
    c, rng, size = cluster, random.Random(1), 32 * MIB
    pathlib.Path(c.path("database")).write_bytes(rng.randbytes(size))
    c.sync()
    for number in range(3):
        meta(c, "backup", f"{c.work}/backup{number}", "--keep", "1d")
        with open(c.path("database"), "r+b", buffering=0) as database:
            for block in rng.sample(range(size // 4096), 768):
                os.pwrite(database.fileno(), rng.randbytes(4096), block * 4096)
        c.sync()
        wait_for("compaction", lambda: c.status()["debt"]["compaction_chunks"] == 0)
    assert c.status()["backups"]["held_bytes"] <= 2 * 9 * MIB


def test_records_stay_flat_beside_a_kept_snapshot(cluster):
    c, counts = cluster, []
    snapshot(c, "create", "home", "kept")
    for _ in range(3):
        os.mkdir(c.path("round"))
        for number in range(300):
            pathlib.Path(c.path(f"round/{number}")).touch()
        snapshot(c, "create", "home", "passing")
        shutil.rmtree(c.path("round"))
        c.sync()
        wait_for("the files to be freed", lambda: c.status()["metadata"]["inodes"] < 10)
        snapshot(c, "delete", "home", "passing")
        wait_for("the purge", lambda: c.status()["snapshots"]["count"] == 1)
        counts.append(int(re.search(r"(\d+) records", meta(c, "backup", f"{c.work}/backup", "--keep", "0").stdout)[1]))
    assert counts[2] - counts[0] < 300, counts


def test_schedules_over_the_limit_are_refused(cluster):
    def schedule(hours):
        return snapshot(cluster, "schedule", "home", "--every", f"{hours}h", "--keep", f"{hours * 2000}h", check=False)

    assert [schedule(hours).returncode for hours in range(1, 11)] == [0] * 10
    assert "a cluster can have 20000" in schedule(11).stderr
    assert cluster.metrics()["holdfast_snapshot_schedules_overdue"] == 0


def test_the_hold_of_a_killed_backup_ends(work):
    c = Cluster(work, osds=1, s3=False, mount=False).start()

    def kill_a_backup():
        # The first write to the file ends the command with SIGXFSZ.
        command = [HOLDFAST, "admin", "meta", "backup", f"{work}/backup", "--keep", "30d", "--data", c.data]
        killed = subprocess.run(command, capture_output=True, check=False,
                                preexec_fn=lambda: resource.setrlimit(resource.RLIMIT_FSIZE, (0, 0)))
        assert killed.returncode < 0 and [hold["complete"] for hold in holds(c)] == [False]

    try:
        kill_a_backup()
        c.restart()
        wait_for("the next leader to release the hold", lambda: holds(c) == [])
        kill_a_backup()
        wait_for("the abandoned hold to end", lambda: holds(c) == [], 200)
        run(HOLDFAST, "admin", "meta", "check", "--data", c.data)
    finally:
        c.destroy()
