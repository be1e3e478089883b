"""What was closed before `umount` returns is durable, and the packaged units stop in a safe order."""
import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from cluster import HOLDFAST, REPO, Cluster, run, suspend, wait_for
from support.mounting import EXEC_IN_NAMESPACE, needs_syncfs, sandbox  # noqa: F401

INSTALL_HELPER = """mkdir -p sbin a b /run/mount; ln -s "$HF" sbin/umount.fuse.holdfast
    mount --bind sbin /sbin; mount -t tmpfs run /run/mount"""


def cut_off_and_write(lab, *options):
    """A node, and an isolated mount that holds a closed file in memory."""
    [node] = lab.cluster("a", osds=1, code="1+0", options=["--lease", "20s"])
    x = lab.mount("x", options=options)
    with open(x.path("f"), "wb", buffering=0) as f:
        os.fsync(f.fileno())
        x.isolate()
        f.write(b"closed")
    return node, x


def unmount_until_it_waits(x):
    umount = subprocess.Popen(["umount", x.mnt])
    wait_for("the mount leaves the table", lambda: f" {x.mnt} " not in Path("/proc/mounts").read_text())
    # The process answers on another thread, after umount(2) has had time to return.
    x.run(HOLDFAST, "status", x.mnt)
    assert umount.poll() is None
    return umount


@pytest.mark.root
@needs_syncfs
def test_umount_of_a_syncfs_mount_waits_for_the_cluster(lab):
    node, x = cut_off_and_write(lab, "-o", "syncfs")
    umount = unmount_until_it_waits(x)
    x.rejoin()
    assert umount.wait(120) == 0
    x.isolate()
    x.kill()
    assert node.s3().get_object(Bucket="shared", Key="f")["Body"].read() == b"closed"


@pytest.mark.root
@needs_syncfs
def test_a_signal_releases_umount_and_the_data_is_still_written(lab):
    node, x = cut_off_and_write(lab, "-o", "syncfs")
    umount = unmount_until_it_waits(x)
    umount.terminate()
    assert umount.wait(60) == -signal.SIGTERM
    x.rejoin()
    assert x.process.wait(120) == 0
    assert node.s3().get_object(Bucket="shared", Key="f")["Body"].read() == b"closed"


@pytest.mark.root
@needs_syncfs
def test_in_an_outage_a_lazy_umount_ends_and_the_data_is_still_written(lab):
    node, x = cut_off_and_write(lab)
    run("umount", "--lazy", "--no-canonicalize", x.mnt, timeout=100)
    x.rejoin()
    assert x.process.wait(120) == 0
    assert node.s3().get_object(Bucket="shared", Key="f")["Body"].read() == b"closed"


@pytest.mark.root
@needs_syncfs
def test_in_an_outage_a_second_interrupt_ends_the_mount(lab):
    _, x = cut_off_and_write(lab, "-o", "syncfs")
    x.process.send_signal(signal.SIGINT)
    wait_for("the first interrupt", lambda: "stopping" in x.output)
    x.process.send_signal(signal.SIGINT)
    assert x.process.wait(50) == 1 and f" {x.mnt} " not in Path("/proc/mounts").read_text()


@pytest.mark.root
@needs_syncfs
@pytest.mark.parametrize("flags", [[], ["--supervise"]])
def test_the_last_process_of_a_mount_namespace_can_be_killed(work, flags):
    """As when a container is killed, or a shutdown has run out of patience. The process's own exit unmounts."""
    c = Cluster(work, osds=1, s3=False, options=flags)
    command = [sys.executable, "-Sc", EXEC_IN_NAMESPACE, *c.command()]
    c.command = lambda: command
    supervisor, server = c.start().process.pid, c.status()["pid"]
    [line] = [line for line in Path(f"/proc/{server}/mountinfo").read_text().splitlines() if f" {c.mnt} " in line]
    assert " fuseblk.holdfast " in line
    major, minor = map(int, line.split()[2].split(":"))

    try:
        if flags:
            # The supervisor has to be the last.
            suspend(supervisor)
            os.kill(server, signal.SIGKILL)
            wait_for("the child's exit", lambda: "State:\tZ" in Path(f"/proc/{server}/status").read_text())
        c.process.kill()
        assert c.process.wait(60) == -signal.SIGKILL
    finally:
        if c.process.poll() is None:
            run("unshare", "--mount", "sh", "-c", f"mount -t fusectl none {c.mnt} && echo > {c.mnt}/{major << 20 | minor}/abort")


@pytest.mark.root
@pytest.mark.parametrize("umount", ['umount "$PWD/a"', "umount a", 'umount -c "$PWD/a"'])
def test_the_umount_helper_makes_a_plain_mount_durable(sandbox, umount):  # noqa: F811
    sh = sandbox.sh
    sh(INSTALL_HELPER)
    # With another frontend, the process does not stop after the unmount.
    sandbox.options = ["--mount", f"{sandbox.work}/a", "--s3", "127.0.0.1:0", "-o", "nosyncfs"]
    pid = sandbox.start().process.pid
    silent = sh(f"mount --bind a b; umount b; for n in 1 2 3 4 5; do echo $n > a/$n; done; {umount}; kill -9 {pid}")
    assert silent.stdout + silent.stderr == ""
    sandbox.kill()
    sandbox.start()
    assert sh("cat a/*").stdout.split() == list("12345")
    assert "busy" in sh('cd a; umount "$PWD"', check=False).stderr
    sandbox.kill()
    dead = sh('umount "$PWD/a"; ls a')
    assert dead.stdout + dead.stderr == ""


@pytest.mark.parametrize("unit", ["holdfast.service", "holdfast-mount@shared.service"])
def test_the_units_stop_before_their_backends_and_after_their_users(work, unit):
    for path in [*REPO.glob("packaging/*.service"), *REPO.glob("packaging/*.target")]:
        Path(work, path.name).write_text(path.read_text().replace("@PREFIX@/bin/holdfast", HOLDFAST))
    # As in the unit that etcd distributes.
    etcd = "[Unit]\nAfter=remote-fs.target\nWants=remote-fs.target\n[Service]\nExecStart=/bin/true\n"
    Path(work, "etcd.service").write_text(etcd)
    Path(work, "all.target").write_text(f"[Unit]\nWants=etcd.service {unit} systemd-user-sessions.service\n")

    def verify(*units, **env):
        result = run("systemd-analyze", "verify", "--man=no", *units, env={**os.environ, "SYSTEMD_UNIT_PATH": f"{work}:", **env})
        return result.stdout + result.stderr

    def dependencies(name, kind):
        return re.findall(rf"^\s+{kind}: (\S+)", verify(name, SYSTEMD_LOG_LEVEL="debug"), re.M)

    assert not re.search("holdfast|cycle", verify("all.target"))
    assert {"etcd.service", "minio.service", "network-online.target"} <= set(dependencies(unit, "After"))
    assert "holdfast.target" in dependencies(unit, "Before") and "holdfast.target" in dependencies(unit, "Wants")
    assert "systemd-user-sessions.service" in dependencies("holdfast.target", "Before")
