"""`holdfast admin upgrade` from the level of the previous release: refusals, crashes and stale files."""
import contextlib
import itertools
import os
import shutil
import signal
import subprocess
from pathlib import Path

import pytest

from cluster import HOLDFAST, run
from support.releases.fixtures import NEWEST_LEVEL, RELEASED_LEVEL, attached, migrated, unpacked
from support.tiers import serial_devices

pytestmark = pytest.mark.root
RENAME = "/^rename"


@pytest.fixture
def mirrored(work):
    """A running cluster in three directories, at the level of the previous release."""
    with migrated(work, "mirrored") as c:
        yield c.start()


@contextlib.contextmanager
def at_released_level(work, name):
    """A stopped cluster. A migration without the metadata goes no further than that level."""
    with unpacked(work, name) as c:
        meta = Path(c.data, "meta")
        meta.rename(Path(work, "aside"))
        c.migrate()
        Path(work, "aside").rename(meta)
        c.start().assert_level(RELEASED_LEVEL)
        c.stop()
        yield c


def assert_recovers(c):
    """After an interrupted upgrade, the cluster starts at its committed level and a second upgrade finishes."""
    files = c.cluster_files()
    committed = max(file["level"]["committed"] for file in files)
    assert committed == RELEASED_LEVEL or all(file["format"] == NEWEST_LEVEL + 1 for file in files)
    c.start()
    assert c.status()["format_level"] == committed
    c.admin("upgrade")
    c.assert_level(NEWEST_LEVEL)
    c.dataset.verify(c)
    c.stop()
    assert c.metadata_level() == NEWEST_LEVEL
    return committed


def test_a_new_cluster_is_at_the_newest_level_and_an_upgrade_changes_nothing(work):
    with attached(Path(work), "backup") as c:
        c.start()
        c.assert_level(NEWEST_LEVEL)
        assert f"already at format level {NEWEST_LEVEL}" in c.admin("upgrade").stdout
        c.stop()
        before = c.cluster_files()
        assert f"already at format level {NEWEST_LEVEL}" in c.admin("upgrade").stdout
        assert (c.cluster_files(), c.metadata_level()) == (before, NEWEST_LEVEL)


def test_an_upgrade_is_refused_until_an_absent_directory_is_replaced(mirrored):
    c = mirrored
    assert "holdfast admin upgrade" in run(HOLDFAST, "status", "--data", c.data).stdout
    c.stop()
    shutil.rmtree(c.dirs[2])
    refusals = [c.admin("upgrade", check=False), c.start().admin("upgrade", check=False)]
    assert all(r.returncode == 1 and c.dirs[2] in r.stderr and "nothing was changed" in r.stderr for r in refusals), refusals
    c.assert_level(RELEASED_LEVEL)
    c.admin("osd", "replace", 2, c.root / "disk3")
    c.admin("upgrade")
    c.assert_level(NEWEST_LEVEL)


def test_an_unwritable_cluster_file_keeps_the_level_down(mirrored):
    c = mirrored
    c.stop()
    obstacle = Path(c.dirs[2], "holdfast.json.tmp")
    obstacle.mkdir()
    refusals = [c.admin("upgrade", check=False), c.start().admin("upgrade", check=False)]
    assert all(r.returncode == 1 and f"cannot update holdfast.json in {c.dirs[2]}" in r.stderr for r in refusals), refusals
    c.stop()
    obstacle.rmdir()
    assert assert_recovers(c) == RELEASED_LEVEL


@pytest.mark.parametrize("stale", [1, 3])
def test_stale_cluster_files_do_not_lower_the_level(mirrored, stale):
    c = mirrored
    old = {path: path.read_bytes() for path in (Path(d, "holdfast.json") for d in c.dirs[:stale])}
    c.admin("upgrade")
    c.kill()
    for path, text in old.items():
        path.write_bytes(text)
    c.dirs, c.osds = c.dirs[:1], None
    c.start()
    c.assert_level(NEWEST_LEVEL)


@serial_devices
def test_the_devices_keep_the_level_when_the_metadata_directory_is_restored(work):
    with at_released_level(work, "devices") as c:
        c.start()
        c.admin("meta", "backup", c.backup)
        c.stop()
        c.admin("upgrade")
        shutil.rmtree(c.data)
        c.admin("meta", "restore", c.backup, "--yes")
        c.start()
        c.assert_level(NEWEST_LEVEL)
        c.dataset.modify(c)
        c.dataset.verify(c)


@pytest.mark.parametrize("name, exit_code", [("killed", 0), ("mirrored", 1)])
def test_upgrading_a_copy_leaves_the_original_alone(work, name, exit_code):
    with at_released_level(work, name) as c:
        before, copy = c.cluster_files(), os.path.join(work, "copy")
        run("cp", "-a", c.data, copy)
        assert run(HOLDFAST, "admin", "upgrade", "--data", copy, check=False).returncode == exit_code
        assert c.cluster_files() == before


def upgrade_is_killed(c, call, count):
    """Upgrades the stopped cluster with a SIGKILL before the given system call. False if the upgrade makes fewer calls."""
    strace = ["strace", "-f", "-e", f"trace={call}", "-e", f"inject={call}:signal=KILL:when={count}"]
    result = run(*strace, HOLDFAST, "admin", "upgrade", "--data", c.data, env=c.env, check=False)
    assert result.returncode in (0, -signal.SIGKILL), result.stderr
    return result.returncode != 0


@pytest.mark.parametrize("renames, level", [(2, RELEASED_LEVEL), (5, NEWEST_LEVEL)])
def test_an_upgrade_survives_a_crash_in_either_phase(mirrored, renames, level):
    mirrored.stop()
    assert upgrade_is_killed(mirrored, RENAME, renames)
    assert assert_recovers(mirrored) == level


@pytest.mark.full
@pytest.mark.parametrize("name, call", [("mirrored", "fsync"), ("devices", "fsync"), ("devices", "fdatasync")])
def test_an_upgrade_survives_a_crash_before_every_flush(work, name, call):
    levels = set()
    for count in itertools.count(1):
        with at_released_level(work, name) as c:
            if not upgrade_is_killed(c, call, count):
                break
            levels.add(assert_recovers(c))
    assert levels == {RELEASED_LEVEL, NEWEST_LEVEL}


@pytest.mark.full
@pytest.mark.parametrize("directory", range(3))
def test_a_running_cluster_survives_a_crash_while_it_writes_a_cluster_file(mirrored, directory):
    c = mirrored
    c.dataset.modify(c)
    file = os.path.join(c.dirs[directory], "holdfast.json.tmp")
    strace = ["strace", "-f", "-p", str(c.process.pid), "-P", file, "-o", os.devnull, "-e", f"inject={RENAME}:signal=KILL"]
    with subprocess.Popen(strace, stderr=subprocess.PIPE, text=True) as tracer:
        try:
            assert "attached" in tracer.stderr.readline()
            c.admin("upgrade", check=False)
            assert c.process.wait(30) == -signal.SIGKILL
        finally:
            c.kill()
    assert_recovers(c)
