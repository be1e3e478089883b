"""The kernel-dependent checks on the host's kernel, with both FUSE bindings."""
import errno
import os

import pytest

from cluster import Cluster
from support.syscalls import RWF_NOAPPEND, pwrite_with_flags
from support.workloads.kernel_cases import CASES, Directory, errno_of, opened


@pytest.fixture(scope="module", params=["dev", "fuser"])
def mount(request, module_work):
    cluster = Cluster(os.path.join(module_work, request.param), osds=1, options=["-o", f"binding={request.param}"])
    try:
        yield cluster.start()
    finally:
        cluster.destroy()


@pytest.mark.parametrize("name", CASES)
def test_kernel_case(mount, name):
    CASES[name](Directory(mount, name))


def test_rwf_noappend_writes_at_its_offset(mount):
    d = Directory(mount, "noappend")
    (d / "file").write_bytes(b"0123456789")
    with opened(d / "file", os.O_WRONLY | os.O_APPEND) as fd:
        if errno_of(pwrite_with_flags, fd, b"XX", 0, RWF_NOAPPEND) == errno.EOPNOTSUPP:
            pytest.skip("RWF_NOAPPEND needs Linux 6.9")
        assert d.s3("GET", "file") == b"XX23456789"
        pwrite_with_flags(fd, b"YY", 9, RWF_NOAPPEND)
        os.pwrite(fd, b"end", 0)
    assert d.s3("GET", "file") == (d / "file").read_bytes() == b"XX2345678YYend"
