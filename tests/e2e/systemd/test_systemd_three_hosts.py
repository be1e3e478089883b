"""Three packaged hosts and their clients: the manual's recipes for a running cluster."""
import re

import pytest
from botocore.exceptions import ClientError, SSLError

from cluster import wait_for
from support.multihost import PATIENCE
from support.s3.access import Authority
from support.systemd import deployments, packages, site as sites
from support.systemd.deployments import MOUNT, NODE, contents, s3, store, verify, wait_until_healthy
from support.transcripts import blocks

pytestmark = sites.MARKS
site, journals = sites.site, sites.journals

BACK_UP, MAINTAIN, TLS, TRUST = "operate/back-up.md", "operate/maintain.md", "secure/tls-and-proxies.md", "secure/trust.md"
SHARED = "/srv/shared"


@pytest.fixture(scope="module")
def hosts(site):
    hosts = deployments.three_hosts(site)
    store(site["x"], SHARED, "first")
    return hosts


def test_the_nodes_run_in_their_sandbox(hosts):
    a, b, c, x = hosts
    status = wait_until_healthy(a, "abc")
    assert {machine("holdfast cluster id").strip() for machine in (a, b, c)} == {status["cluster"]}
    assert "failing" not in b("holdfast status --all")
    assert x(f"cat {SHARED}/hello.txt") == "hello\n"

    process = a(f"cat /proc/{a.unit(NODE, 'MainPID')}/status")
    assert f"Uid:\t{a('id -u holdfast').strip()}\t" in process and "Seccomp:\t2" in process and f"CapBnd:\t{0:016}" in process
    assert "init" not in a("cat /etc/holdfast/node.toml")
    wait_for("a backup of the metadata", lambda: any(host.on_system_disk("/var/backups/holdfast") for host in hosts), PATIENCE)


def test_a_node_gives_root_the_steps_to_mount_and_a_user_the_advice_of_sudo(hosts):
    b = hosts[1]
    b("mkdir /srv/local; useradd eve")
    steps = re.findall(r"^  (\S.*)", b.refuses("holdfast mount /mnt/disk1/holdfast /srv/local --bucket shared --background"), re.M)
    assert len(steps) == 2
    assert b("\n".join([*steps, "cat /srv/local/hello.txt; umount /srv/local"])).endswith("hello\n")

    advice = b.refuses("cd /; sudo -u eve holdfast up --config /etc/holdfast/node.toml --check")
    assert "sudo" in advice and "chown" not in advice


def test_a_backup_machine_pulls_the_bucket_on_a_schedule(site, hosts):
    v, x = site.add("v"), site["x"]
    v.install(packages.current())
    site.replay(BACK_UP, "Back up three hosts to another machine")
    v.follow(BACK_UP, "Back up three hosts to another machine")
    assert contents(v, "/backup/shared") == contents(x, SHARED)
    assert "Read-only" in v.refuses(f"touch {SHARED}/new")

    # The machine was off at the time of the timer, which catches up after the boot.
    store(x, SHARED, "second")
    v("touch --date '3 days ago' /var/lib/systemd/timers/stamp-backup-shared.timer")
    v.reboot().wait("test -e /backup/shared/files/second")
    assert contents(v, "/backup/shared") == contents(x, SHARED)


def test_users_write_to_a_bucket_and_their_ids_are_not_mapped(site, hosts):
    a, v, x = site.each("avx")
    x.follow("use/mount.md", "User ids on several machines")
    assert "Permission denied" in x.refuses(f"cd /; sudo -u ada touch {SHARED}/ada")

    x.follow("use/buckets.md", "Let users write")
    x(f"useradd --uid 2002 --groups team bob; useradd --uid 2003 eve; cd {SHARED}; sudo -u ada sh -c 'umask 022; echo ada > ada'")
    gateway = s3(a, "10.0.0.1", a("holdfast key create ada --bucket shared --uid 2001 --gid 3000 2> /dev/null"))
    gateway.put_object(Bucket="shared", Key="upload", Body=b"s3\n")
    x(f"cd {SHARED}; sudo -u bob sh -c 'echo bob >> ada && echo bob >> upload'")
    x.refuses(f"cd {SHARED}; sudo -u eve touch eve")
    assert x(f"cd {SHARED}; stat -c %U:%G ada upload") == "ada:team\n" * 2

    assert v(f"useradd --uid 2001 other; stat -c %U:%g {SHARED}/ada") == "other:3000\n"
    a("holdfast key delete ada --yes")


def test_a_renewed_certificate_reaches_the_sandbox_without_a_restart(site, hosts, tmp_path):
    a, c = site.each("ac")

    def issue(name):
        """Returns a request of a client that trusts only the new certificate."""
        (tmp_path / name).mkdir()
        authority = Authority(tmp_path / name)
        for path, file in zip(["fullchain.pem", "privkey.pem"], authority.issue("gateway"), strict=True):
            c.write(path, file.read_text())
        c("chmod 600 privkey.pem")

        def is_trusted():
            try:
                return s3(c, "10.0.0.3", a("cat app.credentials"), str(authority.certificate)).head_bucket(Bucket="shared")
            except SSLError:
                return False
        return is_trusted

    first = issue("first")
    c.follow(TLS, "Install or renew the certificate of a node")
    c.follow(TLS, "Turn on HTTPS for a node")
    assert first()

    pid, renewed = c.unit(NODE, "MainPID"), issue("renewed")
    assert not renewed()
    c.follow(TLS, "Install or renew the certificate of a node")
    wait_for("the renewed certificate", renewed, PATIENCE)
    assert not first() and c.unit(NODE, "MainPID") == pid


def test_a_disk_of_a_node_gets_a_new_mount_point(site, hosts):
    a, b, _, x = hosts
    wait_until_healthy(a, "abc")
    b(re.sub(r"(?m) holdfast$", f" {NODE}", blocks("operate/grow-and-shrink.md", "Change the mount point of a disk", "sh")))
    a.status_when("the new path", lambda status: status["osds"][3]["path"].endswith("/mnt/bay2/holdfast/osd.3"))
    wait_until_healthy(a, "abc")
    verify(x, SHARED)


def test_the_whole_cluster_is_shut_down_and_started_and_no_backup_shrinks(site, hosts):
    a, v, x = site.each("avx")
    v(f"systemctl start backup-shared; systemctl stop {MOUNT}")
    saved = contents(v, "/backup/shared")

    x(f"echo buffered > {SHARED}/last")
    site.replay(MAINTAIN, "Shut down the whole cluster")
    assert [machine.unit(NODE, "Result") for machine in site.each("abc")] == ["success"] * 3
    v.refuses("systemctl start backup-shared")
    assert v.unit("backup-shared", "Result") == "exit-code"
    assert contents(v, "/backup/shared") == saved
    v.power_off()

    site.replay(MAINTAIN, "Start the whole cluster")
    wait_until_healthy(a, "abc")
    assert "maintenance" not in a("holdfast status") and x(f"cat {SHARED}/last") == "buffered\n"
    verify(x, SHARED)


def test_the_keys_are_rotated(site, hosts):
    a, _, _, x = hosts
    old_key = a("cat app.credentials")
    x("cp /etc/holdfast/mounts/client.token old.token")

    site.replay(TRUST, "Create the key file")
    site.replay(TRUST, "Restart with the new keys")
    for node in site.each("abc"):
        node.follow(TRUST, "Restart with the new keys")
    for node in site.each("abc"):
        node.wait_until_active(NODE)
    site.replay(TRUST, "Create new tokens")
    site.replay(TRUST, "Replace the stored secrets", PATIENCE)
    for node in site.each("abc"):
        node.follow(TRUST, "Remove the key file")

    for node in site.each("abc"):
        node(f"systemctl restart --no-block {NODE}")
    assert wait_until_healthy(a, "abc")["key_generation"] == 2
    assert "predates" not in a("holdfast status")
    verify(x, SHARED)

    x.refuses("mkdir old; holdfast mount 10.0.0.1/shared old --token-file old.token --background")
    assert s3(a, "10.0.0.1", a("cat app.credentials")).get_object(Bucket="shared", Key="hello.txt")["Body"].read() == b"hello\n"
    with pytest.raises(ClientError, match="SignatureDoesNotMatch"):
        s3(a, "10.0.0.1", old_key).get_object(Bucket="shared", Key="hello.txt")
