"""Holdfast on Linux 6.1, and on Linux 5.10 with and without io_uring.

One boot runs the checks of one mount and ends in a power cut; a second boot reads what survived.
The checks of several mounts have boots of their own.
"""
import os
import shutil
import tempfile
from pathlib import Path

import pytest

from guest import APPENDERS, WITHOUT_SYNCFS, WRITEBACK_CHECKS, WRITEBACK_OPTIONS
from support.workloads.kernel_cases import CASES
from support.workloads.kernel_search import first_seed
from machine import TOOLS, Machine
from support.workloads.several_mounts import CHECKS
from support.search_programs import build_programs

pytestmark = [pytest.mark.full, pytest.mark.timeout(3000)]

# The series of Linux, and the I/O engine.
MACHINES = {"6.1": ("6.1", "io_uring"), "5.10": ("5.10", "io_uring"), "no_io_uring": ("5.10", "threads")}


@pytest.fixture(scope="module", params=MACHINES)
def machine(request):
    if missing := [tool for tool in TOOLS if not shutil.which(tool)]:
        pytest.skip(f"not installed: {', '.join(missing)}")
    with tempfile.TemporaryDirectory(prefix="holdfast-kernel.", dir=os.environ.get("HOLDFAST_TEST_DIR", "/var/tmp")) as work:
        yield Machine(Path(work), *MACHINES[request.param], build_programs(work))


@pytest.fixture(scope="module")
def results(machine):
    found = machine.boot("first")
    assert "put" in found, f"the guest ended early: {found}"
    return found | machine.boot("second")


@pytest.fixture(scope="module", params=["local", "remote"])
def mounts(request, machine):
    """The kind of mounts, and the results of a boot that checks them."""
    return request.param, machine.boot(request.param)


@pytest.fixture(scope="module")
def writeback(machine):
    return machine.boot("writeback")


def require(results, name):
    if results.get(name) != "ok":
        pytest.fail(results.get(name, f"the guest did not report {name}"), pytrace=False)


@pytest.mark.parametrize("name", CASES)
@pytest.mark.parametrize("binding", ["dev", "fuser"])
def test_kernel_case_on_old_kernels(results, binding, name):
    require(results, f"{binding}-{name}")


@pytest.mark.parametrize("name", CHECKS)
def test_several_mounts_on_old_kernels(mounts, name):
    kind, results = mounts
    require(results, kind)
    require(results, f"{kind}-{name}")


@pytest.mark.parametrize("name", WRITEBACK_CHECKS)
@pytest.mark.parametrize("options", WRITEBACK_OPTIONS)
def test_recalls_wait_for_writeback_on_old_kernels(writeback, options, name):
    require(writeback, options)
    require(writeback, f"{options}-{name}")


def test_the_engine_is_io_uring_unless_it_is_refused(mounts):
    kind, results = mounts
    require(results, f"{kind}-engine")


def test_planned_restarts_on_old_kernels(mounts):
    kind, results = mounts
    require(results, f"{kind}-restarts")


def test_fresh_seeds_of_the_search_on_old_kernels(machine):
    # QEMU's default processor lacks AES instructions. TLS is then so slow that an append of 24 MiB looks like a hang.
    seconds = os.environ.get("HOLDFAST_KERNEL_SECONDS", 300)
    require(machine.boot("search", f"seed={first_seed()} seconds={seconds}", cpu="Westmere"), "search")


def test_slow_followers_see_no_zeros_on_old_kernels(machine):
    found = machine.boot("followers", cpu="Westmere")
    for name in APPENDERS:
        require(found, name)


def test_a_disk_key_and_luks_on_old_kernels(machine):
    found = machine.boot("encryption")
    require(found, "fscrypt")
    require(found, "luks")


def test_syncfs_is_refused_on_old_kernels(results):
    require(results, "syncfs")


@pytest.mark.parametrize("name", WITHOUT_SYNCFS)
def test_synced_copies_and_nfs_changes_survive_a_crash_on_old_kernels(results, name):
    require(results, name)


def test_puts_on_fscrypt_survive_a_power_cut(results):
    require(results, "put")
    require(results, "get")
