"""Installations of the previous release are upgraded by following the manual. They keep their units, settings and guard."""
import pytest

from support.releases.fixtures import NEWEST_LEVEL
from support.systemd import deployments, packages, site as sites
from support.systemd.deployments import MOUNT, NODE, TWO_DISKS, store, verify, wait_until_healthy
from support.systemd.packages import released

pytestmark = sites.MARKS
site, journals = sites.site, sites.journals

UPGRADE = "operate/upgrade.md"
FILES, SHARED, THREE_DISKS = "/srv/files", "/srv/shared", ["disk1", "disk2", "disk3"]
# The files that the operator or `holdfast init` has written, and the links of the enabled units.
SETTINGS = "find /etc -path '*holdfast*' \\( -type f -exec sha256sum {} + -o -type l -printf '%p %l\\n' \\) | sort"
# As the release's manual says, with its example for three disks.
STANDALONE = """
    cp /usr/share/holdfast/holdfast.env /etc/default/holdfast
    sed -i 's/^HOLDFAST_ARGS/#&/; s|^#\\(HOLDFAST_ARGS="/mnt/disk1\\)|\\1|' /etc/default/holdfast
    mkdir -p /srv/files
    systemctl enable --now holdfast"""


@pytest.fixture
def release():
    return released()


def standalone(site, name, release):
    machine = site.add(name)
    machine.add_disks(*THREE_DISKS, before="holdfast")
    machine.install(release)
    machine(STANDALONE)
    store(machine, FILES, "released")
    return machine


def assert_is_guarded(machine, unit, disks):
    machine.reboot(missing=disks).wait_for_a_retry(unit)
    assert "this service belongs to the cluster" in machine.journal(unit)
    machine.plug(*disks)
    machine.wait_until_active(unit)
    assert machine.on_system_disk("/mnt") == []


def test_one_host_is_upgraded_under_an_open_file(site, release):
    d = standalone(site, "d", release)
    settings = d(SETTINGS)
    d(f"systemd-run --unit writer sh -c 'exec > {FILES}/open; echo before; until [ -e /run/go ]; do sleep 1; done; echo after'")
    d.wait(f"grep before {FILES}/open")

    d.offer(packages.current())
    d.follow(UPGRADE, "Upgrade one host")
    d("touch /run/go")
    d.wait(f"grep after {FILES}/open")
    status = wait_until_healthy(d)
    assert status["newest_format_level"] == NEWEST_LEVEL > status["format_level"] and d(SETTINGS) == settings

    assert_is_guarded(d, "holdfast", THREE_DISKS)

    d.offer(release)
    d("apt install -y --allow-downgrades ./holdfast_*.deb; systemctl reload-or-restart holdfast")
    verify(d, FILES)
    d.offer(packages.current())
    d.follow(UPGRADE, "Upgrade one host")

    d.follow(UPGRADE, "Raise the format level")
    assert wait_until_healthy(d)["cluster"] == status["cluster"] and d.status()["format_level"] == NEWEST_LEVEL
    verify(d, FILES)
    d.power_off()


def test_a_stopped_service_with_a_copied_unit_stays_guarded(site, release):
    v = standalone(site, "v", release)
    v("cp /usr/lib/systemd/system/holdfast.service /etc/systemd/system; systemctl reenable holdfast; systemctl stop holdfast")
    settings = v(SETTINGS)

    v.install(packages.current())
    assert v(SETTINGS) == settings and v.unit("holdfast", "ActiveState") == "inactive"
    assert_is_guarded(v, "holdfast", THREE_DISKS)
    verify(v, FILES)
    v.power_off()


def test_three_hosts_and_a_client_are_upgraded_one_at_a_time(site, release):
    a, b, c, x = machines = deployments.three_hosts(site, release)
    store(x, SHARED, "released")
    before = wait_until_healthy(a, "abc")
    settings, supervisor = [machine(SETTINGS) for machine in machines], x.unit(MOUNT, "MainPID")

    for node in (b, a, c):
        node.offer(packages.current())
        node.follow(UPGRADE, "Upgrade the nodes")
        store(x, SHARED, f"after-{node.name}")
    x.offer(packages.current())
    x.follow(UPGRADE, "Upgrade the clients")
    assert [machine(SETTINGS) for machine in machines] == settings and x.unit(MOUNT, "MainPID") == supervisor

    wait_until_healthy(a, "abc")
    c.follow(UPGRADE, "Raise the format level")
    verify(x, SHARED)

    assert_is_guarded(a, NODE, TWO_DISKS)
    after = wait_until_healthy(a, "abc")
    assert (after["cluster"], after["format_level"]) == (before["cluster"], NEWEST_LEVEL)

    x(f"systemctl restart {MOUNT}; systemctl stop {MOUNT}")
    assert "not permitted" in x.refuses(f"touch {SHARED}/stray")
