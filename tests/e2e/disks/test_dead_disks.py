"""Disks that die under a running cluster, and shortages that only look like it. Each disk is ext4 on a loop device of its own."""
import contextlib
import os
import re

import pytest

from cluster import HOLDFAST, Cluster, filesystem, run, wait_for
from support.disks.filesystems import shut_down, unmount
from support.disks.hosts import Hosts, answer
from support.loopback import cli
from support.tiers import full

pytestmark = pytest.mark.root

BODY = os.urandom(3 << 20)


def causes(status):
    """What a status says about disks and the metadata."""
    codes = "ReplicaStopped|Metadata|LogCopy|OutOfService"
    return sorted(found["text"] for found in status["conditions"] if re.search(codes, found["code"]))


@pytest.mark.full
def test_the_dead_disk_of_an_idle_host_fails_and_no_other_host_may_stop(work):
    os.mkdir(f"{work}/b")
    with filesystem(f"{work}/b", 512, "2") as point, Hosts(work) as hosts:
        a, b, _ = hosts.form()
        wait_for("c may stop", lambda: not answer(a, "c"))
        shut_down(point)
        assert answer(a, "c") and answer(a, "c", "--reserve")
        wait_for("the failure", lambda: a.status()["osds"][3]["state"] == "failed", 60)
        assert a.status()["health"] == "degraded"
        assert answer(a, "c")
        unmount(point)

        run("mkfs.ext4", "-q", "-F", f"{point}.image")
        run("mount", "-o", "loop", f"{point}.image", point)
        hosts.replace("b2")
        hosts.await_health()
        a.kill()
        hosts.assert_readable(b)


@pytest.mark.parametrize("name, writes", [("b", False), full("b", True), full("a", False)])
def test_a_voter_with_a_dead_first_disk_is_degraded_on_every_host(work, name, writes):
    os.mkdir(f"{work}/{name}")
    with filesystem(f"{work}/{name}", 512, "1") as point, Hosts(work) as hosts:
        *_, c = nodes = list(hosts.form())
        shut_down(point)
        if writes:
            c.s3().put_object(Bucket="shared", Key="later", Body=BODY)
        assert answer(c, "c")

        def shows_both(status):
            # A new leader lists every OSD until the nodes have reported to it.
            return len(causes(status)) >= 2 and all(osd["state"] != "unknown" for osd in status["osds"])

        def agreed():
            statuses = [node.status() for node in nodes]
            return all(shows_both(status) and causes(status) == causes(statuses[0]) for status in statuses) and statuses

        statuses = wait_for("both failures, in the same words on every host", agreed, 120)
        assert [status["health"] for status in statuses] == ["degraded"] * 3
        assert len(causes(statuses[0])) == 2 and "restart this node" in causes(statuses[0])[1]
        # The database can fail first, with an error that names no path. The stopped replica then keeps its own line.
        is_folded = f"{point}/" in causes(statuses[0])[1]
        for node in nodes:
            table = run(HOLDFAST, "status", node.data).stdout
            assert f"on {name} is lost" in table and ("has stopped" not in table) == is_folded, table
        assert "1 of 3 voters would be left" in answer(c, "c")
        unmount(point)
        assert hosts.nodes[name].status()["health"] == "degraded"
        hosts.assert_readable(c)


@pytest.mark.full
@pytest.mark.parametrize("dead", [0, 1])
def test_one_host_tolerates_another_failure_after_one_of_six_disks_dies(work, dead):
    with contextlib.ExitStack() as stack:
        points = [stack.enter_context(filesystem(work, 400, f"disk{n}")) for n in range(6)]
        c = Cluster(work, dirs=[f"{point}/data" for point in points], code="4+2", mount=False)
        stack.callback(c.destroy)
        s3 = c.start().s3()
        s3.put_object(Bucket="home", Key="before", Body=BODY)
        wait_for("the full tolerance", lambda: c.status()["tolerance"]["data"]["disks"] == 2)
        wait_for("the copies of the database", lambda: [copy["whole"] for copy in c.status()["metadata"]["copies"]] == [True] * 2)
        shut_down(points[dead])
        c.data = c.dirs[5]
        wait_for("the failure", lambda: c.status()["osds"][dead]["state"] == "failed", 60)
        wait_for("the remaining tolerance", lambda: c.status()["tolerance"]["data"]["disks"] == 1)
        unmount(points[dead])
        wait_for("the metadata on a sound disk", lambda: not c.status()["metadata"]["path"].startswith(points[dead]))
        assert c.status()["health"] == "degraded"
        s3.put_object(Bucket="home", Key="after", Body=BODY)
        c.kill()
        s3 = c.start().s3()
        assert all(s3.get_object(Bucket="home", Key=key)["Body"].read() == BODY for key in ("before", "after"))


@pytest.mark.full
def test_a_dead_directory_that_holds_only_metadata_is_reported(work):
    with filesystem(work, 400) as point:
        c = Cluster(work, osds=None, mount=False, options=["--meta", f"{point}/meta"])
        try:
            c.start()
            shut_down(point)
            wait_for("the failure", lambda: c.status()["health"] == "failed", 60)
            unmount(point)
        finally:
            c.destroy()


def test_a_low_limit_of_open_files_is_named_and_blames_no_disk(work):
    c = Cluster(work, osds=64, code="4+2", mount=False)
    try:
        c.start().s3().put_object(Bucket="home", Key="file", Body=BODY)
        c.stop()
        command = c.command()
        for limit in (75, 40, 130):
            refused = run("prlimit", f"--nofile={limit}", *command, check=False, timeout=30)
            assert refused.returncode == 1 and f"the limit of open files is {limit}" in refused.stderr, refused
            assert "lost" not in refused.stdout + refused.stderr
        assert {osd["state"] for osd in c.start().responsive_status()["osds"]} == {"up"}
        limit = len(os.listdir(f"/proc/{c.process.pid}/fd")) + 8
        run("prlimit", f"--nofile={limit}", "--pid", c.process.pid)
        assert f"the limit of open files is {limit}" in str(c.status()["warnings"])
    finally:
        c.destroy()


def test_the_class_of_a_disk_selects_its_settings_until_it_is_removed(work):
    c = Cluster(work, osds=2, mount=False, s3=False)
    try:
        c.start()
        detected = c.status()["osds"][1]["device_class"]
        other, settings = ("ssd", ["SSDs", "hard disks"]) if detected == "hdd" else ("hdd", ["hard disks", "SSDs"])
        cli(c, "disk", "set", 1, "--class", other)
        wait_for("the other settings", lambda: f"osd.1 now uses the I/O settings for {settings[0]}" in c.output)
        c.restart()
        wait_for("the same after a restart", lambda: f"osd.1 now uses the I/O settings for {settings[0]}" in c.output)
        cli(c, "disk", "set", 1, "--class", "auto")
        wait_for("the detected settings", lambda: f"osd.1 now uses the I/O settings for {settings[1]}" in c.output)
        assert "osd.0 now uses" not in c.output
        assert c.status()["osds"][1]["device_class"] == detected
    finally:
        c.destroy()
