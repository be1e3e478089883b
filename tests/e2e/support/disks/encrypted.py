"""Small ext4 images with encryption, and a process that runs on them without privileges."""
import contextlib
import fcntl
import mmap
import os
import secrets
import struct
from pathlib import Path

import pytest

from cluster import HOLDFAST, Cluster, run, wait_for
from support.workloads.kernel_cases import opened

NOBODY = 65534
ATTRIBUTE = "user.holdfast.key"
HAS_FSCRYPT = Path("/sys/fs/ext4/features/encryption").exists()
needs_fscrypt = pytest.mark.skipif(not HAS_FSCRYPT, reason="the kernel has no fscrypt")
FS_IOC_ADD_ENCRYPTION_KEY, FS_IOC_SET_ENCRYPTION_POLICY = 0xC0506617, 0x800C6613


class Disk:
    def __init__(self, work, name, features, options, device):
        self.image, self.point, self.options = device or Path(work, f"{name}.image"), Path(work, name), options
        self.dir = self.point / "holdfast"
        if not device:
            with open(self.image, "wb") as image:
                image.truncate(300 << 20)
        run("mkfs.ext4", "-q", "-F", "-b", 4096, "-m", 0, "-O", features, "-E", f"root_owner={NOBODY}:{NOBODY}", self.image)
        self.point.mkdir()
        self.mount()

    def mount(self):
        run("mount", "-o", self.options, self.image, self.point)

    def unmount(self):
        run("umount", self.point)

    def close(self):
        """Another test's mount namespace may have a copy of the mount, which keeps the filesystem and its keys alive."""
        self.unmount()
        wait_for("the filesystem to close", lambda: not run("losetup", "--associated", self.image).stdout, 300)

    def lock(self):
        self.close()
        self.mount()

    def reveals(self, markers):
        """The markers that a thief would find. It leaves the disk locked."""
        self.close()
        with open(self.image, "rb") as image, mmap.mmap(image.fileno(), 0, prot=mmap.PROT_READ) as content:
            found = {marker for marker in markers if content.find(marker.encode()) >= 0}
        self.mount()
        return found

    def sectors_read(self):
        device = self.point.stat().st_dev
        return int(Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat").read_text().split()[2])


class Node(Cluster):
    def command(self):
        return ["setpriv", f"--reuid={NOBODY}", f"--regid={NOBODY}", "--clear-groups", *map(str, super().command())]

    def refusal(self):
        result = run(*self.command(), check=False, timeout=60)
        assert result.returncode == 1 and "ready" not in result.stdout.splitlines(), result
        return result.stderr

    def offline(self, *args, check=True):
        return run(*self.command()[:4], HOLDFAST, *args, check=check)

    def conditions(self, code):
        return [condition["text"] for condition in self.status()["conditions"] if condition["code"] == code]


class Rack(contextlib.ExitStack):
    """Makes disks, keys and processes, and removes them on exit."""

    def __init__(self, work):
        super().__init__()
        self.work, self.disks, self.nodes = Path(work), [], []
        self.work.chmod(0o755)
        self.key = self.new_key("disk.key")
        self.callback(self._clear)

    def _clear(self):
        for node in self.nodes:
            print(node.output[-4000:])
            node.destroy()
        for disk in self.disks:
            run("umount", "-l", disk.point, check=False)

    def new_key(self, name):
        path = self.work / name
        path.write_text(secrets.token_hex(32) + "\n")
        path.chmod(0o600)
        os.chown(path, NOBODY, NOBODY)
        return path

    def disk(self, features="encrypt", options="defaults", device=None):
        self.disks.append(Disk(self.work, f"disk{len(self.disks)}", features, options, device))
        return self.disks[-1]

    def node(self, dirs, *options):
        self.nodes.append(Node(self.work, osds=None, dirs=dirs, mount=False, options=["--memory", "64M", *options]))
        return self.nodes[-1]

    def encrypted(self, disks, *options):
        return self.node([disk.dir for disk in disks], "--disk-key-file", self.key, *options)

    def lock(self):
        for disk in self.disks:
            disk.lock()

    def snapshot(self):
        """Changes if any file, directory or attribute on the disks does, whether or not they are locked."""
        return [{(path.lstat().st_ino, path.lstat().st_ctime_ns) for path in disk.point.rglob("*")} for disk in self.disks]


def encrypt(directory):
    """Gives an empty directory an fscrypt v2 policy with a random key."""
    key = bytearray(struct.pack("I36xI36x", 2, 64) + os.urandom(64))
    with opened(directory, os.O_RDONLY) as fd:
        fcntl.ioctl(fd, FS_IOC_ADD_ENCRYPTION_KEY, key)
        fcntl.ioctl(fd, FS_IOC_SET_ENCRYPTION_POLICY, struct.pack("BBB5x16s", 2, 1, 4, key[8:24]))
