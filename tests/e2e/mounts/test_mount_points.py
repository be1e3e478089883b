"""Mounting where something else is mounted: a bind mount, a container's volume or an automount point. Points that move."""
import ctypes
import fcntl
import os
import struct
import subprocess
from pathlib import Path

import pytest

from cluster import HOLDFAST, Cluster, run
from support.losses import Rig, paused
from support.mounting import sandbox  # noqa: F401
from support.tiers import full

pytestmark = pytest.mark.root
AUTOFS_IOC_READY, AUTOFS_IOC_CATATONIC = 0x9360, 0x9362


@pytest.mark.parametrize("below", ["mount --bind volume a", "mount -t tmpfs volume a"])
def test_holdfast_mounts_on_another_mount_and_leaves_it_in_place(sandbox, below):  # noqa: F811
    sh = sandbox.sh
    sh(f"mkdir volume a; {below}; touch a/below")
    command = [*sandbox.command(), "--mount", f"{sandbox.work}/a"]
    sandbox.command = lambda: command
    sandbox.start()
    sh('echo kept > a/f; "$HF" admin sync a')
    assert "already mounted" in sh('"$HF" mount data a --background', check=False).stderr
    sandbox.kill()
    sandbox.start()
    assert sh("ls a").stdout == "f\n"
    sandbox.stop()
    assert sh("mountpoint -q a; ls a").stdout == "below\n"


@pytest.mark.skipif("autofs" not in Path("/proc/filesystems").read_text(), reason="the kernel has no autofs")
def test_a_data_directory_mounts_on_demand_at_an_automount_point(work):
    """The test's process group is the automounter, as that of systemd is. `holdfast up` and the reader are outside it."""
    c, point = Cluster(work, osds=1, s3=False), Path(work, "auto")
    command = ["setsid", *c.command()]
    c.command = lambda: command
    point.mkdir()
    requests, kernel_end = os.pipe()
    options = f"fd={kernel_end},minproto=5,maxproto=5,direct"
    assert ctypes.CDLL(None).mount(b"test", bytes(point), b"autofs", 0, options.encode()) == 0
    control = os.open(point, os.O_RDONLY)
    try:
        Path(c.start().path("f")).write_text("on demand")
        reader = subprocess.Popen(["cat", point / "f"], stdout=subprocess.PIPE, start_new_session=True)
        _version, _kind, token = struct.unpack_from("iiI", os.read(requests, 304))
        run(HOLDFAST, "mount", c.data, point, "--background")
        # An expiry syncs the mount while the point is blocked in the same way.
        run(HOLDFAST, "admin", "sync", point)
        fcntl.ioctl(control, AUTOFS_IOC_READY, token)
        assert reader.communicate(timeout=60)[0] == b"on demand"
    finally:
        fcntl.ioctl(control, AUTOFS_IOC_CATATONIC)
        c.destroy()
        for fd in (control, requests, kernel_end):
            os.close(fd)
        run("umount", "-l", point)


@pytest.mark.parametrize(("kind", "supervise"), [("local", False), full("remote", False), full("local", True), full("remote", True)])
def test_a_mount_is_found_after_its_parent_directory_was_renamed(work, kind, supervise):
    with Rig(work) as rig:
        rig.serve(kind, supervise=supervise)
        # A local cluster needs its data directory at the former path at any moment, for example to prepare a log segment.
        with paused(rig.pid):
            rig.point = rig.point.parent.rename(rig.work / "moved") / "mnt"
            Path(rig.server.work).mkdir()
            Path(rig.server.data).symlink_to(rig.work / "moved/data")
        if supervise:
            (rig.point / "file").write_text("kept")
        rig.admin("sync")
        assert rig.status()["mounts"] == [str(rig.point)]
        if supervise:
            assert rig.restart()["mounts"] == [str(rig.point)] and (rig.point / "file").read_text() == "kept"
        rig.server.process.terminate()
        assert rig.server.process.wait(60) == 0 and f" {rig.point} " not in Path("/proc/mounts").read_text()


def test_a_cache_lies_in_no_mount_of_its_process(work):
    point = Path(work, "real")
    point.mkdir()
    Path(work, "link").symlink_to(point)
    refused = run(HOLDFAST, "up", "data", "--mount", "link", "--cache-dir", "real/cache", "--check", cwd=work, check=False)
    assert "it lies in the mount point" in refused.stderr
    c = Cluster(work, osds=1, s3=False, options=["--cache-dir", point / "cache", "--cache-size", "16M"])
    try:
        assert "would lie in this mount" in run(HOLDFAST, "mount", c.start().data, "link", "--background", cwd=work, check=False).stderr
    finally:
        c.destroy()
