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

# Holds a new mount namespace. It drops its copies of other tests' mounts at once, because they would keep those filesystems alive.
NAMESPACE = """
import ctypes, sys
libc = ctypes.CDLL(None)
CLONE_NEWNS, MS_REC_PRIVATE, MNT_DETACH = 0x20000, 0x44000, 2
assert libc.unshare(CLONE_NEWNS) == 0 and libc.mount(None, b"/", None, MS_REC_PRIVATE, None) == 0
for line in reversed(open("/proc/self/mounts", "rb").readlines()):
    if b"holdfast-test." in line or b".holdfast " in line:
        libc.umount2(line.split()[1], MNT_DETACH)
print(flush=True)
sys.stdin.read()
"""
LINUX = tuple(int(n) for n in re.findall(r"\d+", os.uname().release)[:2])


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


@contextlib.contextmanager
def mounted(c, bucket, *flags):
    point = pathlib.Path(c.work, "second")
    point.mkdir(exist_ok=True)
    run(HOLDFAST, "mount", c.data, point, "--bucket", bucket, "--background", *flags)
    try:
        yield point
    finally:
        run("umount", point)
