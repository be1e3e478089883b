"""Root's commands on the stopped cluster of another user give that user their files, and nothing else."""
import os
import pty
import subprocess
from pathlib import Path

import pytest

from cluster import HOLDFAST, Cluster, run
from support.loopback import cli

pytestmark = pytest.mark.root

USER = 7400


@pytest.fixture
def data(work):
    """The directory of a stopped cluster of USER. Its backup is `backup`."""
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


def test_a_restore_leaves_only_files_of_the_owner(work, data):
    run(HOLDFAST, "meta", "restore", f"{work}/backup", "--data", data, "--yes")
    assert owners(data) == {USER}


def test_a_shared_directory_keeps_its_owner(data):
    os.chown(data, 0, 0)
    (data / "lost+found").mkdir()

    assert "belongs to another user" in run(HOLDFAST, "meta", "check", "--data", data).stderr
    assert data.stat().st_uid == (data / "lost+found").stat().st_uid == 0


def test_a_link_that_replaces_the_directory_is_not_followed(work, data):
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
