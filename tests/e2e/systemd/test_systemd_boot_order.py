"""Three hosts and a client boot in several orders, with missing and late disks. Once they are set up, no command names Holdfast's units."""
import pytest

from support.systemd import deployments, site as sites
from support.systemd.deployments import MOUNT, NODE, TWO_DISKS, store, verify, wait_until_healthy

pytestmark = sites.MARKS
site, journals = sites.site, sites.journals

SHARED = "/srv/shared"
# An application that records each boot in the bucket, and one last line while it stops.
APPLICATION = """\
[Unit]
After=holdfast.target
StartLimitIntervalSec=0
[Service]
Type=oneshot
RemainAfterExit=yes
Restart=on-failure
RestartSec=2
ExecStart=sh -c 'echo started >> /srv/shared/application.log'
ExecStop=sh -c 'echo stopped >> /srv/shared/application.log'
[Install]
WantedBy=multi-user.target
"""


@pytest.fixture(scope="module")
def cluster_id(site):
    a, _, _, x = deployments.three_hosts(site)
    x.write("/etc/systemd/system/application.service", APPLICATION)
    x("systemctl enable --now application")
    store(x, SHARED, "first")
    return wait_until_healthy(a, "abc")["cluster"]


def power_off(site, names):
    for machine in site.each(names):
        machine.power_off()


def assert_has_returned(site, cluster_id, name):
    for node in site.each("abc"):
        assert wait_until_healthy(node, "abc")["cluster"] == cluster_id
        assert len(node.status()["nodes"]) == 3 and node.on_system_disk("/mnt") == []

    x = site["x"]
    x.wait_until_active("application")
    store(x, SHARED, name)
    verify(x, SHARED)
    assert x.on_system_disk(SHARED) == []


def test_the_client_boots_first_and_the_founder_last(site, cluster_id):
    a, b, c, x = site.each("abcx")
    power_off(site, "xabc")

    x.boot()
    x.wait(f"systemctl status {MOUNT} | grep 'Status: .*waiting'")
    assert "not permitted" in x.refuses(f"touch {SHARED}/stray")
    assert x.unit("application", "ActiveState") != "active"

    c.boot().wait(f"systemctl status {NODE} | grep 'Status: .*waiting for'")
    b.boot()
    x.wait_until_active("application")
    a.boot()

    assert_has_returned(site, cluster_id, "client-first")
    assert x(f"cat {SHARED}/application.log").split() == ["started", "stopped", "started"]


def test_the_founder_boots_first_without_its_disks(site, cluster_id):
    a, b, c, x = site.each("abcx")
    power_off(site, "xcba")

    a.boot(missing=TWO_DISKS).wait_for_a_retry(NODE)
    refusal = a.journal(NODE, "--priority warning")
    assert "/mnt/disk1" in refusal and "/mnt/disk2" in refusal and "holdfast join" in refusal
    for machine in (b, x, c):
        machine.boot()
    x.wait_until_active("application")
    store(x, SHARED, "without-a")

    a.plug(*TWO_DISKS)
    assert_has_returned(site, cluster_id, "founder-late")


def test_all_machines_die_and_boot_without_any_disk(site, cluster_id):
    for machine in site.each("abcx"):
        machine.kill()
    for machine in site.each("bxac"):
        machine.boot(missing=TWO_DISKS)
    for node in site.each("abc"):
        node.wait_for_a_retry(NODE)

    for node in site.each("cab"):
        node.plug(*TWO_DISKS)
    assert_has_returned(site, cluster_id, "all-late")


def test_each_host_lacks_another_disk(site, cluster_id):
    """The first disk of a node has its copy of the metadata."""
    a, b, c, x = site.each("abcx")
    power_off(site, "xbac")

    c.boot(slow=["disk1"])
    b.boot(missing=["disk2"])
    x.boot()
    a.boot(missing=["disk1"])
    assert c.unit(NODE, "MainPID") == "0"

    c.plug("disk1")
    x.wait_until_active("application")
    verify(x, SHARED)

    a.plug("disk1")
    b.plug("disk2")
    assert_has_returned(site, cluster_id, "some-late")


def test_the_nodes_reboot_under_a_running_client(site, cluster_id):
    x = site["x"]
    pid = x.unit(MOUNT, "MainPID")
    power_off(site, "abc")
    for node in site.each("bca"):
        node.boot()

    assert_has_returned(site, cluster_id, "client-stays")
    assert x.unit(MOUNT, "MainPID") == pid


def test_a_mount_over_files_warns(site, cluster_id):
    x = site["x"]
    x(f"systemctl stop {MOUNT}; chattr -i {SHARED}; touch {SHARED}/hidden; systemctl start {MOUNT}")
    x.wait(f"journalctl --boot --unit {MOUNT} --priority warning | grep 'is not empty'")
