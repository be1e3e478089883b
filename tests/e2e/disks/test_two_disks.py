"""A single process with two disks continues on one, but only after an I/O error or by the operator's order."""
import contextlib
import os
import shutil
from pathlib import Path

import pytest

from cluster import Cluster, filesystem, run, wait_for
from support.disks import loop_devices
from support.disks.faulty import FaultyDisk
from support.disks.filesystems import shut_down, unmount
from support.loopback import cli
from support.tiers import full, serial_devices

pytestmark = pytest.mark.root

BODIES = [os.urandom(size) for size in (100, 100_000, 5 << 20)]
SEPARATE = {"HOLDFAST_TEST_FOLDERS_ARE_DEVICES": "1"}


@pytest.fixture
def stack(work):
    with contextlib.ExitStack() as stack:
        yield stack


def started(stack, cluster):
    stack.callback(cluster.destroy)
    stack.callback(lambda: print(cluster.output))
    return cluster.start()


def write(c, name):
    for number, body in enumerate(BODIES):
        c.s3().put_object(Bucket="home", Key=f"{name}.{number}.s3", Body=body)
        with open(c.path(f"{name}.{number}"), "wb", buffering=0) as file:
            file.write(body)
            os.fsync(file.fileno())


def assert_readable(c, *names):
    c.drop_caches()
    for name in names:
        for number, body in enumerate(BODIES):
            assert Path(c.path(f"{name}.{number}")).read_bytes() == Path(c.path(f"{name}.{number}.s3")).read_bytes() == body, name


def codes(c):
    return {found["code"] for found in c.status()["conditions"]}


def await_health(c):
    wait_for("two copies", lambda: (status := c.status())["health"] == "ok" and status["repair"]["state"] == "idle", 120)


def test_writes_continue_when_the_second_disk_fails_and_its_replacement_gets_them(work, stack):
    second = stack.enter_context(filesystem(work, 400, "second"))
    c = started(stack, Cluster(work, dirs=[f"{work}/first", f"{second}/data"]))
    write(c, "before")
    with open(c.path("across"), "wb", buffering=0) as file:
        file.write(BODIES[2] * 4)
        shut_down(second)
        os.fsync(file.fileno())

    write(c, "alone")
    assert os.statvfs(c.mnt).f_bavail > 0 and c.status()["health"] == "degraded"
    assert "osd.0 alone has the data" in cli(c, "status").stdout
    assert "is needed" in cli(c, "disk", "replace", 0, "--yes", check=False).stderr

    wait_for("the record of the failure", lambda: '"failed": true' in Path(c.data, "holdfast.json").read_text())
    c.kill()
    unmount(second)
    write(c.start(), "restarted")
    assert "SingleCopy" in codes(c)

    run("mkfs.ext4", "-q", "-F", f"{second}.image")
    run("mount", "-o", "loop", f"{second}.image", second)
    cli(c, "disk", "replace", 1, "--yes")
    write(c, "replaced")
    await_health(c)

    # The new disk has everything.
    c.stop()
    shutil.rmtree(f"{c.data}/osd.0")
    assert_readable(c.start(), "before", "alone", "restarted", "replaced")
    assert Path(c.path("across")).read_bytes() == BODIES[2] * 4
    assert "WritesRefused" in codes(c)


def test_a_disk_that_is_only_missing_needs_the_operator(work, stack):
    c = started(stack, Cluster(work, dirs=[f"{work}/first", f"{work}/second"], env=SEPARATE, options=["--outage-timeout", "3s"]))
    write(c, "before")
    c.stop()
    os.rename(c.dirs[1], f"{work}/away")
    assert "`holdfast disk offline osd.1` to continue with one copy" in cli(c.start(), "status").stdout
    with pytest.raises(Exception, match="ServiceUnavailable"):
        c.s3().put_object(Bucket="home", Key="refused", Body=BODIES[2])

    assert "osd.0 has the only copy" in cli(c, "disk", "offline", 1).stdout
    write(c, "alone")
    assert "cannot go offline" in cli(c, "disk", "offline", 0, check=False).stderr
    os.rename(f"{work}/away", c.dirs[1])
    cli(c, "disk", "online", 1)
    await_health(c)

    # The first disk goes offline while it works.
    wait_for("a copy of the database", lambda: cli(c, "disk", "offline", 0, check=False).returncode == 0, 120)
    write(c, "other")
    assert_readable(c, "before", "alone", "other")
    cli(c, "disk", "online", 0)
    await_health(c)


@pytest.mark.full
@serial_devices
@pytest.mark.parametrize("bad, fault", [(0, "eio write 1"), full(1, "eio flush 1"), full(1, "hang")])
def test_either_of_two_block_devices_may_fail(work, stack, bad, fault):
    disks = [stack.enter_context(contextlib.closing(FaultyDisk(work, number))) for number in range(2)]
    c = started(stack, loop_devices.cluster(work, [disk.device for disk in disks]))
    stack.callback(disks[bad].order, "unhang")
    write(c, "before")
    disks[bad].order(fault)
    if fault == "hang":
        wait_for("the disk to be given up", lambda: "WritesRefused" in codes(c), 120)
        assert "is offline" in cli(c, "disk", "offline", bad, check=False).stderr

    write(c, "alone")
    assert_readable(c, "before", "alone")
    assert "SingleCopy" in codes(c)


@pytest.mark.full
@pytest.mark.parametrize("offline", [0, 1])
def test_the_disk_that_missed_writes_never_starts_alone_unasked(work, stack, offline):
    c = started(stack, Cluster(work, dirs=[f"{work}/first", f"{work}/second"], env=SEPARATE))
    write(c, "before")
    wait_for("a copy of the database", lambda: cli(c, "disk", "offline", offline, check=False).returncode == 0)
    with open(c.path("alone"), "wb", buffering=0) as file:
        file.write(BODIES[2])
        os.fsync(file.fileno())
    c.kill()

    os.rename(c.dirs[1 - offline], f"{work}/away")
    refused = run(*c.command(), env=c.env, check=False, timeout=60)
    assert refused.returncode == 1 and "ready" not in refused.stdout.splitlines(), refused
    os.rename(f"{work}/away", c.dirs[1 - offline])
    assert Path(c.start().path("alone")).read_bytes() == BODIES[2]


@pytest.mark.full
def test_the_last_disk_fills_up_like_any_other(work, stack):
    first = stack.enter_context(filesystem(work, 256, "first"))
    c = started(stack, Cluster(work, dirs=[f"{first}/data", f"{work}/second"]))
    cli(c, "disk", "offline", 1)
    free = os.statvfs(c.mnt).f_bavail * os.statvfs(c.mnt).f_frsize
    filled = run("dd", "if=/dev/zero", f"of={c.path('filler')}", "bs=1M", "count=300", "conv=fsync", check=False)
    assert "No space left" in filled.stderr and os.path.getsize(c.path("filler")) > free * 0.75

    os.remove(c.path("filler"))
    write(c, "alone")
    assert_readable(c, "alone")
