"""What `status` says about lost, shrunken and small disks."""
import contextlib
import errno
import os
import shutil
from pathlib import Path

import pytest

from cluster import HOLDFAST, Cluster, run, wait_for
from support.disks.loop_devices import Loops, cluster as on_devices

MIB = 1 << 20


@contextlib.contextmanager
def devices(work, count, mib, code):
    with contextlib.closing(Loops(work)) as loops:
        c = on_devices(work, [loops.add(mib) for _ in range(count)], "--code", code)
        try:
            yield c.start(), loops
        finally:
            c.destroy()


def test_a_lost_disk_leaves_the_usage_as_it_was_and_names_the_next_step(work):
    c = Cluster(work, code="4+2", mount=False).start()
    try:
        c.s3().put_object(Bucket="home", Key="file", Body=os.urandom(8 * MIB))
        used = c.restart().status()["space"]["usable_used"]
        c.stop()
        shutil.rmtree(Path(c.data, "osd.3"))
        assert c.start().status()["space"]["usable_used"] == pytest.approx(used, rel=0.02)
        _, cause, fold, following = run(HOLDFAST, "status", c.data).stdout.splitlines()[:4]
        assert "holdfast disk replace osd.3 NEW_DISK" in cause and "with --all" in fold and not following.startswith(" ")
        assert "- osd.3 is lost: " in run(HOLDFAST, "status", "--all", c.data).stdout
        run(HOLDFAST, "disk", "replace", "osd.3", Path(work, "new"), "--yes", "--data", c.data)
        wait_for("the rebuild", lambda: c.status()["health"] == "ok")
    finally:
        c.destroy()


@pytest.mark.full
@pytest.mark.parametrize("mib, is_resized", [(0, False), (0, True), (4, True)])
def test_a_device_that_is_truncated_under_an_idle_cluster_is_rebuilt(work, mib, is_resized):
    with devices(work, 4, 160, "2+1") as (c, loops):
        body = os.urandom(MIB)
        for number in range(12):
            c.s3().put_object(Bucket="home", Key=str(number), Body=body)
        os.truncate(loops.images[1], mib * MIB)
        if is_resized:
            run("losetup", "-c", loops.devices[1])
        else:
            # If the device still answers, a scrub finds the losses one by one. Repair may be idle between two of them.
            wait_for("a scrub or a failure", lambda: (now := c.status())["scrub"].get("deep") or now["osds"][1]["state"] == "failed", 60)
        wait_for("the rebuild", lambda: (repair := c.status()["repair"])["repaired_stripes"] and repair["state"] == "idle", 60)
        os.truncate(loops.images[2], 0)
        c.drop_caches()
        assert all(Path(c.path(str(number))).read_bytes() == body for number in range(12))


def test_the_reported_space_of_a_small_device_can_be_written(work):
    with devices(work, 1, 160, "1+0") as (c, _):
        space, written = c.status()["space"], 0
        with pytest.raises(OSError) as refused, open(c.path("file"), "wb", buffering=0) as file:
            while True:
                file.write(b"x" * MIB)
                os.fsync(file.fileno())
                written += MIB
        assert refused.value.errno == errno.ENOSPC and written >= 0.93 * space["usable_free"], (written, space)
