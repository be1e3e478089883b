"""`-o syncfs`: sync(1) makes everything on the mount durable."""
import contextlib
import mmap
import os
from pathlib import Path

import pytest

from cluster import Cluster, run, wait_for
from support.mounting import LINUX

pytestmark = pytest.mark.root


@pytest.mark.skipif(LINUX < (6, 18), reason="-o syncfs needs Linux 6.18")
def test_syncfs_makes_closed_open_and_mapped_files_durable(work):
    c = Cluster(work, osds=1, s3=False, options=["-o", "syncfs"])
    files = {f"f{n}": os.urandom(1 + 1000 * n) for n in range(103)}
    try:
        c.start()
        for name, data in files.items():
            Path(c.path(name)).write_bytes(data)
        fd = os.open(c.path("open"), os.O_RDWR | os.O_CREAT)
        os.write(fd, b"still open")
        with mmap.mmap(fd, 0) as mapping:
            mapping[:5] = b"STILL"
            run("sync", "-f", c.mnt)
            c.process.kill()
            c.process.wait(30)
        with contextlib.suppress(OSError):
            os.close(fd)
        # Startup has to clear the dead mount, on which Cluster.command() would fail.
        arguments = c.process.args
        c.command = lambda: arguments
        c.start()
        assert {p.name: p.read_bytes() for p in Path(c.mnt).iterdir()} == files | {"open": b"STILL open"}

        c.sync()
        device = os.stat(c.mnt).st_dev
        number = f"{os.major(device)}:{os.minor(device)}"
        assert Path(f"/sys/class/bdi/{number}-fuseblk/read_ahead_kb").read_text() == "1024\n"
        # The sequence number changes when the loop device is detached.
        sequence = Path(f"/sys/dev/block/{number}/diskseq")
        attached = sequence.read_text()
        c.stop()
        wait_for("the loop device is freed", lambda: sequence.read_text() != attached)
    finally:
        c.destroy()


def test_syncfs_is_refused_with_the_fuser_binding(work):
    c = Cluster(work, options=["-o", "syncfs,binding=fuser"])
    refused = run(*c.command(), check=False)
    assert refused.returncode != 0 and "binding=fuser does not support it" in refused.stderr
    assert not os.path.exists(c.data)
