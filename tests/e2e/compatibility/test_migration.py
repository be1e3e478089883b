"""Stopped clusters of every release are refused until `holdfast admin upgrade` has migrated them, and then open whole."""
import itertools
import json
import os
import shutil
import signal
import subprocess
from pathlib import Path

import pytest

from cluster import HOLDFAST, run, wait_for
from support.releases.backend_fixtures import ENCRYPTED, ThreeNodes, fixture
from support.releases.fixtures import ARCHIVES, FSCRYPT, NEWEST_LEVEL, RELEASED_LEVEL, level_of, require_release, unpacked
from support.tiers import full, serial_devices

pytestmark = pytest.mark.root

NODES = [name for name in ARCHIVES if name.startswith("nodes")]


def cases(names, *quick):
    return [name if name in quick else full(name) for name in names]


def files_of(c):
    """The size and the time of each file in the data directories."""
    dirs = [node.data for node in c.nodes] if isinstance(c, ThreeNodes) else {c.data, *c.dirs}
    paths = [path for each in dirs for path in Path(each).rglob("*") if path.is_file() and path.name != "lock"]
    return {path: (path.stat().st_size, path.stat().st_mtime_ns) for path in paths}


def refusal_of_startup(c, *flags):
    """Runs the first process of the cluster, and returns its error."""
    if isinstance(c, ThreeNodes):
        result = c.nodes[0].run(*c.nodes[0].command(*flags), check=False)
    else:
        result = run(*c.command(), *flags, env=c.env, check=False)
    assert result.returncode == 1 and "nothing was changed" in result.stderr, result
    return result.stderr


def assert_whole(c):
    c.dataset.verify(c)
    c.admin("meta", "check")


def test_every_level_has_its_archives():
    assert len(ARCHIVES) == 33 and {level_of(name) for name in ARCHIVES} == set(range(1, RELEASED_LEVEL + 1))


@pytest.mark.parametrize("name", cases(ARCHIVES, "killed", "devices", "nodes", "rotated", "compressed"))
def test_a_released_cluster_migrates_and_works(work, name):
    with fixture(work, name) as c:
        c.unlock()
        before = files_of(c)
        if level_of(name) < RELEASED_LEVEL:
            data = c.nodes[0].data if name in NODES else c.data
            for flags in ([], ["--check"]):
                error = refusal_of_startup(c, *flags)
                assert f"at format level {level_of(name)}," in error and f"`holdfast admin upgrade --data {data}`" in error
            assert files_of(c) == before

            c.migrate()
            assert {path.name for path, _ in files_of(c).items() ^ before.items()} == {"holdfast.json"}

        c.start()
        c.dataset.verify(c)
        c.dataset.modify(c)
        c.admin("upgrade")
        c.assert_level(NEWEST_LEVEL)
        c.dataset.modify(c)
        c.kill()

        c.start()
        c.assert_level(NEWEST_LEVEL)
        assert_whole(c)
        c.admin("scrub", "--deep")
        assert c.status()["scrub"]["deep"]["faults"] == 0


@pytest.mark.parametrize("name", cases(["mirrored", FSCRYPT, *NODES, "external", *ENCRYPTED], "mirrored"))
def test_a_released_cluster_migrates_without_its_database(work, name):
    """The snapshot, the other voters or etcd have the metadata of the old level."""
    with fixture(work, name) as c:
        c.unlock()
        meta = Path(c.nodes[0].data if name in NODES else c.data, "meta")
        if name == FSCRYPT:
            # A process with two disks needs both copies of its log.
            (meta / "state.redb").unlink()
        else:
            shutil.rmtree(meta)
        c.migrate()

        c.start()
        assert c.status()["format_level"] >= RELEASED_LEVEL
        c.dataset.modify(c)
        assert_whole(c)
        c.stop()


def test_a_cluster_migrates_without_the_directory_of_its_database(work):
    with unpacked(work, "mirrored") as c:
        c.record_paths()
        shutil.rmtree(c.dirs[0])
        c.data = c.dirs[1]
        upgraded = c.admin("upgrade")
        assert f"from 1 to {RELEASED_LEVEL}" in upgraded.stdout and "run this command again" in upgraded.stdout

        c.start()
        assert "is missing or empty, and it kept the cluster's metadata: its state is rebuilt in" in c.status()["metadata"]["rebuilt"]
        assert "held the metadata database and is missing or empty" in c.output and "it kept" not in c.output
        c.assert_level(RELEASED_LEVEL)
        c.dataset.verify(c)


@pytest.mark.full
def test_a_directory_that_missed_the_migration_follows_at_the_next_startup(work):
    with unpacked(work, "mirrored") as c:
        c.record_paths()
        os.rename(c.dirs[2], Path(work, "away"))
        assert f"cannot update holdfast.json in {c.dirs[2]}" in c.admin("upgrade").stderr
        os.rename(Path(work, "away"), c.dirs[2])

        c.start().assert_level(RELEASED_LEVEL)
        assert_whole(c)


@pytest.mark.full
@serial_devices
def test_a_stale_metadata_directory_stays_stale_in_a_migration(work):
    with unpacked(work, "devices") as c:
        shutil.copytree(c.data, Path(work, "stale"))
        c.binary = require_release()
        c.admin("meta", "restore", c.backup, "--yes")
        c.start().stop()
        shutil.rmtree(c.data)
        os.rename(Path(work, "stale"), c.data)

        c.binary = HOLDFAST
        assert f"from 1 to {RELEASED_LEVEL}" in c.admin("upgrade").stdout
        assert "is stale" in refusal_of_startup(c)

        c.options.append("--accept-stale")
        c.dataset.verify(c.start())


def test_migrating_a_copy_leaves_the_original_alone(work):
    with unpacked(work, "mirrored") as c:
        c.record_paths()
        before, copy = files_of(c), Path(work, "copy")
        run("cp", "-a", c.data, copy)

        assert f"from 1 to {RELEASED_LEVEL}" in run(HOLDFAST, "admin", "upgrade", "--data", copy).stdout
        assert files_of(c) == before and json.loads((copy / "holdfast.json").read_text())["format"] == RELEASED_LEVEL + 1


def killed_before(call, count, *command):
    return ["strace", "-f", "-o", os.devnull, "-e", f"trace={call}", "-e", f"inject={call}:signal=KILL:when={count}", *command]


def migration_is_killed(c, call, count):
    """False if the command makes fewer such system calls than `count`."""
    result = run(*killed_before(call, count, HOLDFAST, "admin", "upgrade", "--data", c.data), env=c.env, check=False)
    assert result.returncode in (0, -signal.SIGKILL), result.stderr
    return result.returncode != 0


def assert_finishes(c):
    """A cluster starts as soon as any file has the level. Returns whether the command had to run again."""
    is_refused = run(*c.command(), "--check", env=c.env, check=False).returncode != 0
    if is_refused:
        assert "holdfast admin upgrade" in refusal_of_startup(c)
        c.migrate()

    assert_whole(c.start())
    c.admin("upgrade")
    c.assert_level(NEWEST_LEVEL)
    return is_refused


def test_a_migration_that_is_killed_between_two_files_is_finished_by_the_startup(work):
    with unpacked(work, "mirrored") as c:
        c.record_paths()
        assert migration_is_killed(c, "/^rename", 2)
        assert [file["format"] for file in c.cluster_files()] == [RELEASED_LEVEL + 1, 1, 1]
        assert not assert_finishes(c)


@pytest.mark.full
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("name, call", [("mirrored", "fsync"), ("devices", "fsync"), ("devices", "fdatasync"), ("rotated", "fsync")])
def test_a_migration_survives_a_kill_before_every_flush(work, name, call):
    refusals = []
    for count in itertools.count(1):
        with unpacked(work, name) as c:
            c.record_paths()
            if not migration_is_killed(c, call, count):
                break
            refusals.append(assert_finishes(c))
    assert refusals == sorted(refusals, reverse=True) and False in refusals


@pytest.mark.full
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("name", [name for name in ARCHIVES if name not in NODES])
def test_the_first_startup_survives_a_kill_at_every_stage(work, name):
    """Each startup is killed after more I/O than the one before, until one has replayed the log, raised the level and become ready."""
    with fixture(work, name) as c:
        c.migrate()
        command = [word for word in c.command() if word not in ("--mount", c.mnt)]

        # A startup on etcd and a store may do nearly all its I/O on sockets.
        call = "writev" if name.startswith("vault") else "io_uring_enter"
        for kills in itertools.count():
            traced = killed_before(call, 2 ** kills, *command)
            with subprocess.Popen(traced, stdout=subprocess.PIPE, text=True, env=c.env, start_new_session=True) as process:
                if "ready\n" in process.stdout:
                    os.killpg(process.pid, signal.SIGKILL)
                    break
            assert process.returncode == -signal.SIGKILL

        wait_for("the killed process to end", lambda: "process is running" not in run(*command, "--check", env=c.env, check=False).stdout)
        assert kills >= 3
        assert_whole(c.start())
        c.stop()


@pytest.mark.full
@pytest.mark.parametrize("name", [name for name in NODES if level_of(name) < RELEASED_LEVEL])
def test_nodes_are_killed_after_the_raise_and_a_voter_is_migrated_later(work, name):
    with fixture(work, name) as c:
        *first, late = c.nodes
        for node in first:
            assert f"of this node from {level_of(name)} to {RELEASED_LEVEL}" in node.cli("admin", "upgrade").stdout
            assert f"this node is already at format level {RELEASED_LEVEL}" in node.cli("admin", "upgrade").stdout
        c.lab.start_all(first)
        for node in first:
            node.kill()

        c.lab.start_all(first)
        late.cli("admin", "upgrade")
        late.start()
        c.mount.start()
        c.assert_level(RELEASED_LEVEL)
        c.dataset.modify(c)

        # The late voter has replayed the old log and the raise by itself.
        c.kill()
        for node in c.nodes:
            node.cli("meta", "check")
        c.start()
        assert_whole(c)


@pytest.mark.full
def test_a_reload_is_refused_until_the_previous_release_has_raised_the_level(work):
    installed = Path(work, "holdfast")
    installed.symlink_to(require_release())
    with unpacked(work, "rotated") as c:
        c.binary = str(installed)
        c.options.append("--supervise")
        c.start()
        installed.unlink()
        installed.symlink_to(HOLDFAST)

        with open(c.path("symlink"), "rb") as held:
            refused = run(HOLDFAST, "admin", "restart", c.data, check=False)
            assert refused.returncode == 1 and "at format level 8" in refused.stderr and "the running process continues" in refused.stderr
            assert f"`holdfast admin upgrade --data {c.data}`" in refused.stderr
            assert "at format level 8" in refusal_of_startup(c, "--check")
            c.assert_level(8)

            assert f"from 8 to {RELEASED_LEVEL}" in c.admin("upgrade").stdout
            run(HOLDFAST, "admin", "restart", c.data)
            assert len(held.read()) == 10

        assert f"from {RELEASED_LEVEL} to {NEWEST_LEVEL}" in c.admin("upgrade").stdout
        # The successor has another S3 port.
        c.restart()
        assert_whole(c)


@pytest.mark.full
def test_nothing_of_this_release_works_with_a_running_cluster_of_a_lower_level(work):
    old = require_release()
    with fixture(work, "nodes8") as c:
        c.binary = old
        c.start()
        a, _, stopped = c.nodes
        stopped.stop()

        before = Path(stopped.data, "holdfast.json").read_bytes()
        refused = stopped.run(HOLDFAST, "admin", "upgrade", "--data", stopped.data, check=False)
        assert refused.returncode == 1 and f"a ({a.address})" in refused.stderr and "Stop all nodes first" in refused.stderr
        assert Path(stopped.data, "holdfast.json").read_bytes() == before

        mount, node = c.lab.mount("new", "home", token=str(c.token), seeds=[a], start=False), c.lab.node("e")
        for host, flags in [(mount, []), (node, ["--join", a.address, "--token-file", a.token()])]:
            refused = host.run(*host.command(*flags), check=False)
            assert refused.returncode == 1 and f"below format level {RELEASED_LEVEL}" in refused.stderr, refused
        assert a.status()["format_level"] == 8 and not Path(node.data, "holdfast.json").exists()


@pytest.mark.full
def test_a_remote_mount_is_not_reloaded_on_a_cluster_of_a_lower_level(work):
    installed = Path(work, "holdfast")
    installed.symlink_to(require_release())
    with fixture(work, "nodes8") as c:
        c.binary = str(installed)
        c.mount.options.append("--supervise")
        c.start()
        installed.unlink()
        installed.symlink_to(HOLDFAST)

        refused = c.mount.run(HOLDFAST, "admin", "restart", c.mount.mnt, check=False)
        assert f"below format level {RELEASED_LEVEL}" in refused.stderr and "the running process continues" in refused.stderr
        assert f"from 8 to {RELEASED_LEVEL}" in c.admin("upgrade").stdout

        def restarts():
            return c.mount.run(HOLDFAST, "admin", "restart", c.mount.mnt, check=False).returncode == 0

        wait_for("the mount to learn the level", restarts)
        c.dataset.verify(c)
        c.mount.stop()


def test_a_supervisor_that_cannot_announce_a_trial_is_refused(work):
    """The supervisor of release 0.3.0 passes only its channel."""
    reader, writer = os.pipe()
    with open(reader), open(writer):
        env = os.environ | {"HOLDFAST_SUPERVISOR_FD": str(writer)}
        command = [HOLDFAST, "up", f"{work}/data", "--supervise"]
        result = subprocess.run(command, env=env, pass_fds=[writer], capture_output=True, text=True, timeout=60, check=False)

    assert result.returncode == 1 and "holdfast: the supervisor has run since release 0.3.0" in result.stderr
    assert not Path(work, "data").exists()
