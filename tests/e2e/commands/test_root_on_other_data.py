"""Root's commands on the stopped cluster of another user run as that user, and never lead to root's files."""
import contextlib
import os
import pty
import subprocess
from pathlib import Path

import pytest

from cluster import HOLDFAST, Cluster, run, wait_for
from support.disks.encrypted import NOBODY, Rack, needs_fscrypt
from support.disks.loop_devices import Loops
from support.loopback import cli
from support.s3.access import gateway
from support.servers.links import certificate
from support.tiers import full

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


def link_as_owner(link, target):
    link.symlink_to(target)
    os.lchown(link, USER, USER)


def run_and_stay_root(work, data):
    os.chmod(work, CLOSED)
    run(HOLDFAST, "meta", "check", "--data", data)
    os.chmod(work, OPEN)


def run_as_owner(*args):
    with open(HOLDFAST, "rb") as binary:
        user = {"user": USER, "group": USER, "extra_groups": [], "pass_fds": [binary.fileno()]}
        return run(f"/proc/self/fd/{binary.fileno()}", *args, check=False, timeout=60, **user)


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
    run_and_stay_root(work, data)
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


@pytest.mark.parametrize("replaced", ["lock", "holdfast.json"])
def test_roots_cluster_is_not_given_to_a_user_who_has_replaced_a_file(work, data, replaced):
    run("chown", "-R", "0:0", *data.iterdir())
    os.chown(data / replaced, USER, USER)
    roots = [path for path in data.rglob("*") if path.name != replaced]

    for mode in (OPEN, CLOSED):
        os.chmod(work, mode)
        for command in (["meta", "check", "--data"], ["up"]):
            refused = run(HOLDFAST, *command, data, check=False, timeout=20)
            assert {path.lstat().st_uid for path in roots} == {0}
            assert refused.returncode == 1 and "may have replaced its files" in refused.stderr


@pytest.mark.full
@pytest.mark.parametrize("is_new", [False, True], ids=["taken", "new"])
def test_roots_earlier_work_for_a_user_does_not_count_for_roots_own_cluster(work, data, is_new):
    run_and_stay_root(work, data)
    run(*(["rm", "-r"] if is_new else ["chown", "-R", "0:0"]), *data.iterdir())
    with gateway(work) as cluster:
        cluster.stop()

    os.chown(data / "lock", USER, USER)
    assert "may have replaced its files" in run(HOLDFAST, "meta", "check", "--data", data, check=False).stderr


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


def test_the_files_of_a_killed_mount_return_and_root_still_follows_no_link(work, data):
    with gateway(work, mount=True) as cluster:
        cluster.kill()
    assert (data / "holdfast.json").stat().st_uid == 0

    for command in (["up"], ["meta", "check", "--data"]):
        refused = run_as_owner(*command, data)
        assert refused.returncode == 1 and "`sudo holdfast meta check" in refused.stderr and "backup" not in refused.stderr

    link_as_owner(data / "holdfast.json.tmp", f"{work}/roots")
    for command in (["up", "--mount", cluster.mnt], ["cluster", "rotate", "--data"]):
        assert "is a link" in run(HOLDFAST, *command, data, check=False, timeout=20).stderr
    (data / "holdfast.json.tmp").unlink()

    run(HOLDFAST, "meta", "check", "--data", data)
    assert {path.lstat().st_uid for path in data.rglob("*") if not path.is_socket()} == {USER}
    assert run_as_owner("meta", "check", "--data", data).returncode == 0


def test_a_restarted_process_follows_no_link_and_returns_the_files(work, data):
    log, roots = data / "access.log", Path(work, "roots")
    with gateway(work, "--supervise", "--access-log", log, mount=True) as cluster:
        log.unlink()
        link_as_owner(log, roots)
        assert "is a link" in run(HOLDFAST, "admin", "restart", data, check=False).stderr and not roots.exists()

        log.unlink()
        run(HOLDFAST, "admin", "restart", data)
        assert log.stat().st_uid == USER
        cluster.stop()
    assert owners(data) == {USER}


def test_roots_cluster_in_a_users_directory_follows_no_link_of_that_user(work, data):
    run("chown", "-R", "0:0", *data.iterdir())
    link_as_owner(data / "holdfast.json.tmp", f"{work}/roots")

    assert "is a link" in run(HOLDFAST, "up", data, check=False, timeout=20).stderr
    assert not Path(work, "roots").exists()


@pytest.mark.parametrize("mount", [False, full(True)])
def test_the_access_log_is_opened_as_the_owner(work, data, mount):
    logs = Path(work, "logs")
    logs.mkdir()
    os.chown(logs, USER, USER)
    log, roots = logs / "access.log", Path(work, "roots")

    link_as_owner(log, roots)
    command = Cluster(work, osds=1, mount=mount, options=["--access-log", log]).command()
    assert "access.log" in run(*command, check=False, timeout=20).stderr and not roots.exists()
    log.unlink()

    with gateway(work, "--access-log", log, mount=mount) as cluster:
        cluster.s3().list_buckets()
        wait_for("the line", lambda: "list_buckets" in log.read_text())
        assert log.stat().st_uid == USER

        link_as_owner(logs / "link", roots)
        (logs / "link").rename(log)
        cluster.s3().list_buckets()
        wait_for("the refusal", lambda: "cannot write the access log" in cluster.output)
    assert not roots.exists()


def test_files_that_the_owner_could_not_use_later_are_refused(work, data):
    chain, key = certificate(Path(work), "server", certificate(Path(work), "authority"))
    rules = Path(work, "oidc.toml")
    rules.touch(0o600)

    for flag, options in {"--tls-key": [key, "--tls-cert", chain], "--oidc-file": [rules], "--access-log": [f"{work}/log"]}.items():
        refused = run(HOLDFAST, "up", data, "--s3", "0", flag, *options, check=False, timeout=20)
        assert refused.returncode == 1 and flag in refused.stderr and f"user {USER}" in refused.stderr.splitlines()[-1]


@needs_fscrypt
def test_a_key_that_only_root_can_read_causes_no_warning_until_it_is_gone(work):
    def warnings():
        return [found["text"] for found in cluster.status()["conditions"] if found["code"] == "DiskKeyAtRisk" and str(key) in found["text"]]

    with Rack(work) as rack:
        disk, key = rack.disk(), rack.key
        rack.encrypted([disk]).start().stop()
        os.chown(key, 0, 0)

        with gateway(work, "--disk-key-file", key, dirs=[disk.dir], osds=None) as cluster:
            assert f"continuing as user {NOBODY}" in cluster.output
            assert warnings() == warnings() == []
            key.unlink()
            wait_for("the warning", warnings)


def test_a_dry_run_changes_no_owner_and_no_handover_enters_a_mount(work, data):
    other, below = Path(work, "other"), data / "below"
    other.mkdir()
    (other / "file").touch()
    below.mkdir()
    run_and_stay_root(work, data)
    run("chown", "-R", "0:0", data / "meta")

    run("mount", "--bind", other, below)
    try:
        assert "current metadata: up to" in run(HOLDFAST, "meta", "restore", f"{work}/backup", "--data", data, "--dry-run").stdout
        run(HOLDFAST, "cluster", "recover", "--data", data, "--dry-run", check=False)
        assert owners(data / "meta") == owners(other) == {0}

        run(HOLDFAST, "meta", "check", "--data", data)
        assert owners(data / "meta") == {USER} and owners(other) == {0}
    finally:
        run("umount", below)


@pytest.mark.full
def test_the_files_of_a_disk_that_root_has_added_return(work, data):
    added = Path(work, "added")
    added.mkdir()
    os.chown(added, USER, USER)
    with gateway(work, mount=True) as cluster:
        run(HOLDFAST, "disk", "add", added, "--data", data)
        cluster.stop()

    run(HOLDFAST, "meta", "check", "--data", added)
    assert owners(added) == {USER}


@pytest.mark.full
def test_the_files_of_metadata_on_its_own_mount_return(work, data):
    run("mount", "--bind", data / "meta", data / "meta")
    try:
        with gateway(work, mount=True) as cluster:
            cluster.stop()
        assert owners(data) == {USER}
    finally:
        run("umount", data / "meta")
