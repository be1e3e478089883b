"""The first release reopens a level-1 cluster and refuses a level-2 cluster."""
import os
from pathlib import Path

import pytest

from cluster import HOLDFAST, run, wait_for
from support.releases.fixtures import RELEASE, SHAPES, attached, fingerprint, require_release, unpacked

pytestmark = [pytest.mark.full, pytest.mark.root, pytest.mark.timeout(900)]


@pytest.fixture(scope="module")
def released():
    return require_release(RELEASE)


def assert_refused(c, released, reason):
    c.binary, before = released, fingerprint(c.root)
    result = run(*c.command(), env=c.env, check=False)
    assert result.returncode == 1 and reason in result.stderr, result
    assert fingerprint(c.root) == before


@pytest.mark.parametrize("name", SHAPES)
def test_the_release_reopens_a_level_1_cluster_that_this_build_wrote_to(work, released, name):
    with unpacked(work, name) as c:
        for end in (c.kill, c.stop):
            c.binary = HOLDFAST
            c.start()
            c.dataset.verify(c)
            c.dataset.write(c, "temporary", 24 << 20)
            c.dataset.modify(c, writes=500)
            c.dataset.delete(c, "temporary")
            wait_for("deletion and packing", lambda: (s := c.status())["debt"]["deleting"] == s["metadata"]["packs"]["staged"] == 0)
            c.dataset.modify(c)
            end()
            c.binary = released
            c.start()
            c.dataset.verify(c)
            c.admin("meta", "check")
            c.admin("scrub", "--deep")
            status = c.responsive_status()
            assert status["scrub"]["deep"]["faults"] == 0 and {osd["state"] for osd in status["osds"]} == {"up"}, status
            assert "not readable" not in c.output
            c.dataset.modify(c)
            end()


def test_the_release_reads_an_osd_and_a_backup_that_this_build_made_at_level_1(work, released):
    with unpacked(work, "mirrored") as c:
        c.start()
        c.admin("osd", "replace", 2)
        wait_for("the rebuild", lambda: c.status()["health"] == "ok")
        c.admin("meta", "backup", c.backup)
        c.stop()
        c.binary = released
        c.admin("meta", "restore", c.backup, "--yes")
        c.start()
        assert {osd["state"] for osd in c.responsive_status()["osds"]} == {"up"}
        c.dataset.verify(c)


def test_the_release_refuses_a_new_cluster_without_touching_it(work, released):
    with attached(Path(work), "backup") as c:
        c.start().kill()
        assert_refused(c, released, "newer Holdfast")


@pytest.mark.parametrize("name, stale_reason", [("mirrored", "newer Holdfast"), ("devices", "belong to newer metadata")])
def test_the_release_refuses_an_upgraded_cluster_without_touching_it(work, released, name, stale_reason):
    with unpacked(work, name) as c:
        c.start().stop()
        stale = os.path.join(work, "stale")
        run("cp", "-a", c.data, stale)
        c.start().admin("upgrade")
        c.dataset.modify(c)
        c.kill()
        assert_refused(c, released, "newer Holdfast")
        # The same holds when it is given only a directory from before the upgrade.
        os.rename(c.data, os.path.join(work, "upgraded"))
        os.rename(stale, c.data)
        c.dirs, c.osds = c.dirs[:1], None
        assert_refused(c, released, stale_reason)


def test_an_upgrade_is_refused_while_the_release_serves_the_cluster(work, released):
    with unpacked(work, "killed") as c:
        c.binary = released
        c.start()
        result = run(HOLDFAST, "admin", "upgrade", "--data", c.data, check=False)
        assert result.returncode == 1 and "restart the cluster with this release" in result.stderr
        assert [file["format"] for file in c.cluster_files()] == [1]
