"""Additional mounts of a cluster, and a cluster in a private mount namespace."""
import contextlib
import json
import os
import pathlib
import re
import subprocess
import sys
from pathlib import Path

import pytest

from cluster import HOLDFAST, Cluster, run

# Makes a mount namespace. It drops its copies of other tests' mounts at once, because they would keep those filesystems alive.
UNSHARE = """
import ctypes, os, sys
libc = ctypes.CDLL(None)
CLONE_NEWNS, MS_REC_PRIVATE, MNT_DETACH = 0x20000, 0x44000, 2
assert libc.unshare(CLONE_NEWNS) == 0 and libc.mount(None, b"/", None, MS_REC_PRIVATE, None) == 0
for line in reversed(open("/proc/self/mounts", "rb").readlines()):
    if b"holdfast-test." in line or b".holdfast " in line:
        libc.umount2(line.split()[1], MNT_DETACH)
"""
NAMESPACE = UNSHARE + "print(flush=True); sys.stdin.read()"
EXEC_IN_NAMESPACE = UNSHARE + "os.execvp(sys.argv[1], sys.argv[1:])"
LINUX = tuple(int(n) for n in re.findall(r"\d+", os.uname().release)[:2])
# The type of a mount by root.
FS_TYPE = "fuseblk.holdfast" if LINUX >= (6, 18) else "fuse.holdfast"
needs_syncfs = pytest.mark.skipif(LINUX < (6, 18), reason="sync reaches a mount from Linux 6.18")


def directory(*names):
    path = Path(*names)
    path.mkdir()
    return path


def count_sessions(cluster):
    """The number of mounts that have a session."""
    clients = json.loads(run(HOLDFAST, "client", "list", "--json", "--data", cluster.data).stdout)
    return sum(client["kind"] == "mount" for client in clients)


def add_mount(cluster, name, *flags):
    point = directory(cluster.work, name)
    return point, run(HOLDFAST, "mount", cluster.data, point, "--background", *flags).stdout


class Sandbox(Cluster):
    """A cluster in a mount namespace of its own, where a test can replace /sbin or /dev/fuse."""

    def __init__(self, work, holder):
        super().__init__(work, osds=1, mount=False, s3=False)
        self.prefix, self.binary = ["nsenter", "-m", "-t", str(holder.pid)], HOLDFAST

    def command(self):
        return [*self.prefix, self.binary, *super().command()[1:]]

    def sh(self, script, check=True):
        return run(*self.prefix, "sh", "-ec", f'cd "$0"; {script}', self.work, check=check, env={**self.env, "HF": self.binary})


@pytest.fixture
def sandbox(work):
    with subprocess.Popen([sys.executable, "-Sc", NAMESPACE], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        assert holder.stdout.readline()
        box = Sandbox(work, holder)
        yield box
        box.destroy()


def become_ordinary_user(sandbox):
    # Machines without udev lack the usual mode of /dev/fuse, and the checkout may be closed to other users.
    device = os.stat("/dev/fuse").st_rdev
    sandbox.sh(f"mkdir dev; mount -t tmpfs none dev; mknod -m 666 dev/fuse c {os.major(device)} {os.minor(device)}")
    sandbox.sh('mount --bind dev/fuse /dev/fuse; touch holdfast; mount --bind "$HF" holdfast; chown 65534 .')
    sandbox.prefix += ["setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"]
    sandbox.binary = f"{sandbox.work}/holdfast"


def start_as_ordinary_user(sandbox, *options):
    become_ordinary_user(sandbox)
    sandbox.options = ["--mount", f"{sandbox.work}/a", *options]
    sandbox.dirs = [f"{sandbox.work}/da,ta"]
    sandbox.sh("mkdir a b da,ta")
    return sandbox.start().sh


@contextlib.contextmanager
def mounted(c, bucket, *flags):
    point = pathlib.Path(c.work, "second")
    point.mkdir(exist_ok=True)
    run(HOLDFAST, "mount", c.data, point, "--bucket", bucket, "--background", *flags)
    try:
        yield point
    finally:
        run("umount", point)
