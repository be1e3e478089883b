"""Data and programs from the first release keep working."""
import shutil
from pathlib import Path

import pytest

import interface
from compat import NEWEST_LEVEL, FIXTURES, SHAPES, attached, unpacked

pytestmark = pytest.mark.root


@pytest.mark.parametrize("name", SHAPES)
def test_a_released_cluster_works_before_and_after_the_upgrade(work, name):
    with unpacked(work, name) as c:
        c.start()
        c.dataset.verify(c)
        c.dataset.modify(c)
        c.restart()
        c.assert_level(1)
        c.dataset.verify(c)
        assert f"from 1 to {NEWEST_LEVEL}" in c.admin("upgrade").stdout
        c.assert_level(NEWEST_LEVEL)
        c.dataset.modify(c)
        c.kill()
        c.start()
        c.assert_level(NEWEST_LEVEL)
        c.dataset.verify(c)
        c.admin("meta", "check")
        c.admin("scrub", "--deep")
        assert c.status()["scrub"]["deep"]["faults"] == 0


@pytest.mark.parametrize("name", ["killed", *(pytest.param(n, marks=pytest.mark.full) for n in ("clean", "multipart", "backup"))])
def test_a_released_cluster_is_upgraded_before_its_first_startup(work, name):
    with unpacked(work, name) as c:
        c.admin("upgrade")
        c.start()
        c.dataset.verify(c)
        c.dataset.modify(c)
        c.stop()
        assert c.metadata_level() == NEWEST_LEVEL
        c.start()
        c.dataset.verify(c)


@pytest.mark.parametrize("level", [1, NEWEST_LEVEL])
def test_restoring_a_released_backup_keeps_the_level_of_the_cluster(work, level):
    with unpacked(work, "backup") as c:
        if level > 1:
            c.admin("upgrade")
        shutil.rmtree(Path(c.data, "meta"))
        c.admin("meta", "restore", c.backup, "--yes")
        assert c.metadata_level() == 1
        c.start()
        c.assert_level(level)
        c.dataset.modify(c)
        c.dataset.verify(c)
        c.stop()
        assert c.metadata_level() == level


def test_released_metadata_is_rebuilt_from_its_mirrors_at_level_1(work):
    with unpacked(work, "mirrored") as c:
        shutil.rmtree(c.dirs[0])
        c.data = c.dirs[1]
        c.start()
        assert c.status()["metadata"]["rebuilt"]
        c.assert_level(1)
        c.dataset.verify(c)


def test_released_flags_json_fields_and_metric_names_remain(work):
    released = set((FIXTURES / "interface.txt").read_text().splitlines())
    with attached(Path(work), "mirrored") as c:
        assert sorted(released - interface.observe(c)) == []
