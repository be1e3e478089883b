"""Changing a bucket's code and the repair share, and codes of more than 32 shards."""
import itertools
import os
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from cluster import Cluster, wait_for
from support.loopback import Site, cli, status_when
from support.workloads.coded_files import buckets, check, content, fill, is_finished, lose, put, verify


@pytest.fixture
def site(work):
    with Site(work) as site:
        yield site


@contextmanager
def load(node, stored):
    """Writes new objects and reads old ones during the block."""
    done, s3 = threading.Event(), node.s3()

    def work():
        for turn in itertools.count():
            put(s3, len(stored))
            stored.append(len(stored))
            verify(s3, [turn])
            if done.wait(0.02):
                return

    with ThreadPoolExecutor(1) as pool:
        working = pool.submit(work)
        try:
            yield
        finally:
            done.set()
        working.result()


def leave_to_repair(node):
    """Repacking would give some of the short stripes the new code first."""
    cli(node, "admin", "repack", "--pause")


@pytest.mark.full
def test_a_bucket_goes_from_1_0_to_4_2_under_load_and_through_a_crash(site):
    c = site.adopt(Cluster(site.work, mount=False)).start()
    leave_to_repair(c)
    cli(c, "fs", "set", "home", "--code", "1+0", "--yes")
    stored, s3 = list(range(300)), c.s3()
    for number in stored:
        put(s3, number)
    cli(c, "cluster", "set", "--repair-share", "0.01")
    with load(c, stored):
        cli(c, "fs", "set", "home", "--code", "4+2")
        wait_for("the first stripe", lambda: c.status()["repair"]["reencoded_stripes"])
    assert "(re-encoding)" in cli(c, "fs", "list").stdout
    assert any("former code" in reason for reason in c.status()["reasons"])
    c.kill()
    c.start()
    assert (buckets(c)["home"]["code"], c.status()["repair"]["share_percent"]) == ("4+2", 1)
    cli(c, "cluster", "set", "--repair-share", "50%")
    with load(c, stored):
        wait_for("the re-encoding", lambda: "reencoding" not in buckets(c)["home"], 120)
    c.stop()
    lose(c, 3)
    lose(c, 4)
    verify(c.start().s3(), stored)


@pytest.mark.root
def test_a_mount_writes_the_new_code_at_once(cluster):
    cli(cluster, "fs", "set", "home", "--code", "2+2")
    with open(cluster.path("file"), "wb", buffering=0) as file:
        file.write(content("file", 1 << 20))
        os.fsync(file.fileno())
    wait_for("the re-encoding", lambda: is_finished(cluster.status()))
    assert cluster.status()["repair"]["reencoded_stripes"] == 0


def test_a_backup_from_before_the_change_still_restores(site):
    c, backup = site.adopt(Cluster(site.work, mount=False)).start(), site.work / "backup"
    fill(c, "home")
    cli(c, "admin", "meta", "backup", backup)
    leave_to_repair(c)
    cli(c, "fs", "set", "home", "--code", "2+3")
    wait_for("the re-encoding", lambda: is_finished(c.status()))
    wait_for("the old shards to go", lambda: c.metrics()["holdfast_repair_dropped_shards_total"] >= 12)
    c.stop()
    cli(c, "admin", "meta", "restore", backup, "--yes")
    cli(c.start(), "admin", "meta", "confirm")
    cli(c, "admin", "scrub", "--deep")
    check(c, "home")


def test_a_grown_cluster_spreads_its_old_data(site):
    a = site.node("a", "--init", "--code", "1+0").start()
    for number in range(20):
        put(a.s3(), number)
    site.grow(a)
    b = site.joiner("d", site.token(a)).start()
    assert "70 %" in cli(b, "cluster", "set", "--repair-share", "70").stdout
    leave_to_repair(b)
    cli(b, "fs", "set", "home", "--code", "2+1")
    repair = status_when(b, is_finished)["repair"]
    assert (repair["reencoded_stripes"], repair["share_percent"]) == (20, 70)
    a.stop()
    verify(b.s3(), range(20))


def test_bad_changes_are_refused(shared):
    for args, says in [
        (["fs", "set", "nothing", "--code", "4+2"], "there is no bucket nothing"),
        (["fs", "set", "home", "--code", "8+3"], "needs 11 OSDs and there are 6"),
        (["fs", "set", "home", "--code", "60+5"], "at most 64 shards"),
        (["fs", "set", "home", "--code", "5+1"], "--yes"),
        (["cluster", "set", "--repair-share", "0"], "from 1% to 100%"),
        (["cluster", "set", "--repair-share", "101%"], "from 1% to 100%"),
    ]:
        refused = cli(shared, *args, check=False)
        assert refused.returncode != 0 and says in refused.stderr, (args, refused.stderr)
    assert (buckets(shared)["home"]["code"], shared.status()["repair"]["share_percent"]) == ("4+2", 30)


@pytest.mark.full
def test_a_36_4_bucket_survives_four_lost_osds_and_is_repaired(site):
    c = site.adopt(Cluster(site.work, osds=40, code="36+4", mount=False)).start()
    fill(c, "home")
    for lost in ([1, 17, 33, 39], [2, 18, 34, 38]):
        c.stop()
        for osd in lost:
            lose(c, osd)
        check(c.start(), "home")
        for osd in lost:
            cli(c, "admin", "osd", "replace", osd)
        wait_for("the repair", lambda: is_finished(c.status()), 120)


def test_a_change_of_code_does_not_wait_for_a_backup_hold_and_names_it(site):
    c = site.adopt(Cluster(site.work, mount=False, code="5+1")).start()
    body = os.urandom(24 << 20)
    c.s3().put_object(Bucket="home", Key="large", Body=body)
    cli(c, "admin", "repack")
    cli(c, "meta", "backup", site.work / "backup")
    cli(c, "bucket", "set", "home", "--code", "2+2", "--yes")

    def held(status):
        return [warning for warning in status["warnings"] if "backup hold 1 keeps data in a former code" in warning]

    wait_for("the change to end", lambda: is_finished(status := c.status()) and held(status))
    cli(c, "meta", "release", 1)
    wait_for("the warning to end", lambda: not held(c.status()))
    assert c.s3().get_object(Bucket="home", Key="large")["Body"].read() == body
