"""The option cache_rw: read-write descriptors of a remote mount use the page cache. test_kernel_search.py races it with other mounts."""
import fcntl
import os
import random
from pathlib import Path

import pytest

from support.loopback import Site
from support.syscalls import RWF_APPEND, pwrite_with_flags
from support.workloads.kernel_cases import PAGE, opened

pytestmark = pytest.mark.root


@pytest.fixture
def mounts(work):
    """A mount with the option, and one without it."""
    with Site(work) as site:
        node = site.node("a", "--init", "--osds", 1, "--lease", "5s").start()
        token = site.token(node, "--client")
        yield [site.mount(name, "a", "home", token, "-o", name).start() for name in ("cache_rw", "nocache_rw")]


def operations(mount):
    [line] = [line for line in mount.get("/metrics")[1].splitlines() if line.startswith("holdfast_vfs_ops_total")]
    return float(line.split()[-1])


def test_warm_reads_send_no_request_and_see_another_mounts_write(mounts):
    cached, other = mounts
    data = random.Random(1).randbytes(100 * PAGE)
    Path(other.mnt, "file").write_bytes(data)
    with opened(Path(cached.mnt, "file"), os.O_RDWR) as fd:
        assert os.pread(fd, len(data), 0) == data
        before = operations(cached)
        for offset in list(range(0, len(data), PAGE)) * 50:
            assert os.pread(fd, PAGE, offset) == data[offset:offset + PAGE]
        # The attributes expire with the lease.
        assert operations(cached) - before < 10
        with opened(Path(other.mnt, "file"), os.O_WRONLY) as writer:
            os.pwrite(writer, b"other", 10)
        os.pwrite(fd, b"own", 15)
        assert os.pread(fd, 8, 10) == b"otherown" == Path(other.mnt, "file").read_bytes()[10:18]


@pytest.mark.full
@pytest.mark.parametrize("call", ["pwrite", "F_SETFL", "RWF_APPEND"])
def test_a_killed_mount_leaves_a_prefix_of_writes_that_the_kernel_has_split(mounts, call):
    cached, other = mounts
    data, offset = random.Random(2).randbytes(300_000), 0
    fd = os.open(Path(cached.mnt, "log"), os.O_RDWR | os.O_CREAT)
    if call == "F_SETFL":
        fcntl.fcntl(fd, fcntl.F_SETFL, os.O_APPEND)
    for number in range(60):
        # Each write starts in a page that the kernel has not cached.
        offset += pwrite_with_flags(fd, data[offset:offset + 5000], offset, RWF_APPEND if call == "RWF_APPEND" else 0)
        if number == 40:
            os.fsync(fd)
    cached.kill()
    with pytest.raises(OSError):
        os.close(fd)
    kept = Path(other.mnt, "log").read_bytes()
    assert len(kept) >= 41 * 5000 and data.startswith(kept)
