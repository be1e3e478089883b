"""Takes the filesystem of a disk away from a running cluster."""
import fcntl
import os
import struct

from cluster import run, wait_for


def shut_down(point):
    """As `xfs_io -x -c shutdown`: the filesystem fails every further call."""
    fs_ioc_shutdown, no_log_flush = 0x8004587D, 2
    fd = os.open(point, os.O_RDONLY)
    try:
        fcntl.ioctl(fd, fs_ioc_shutdown, struct.pack("I", no_log_flush))
    finally:
        os.close(fd)


def unmount(point):
    wait_for(f"{point} to be free", lambda: run("umount", point, check=False).returncode == 0)
