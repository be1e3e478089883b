"""Root follows the page on encrypted disks on a packaged host. A reboot locks the disks."""
import pytest

from support.disks.encrypted import ATTRIBUTE, needs_fscrypt
from support.systemd import packages, site as sites
from support.systemd.deployments import SIX_DISKS, store, verify, wait_until_healthy
from support.systemd.machine import Machine
from support.systemd.site import Site

pytestmark = [*sites.MARKS, needs_fscrypt]
site, journals = sites.site, sites.journals

ENCRYPT, BACK_UP, METADATA = "secure/encrypt-disks.md", "operate/back-up.md", "recover/the-metadata.md"
FILES = "/srv/files"


@pytest.fixture(scope="module")
def a(site: Site) -> Machine:
    a = site.add("a")
    a.add_disks(*SIX_DISKS, kind="encrypting", before="holdfast")
    a.add_disks("backup", kind="encrypting", parent="/", before="holdfast")
    a.install(packages.current())

    a.follow(ENCRYPT, "Turn it on")
    store(a, FILES, "first")
    return a


def assert_is_encrypted(a: Machine) -> None:
    status = wait_until_healthy(a)
    assert a("holdfast status").count("verified (fscrypt") >= 6
    assert [found for found in status["conditions"] if found["code"] in ("DiskKeyAtRisk", "NotEncrypted")] == []
    verify(a, FILES)


def lose_the_system_disk(a: Machine) -> None:
    """Only the package, the disks and root's copies of the files are left."""
    a("systemctl disable --now holdfast; rm -r /etc/holdfast /etc/default/holdfast /var/lib/holdfast-service")
    a.reboot()
    a.refuses("cat /mnt/disk1/holdfast/holdfast.json")


def test_the_service_unlocks_its_disks_and_a_stopped_one_is_unlocked_by_hand(a: Machine) -> None:
    assert_is_encrypted(a.reboot())

    a("systemctl disable holdfast")
    a.reboot().refuses("cat /mnt/disk2/holdfast/holdfast.json")
    a.follow(ENCRYPT, "Work on a stopped node")
    a("holdfast meta check; systemctl enable --now holdfast")


def test_a_changed_key_and_its_backup_open_the_disks_on_a_new_host(a: Machine) -> None:
    former = a("cat /etc/holdfast/disk.key")
    a.follow(ENCRYPT, "Change the key")
    assert a("cat /etc/holdfast/disk.key") != former and "opens every directory" in a.journal("holdfast")
    a.follow(BACK_UP, "Back up the disk key")

    lose_the_system_disk(a)
    a(f"setfattr -x {ATTRIBUTE} /mnt/disk?/holdfast")
    a.follow(ENCRYPT, "Restore a lost attribute", "Move the disks to a new host")
    assert_is_encrypted(a)


def test_an_hourly_backup_is_restored_on_a_new_host(a: Machine) -> None:
    a.follow(BACK_UP, "Back up the metadata every hour")
    a.wait("ls /backup/meta/*.meta")
    a("systemctl stop holdfast; rm -r /mnt/disk?/holdfast/meta")

    lose_the_system_disk(a)
    assert "restored" in a.follow(ENCRYPT, "Restore an encrypted metadata backup")
    a.follow(METADATA, "Checking and confirming")
    assert_is_encrypted(a)


def test_an_overwritten_key_has_a_way_out(a: Machine) -> None:
    a("openssl rand -hex 32 > /etc/holdfast/disk.key")
    a.status_when("the warning", lambda status: "DiskKeyAtRisk" in str(status["conditions"]))

    a("systemctl stop holdfast")
    a.follow(ENCRYPT, "The key file was overwritten")
    assert_is_encrypted(a.reboot())
    a.power_off()


def test_a_plain_metadata_directory_is_converted(site: Site) -> None:
    b = site.add("b")
    b.add_disks("ssd", "disk1", kind="encrypting", before="holdfast")
    b.install(packages.current())
    b(f"holdfast init /mnt/disk1/holdfast --meta /mnt/ssd/holdfast --mount {FILES}; systemctl enable --now holdfast")
    store(b, FILES, "first")

    b("""(umask 077; openssl rand -hex 32 > /etc/holdfast/disk.key)
         echo 'disk-key-file = "disk.key"' >> /etc/holdfast/node.toml; systemctl stop holdfast""")
    b.follow(ENCRYPT, "Convert an existing node")
    b("systemctl start holdfast; holdfast status | grep '/mnt/ssd/holdfast.*fscrypt'")
    verify(b, FILES)
