"""Follows the pages on encryption, backup and recovery with an encrypted cluster. A remount locks a disk, as a new host would find it."""
import os
import re
import shutil
from pathlib import Path

import pytest

from cluster import REPO, run, wait_for
from support.disks.encrypted import ATTRIBUTE, Disk, Rack, needs_fscrypt
from support.manual import CONTENT, Reader
from support.s3.access import client, create_key
from support.transcripts import blocks

pytestmark = [pytest.mark.root, pytest.mark.full, needs_fscrypt]
ENCRYPT, BACK_UP, REBUILD = "secure/encrypt-disks.md", "operate/back-up.md", "recover/the-whole-cluster.md"


class Host(Reader):
    """Six data disks and a backup disk, all of which can encrypt."""

    def __init__(self, rack):
        super().__init__(str(rack.work), "mnt/disk1/holdfast", "srv/files", HOLDFAST_TEST_FOLDERS_ARE_DEVICES="1")
        self.rack, self.key = rack, self.settings.with_name("disk.key")
        rack.key.unlink()
        (rack.work / "mnt").mkdir()
        for name in [*(f"mnt/disk{number}" for number in range(1, 7)), "backup"]:
            rack.disks.append(Disk(rack.work, name, "encrypt", "defaults", None))
        self.disks = rack.disks[:6]
        rack.nodes.append(self)

    def lose(self):
        """Only the disks survive."""
        self.kill()
        shutil.rmtree(self.settings.parent)
        self.rack.lock()

    def key_warnings(self):
        return [found["text"] for found in self.status()["conditions"] if found["code"] in ("DiskKeyAtRisk", "NotEncrypted")]


@pytest.fixture
def host(work):
    with Rack(work) as rack:
        host = Host(rack)
        host.follow(ENCRYPT, "Turn it on")
        host.kept_file().write_bytes(CONTENT)
        host.sync()
        yield host


def back_up(host):
    """Starts with the hourly backups, because their directory is encrypted only while it is empty."""
    host.follow(BACK_UP, "Back up the metadata every hour")
    hourly = Path(host.work, "backup/meta")
    wait_for("the hourly backup", lambda: list(hourly.glob("*.meta")))
    assert ATTRIBUTE in os.listxattr(hourly)

    host.follow(BACK_UP, "Record the source")
    with host.selecting_as_on(BACK_UP):
        for heading in ["Back up files", "Back up the settings", "Back up the metadata", "Back up the keys", "Back up the disk key"]:
            host.enter(blocks(BACK_UP, heading, "sh"))
    assert host.key_warnings() == []


@pytest.mark.parametrize("lost", ["the host", "the metadata", "the disks"])
def test_an_encrypted_cluster_is_restored_on_a_new_host(host, lost):
    key = create_key(host, "app")
    back_up(host)
    host.lose()

    if lost == "the disks":
        for disk in host.disks:
            shutil.rmtree(disk.dir)
        host.follow(ENCRYPT, "Turn it on")
        assert os.listdir(host.mnt) == []
        for heading in ["Restore the settings", "Restore files"]:
            host.follow(REBUILD, heading)
    elif lost == "the metadata":
        host.enter("holdfast disk unlock /mnt/disk1/holdfast --disk-key-file /backup/disk.key")
        for disk in host.disks:
            shutil.rmtree(disk.dir / "meta")
        host.rack.lock()
        assert "restored" in host.follow(ENCRYPT, "Restore an encrypted metadata backup")
        host.follow("recover/the-metadata.md", "Checking and confirming")
    else:
        host.follow(ENCRYPT, "Move the disks to a new host")

    assert host.kept_file().read_bytes() == CONTENT
    assert client(host, key).get_object(Bucket="home", Key="kept")["Body"].read() == CONTENT
    assert host.key_warnings() == []
    host.stop()
    assert [disk.reveals({key[0]}) for disk in host.disks] == [set()] * 6


def test_the_backup_after_a_key_change_opens_disks_that_have_lost_their_attributes(host):
    back_up(host)
    former = host.key.read_text()
    host.stop()
    assert "save the attribute user.holdfast.key again" in host.follow(ENCRYPT, "Change the key")
    host.follow(BACK_UP, "Back up the disk key")
    assert {path.read_text() for path in Path(host.work, "backup").glob("disk.key*")} == {former, host.key.read_text()}

    host.lose()
    for disk in host.disks:
        os.removexattr(disk.dir, ATTRIBUTE)
    host.follow(ENCRYPT, "Restore a lost attribute")
    host.follow(ENCRYPT, "Move the disks to a new host")
    assert host.kept_file().read_bytes() == CONTENT


def test_no_recipe_overwrites_a_key_and_an_overwritten_one_has_a_way_out(host):
    pages = [path.read_text() for path in (REPO / "docs").rglob("*.md")]
    recipes = {line for page in pages for line in re.findall(r"^.*openssl rand -hex 32 *> *\S+\.key.*$", page, re.M)}
    key = host.key.read_text()
    for recipe in recipes:
        assert run("bash", "-c", re.sub(r"\S+\.key", "disk.key", recipe), cwd=host.key.parent, check=False).returncode == 1, recipe
    assert recipes and host.key.read_text() == key

    host.enter("openssl rand -hex 32 > /etc/holdfast/disk.key")
    assert "do not reboot" in wait_for("the warning", host.key_warnings)[0]
    host.stop()
    host.follow(ENCRYPT, "The key file was overwritten")
    host.rack.lock()
    assert host.start().kept_file().read_bytes() == CONTENT and host.key_warnings() == []
