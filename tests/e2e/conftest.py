"""End-to-end tests drive the released binary as a user does: `holdfast up`, a mount, S3 clients.

Every wait has a deadline; every cluster is stopped and unmounted whatever a test does. A call that hangs in the kernel has none: what it waits for is
taken away before the test's time is up, so that one test fails and the others go on.
"""
import faulthandler
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import threading

import pytest

pytest.register_assert_rewrite("support")

from cluster import Cluster, abort_mounts
from support.multihost import Lab
from support.tiers import IS_ROOT

WHERE = os.environ.get("HOLDFAST_TEST_DIR", "/var/tmp")
ROOM = 8 << 30
# Several runs may go on at once.
PREFIX = f"holdfast-test.{os.getpid()}."


def pytest_sessionstart(session):
    """One sentence instead of a hundred failures for want of space."""
    free = shutil.disk_usage(WHERE).free
    if free < ROOM:
        pytest.exit(f"{WHERE} has {free >> 20} MiB free and these tests need {ROOM >> 20}: make room, or name another folder in HOLDFAST_TEST_DIR", 2)


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items):
    for item in items:
        if item.get_closest_marker("root") and not IS_ROOT:
            item.add_marker(pytest.mark.skip(reason="needs root"))
        # Under `--dist loadgroup`, tests that share a cluster run in order on one worker. The others go to any free worker.
        if "module_work" in item.fixturenames:
            item.add_marker(pytest.mark.xdist_group(item.path.stem))


def descendants():
    """Processes that this one started, and theirs."""
    parents = {}
    for pid in filter(str.isdigit, os.listdir("/proc")):
        try:
            with open(f"/proc/{pid}/stat") as f:
                parents[int(pid)] = int(f.read().rpartition(")")[2].split()[1])
        except OSError:
            pass
    found = {os.getpid()}
    while more := {pid for pid, parent in parents.items() if parent in found} - found:
        found |= more
    return found - {os.getpid()}


def rescue():
    sys.stderr.write("\nthis test hangs: what it waits for is ended\n")
    faulthandler.dump_traceback(all_threads=True)
    for pid in descendants():
        try:
            os.kill(pid, signal.SIGKILL)
        except OSError:
            pass
    abort_mounts(os.path.join(os.path.realpath(WHERE), PREFIX))
    with open("/proc/mounts") as f:
        left = [line.split()[1] for line in f if f"/{PREFIX}" in line]
    subprocess.run(["umount", "-l", *reversed(left)], capture_output=True)


@pytest.fixture(autouse=True)
def no_hang(request):
    marker = request.node.get_closest_marker("timeout")
    seconds = float(marker.args[0] if marker else request.config.getoption("timeout") or request.config.getini("timeout"))
    timer = threading.Timer(0.9 * seconds, rescue)
    timer.daemon = True
    timer.start()
    yield
    timer.cancel()


@pytest.fixture(scope="session", autouse=True)
def archive_directory():
    """Evicted mounts leave their archives here, and not in the directory of the machine."""
    with tempfile.TemporaryDirectory(prefix=PREFIX, dir=WHERE) as directory:
        os.chmod(directory, 0o1777)
        os.environ["HOLDFAST_ARCHIVE_DIR"] = directory
        yield


@pytest.fixture
def work():
    """A folder on a real disk (not tmpfs: direct I/O), removed afterwards."""
    d = tempfile.mkdtemp(prefix=PREFIX, dir=WHERE)
    yield d
    shutil.rmtree(d, ignore_errors=True)


@pytest.fixture(scope="module")
def module_work():
    d = tempfile.mkdtemp(prefix=PREFIX, dir=WHERE)
    yield d
    shutil.rmtree(d, ignore_errors=True)


@pytest.fixture
def cluster(work):
    c = Cluster(work)
    c.start()
    yield c
    c.destroy()


@pytest.fixture(scope="module")
def shared(module_work):
    """One cluster for all tests of a module. Without root it has no mount, and `path()` skips the test."""
    c = Cluster(module_work, mount=IS_ROOT)
    c.start()
    yield c
    c.destroy()


@pytest.fixture
def lab(work):
    """Hosts in network namespaces. pytest shows their logs if the test fails."""
    with Lab(work) as lab:
        yield lab
        assert not [title for title, text in lab.logs().items() if "panicked at" in text]
        lab.print_logs()
