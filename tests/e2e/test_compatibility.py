"""Data and programs from the releases keep working."""
import shutil
from pathlib import Path

import pytest

import interface
from compat import FIXTURES, FIXTURES_2, NEWEST_LEVEL, SHAPES, SHAPES_2, attached, unpacked
from compat_backends import fixture

pytestmark = pytest.mark.root


@pytest.mark.parametrize("name", [*SHAPES, *SHAPES_2, "nodes", pytest.param("external", marks=pytest.mark.full)])
def test_a_released_cluster_works_before_and_after_the_upgrade(work, name):
    level = 1 if name in SHAPES else 2
    with fixture(work, name) as c:
        c.start()
        c.dataset.verify(c)
        c.dataset.modify(c)
        c.restart()
        c.assert_level(level)
        c.dataset.verify(c)
        assert f"from {level} to {NEWEST_LEVEL}" in c.admin("upgrade").stdout
        c.assert_level(NEWEST_LEVEL)
        c.dataset.modify(c)
        c.kill()
        c.start()
        c.assert_level(NEWEST_LEVEL)
        c.dataset.verify(c)
        c.admin("meta", "check")
        c.admin("scrub", "--deep")
        assert c.status()["scrub"]["deep"]["faults"] == 0


@pytest.mark.parametrize("name", ["killed", "queued", *(pytest.param(n, marks=pytest.mark.full) for n in ("clean", "multipart", "backup"))])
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


@pytest.mark.parametrize("upgraded", [False, True])
@pytest.mark.parametrize("name, released", [("backup", 1), ("backup2", 2)])
def test_restoring_a_released_backup_keeps_the_level_of_the_cluster(work, name, released, upgraded):
    level = NEWEST_LEVEL if upgraded else released
    with unpacked(work, name) as c:
        if upgraded:
            c.admin("upgrade")
        shutil.rmtree(Path(c.data, "meta"))
        c.admin("meta", "restore", c.backup, "--yes")
        assert c.metadata_level() == released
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


@pytest.mark.full
def test_a_directory_that_is_recovered_from_etcd_takes_the_level_of_the_cluster(work):
    with fixture(work, "external") as c:
        for level in (2, NEWEST_LEVEL):
            shutil.rmtree(c.data)
            c.start()
            c.assert_level(level)
            c.dataset.verify(c)
            c.admin("upgrade")
            c.stop()


def test_released_flags_json_fields_and_metric_names_remain(work):
    released = set((FIXTURES / "interface.txt").read_text().splitlines())
    with attached(Path(work), "mirrored") as c:
        assert sorted(released - interface.observe(c)) == []


@pytest.mark.parametrize("part", interface.PARTS_2)
def test_flags_json_fields_and_metric_names_of_the_second_release_remain(work, part):
    released = set((FIXTURES_2 / f"interface-{part}.txt").read_text().splitlines())
    assert sorted(released - interface.observe_level_2(part, Path(work))) == []
