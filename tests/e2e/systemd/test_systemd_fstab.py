"""The fstab lines of the manual, on machines that boot before their cluster."""
from support.systemd import deployments, packages, site as sites
from support.systemd.deployments import NODE, SIX_DISKS
from support.transcripts import blocks

pytestmark = sites.MARKS
site, journals = sites.site, sites.journals

LOCAL, REMOTE = blocks("use/mount.md", "mount(8) and fstab", "fstab").splitlines()


def add_line(machine, line):
    machine(f"echo '{line}' >> /etc/fstab")


def wait_for_a_failed_attempt(machine, unit):
    machine.wait(f"journalctl --boot --unit {unit} | grep 'trying again in'")
    assert machine.unit(unit, "TimeoutUSec") == "infinity"


def test_a_client_boots_while_its_node_is_down(site):
    n, x = site.add("b"), site.add("x")
    for machine in (n, x):
        machine.install(packages.current())
    n(f"holdfast init /var/lib/holdfast/data --listen 10.0.0.2; systemctl enable --now {NODE}")
    n("holdfast bucket create shared")
    x("mkdir -p /etc/holdfast")
    x.write("/etc/holdfast/client.token", n("holdfast token create x --client 2> /dev/null"))
    add_line(x, REMOTE)

    n.power_off()
    x.reboot()
    wait_for_a_failed_attempt(x, "srv-shared.mount")
    assert "not permitted" in x.refuses("touch /srv/shared/stray")

    n.boot()
    x.wait("echo stored > /srv/shared/file")
    assert x.on_system_disk("/srv/shared") == []


def test_a_second_bucket_waits_for_late_disks_and_follows_its_service(site):
    a = deployments.one_host(site)
    a("holdfast bucket create scratch")
    add_line(a, LOCAL)
    a("systemctl daemon-reload; systemctl start srv-scratch.mount")

    a.reboot(missing=SIX_DISKS).wait_for_a_retry("holdfast")
    assert "not permitted" in a.refuses("touch /srv/scratch/stray")

    a.plug(*SIX_DISKS)
    a.wait("echo stored > /srv/scratch/file")
    a("systemctl restart holdfast")
    a.wait("grep stored /srv/scratch/file")
    assert a.on_system_disk("/srv/scratch") == []
