"""The mount helper's option `retry`, with the fstab lines of the manual."""
import contextlib
import os
import signal
import subprocess
from pathlib import Path

import pytest

from cluster import HOLDFAST, filesystem, run, wait_for
from support.loopback import Site, address, cli
from support.transcripts import blocks

pytestmark = pytest.mark.root

LOCAL, REMOTE = (line.split()[3] for line in blocks("use/mount.md", "mount(8) and fstab", "fstab").splitlines())


@pytest.fixture
def site(work):
    os.symlink(HOLDFAST, f"{work}/mount.holdfast")
    with Site(work) as site:
        yield site


@pytest.fixture
def point(work):
    """It has a filesystem of its own, so that no immutable directory outlasts the test."""
    with filesystem(work, 8) as disk:
        point = Path(disk, "point")
        point.mkdir()
        yield point
        run("umount", "--lazy", point, check=False)


@contextlib.contextmanager
def failing_helper(site, source, point, options):
    log = site.work / "helper.log"
    command = [site.work / "mount.holdfast", source, point, "-o", options]
    with open(log, "w") as errors, subprocess.Popen(command, stderr=errors, start_new_session=True) as helper:
        try:
            wait_for("a failed attempt", lambda: "trying again in" in log.read_text() or helper.poll() is not None, 120)
            assert helper.poll() is None, log.read_text()
            yield helper
        finally:
            if helper.poll() is None:
                os.killpg(helper.pid, signal.SIGTERM)


def final_error(site, source, point, options):
    ended = run("timeout", 60, site.work / "mount.holdfast", source, point, "-o", options, check=False)
    assert ended.returncode == 32 and "trying again" not in ended.stderr, ended.stderr
    return ended.stderr


def assert_protected(point):
    with pytest.raises(PermissionError):
        (point / "stray").touch()


def test_a_second_bucket_mounts_once_its_process_runs(site, point):
    a = site.process("a", "up", "data", "--osds", 1, "--s3", "0")
    helper = site.work / "mount.holdfast"
    assert run(helper, a.data, point, check=False).returncode == 32
    assert run(helper, a.data, point, "-o", "retry=5", check=False).returncode == 1
    assert run(helper, a.data, point / "absent", "-o", "retry", check=False).returncode == 32
    run(helper, a.data, point, "-f", "-o", "retry")
    assert "i" not in run("lsattr", "-d", point).stdout.split()[0]

    assert "there is no bucket scratch" in final_error(site, a.start().data, point, LOCAL)
    cli(a, "bucket", "create", "scratch")
    a.stop()

    with failing_helper(site, a.data, point, LOCAL) as waiting:
        assert_protected(point)
        a.start()
        assert waiting.wait(120) == 0
    (point / "f").write_text("stored")
    assert a.s3().get_object(Bucket="scratch", Key="f")["Body"].read() == b"stored"

    assert run(helper, a.data, point, "-o", LOCAL, check=False).returncode == 32
    run(helper, a.data, point, "-o", f"remount,{LOCAL}")
    run("umount", point)
    assert_protected(point)


def test_an_error_that_waiting_cannot_cure_ends_the_attempts(site, point):
    a = site.node("a", "--init", "--osds", 1).start()
    client, node, revoked = site.token(a, "--client"), site.token(a), site.token(a, "--client", "--name", "revoked")
    cli(a, "token", "revoke", "revoked", "--yes")

    for bucket, options, reason in [
        ("home", f"token-file={client}.mistyped", "cannot read the token file"),
        ("home", f"token-file={client}.mistyped,nosupervise", "cannot read the token file"),
        ("home", f"token-file={node}", "a node token cannot mount"),
        ("home", f"token-file={revoked}", "token"),
        ("mistyped", f"token-file={client}", "there is no bucket"),
        ("home", f"token-file={client},subdir=mistyped", "there is no directory"),
        ("home", f"token-file={client},snapshot=mistyped", "has no snapshot"),
    ]:
        assert reason in final_error(site, f"{address('a')}/{bucket}", point, f"retry,{options}")
    assert_protected(point)


def test_the_generic_options_of_fstab_are_accepted_and_take_effect(site, point):
    a = site.process("a", "up", "data", "--osds", 1).start()
    run(site.work / "mount.holdfast", a.data, point, "-o", "sync,lazytime,nosymfollow,silent,loud,nolazytime,norelatime,iversion")
    (point / "link").symlink_to("f")
    with open(point / "f", "wb", buffering=0) as file:
        file.write(b"durable")
        with pytest.raises(OSError, match="symbolic links"):
            (point / "link").read_text()
        a.kill()
        with contextlib.suppress(OSError):
            file.close()

    run(site.work / "mount.holdfast", a.start().data, point)
    assert (point / "link").read_text() == "durable"


@pytest.mark.full
def test_a_client_mounts_when_its_nodes_return(site, point):
    a = site.node("a", "--init", "--osds", 1).start()
    options = REMOTE.replace("/etc/holdfast/client.token", str(site.token(a, "--client")))
    a.s3().put_object(Bucket="home", Key="f", Body=b"stored")
    a.stop()

    with failing_helper(site, f"{address('a')}/home", point, f"{options},log-file={site.work}/mount.log") as waiting:
        assert_protected(point)
        a.start()
        assert waiting.wait(120) == 0
    assert (point / "f").read_text() == "stored"

    # The supervisor's new child has the same options.
    run(HOLDFAST, "admin", "restart", point)
    assert (point / "f").read_text() == "stored"
    run("umount", point)


@pytest.mark.full
def test_a_mount_point_with_files_stays_writable(site, point):
    (point / "old").touch()
    with failing_helper(site, site.work / "absent", point, "retry"):
        (point / "old").unlink()
    assert "is not empty" in (site.work / "helper.log").read_text()
