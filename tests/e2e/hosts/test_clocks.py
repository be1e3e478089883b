"""Wrong clocks: timestamps after a correction, and skew between hosts."""
import os
import time
from pathlib import Path

import pytest

from cluster import Cluster, wait_for
from support.clocks import YEAR, Clock
from support.servers.etcd_servers import Site


def put_is_stamped_now(c, key):
    before = time.time()
    c.s3().put_object(Bucket="home", Key=key, Body=b"data")
    return before - 1 <= c.s3().head_object(Bucket="home", Key=key)["LastModified"].timestamp() <= time.time()


@pytest.mark.root
@pytest.mark.parametrize("log", ["raft", pytest.param("etcd", marks=pytest.mark.full)])
def test_timestamps_follow_a_clock_that_was_a_year_ahead(work, log):
    clock = Clock(work)
    with Site(work) as site:
        if log == "etcd":
            site.start_etcd()
            c = site.process(env=clock.env)
        else:
            c = Cluster(work, osds=1, env=clock.env)
            site.callback(c.destroy)
        c.start()
        for restarts in (False, True):
            clock.shift(YEAR)
            Path(c.path(f"ahead-{restarts}")).write_bytes(b"data")
            c.sync()
            assert os.stat(c.mnt).st_mtime > time.time() + YEAR / 2
            if restarts:
                c.kill()
            clock.shift(0)
            if restarts:
                c.start()
            assert put_is_stamped_now(c, f"corrected-{restarts}")
            assert os.stat(c.mnt).st_ctime <= time.time()


def test_status_reports_clock_skew(lab):
    clock = Clock(lab.work)
    a, b = lab.node("a", osds=1), lab.node("b", osds=1, env=clock.env)
    a.init()
    b.join(a)
    assert "clock skew" not in a.cli("status", check=False).stdout
    clock.shift(600)
    for node in (a, b):
        wait_for("the warning", lambda node=node: "s ahead of the clock of a" in node.cli("status", check=False).stdout)

    def offsets():
        found = [member["clock_offset_ms"] for member in a.members()]
        return None not in found and found

    assert wait_for("the offsets", offsets) == pytest.approx([0, 600_000], abs=2000)
