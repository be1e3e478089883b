"""Root's commands on the stopped cluster of another user run as that user, and never lead to root's files."""
import contextlib
import os
import pty
import subprocess
from pathlib import Path

import pytest

from cluster import HOLDFAST, Cluster, run
from support.disks.encrypted import NOBODY, Rack, needs_fscrypt
from support.disks.loop_devices import Loops
from support.loopback import cli

pytestmark = pytest.mark.root

USER = 7400
# The modes of a parent directory. The owner cannot pass through a closed one, as above the volume of a container.
OPEN, CLOSED = 0o755, 0o700


@pytest.fixture
def data(work):
    """The directory of a stopped cluster of USER. Its backup is `backup`."""
    os.chmod(work, OPEN)
    cluster = Cluster(work, osds=1, mount=False, s3=False)
    try:
        cli(cluster.start(), "meta", "backup", f"{work}/backup")
        cluster.stop()
        run("chown", "-R", f"{USER}:{USER}", cluster.data)
        yield Path(cluster.data)
    finally:
        cluster.destroy()


def owners(directory):
    return {path.lstat().st_uid for path in [directory, *directory.rglob("*")]}


@pytest.mark.parametrize("mode", [OPEN, CLOSED], ids=["open", "closed"])
def test_a_restore_leaves_only_files_of_the_owner(work, data, mode):
    os.chmod(work, mode)
    run(HOLDFAST, "meta", "restore", f"{work}/backup", "--data", data, "--yes")
    assert owners(data) == {USER}


def test_a_shared_directory_keeps_its_owner(data):
    os.chown(data, 0, 0)
    (data / "lost+found").mkdir()

    assert "belongs to another user" in run(HOLDFAST, "meta", "check", "--data", data).stderr
    assert data.stat().st_uid == (data / "lost+found").stat().st_uid == 0


def test_a_link_that_replaces_the_directory_is_not_followed(work, data):
    os.chmod(work, CLOSED)
    other = Path(work, "other")
    other.mkdir()
    (other / "file").touch()

    keyboard, terminal = pty.openpty()
    command = [HOLDFAST, "meta", "restore", f"{work}/backup", "--data", data]
    with subprocess.Popen(command, stdin=terminal, stdout=subprocess.PIPE, text=True) as restore:
        assert restore.stdout.readline().startswith("the backup:")
        assert any(line.startswith("lost by the restore") for line in restore.stdout)
        data.rename(Path(work, "moved"))
        data.symlink_to(other)
        os.write(keyboard, b"no\n")
        restore.communicate(timeout=60)
    os.close(keyboard)
    os.close(terminal)

    assert restore.returncode == 1 and owners(other) == {0}


@pytest.mark.parametrize("mode, refusal", [(OPEN, "lock: Permission denied"), (CLOSED, "lock is a link")], ids=["open", "closed"])
def test_no_command_follows_a_link_of_the_owner(work, data, mode, refusal):
    os.chmod(work, mode)
    (data / "lock").unlink()
    (data / "lock").symlink_to(f"{work}/roots")
    os.lchown(data / "lock", USER, USER)

    commands = [["meta", "check"], ["meta", "restore", f"{work}/backup", "--yes"], ["admin", "upgrade"], ["cluster", "recover", "--yes"]]
    for command in [*([*words, "--data"] for words in commands), ["up"]]:
        refused = run(HOLDFAST, *command, data, check=False, timeout=60)
        assert refused.returncode == 1 and refusal in refused.stderr, refused
    assert not Path(work, "roots").exists()


def test_new_keys_include_nothing_that_only_root_can_read(work, data):
    run(HOLDFAST, "cluster", "rotate", "--data", data)

    secret = (data / "holdfast.json").rename(f"{work}/roots")
    os.chown(secret, 0, 0)
    secret.chmod(0o600)
    (data / "holdfast.json").symlink_to(secret)
    os.lchown(data / "holdfast.json", USER, USER)
    refused = run(HOLDFAST, "cluster", "rotate", "--data", data, check=False)
    assert (refused.returncode, refused.stdout) == (1, "")


def test_files_that_root_has_left_return_unless_they_have_another_name(work, data):
    run("chown", "-R", "0:0", data / "meta")
    os.link(f"{work}/backup", data / "second-name")

    assert "sound" in run(HOLDFAST, "meta", "check", "--data", data).stdout
    assert owners(data / "meta") == {USER} and Path(work, "backup").stat().st_uid == 0


@pytest.mark.parametrize("mount, user", [(False, USER), (True, 0)])
def test_a_startup_stays_root_only_for_a_mount(work, data, mount, user):
    cluster = Cluster(work, osds=1, mount=mount)
    try:
        assert cluster.start().status()["health"] == "ok"
        for thread in Path(f"/proc/{cluster.process.pid}/task").iterdir():
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                assert "Uid:" + f"\t{user}" * 4 in (thread / "status").read_text()
        cluster.stop()
    finally:
        cluster.destroy()
    assert owners(data) == {USER}


def test_roots_cluster_in_a_users_directory_stays_roots(work, data):
    run("chown", "-R", "0:0", *data.iterdir())
    run(HOLDFAST, "meta", "restore", f"{work}/backup", "--data", data, "--yes")
    assert {path.lstat().st_uid for path in data.rglob("*")} == {0}


def test_block_devices_that_only_root_can_open_are_used(work):
    os.chmod(work, OPEN)
    with contextlib.closing(Loops(work)) as loops:
        meta = Path(work, "meta")
        cluster = Cluster(work, osds=None, dirs=[loops.add()], mount=False, options=["--meta", str(meta), "--format-devices"])
        cluster.data, body = str(meta), os.urandom(3 << 20)
        try:
            cluster.start().s3().put_object(Bucket="home", Key="kept", Body=body)
            cli(cluster, "meta", "backup", f"{work}/backup")
            cluster.stop()
            run("chown", "-R", f"{USER}:{USER}", meta)

            for command in (["meta", "check"], ["admin", "upgrade"], ["meta", "restore", f"{work}/backup", "--yes"]):
                assert f"continuing as user {USER}" in run(HOLDFAST, *command, "--data", meta).stderr
            assert cluster.start().s3().get_object(Bucket="home", Key="kept")["Body"].read() == body
        finally:
            cluster.destroy()


@needs_fscrypt
def test_a_key_that_only_root_can_read_unlocks_the_directory(work):
    with Rack(work) as rack:
        disk = rack.disk()
        node = rack.encrypted([disk]).start()
        cli(node, "meta", "backup", f"{work}/backup")
        node.stop()
        rack.lock()
        os.chown(rack.key, 0, 0)

        restored = run(HOLDFAST, "meta", "restore", f"{work}/backup", "--data", disk.dir, "--disk-key-file", rack.key, "--yes")
        assert f"continuing as user {NOBODY}" in restored.stderr and owners(disk.dir) == {NOBODY}
