"""The kernel's cached sizes, modes and pages follow changes on other mounts."""
import sys
from pathlib import Path

import pytest

from cluster import HOLDFAST, run
from support.multihost import Lab
from support.tiers import full
from support.workloads import several_mounts

pytestmark = pytest.mark.root


@pytest.fixture(scope="module")
def local(shared):
    others = [Path(shared.work, name) for name in ("second", "third")]
    for point in others:
        point.mkdir()
        run(HOLDFAST, "mount", shared.data, point, "--background")
    return [shared.mnt, *others]


@pytest.fixture(scope="module")
def remote(module_work):
    with Lab(module_work) as lab:
        lab.cluster(hosts="a", code="1+1")
        yield [lab.mount(name).mnt for name in "xyz"]


@pytest.mark.parametrize("rounds", [80, full(600)])
@pytest.mark.parametrize("name", several_mounts.CHECKS)
@pytest.mark.parametrize("kind", ["local", "remote"])
def test_mounts_agree(request, module_work, kind, name, rounds):
    mounts = [Path(mount, str(rounds)) for mount in request.getfixturevalue(kind)]
    mounts[0].mkdir(exist_ok=True)
    # The checks fork and change their user id, so they get a process of their own.
    run(sys.executable, several_mounts.__file__, name, rounds, *mounts, timeout=280)


def test_a_mount_that_cannot_open_file_handles_denies_after_chmod(lab):
    lab.cluster(hosts="a", code="1+1")
    x, y = lab.mount("x"), lab.mount("y", start=False)
    y.spawn("setpriv", "--bounding-set", "-dac_read_search", *y.command())
    y.wait_ready()
    check = f"chmod_on_one_mount_denies_other_users_on_all([Path({str(x.mnt)!r}), Path({str(y.mnt)!r})], 200, allows_at_once=False)"
    run(sys.executable, "-c", f"from several_mounts import *; {check}", cwd=Path(several_mounts.__file__).parent, timeout=280)
