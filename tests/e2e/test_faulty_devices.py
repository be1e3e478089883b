"""Devices that fail, hang, are slow, lie, rot or shrink while the cluster serves: each is a disk of its own whose faults are the test's.

Whatever one device does, what was acknowledged is read, writes go on, and `status` names the device.
"""
import os
import re
import signal
import subprocess
import threading
import time

import pytest

from cluster import HOLDFAST, Cluster, run, wait_for
from support.disks.faulty import BAD, FaultyDisk, named
from support.disks.loop_devices import Loops
from support.disks.repair import check, fill, osd, refused, states, until_healthy
from support.tiers import full, serial_devices
from support.transcripts import blocks

pytestmark = pytest.mark.root

MIB = 1 << 20
SLOW_OSD = re.compile(r"slow operations: FUSE \w+ \(.*\); waiting for: .*osd\.\d \w+ \(.*\).*; requests: [0-9A-F]{12}")


@pytest.fixture
def disks(work):
    made = []
    try:
        for n in range(4):
            made.append(FaultyDisk(work, n))
        yield made
    finally:
        for d in made:
            d.close()


def start(work, disks, options=("--code", "2+1")):
    """OSDs on the disks themselves; the metadata lies elsewhere."""
    c = Cluster(work, osds=None, dirs=[d.device for d in disks], options=["--meta", os.path.join(work, "meta"), "--format-devices", *options])
    c.data = os.path.join(work, "meta")
    return c.start()


def mended(c):
    """Nothing lacks a shard any more, though the device is still named."""
    s = c.status()
    return s["repair"]["state"] == "idle" and s["repair"]["lost"] == 0 and s["metadata"]["missing"] == 0


def until_mended(c):
    c.drop_caches()
    run(HOLDFAST, "admin", "scrub", "--data", c.data)
    wait_for("repair to end", lambda: mended(c), 90)


def warned(c):
    return any(w.startswith(BAD) for w in c.status()["warnings"])


def test_a_device_that_fails_every_read_is_named_and_survived(work, disks):
    c = start(work, disks)
    try:
        fill(c, "before")
        assert not warned(c)
        c.drop_caches()
        disks[1].order("eio read 1")
        check(c, "before")
        fill(c, "after")
        check(c, "before", "after")
        # A few reads that fail are made good one by one; many in a row, and the device is out of service.
        wait_for("status names the device", lambda: warned(c) or named(c, "failed"))
        run(HOLDFAST, "admin", "scrub", "--deep", "--data", c.data)
        until_mended(c)
        check(c, "before", "after")
        c.stop()
    finally:
        c.destroy()


@pytest.mark.full
def test_a_device_that_stays_slow_is_named_and_gets_no_writes(work, disks):
    c = start(work, disks)
    try:
        def write(name):
            with open(c.path(name), "wb", buffering=0) as f:
                f.write(bytes(100_000))
                os.fsync(f)

        def slow():
            write(f"f{time.monotonic_ns()}")
            check(c, "before")
            return [found["text"] for found in c.status()["conditions"] if found["code"] == "SlowDisk"]

        def live():
            return next(o["live"] for o in c.status()["osds"] if o["id"] == BAD)

        fill(c, "before")
        disks[1].order("lat-us 400000")
        wait_for("status to name the device", slow, 180)
        assert [text.split()[0] for text in slow()] == [BAD]
        until_healthy(c)
        before = live()
        for n in range(40):
            write(f"after{n}")
        # Its share would be 1.6 MB. A late shard of an earlier write may still arrive.
        assert live() - before < 300_000
    finally:
        c.destroy()


@pytest.mark.parametrize("fault, code", [("eio write 1", "2+1"), full("eio flush 1", "2+1"), ("eio flush 1", "2+2"), ("hang", "2+1")])
@serial_devices
def test_a_device_that_fails_or_hangs_is_named_and_survived(work, disks, fault, code):
    c = start(work, disks, ("--code", code))
    try:
        fill(c, "before")
        c.drop_caches()
        disks[1].order(fault)
        # Reading and writing go on, whichever of the two it takes to notice.
        check(c, "before")
        fill(c, "after")
        check(c, "before", "after")
        wait_for("status names the device", lambda: named(c, "failed"))
        assert c.status()["health"] != "failed"
        # What it had is made anew on the other three, if it fits there.
        if code == "2+1":
            until_mended(c)
        wait_for("the others to be up", lambda: {id for id, state in states(c).items() if state == "up"} == {"osd.0", "osd.2", "osd.3"})
        check(c, "before", "after")
        disks[1].order("unhang")
        if fault == "hang":
            # It answers again, and is back with what it has.
            wait_for("it is back", lambda: set(states(c).values()) == {"up"}, 60)
            until_healthy(c)
            fill(c, "again")
            check(c, "before", "after", "again")
        c.stop()
    finally:
        disks[1].order("unhang")
        c.destroy()


FAILS = ("eio read 1", "eio write 1", "eio flush 1")


@pytest.mark.parametrize("code, faults", [("2+1", [FAILS]), full("2+1", [("hang",)]), full("1+2", [FAILS, ("hang",)])],
                         ids=["fails", "hangs", "two"])
@serial_devices
def test_the_metadata_goes_on_elsewhere_when_the_device_with_its_state_is_lost(work, disks, code, faults):
    """With two parity shards that of its first copy is lost in the same moment."""
    points = [os.path.join(work, f"fs.{n}") for n in range(4)]
    for point, disk in zip(points, disks):
        os.mkdir(point)
        run("mkfs.ext4", "-q", "-F", disk.device)
        run("mount", "-o", "commit=1", disk.device, point)
    # Of five devices a majority is left when two are lost.
    dirs = [os.path.join(p, "data") for p in points] + [os.path.join(work, "data")] * (len(faults) - 1)
    c = Cluster(work, dirs=dirs, code=code, options=["--memory", "128M"])
    c.data = c.dirs[3]
    home = lambda: c.status()["metadata"]["path"]
    names = lambda turn: {f"{turn}.{n}" for n in range(300)}

    def make(turn):
        for name in sorted(names(turn)):
            os.mkdir(c.path(name))
        with open(c.path(f"{turn}.file"), "wb") as f:
            f.write(turn.encode() * 50_000)
            f.flush()
            os.fsync(f.fileno())

    def there(*turns):
        assert set(os.listdir(c.mnt)) >= set().union(*(names(t) for t in turns))
        assert all(open(c.path(f"{t}.file"), "rb").read() == t.encode() * 50_000 for t in turns)

    try:
        c.start()
        assert home().startswith(points[0])
        make("before")
        wait_for("the copies of the state", lambda: [m["whole"] for m in c.status()["metadata"]["copies"]] == [True] * len(faults), 30)
        # A journal that cannot end its commit holds up whoever notes the time of a write in it: no thread that serves others may be that.
        for point in points[:len(faults)]:
            run("find", point, "-type", "f", "-exec", "touch", "{}", "+")
        for disk, orders in zip(disks, faults):
            for order in orders:
                disk.order(order)
        make("after")
        # Whatever is written down next finds out.
        run(HOLDFAST, "admin", "meta", "snapshot", "--data", c.data)
        there("before", "after")
        wait_for("the state is elsewhere", lambda: home().startswith(points[len(faults)]), 60)
        make("moved")
        assert c.status()["health"] != "failed", c.status()["reasons"]
        # Nothing that hangs in the kernel can be killed.
        for disk in disks[:len(faults)]:
            disk.order("unhang")
        c.kill()
        for disk in disks[:len(faults)]:
            for well in ("eio read 0", "eio write 0", "eio flush 0"):
                disk.order(well)
        # What the old device has by then counts no more.
        c.start()
        assert home().startswith(points[len(faults)])
        there("before", "after", "moved")
        c.stop()
        # A start goes on without a filesystem of which nothing can be read, its cluster file included.
        run("umount", points[0])
        run("mount", disks[0].device, points[0])
        disks[0].order("eio read 1")
        c.start()
        assert states(c)["osd.0"] == "lost", c.status()
        there("before", "after", "moved")
        c.stop()
    finally:
        for disk in disks[:len(faults)]:
            disk.order("unhang")
        c.destroy()
        for point in points:
            subprocess.run(["umount", "-l", point])


@pytest.mark.full
@serial_devices
def test_no_osd_is_formatted_while_another_that_its_stripes_need_hangs(work, disks):
    c = start(work, disks[:3], ("--code", "2+1"))
    try:
        fill(c, "before")
        c.sync()
        disks[1].order("hang")
        # Nothing has been asked of the one that hangs; it is asked now.
        refused(c, "replace", "0", disks[3].device, "--yes", says="osd.1 do not answer")
        disks[1].order("unhang")
        wait_for("all serve", lambda: set(states(c).values()) == {"up"}, 60)
        check(c, "before")
        # What a device says of itself is gone, under the running process: it is there again before a start needs it.
        subprocess.run(["dd", "if=/dev/zero", f"of={disks[2].device}", "bs=1M", "count=1", "oflag=direct", "conv=notrunc"], check=True, capture_output=True)
        wait_for("it is told", lambda: any("osd.2" in w and "which OSD it is" in w for w in c.status()["warnings"]), 60)
        c.stop()
        c.start()
        assert set(states(c).values()) == {"up"}
        check(c, "before")
        c.stop()
    finally:
        disks[1].order("unhang")
        c.destroy()


@serial_devices
def test_a_slow_device_is_named_and_keeps_nobody_waiting_for_ever(work, disks):
    c = start(work, disks)
    try:
        fill(c, "before")
        disks[1].order("lat-us 2500000")
        writer = threading.Thread(target=fill, args=(c, "slow"))
        writer.start()
        wait_for("status names the device", lambda: named(c, "slow", "failed"))
        writer.join(90)
        assert not writer.is_alive()
        assert SLOW_OSD.fullmatch(blocks("operate/monitor.md", "Find out why a program hangs", "text").strip())
        wait_for("the log line that the manual shows", lambda: SLOW_OSD.search(c.output))
        check(c, "before", "slow")
        disks[1].order("lat-us 0")
        fill(c, "after")
        until_healthy(c)
        check(c, "before", "slow", "after")
        c.stop()
    finally:
        disks[1].order("lat-us 0")
        c.destroy()


def test_rot_on_a_device_is_found_and_mended(work, disks):
    c = start(work, disks)
    try:
        fill(c, "a")
        # Behind what the device says of itself and its segments' heads.
        disks[1].order(f"flip {4 * MIB} {28 * MIB} 4000")
        check(c, "a")
        wait_for("status names the device", lambda: warned(c))
        run(HOLDFAST, "admin", "scrub", "--deep", "--data", c.data)
        until_healthy(c)
        check(c, "a")
        c.stop()
        c.start()
        until_healthy(c)
        check(c, "a")
        c.stop()
    finally:
        c.destroy()


@pytest.mark.parametrize("fault", ["lost 1", "short 1", f"misdirected 1 {9 * MIB}"])
def test_writes_that_a_device_acknowledges_and_spoils_are_found_and_mended(work, disks, fault):
    c = start(work, disks)
    try:
        fill(c, "before")
        assert not warned(c)
        disks[1].order(fault)
        fill(c, "spoilt")
        disks[1].order(f"{fault.split()[0]} 0 0")
        check(c, "before", "spoilt")
        run(HOLDFAST, "admin", "scrub", "--deep", "--data", c.data)
        assert warned(c) or named(c, "damaged", "failed"), c.status()["warnings"]
        until_mended(c)
        check(c, "before", "spoilt")
        # Whatever of its own books the device has spoilt, the others have everything.
        c.kill()
        c.start()
        check(c, "before", "spoilt")
        c.stop()
    finally:
        c.destroy()


@serial_devices
def test_a_device_that_lost_what_it_said_was_stable_is_told_and_replaced(work, disks):
    c = start(work, disks)
    try:
        fill(c, "before")
        c.stop()
        disks[1].order("lie 1")
        c.start()
        fill(c, "lost")
        c.kill()
        # The power goes, and none of it had left the device's cache.
        disks[1].power_cut()
        c.dirs = [d.device for d in disks]
        c.start()
        check(c, "before", "lost")
        assert named(c, "lost") and any("back in time" in r for r in c.status()["reasons"]), c.status()["reasons"]
        refused(c, "replace", "1", "--format-devices", says="holds osd.1 of")
        # Whoever says so erases it.
        with open(disks[1].device, "r+b", buffering=0) as d:
            for at in (0, 255 * MIB):
                d.seek(at)
                d.write(bytes(MIB))
        osd(c, "replace", "1", "--format-devices")
        until_healthy(c)
        # Any other one may go now.
        c.kill()
        disks[2].detach()
        c.dirs = [d.device for d in disks if d.device]
        c.start()
        check(c, "before", "lost")
        c.stop()
    finally:
        c.destroy()


def on_folders(work, disks):
    """An OSD on a filesystem on each disk."""
    points = [os.path.join(work, f"fs.{n}") for n in range(4)]
    for point, disk in zip(points, disks):
        os.mkdir(point)
        run("mkfs.ext4", "-q", "-F", disk.device)
        run("mount", "-o", "commit=1", disk.device, point)
    return Cluster(work, dirs=[os.path.join(p, "data") for p in points], code="2+1").start()


@pytest.mark.parametrize("make", [start, full(on_folders)], ids=["device", "folder"])
@serial_devices
def test_a_device_that_hangs_keeps_no_cluster_from_starting_and_is_taken_in_when_it_answers(work, disks, make):
    c = make(work, disks)
    try:
        fill(c, "before")
        c.stop()
        if make == on_folders:
            # Nothing of it is known to the kernel.
            run("umount", os.path.join(work, "fs.1"))
            run("mount", "-o", "commit=1", disks[1].device, os.path.join(work, "fs.1"))
        disks[1].order("hang")
        if make == on_folders:
            # One tells of the others.
            c.dirs, c.osds = c.dirs[:1], None
        c.start()
        check(c, "before")
        assert named(c, "lost") and c.status()["health"] == "degraded"
        assert any("has not answered since the start" in why for why in c.status()["reasons"]), c.status()["reasons"]
        disks[1].order("unhang")
        wait_for("it is taken in", lambda: states(c)[BAD] == "up" and c.status()["health"] == "ok", 60)
        check(c, "before")
        c.stop()
    finally:
        disks[1].order("unhang")
        c.destroy()
        for n in range(4):
            subprocess.run(["umount", "-l", os.path.join(work, f"fs.{n}")], capture_output=True)


@pytest.mark.full
@serial_devices
def test_a_folder_for_metadata_that_hangs_at_a_start_is_taken_in_when_it_answers(work, disks):
    points, loops = [os.path.join(work, f"fs.{n}") for n in range(3)], Loops(work)
    for point, disk in zip(points, disks):
        os.mkdir(point)
        run("mkfs.ext4", "-q", "-F", disk.device)
        run("mount", "-o", "commit=1", disk.device, point)
    metas = [os.path.join(p, "data") for p in points]
    options = ["--format-devices", *[word for m in metas for word in ("--meta", m)]]
    c = Cluster(work, osds=None, dirs=[loops.add() for _ in range(3)], options=options, code="2+1")
    c.data = metas[2]
    try:
        c.start()
        fill(c, "before")
        c.stop()
        disks[0].order("hang")
        c.start()
        assert any(metas[0] in why for why in c.status()["reasons"]), c.status()["reasons"]
        disks[0].order("unhang")
        wait_for("it is taken in", lambda: c.status()["health"] == "ok", 60)
        # Now another may fail, the state's own.
        for fault in ("eio write 1", "eio flush 1"):
            disks[1].order(fault)
        fill(c, "after")
        check(c, "before")
        check(c, "after")
        for well in ("eio write 0", "eio flush 0"):
            disks[1].order(well)
        c.stop()
    finally:
        disks[0].order("unhang")
        c.destroy()
        for point in points:
            subprocess.run(["umount", "-l", point])
        loops.close()


@pytest.mark.full
@serial_devices
def test_an_end_waits_for_no_device_that_hangs(work, disks):
    """Whatever was acknowledged is there, and the others were never held up; the kernel keeps the process until the device answers."""
    c = start(work, disks)
    acked, over = {}, threading.Event()

    def put(t):
        s3 = c.s3()
        for n in range(10_000):
            body = os.urandom(200_000)
            try:
                s3.put_object(Bucket="home", Key=f"load.{t}.{n}", Body=body)
            except Exception:
                return over.set()
            acked[f"load.{t}.{n}"] = body

    threads = [threading.Thread(target=put, args=(t,), daemon=True) for t in range(3)]
    try:
        [t.start() for t in threads]
        wait_for("load", lambda: len(acked) > 20)
        disks[1].order("hang")
        wait_for("a request to hang", disks[1].hung_requests)
        c.process.send_signal(signal.SIGTERM)
        wait_for("the mount to end", lambda: not os.path.ismount(c.mnt), 60)
        disks[1].order("unhang")
        c.process.wait(90)
        c.process = None
        [t.join(60) for t in threads]
        c.start()
        for key, body in acked.items():
            with open(c.path(key), "rb") as f:
                assert f.read() == body, key
        c.stop()
    finally:
        disks[1].order("unhang")
        c.destroy()


@pytest.mark.full
def test_one_frozen_filesystem_among_several_holds_up_nobody_who_writes_much(work):
    """Everything sent to it stays in the kernel, which has few workers unless it is told to have more."""
    points = [os.path.join(work, f"fs.{n}") for n in range(4)]
    c, frozen, mounted = None, False, []
    try:
        for p in points:
            os.mkdir(p)
            run("truncate", "-s", "160M", p + ".image")
            run("mkfs.ext4", "-q", "-F", p + ".image")
            run("mount", "-o", "loop", p + ".image", p)
            mounted.append(p)
        c = Cluster(work, dirs=[os.path.join(p, "osd") for p in points], code="2+1", options=["--memory", "128M"]).start()
        run("fsfreeze", "-f", points[3])
        frozen = True
        failures = []

        def write(k):
            try:
                for n in range(6):
                    with open(c.path(f"{k}.{n}"), "wb") as f:
                        f.write(bytes([k + 1]) * 200_000)
                        f.flush()
                        os.fsync(f.fileno())
            except OSError as e:
                failures.append(e)

        writers = [threading.Thread(target=write, args=(k,), daemon=True) for k in range(16)]
        for w in writers:
            w.start()
        for w in writers:
            w.join(120)
        assert not failures and not any(w.is_alive() for w in writers), failures
        assert {o["id"] for o in c.status()["osds"] if o["state"] != "up"} <= {"osd.3"}, c.status()
        # More than there is room for: what is overwritten comes back on the others.
        for n in range(60):
            with open(c.path("again"), "wb") as f:
                f.write(os.urandom(4_000_000))
                f.flush()
                os.fsync(f.fileno())
        assert c.metrics()["holdfast_objects_deletes_total"] > 0
        # Nothing is made on a device that does not answer, and what was to go there serves on.
        r = run(HOLDFAST, "admin", "osd", "replace", "0", os.path.join(points[3], "more"), "--data", c.data, check=False)
        assert r.returncode != 0 and "has not answered" in r.stderr and "nothing was changed" in r.stderr, r.stderr
        assert c.status()["osds"][0]["state"] == "up"
        # Another takes its place, though nothing can be written there any more, not even that it is out.
        said = run(HOLDFAST, "admin", "osd", "replace", "3", os.path.join(work, "new"), "--data", c.data).stdout
        assert "osd.3 is new" in said and "may be deleted" in said, said
        wait_for("it to be filled", lambda: c.status()["osds"][3]["state"] == "up" and c.status()["health"] == "ok", 60)
        run("fsfreeze", "-u", points[3])
        frozen = False
        c.drop_caches()
        for k in range(16):
            assert all(open(c.path(f"{k}.{n}"), "rb").read() == bytes([k + 1]) * 200_000 for n in range(6))
        said = run(HOLDFAST, "admin", "osd", "add", os.path.join(work, "more"), "--data", c.data).stdout
        assert "shares one device with osd.3" in said, said
        # A nearly full filesystem takes no further OSD.
        space = os.statvfs(points[2])
        run("fallocate", "-l", space.f_bavail * space.f_frsize - (8 << 20), os.path.join(points[2], "filler"))
        r = run(HOLDFAST, "admin", "osd", "add", os.path.join(points[2], "more"), "--data", c.data, check=False)
        assert r.returncode != 0 and "for another OSD" in r.stderr and "nothing was changed" in r.stderr, r.stderr
        c.stop()
    finally:
        if frozen:
            run("fsfreeze", "-u", points[3])
        if c:
            c.destroy()
        for p in mounted:
            run("umount", p)
