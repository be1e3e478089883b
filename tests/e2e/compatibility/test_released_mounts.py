"""A supervised mount of the previous release restarts into this build while programs use it. Its supervisor stays the release."""
import contextlib
import os
from pathlib import Path

import pytest

from cluster import HOLDFAST, run, wait_for
from support.lifetimes import Supervised, local
from support.releases.fixtures import NEWEST_LEVEL, RELEASED_LEVEL, require_release
from support.workloads.restart_load import Load

pytestmark = [pytest.mark.full, pytest.mark.root]


def install(path, binary):
    Path(f"{path}.new").symlink_to(binary)
    os.rename(f"{path}.new", path)


@contextlib.contextmanager
def mounted(lab, kind, installed):
    """Yields the mount, the cluster's data directory, and the other supervised processes. All run `installed`."""
    if kind == "local":
        with local(lab.work, binary=installed) as served:
            yield served, served.cluster.data, []
        return
    lab.binary, point = installed, Path(lab.work, "mnt")
    point.mkdir()
    [node] = lab.cluster(hosts="a", code="1+1", bucket=None, options=["--supervise", "--mount", point])
    x = lab.mount("x", bucket="home", options=["--supervise", "--cache-dir", f"{lab.work}/cache", "--cache-size", "32M"])
    member, remote = Supervised(point, x.mnt, node.run, node.process), Supervised(x.mnt, point, x.run, x.process)
    try:
        yield (member, node.data, [remote]) if kind == "member" else (remote, node.data, [member])
    finally:
        for host in (x, node):
            host.process.terminate()
            host.process.wait(120)


def assert_runs(served, binary):
    assert os.path.samefile(f"/proc/{wait_for('a serving process', served.status)['pid']}/exe", binary)


@pytest.mark.parametrize("kind", ["local", "remote", "member"])
def test_a_released_mount_restarts_into_this_build_and_back_under_load(lab, kind):
    old, installed = require_release(), Path(lab.work, "holdfast")
    install(installed, old)
    with mounted(lab, kind, installed) as (served, data, others):
        with Load(served.point, served.other, crashes=False) as load:
            assert_runs(served, old)
            for process, binary in [(served, HOLDFAST), (served, old), (served, HOLDFAST), *((other, HOLDFAST) for other in others)]:
                install(installed, binary)
                process.restart()
                assert_runs(process, binary)
                load.progress()
            assert f"from {RELEASED_LEVEL} to {NEWEST_LEVEL}" in run(HOLDFAST, "admin", "upgrade", "--data", data).stdout
            load.progress()
            served.restart()
            load.progress()
        assert served.counts() == (4, 0) and os.path.samefile(f"/proc/{served.process.pid}/exe", old)
