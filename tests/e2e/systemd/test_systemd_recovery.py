"""Three packaged hosts lose a disk, a host and their metadata. Root follows the pages for recovery."""
import pytest

from cluster import REPO
from support.multihost import PATIENCE
from support.systemd import deployments, site as sites
from support.systemd.deployments import MOUNT, NODE, THREE_HOSTS, store, verify, wait_until_healthy

pytestmark = sites.MARKS
site, journals = sites.site, sites.journals

DISK, HOST, METADATA = "recover/a-disk.md", "recover/a-host.md", "recover/the-metadata.md"
SHARED = "/srv/shared"


@pytest.fixture(scope="module")
def hosts(site):
    hosts = deployments.three_hosts(site)
    store(site["x"], SHARED, "first")
    wait_until_healthy(site["a"], "abc")
    return hosts


def test_a_failed_disk_is_replaced(site, hosts):
    a, b, _, x = hosts
    b("umount --lazy /mnt/disk1")
    b.wait(f"journalctl --boot --unit {NODE} --priority warning | grep osd.2")

    b.add_disks("disk1")
    site.replay(DISK, "On one of several hosts", PATIENCE)
    wait_until_healthy(a, "abc")
    assert b("find /mnt/disk1/holdfast ! -user holdfast") == ""
    verify(x, SHARED)


def test_a_metadata_backup_is_restored_on_several_hosts(site, hosts):
    a, _, c, x = hosts
    a("holdfast meta backup holdfast.meta")
    x(f"rm {SHARED}/files/first; echo later > {SHARED}/later; systemctl stop {MOUNT}")

    site.replay(METADATA, "Restoring a backup on several hosts")
    a.status_when("every OSD", lambda status: [osd["state"] for osd in status["osds"]] == ["up"] * 6)
    assert "confirmed: " in c.follow(METADATA, "Checking and confirming")
    assert a("find /mnt/disk?/holdfast ! -user holdfast") == ""

    wait_until_healthy(a, "abc")
    x(f"systemctl start {MOUNT}; test ! -e {SHARED}/later")
    verify(x, SHARED)


def test_one_voter_recovers_the_metadata_that_the_others_have_lost(site, hosts):
    a, b, c, x = hosts
    x(f"systemctl stop {MOUNT}")
    for node in (c, b, a):
        node(f"systemctl stop {NODE}")
    for node in (b, c):
        node("rm -r /mnt/disk?/holdfast/meta")

    a.follow(METADATA, "A majority of the voters is lost")
    for node in (a, b, c):
        node(f"systemctl start {NODE}")
    wait_until_healthy(a, "abc")
    assert "confirmed: " in a.follow(METADATA, "Checking and confirming")

    x(f"systemctl start {MOUNT}")
    verify(x, SHARED)


def test_a_failed_host_returns(site, hosts):
    a, _, c, x = hosts
    c.kill()
    site.replay(HOST, "Check what is left", PATIENCE)
    store(x, SHARED, "without-c")

    c.boot()
    site.replay(HOST, "Bring the host back")
    wait_until_healthy(a, "abc")


def test_a_failed_host_is_replaced(site, hosts):
    a, _, c, x = hosts
    c.kill()
    site.replay(HOST, "Check what is left", PATIENCE)

    deployments.new_node(site, "d")
    site.replay(HOST, "Replace the host")
    site.replay(HOST, "Remove the old node")
    wait_until_healthy(a, "abd")

    # The remaining shards are those on the new disk, its neighbour and the new host.
    a.kill()
    store(x, SHARED, "without-a")
    verify(x, SHARED)


@pytest.mark.parametrize("page", [THREE_HOSTS, HOST])
def test_the_pages_edit_no_configuration_and_name_no_data_directory(page):
    text = (REPO / "docs" / page).read_text()
    assert " sed " not in text and "--data" not in text and "--meta-backup-dir" in text
