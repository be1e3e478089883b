"""The connection to etcd: renewed credentials, dead connections and long leases."""
import secrets
import shutil

import pytest

from cluster import wait_for
from support.servers import etcd_servers
from support.servers.etcd_servers import PREFIX, check_files, save_files
from support.servers.links import Link, certificate
from support.stores import start_copy

pytestmark = [pytest.mark.root, pytest.mark.full]

site = etcd_servers.site


def copy_during_outage(c):
    """Starts a copy that waits in fsync for etcd."""
    copy = start_copy(c.path("before-200000"), c.path("during"))
    wait_for("the outage", lambda: c.status()["etcd"]["outage"])
    assert copy.poll() is None
    return copy


def test_a_renewed_certificate_and_authority_are_read(site):
    paths = authority, cert, key = [site.work / name for name in ("in-use-authority.pem", "in-use.pem", "in-use.key")]

    def issue(name):
        signer = certificate(site.work, f"{name}-authority")
        files = [signer[0], *certificate(site.work, name, signer)]
        return files, ["--trusted-ca-file", files[0], "--cert-file", files[1], "--key-file", files[2], "--client-cert-auth"]

    def install(files):
        for source, target in zip(files, paths, strict=True):
            shutil.copy(source, target)

    files, flags = issue("first")
    install(files)
    etcd = site.start_etcd(*flags, scheme="https", client_flags=["--cacert", authority, "--cert", cert, "--key", key])
    c = site.process("--etcd-ca", authority, "--etcd-cert", cert, "--etcd-key", key).start()
    saved = save_files(c, "before")
    etcd.members[0].kill()
    key.write_text("")
    copy = copy_during_outage(c)
    files, etcd.flags[2:] = issue("second")
    install(files)
    etcd.start()
    assert copy.wait(120) == 0
    check_files(c, saved | {"during": saved["before-200000"]})


def test_a_password_may_be_renewed_on_disk_before_etcd_knows_it(site):
    etcd = site.start_etcd("--bcrypt-cost", 4)
    root, old, new = (secrets.token_hex(8) for _ in range(3))
    for command in [f"user add root:{root}", "user grant-role root root", f"user add fs:{old}", "user grant-role fs root", "auth enable"]:
        etcd.ctl(*command.split())
    etcd.client_flags = ["--user", f"root:{root}"]
    (file := site.work / "password").write_text(old)
    c = site.process("--etcd-user", "fs", "--etcd-password-file", file).start()
    saved = save_files(c, "before")
    file.write_text(new)
    etcd.members[0].kill()
    etcd.start()
    saved |= save_files(c, "with-old")
    for command in ["user delete fs", f"user add fs:{new}", "user grant-role fs root"]:
        etcd.ctl(*command.split())
    saved |= save_files(c, "with-new")
    check_files(c, saved)
    assert old not in c.output and new not in c.output


def test_a_retry_leaves_a_dead_connection(site):
    link = site.enter_context(Link(site.start_etcd().members[0].port))
    c = site.process(url=link.url + PREFIX).start()
    saved = save_files(c, "before")
    link.fail_over()
    saved |= save_files(c, "after")
    assert link.tried
    check_files(c.restart(), saved)


@pytest.mark.parametrize("networked", [False, True])
def test_a_restart_after_a_crash_waits_for_the_lease_that_etcd_granted(site, networked):
    etcd = site.start_etcd("--election-timeout", 10000)
    c = (site.node("a") if networked else site.process()).start()
    saved = save_files(c, "before")
    assert "granted with TTL(15s)" in etcd.ctl("lease", "timetolive", etcd.ctl("lease", "list").stdout.split()[-1]).stdout
    c.kill()
    check_files(c.start(120), saved)
