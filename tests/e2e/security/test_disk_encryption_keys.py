"""The ways in which an operator loses a disk key or its protection, and what Holdfast does about each. A remount locks a disk."""
import os
import secrets
import shutil
from pathlib import Path

import pytest

from cluster import HOLDFAST, run, wait_for
from support.disks.encrypted import ATTRIBUTE, NOBODY, Rack, needs_fscrypt
from support.loopback import Site, address, cli, status_when, voters
from support.s3.access import command

pytestmark = [pytest.mark.root, needs_fscrypt]
full = pytest.mark.full
OFTEN = ["--meta-backup-every", "1s"]


@pytest.fixture
def rack(work):
    with Rack(work) as rack:
        yield rack


def backup_disk(rack, features="encrypt"):
    disk = rack.disk(features)
    disk.dir.mkdir()
    os.chown(disk.dir, NOBODY, NOBODY)
    return disk


def backups(directory):
    return sorted(directory.glob("*.meta"))


def next_backup(directory):
    known = set(backups(directory))
    return wait_for("a backup", lambda: set(backups(directory)) - known).pop()


def connect(link, disk):
    """Lets the path `link` lead to another disk. Unlike a remount, this cannot collide with a backup that is being written."""
    staged = link.with_name("staged")
    staged.symlink_to(disk.dir)
    staged.replace(link)


def warnings(node, code):
    return [condition["text"] for condition in node.status()["conditions"] if condition["code"] == code]


def wait_for_warning(node, code):
    [text] = wait_for(code, lambda: warnings(node, code))
    return text


def test_the_startup_and_status_name_the_encrypted_backups_and_warn_of_other_files_there(rack):
    data, backup = rack.disk(), backup_disk(rack)
    node = rack.encrypted([data], "--meta-backup-dir", backup.dir).start()
    assert f"it encrypts {backup.dir}, so keep the key's backup and all other files elsewhere" in node.output
    assert f"{backup.dir} is verified (fscrypt); its backups need the disk key" in command(node, "status").stdout
    wait_for("a backup", lambda: backups(backup.dir))
    assert warnings(node, "DiskKeyAtRisk") == []

    copy = shutil.copy(rack.key, backup.dir)
    assert f"nobody can read {copy} without that key" in wait_for_warning(node, "DiskKeyAtRisk")
    assert f"nobody can read {copy} without that key" in node.restart().output
    os.unlink(copy)
    assert warnings(node, "DiskKeyAtRisk") == []


@full
def test_backups_below_an_encrypted_directory_start_after_a_reboot_and_warn_of_the_files_beside_them(rack):
    data, backup = rack.disk(), backup_disk(rack)
    rack.encrypted([data], "--meta-backup-dir", backup.dir).start().stop()
    below = backup.dir / "meta"
    below.mkdir()
    os.chown(below, NOBODY, NOBODY)
    copy = shutil.copy(rack.key, backup.dir)

    rack.lock()
    node = rack.encrypted([data], "--meta-backup-dir", below).start()
    assert f"encrypts all of {backup.dir}, so nobody can read {copy} without" in wait_for_warning(node, "DiskKeyAtRisk")
    wait_for("a backup", lambda: backups(below))


@full
@pytest.mark.parametrize("plain", ["a", "c"])
def test_every_node_warns_of_a_node_without_a_key_and_of_an_overwritten_key(rack, plain):
    """The founder `a` leads, so the leader is once the node without a key."""
    with Site(rack.work) as site:
        nodes, keys = {}, {host: rack.new_key(f"{host}.key") for host in "abc" if host != plain}
        for host in "abc":
            flags = ["--init"] if host == "a" else ["--join", address("a"), "--token-file", site.token(nodes["a"])]
            flags += ["--disk-key-file", keys[host]] if host in keys else []
            directory = rack.disk().dir
            nodes[host] = site.process(host, "up", directory, "--host", host, "--listen", address(host), *flags)
            nodes[host].data = str(directory)
            nodes[host].start()
        status_when(nodes["a"], lambda status: len(voters(status)) == 3)

        keys["b"].write_text(secrets.token_hex(32))
        for node in nodes.values():
            text = wait_for_warning(node, "NotEncrypted")
            assert text.startswith(f"{plain}: {nodes[plain].data} is not encrypted") and "--disk-key-file" in text
            assert wait_for_warning(node, "DiskKeyAtRisk").startswith(f"b: {keys['b']} no longer holds")
            status_when(node, lambda status: {disk["host"] for disk in status.get("encryption", [])} == set(keys))


def test_status_warns_while_the_key_file_is_overwritten_emptied_or_deleted(rack):
    node = rack.encrypted([rack.disk()]).start()
    key = rack.key.read_text()
    changes = [(lambda: rack.key.write_text(secrets.token_hex(32)), "no longer holds the key"),
               (lambda: rack.key.write_text(""), "64 hex digits"), (rack.key.unlink, "No such file")]
    for change, cause in changes:
        change()
        text = wait_for_warning(node, "DiskKeyAtRisk")
        assert cause in text and "put the key back" in text and "holdfast disk encrypt" in text and key.strip() not in node.output

        rack.new_key(rack.key.name).write_text(f" {key.upper()}\r\n")
        wait_for("the end of the warning", lambda: not warnings(node, "DiskKeyAtRisk"))


@full
def test_a_key_from_a_pipe_is_read_only_once(rack):
    pipe = rack.work / "pipe"
    os.mkfifo(pipe)
    os.chown(pipe, NOBODY, NOBODY)
    node = rack.node([rack.disk().dir], "--disk-key-file", pipe)
    started = node.command()
    node.command = lambda: ["bash", "-c", f'cat {rack.key} > {pipe} & exec "$@"', "bash", *started]
    assert node.start().status()["warnings"] == []


@full
def test_a_replaced_backup_disk_is_encrypted_before_its_first_backup_or_reported(rack):
    data, first, second, unable = rack.disk(), backup_disk(rack), backup_disk(rack), backup_disk(rack, "^encrypt")
    link = rack.work / "backups"
    connect(link, first)
    node = rack.encrypted([data], "--meta-backup-dir", link, *OFTEN).start()
    node.s3().put_object(Bucket="home", Key="planted-name", Body=b"")
    next_backup(first.dir)

    connect(link, second)
    assert b"planted-name" in next_backup(second.dir).read_bytes()
    first.lock()
    connect(link, first)
    wait_for("the returned disk", lambda: backups(first.dir))
    next_backup(first.dir)
    assert second.reveals({"planted-name"}) == set() and node.status()["warnings"] == []

    connect(link, unable)
    assert "tune2fs" in wait_for_warning(node, "NotEncrypted")
    assert str(link) not in {disk["path"] for disk in node.status()["encryption"]}
    connect(link, second)
    wait_for("the end of the warning", lambda: not node.status()["warnings"])


@full
@pytest.mark.parametrize("returns", ["while running", "before the startup", "for a restore"])
def test_a_backup_disk_that_has_missed_a_key_change_opens_with_the_new_key(rack, returns):
    data, away, present = rack.disk(), backup_disk(rack), backup_disk(rack)
    link, new = rack.work / "backups", rack.new_key("new.key")
    flags = ["--meta-backup-dir", link, *OFTEN]
    connect(link, away)
    node = rack.encrypted([data], *flags).start()
    name = next_backup(away.dir)
    node.stop()

    connect(link, present)
    rack.node([data.dir], "--disk-key-file", new, "--disk-old-key-file", rack.key, *flags).start().stop()
    rack.key.unlink()
    rack.lock()
    node = rack.node([data.dir], "--disk-key-file", new, *flags)
    if returns == "for a restore":
        assert "restored" in node.offline("meta", "restore", name, "--data", data.dir, "--disk-key-file", new, "--yes").stdout
        return

    if returns == "while running":
        node.start()
    connect(link, away)
    if returns == "before the startup":
        node.start()
    wait_for("the returned disk", name.exists)
    next_backup(away.dir)
    assert node.status()["warnings"] == []
    node.stop()
    away.lock()
    assert "is unlocked" in node.offline("disk", "unlock", away.dir, "--disk-key-file", new).stdout


@full
def test_a_backup_disk_under_an_unknown_key_gets_no_backup_and_stops_only_a_new_cluster(rack):
    data, own, foreign = rack.disk(), backup_disk(rack), rack.disk()
    link = rack.work / "backups"
    node = rack.encrypted([data], "--meta-backup-dir", link, *OFTEN)
    node.offline("disk", "encrypt", foreign.dir, "--disk-key-file", rack.new_key("other.key"))
    connect(link, foreign)
    assert "another key" in node.refusal() and not data.dir.exists()

    connect(link, own)
    node.start()
    next_backup(own.dir)
    connect(link, foreign)
    for _ in range(2):
        assert "give --meta-backup-dir an empty directory" in wait_for_warning(node, "DiskKeyAtRisk")
        wait_for("a refused backup", lambda: "the scheduled metadata backup failed" in node.output)
        node.restart()
    assert os.listdir(foreign.dir) == [] and ATTRIBUTE in os.listxattr(foreign.dir)


@full
def test_a_cache_under_a_former_key_names_the_directory_to_delete(rack):
    disk = rack.disk()
    with Site(rack.work) as site:
        token = site.token(site.node("a", "--init").start(), "--client")
        flags = ["--cache-dir", disk.dir, "--cache-size", "16M"]
        site.mount("m", "a", "home", token, *flags, "--disk-key-file", rack.key).start().stop()
        changed = site.mount("m", "a", "home", token, *flags, "--disk-key-file", rack.new_key("new.key"))
        disk.lock()
        for mount in changed, site.mount("m", "a", "home", token, *flags):
            assert f"delete {disk.dir}/holdfast-cache, which holds only cached data" in mount.refusal()
        shutil.rmtree(disk.dir / "holdfast-cache")
        changed.start().stop()


@full
@pytest.mark.parametrize("osd", [0, 1])
def test_a_removed_plain_disk_is_reported_only_while_it_holds_the_metadata(rack, osd):
    old, new = [rack.disk(), rack.disk()], rack.disk()
    node = rack.node([disk.dir for disk in old], "--code", "1+1").start()
    node.options += ["--disk-key-file", rack.key]
    command(node.restart(), "disk", "add", new.dir)
    cli(node, "disk", "drain", osd)
    wait_for("the drain", lambda: cli(node, "disk", "remove", osd, "--yes", check=False).returncode == 0, 120)

    def about_it(lines):
        return [line for line in lines if f"{old[osd].dir} is not encrypted" in line]

    found = about_it(warnings(node, "NotEncrypted"))
    assert ["restart without this disk" in text for text in found] == ([True] if osd == 0 else [])
    node.stop()
    if osd == 0:
        old[0].unmount()
    node.dirs, node.data = [str(old[1 - osd].dir), str(new.dir)], str(new.dir)
    assert about_it(node.start().lines) == [] and about_it(warnings(node, "NotEncrypted")) == []
    assert [text.split()[0] for text in warnings(node, "NotEncrypted")] == [str(old[1 - osd].dir)]


def test_a_backup_is_restored_from_a_pipe_without_a_plain_copy(rack):
    disk = rack.disk()
    node = rack.encrypted([disk]).start()
    node.s3().put_object(Bucket="home", Key="planted-name", Body=b"kept")
    file = rack.work / "backup.gz"

    def shell(script):
        restore = f"{HOLDFAST} meta restore --data {disk.dir} --disk-key-file {rack.key}"
        return run(*node.command()[:4], "bash", "-c", script.replace("RESTORE", restore), check=False)

    run("bash", "-o", "pipefail", "-c", f"{HOLDFAST} meta backup - --data {disk.dir} | gzip > {file}")
    file.chmod(0o644)
    node.s3().put_object(Bucket="home", Key="later", Body=b"lost")
    assert "home:/later" in shell(f"zcat {file} | RESTORE --dry-run -").stdout
    assert "planted-name" in shell(f"{HOLDFAST} dump <(zcat {file})").stdout
    node.stop()

    names = set(os.listdir(disk.dir))
    for script, text in [(f"zcat {file} | RESTORE -", "--yes"), (f"zcat {file} | head -c -9 | RESTORE --yes -", "its end is missing"),
                         ("RESTORE --yes /dev/zero", "not an image")]:
        refused = shell(script)
        assert refused.returncode == 1 and text in refused.stderr, refused
    assert set(os.listdir(disk.dir)) == names and not list(Path(disk.dir, "meta").glob("*.before.*"))

    for script in f"zcat {file} | RESTORE --yes -", f"RESTORE --yes <(zcat {file})":
        assert disk.reveals({"planted-name"}) == set()
        restored = shell(script)
        assert restored.returncode == 0, restored
    assert [entry["Key"] for entry in node.start().s3().list_objects_v2(Bucket="home")["Contents"]] == ["planted-name"]
