"""Writes one file: once, continuously, or until the disks are full."""
import contextlib
import errno
import os
import subprocess
import sys

from support.sizes import MIB

WRITER = """import os, sys, time
fd = os.open(sys.argv[1], os.O_WRONLY | os.O_CREAT)
while True:
    os.pwrite(fd, bytes(4096), 0)
    os.fsync(fd)
    time.sleep(0.02)
"""


@contextlib.contextmanager
def writing(path):
    with subprocess.Popen([sys.executable, "-c", WRITER, path]) as writer:
        try:
            yield
        finally:
            writer.kill()


def write(path, size, seed, step=MIB):
    """Overwrites the whole file in place, and makes it durable."""
    fd = os.open(path, os.O_CREAT | os.O_WRONLY, 0o644)
    try:
        for at in range(0, size, step):
            n = min(step, size - at)
            assert os.pwrite(fd, bytes([(seed + at // step) % 251]) * n, at) == n
        os.fsync(fd)
    finally:
        os.close(fd)


def fill(path, step=MIB):
    """Writes until there is no room; answers the bytes that are durable."""
    fd = os.open(path, os.O_CREAT | os.O_WRONLY, 0o644)
    done = 0
    try:
        while True:
            os.pwrite(fd, os.urandom(step), done)
            os.fsync(fd)
            done += step
            assert done < 1 << 30
    except OSError as e:
        assert e.errno == errno.ENOSPC, e
        return done
    finally:
        try:
            os.close(fd)
        except OSError as e:
            assert e.errno == errno.ENOSPC, e
