"""Damage beyond the code in a stripe that many files share."""
import json
import os
from pathlib import Path

import pytest

from cluster import HOLDFAST, Cluster, delete_folder, run, wait_for, write_directly

pytestmark = pytest.mark.root

BLOCK = 4096


@pytest.fixture
def damaged(work):
    """A 2+1 cluster with one corrupt block on one OSD, and another OSD replaced. Yields it with the contents of its files."""
    c = Cluster(work, osds=3, code="2+1").start()
    try:
        files = {f"f{number:03}": os.urandom(80_000) for number in range(100)}
        for name, data in files.items():
            Path(c.path(name)).write_bytes(data)
        c.sync()
        run(HOLDFAST, "admin", "repack", "--data", c.data)
        c.restart()
        wait_for("the old stripes to go", lambda: sum(osd["live"] for osd in c.status()["osds"]) < 14_000_000)
        c.stop()
        corrupted = corrupt(c, files["f030"][2 * BLOCK:2 * BLOCK + 64])
        replaced = min({0, 1, 2} - corrupted)
        delete_folder(os.path.join(c.data, f"osd.{replaced}"))
        c.start()
        run(HOLDFAST, "admin", "osd", "replace", str(replaced), "--data", c.data, check=False)
        run(HOLDFAST, "scrub", "--deep", "--data", c.data, check=False)
        yield c, files
    finally:
        c.destroy()


def corrupt(c, pattern):
    """Changes a byte of the newest copy of `pattern`. Returns the OSDs that it has changed."""
    found = [(segment, at) for segment in Path(c.data).glob("osd.*/log/*.segment") if (at := segment.read_bytes().rfind(pattern)) >= 0]
    for segment, at in found:
        with open(segment, "rb") as file:
            block = bytearray(os.pread(file.fileno(), BLOCK, at - at % BLOCK))
        block[at % BLOCK] ^= 1
        write_directly(segment, at - at % BLOCK, bytes(block))
    return {int(segment.parent.parent.suffix[1:]) for segment, _ in found}


def listed(c):
    return json.loads(run(HOLDFAST, "admin", "unreadable", "--data", c.data, "--json", check=False).stdout)


def failing(c, files):
    c.drop_caches()
    failed = set()
    for name, data in files.items():
        try:
            assert Path(c.path(name)).read_bytes() == data, name
        except OSError:
            failed.add(name)
    return failed


def test_only_the_files_with_lost_bytes_are_listed(damaged):
    c, files = damaged
    names = listed(c)["names"]
    lost = failing(c, files)
    assert {entry["path"] for entry in names} == lost and "f030" in lost and len(lost) <= 2
    assert all(entry["unreadable_bytes"] <= BLOCK for entry in names)
    for name in lost:
        os.unlink(c.path(name))
    c.sync()
    # While the damaged stripe remains, the operator learns which files keep it.
    wait_for("advice, or health", lambda: not (found := listed(c))["total"] and (found["at_risk"] or c.status()["health"] == "ok"))


@pytest.mark.full
def test_the_intact_files_regain_their_redundancy(damaged):
    c, files = damaged
    lost = {entry["path"] for entry in listed(c)["names"]}
    wait_for("the intact files to move", lambda: c.metrics()["holdfast_meta_packs_rewritten_total"] > 0)
    for name in lost:
        os.unlink(c.path(name))
        del files[name]
    wait_for("health", lambda: c.status()["health"] == "ok")
    c.stop()
    delete_folder(os.path.join(c.data, "osd.2"))
    assert not failing(c.start(), files)
