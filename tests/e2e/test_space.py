"""Space comes back: a small device overwritten many times, filled to its end, and emptied."""
import contextlib
import errno
import itertools
import mmap
import os
import pathlib
import random
import shutil
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from cluster import HOLDFAST, Cluster, delete_folder, filesystem, run, wait_for
from support.tiers import full
from support.workloads.writers import fill, write

MIB = 1 << 20


@pytest.fixture
def device(work):
    with filesystem(work, 192) as point:
        yield point


@pytest.fixture
def roomy(work):
    """A device whose segments hold several of the largest shards."""
    with filesystem(work, 512) as point:
        c = Cluster(work, dirs=[os.path.join(point, "data")], osds=1)
        c.start()
        yield c
        c.destroy()


@pytest.fixture
def small(work, device):
    c = Cluster(work, dirs=[os.path.join(device, "data")], osds=1)
    c.start()
    yield c
    c.destroy()


def space(c):
    return c.status()["space"]


def settled(c):
    s = c.status()
    return s["debt"] == {**s["debt"], "cleaning_bytes": 0, "deleting": 0}


@pytest.mark.parametrize("rounds", [2, full(12)])
def test_a_deleted_file_makes_room_at_once_even_if_it_was_never_synced(roomy, rounds):
    path, piece = roomy.path("checkpoint"), os.urandom(MIB)
    for _ in range(rounds):
        with open(path, "wb", buffering=0) as file:
            for _ in range(238):
                file.write(piece)
        os.unlink(path)

    with open(path, "wb") as file:
        os.posix_fallocate(file.fileno(), 0, 238 * MIB)


@pytest.mark.full
def test_msync_waits_on_a_full_cluster_and_succeeds_after_a_delete(small):
    data = os.urandom(24 * MIB)
    with open(small.path("mapped"), "w+b") as file:
        file.truncate(len(data))
        fill(small.path("ballast"))
        with mmap.mmap(file.fileno(), 0) as pages:
            pages[:] = data
            # `flush` keeps the interpreter's lock, so it needs a process of its own.
            program = "import mmap; mmap.mmap(0, 0).flush()"
            syncing = subprocess.Popen([sys.executable, "-c", program], stdin=file)
            try:
                wait_for("the wait for space", lambda: "WritesAwaitSpace" in str(small.status()))
                assert syncing.poll() is None
            finally:
                os.unlink(small.path("ballast"))
            assert syncing.wait() == 0
    small.drop_caches()
    assert pathlib.Path(small.path("mapped")).read_bytes() == data


def test_a_device_overwritten_many_times_at_four_fifths_is_never_full_and_is_empty_again_after_a_delete(small):
    at_start = space(small)["usable_free"]
    stripe = 4 * MIB
    size = at_start * 4 // 5 // stripe * stripe
    path = small.path("file")
    for seed in range(8):
        write(path, size, seed)
    # Here and there, in whole stripes.
    for seed in range(8, 12):
        fd = os.open(path, os.O_WRONLY)
        for n in range(size // stripe):
            first = n * 7919 % (size // stripe) * (stripe // MIB)
            data = b"".join(bytes([(seed + first + i) % 251]) * MIB for i in range(stripe // MIB))
            os.pwrite(fd, data, first * MIB)
        os.fsync(fd)
        os.close(fd)
    small.drop_caches()
    with open(path, "rb") as f:
        for n in range(size // MIB):
            assert f.read(MIB) == bytes([(11 + n) % 251]) * MIB, f"MiB {n}"
    status = small.status()
    assert status["warnings"] == [] or status["space"]["state"] == "nearly_full", status["warnings"]
    os.unlink(path)
    wait_for("the space is back", lambda: settled(small) and space(small)["usable_free"] >= at_start - 3 * stripe)
    wait_for("the last stripe to be deleted", lambda: space(small)["live"] == 0)


@pytest.mark.full
def test_small_random_overwrites_at_four_fifths_are_never_refused(roomy):
    """64 KiB through the page cache, half as much again as the file has, and 4 KiB direct."""
    at_start = space(roomy)["usable_free"]
    size = at_start * 4 // 5 // (4 * MIB) * 4 * MIB
    path = roomy.path("file")
    write(path, size, 1)
    want = bytearray(size)
    for at in range(0, size, MIB):
        want[at:at + MIB] = bytes([(1 + at // MIB) % 251]) * MIB
    rng = random.Random(5)
    fd = os.open(path, os.O_RDWR)
    for n in range(size * 3 // 2 // 65536):
        at = rng.randrange(size // 65536) * 65536
        data = bytes([rng.randrange(256)]) * 65536
        assert os.pwrite(fd, data, at) == len(data)
        want[at:at + 65536] = data
        if n % 200 == 0:
            os.fsync(fd)
    os.fsync(fd)
    os.close(fd)
    fd = os.open(path, os.O_RDWR | os.O_DIRECT)
    block = mmap.mmap(-1, 4096)
    for n in range(3000):
        at = rng.randrange(size // 4096) * 4096
        block[:] = bytes([rng.randrange(256)]) * 4096
        assert os.pwrite(fd, block, at) == 4096
        want[at:at + 4096] = block[:]
        if n % 10 == 0:
            os.fsync(fd)
    os.fsync(fd)
    os.close(fd)
    roomy.drop_caches()
    with open(path, "rb") as f:
        for at in range(0, size, MIB):
            assert f.read(MIB) == want[at:at + MIB], f"MiB {at // MIB}"
    # What is owed is among the metrics as `status` shows it.
    owed = lambda: {k.removeprefix("holdfast_debt_"): v for k, v in roomy.metrics().items() if k.startswith("holdfast_debt_")}
    wait_for("it owes the same", lambda: roomy.status()["debt"].items() <= owed().items())
    assert roomy.metrics()["holdfast_meta_worn_copied_bytes_total"] > 0 and owed()["worn_bytes"] > 0
    os.unlink(path)
    wait_for("the space is back", lambda: settled(roomy) and space(roomy)["usable_free"] >= at_start - 32 * MIB)
    wait_for("the last stripe to be deleted", lambda: space(roomy)["live"] == 0)


@pytest.mark.full
def test_random_overwrites_at_four_fifths_need_little_cleaning(roomy):
    def cleaned():
        return sum(value for name, value in roomy.metrics().items() if name.startswith("holdfast_osd_cleaned_bytes"))

    block = 64 << 10
    size = space(roomy)["usable_free"] * 4 // 5 // (4 * MIB) * 4 * MIB
    write(roomy.path("file"), size, 1)
    before = cleaned()

    rng = random.Random(5)
    with open(roomy.path("file"), "r+b", buffering=0) as file:
        for n in range(size // block):
            os.pwrite(file.fileno(), bytes([n % 251]) * block, rng.randrange(size // block) * block)
            if n % 200 == 0:
                os.fsync(file.fileno())
        os.fsync(file.fileno())

    # About 11. A cleaner that only moves the unused ends of segments needs over 30.
    assert 0 < (cleaned() - before) / size < 20


@pytest.mark.full
def test_a_full_cluster_that_loses_a_copy_of_the_log_has_room_for_another(work):
    with contextlib.ExitStack() as devices:
        points = [devices.enter_context(filesystem(work, 128, f"device{n}")) for n in range(4)]
        c = Cluster(work, dirs=[os.path.join(p, "data") for p in points], code="2+1").start()
        try:
            copies = lambda: [m["path"] for m in c.status()["metadata"]["log"] if m["role"] == "copy"]
            assert len(copies()) == 2 and copies()[1].startswith(points[1])
            fill(c.path("filler"))
            r = run(HOLDFAST, "admin", "osd", "drain", "3", "--data", c.data, check=False)
            assert r.returncode == 1 and "the others have space for" in r.stderr, r.stderr
            # Full is no reason for less parity.
            assert (c.status()["health"], c.status()["metadata"]["missing"]) == ("ok", 0), c.status()["reasons"]
            c.kill()
            delete_folder(c.dirs[1])
            c.start()
            wait_for("another device has a copy", lambda: len(copies()) == 2)
            os.unlink(c.path("filler"))
            wait_for("room", lambda: settled(c) and space(c)["state"] == "ok")
            write(c.path("new"), 8 * MIB, 1)
            c.stop()
        finally:
            c.destroy()


@pytest.mark.parametrize("beside", [full("alone"), "s3"])
def test_what_is_written_faster_than_the_devices_take_it_fails_at_close_or_is_there(work, beside):
    content = lambda name: (name.encode() * MIB)[:1_000_000]

    def put(path, name):
        with open(path, "wb") as f:
            f.write(content(name))

    with contextlib.ExitStack() as devices:
        points = [devices.enter_context(filesystem(work, 128, f"device{n}")) for n in range(3)]
        c = Cluster(work, dirs=[os.path.join(p, "data") for p in points], code="2+1").start()
        try:
            want = {}
            for n in range(10):
                put(c.path(f"old{n}"), want.setdefault(f"old{n}", f"old{n}"))
            c.sync()
            s3, objects = c.s3(), []
            s3.create_bucket(Bucket="objects")
            # Nobody syncs from here on: each close is believed, and each rename takes away what was there.
            with pytest.raises(OSError) as full:
                for n in itertools.count():
                    if beside == "s3":
                        # It takes from the same room, until it is refused.
                        with contextlib.suppress(s3.exceptions.ClientError):
                            s3.put_object(Bucket="objects", Key=f"o{n}", Body=content(f"o{n}"))
                            objects.append(f"o{n}")
                    name = f"old{n}" if n < 10 else f"new{n}"
                    put(c.path("temporary"), f"again{n}")
                    os.rename(c.path("temporary"), c.path(name))
                    want[name] = f"again{n}"
            assert full.value.errno == errno.ENOSPC and len(want) > 40
            c.sync()
            c.drop_caches()
            for name, said in want.items():
                assert open(c.path(name), "rb").read() == content(said), name
            for key in objects:
                assert s3.get_object(Bucket="objects", Key=key)["Body"].read() == content(key), key
        finally:
            c.destroy()


def test_a_full_device_warns_refuses_reads_deletes_and_heals_without_a_restart(small):
    small.s3().create_bucket(Bucket="objects")
    small.s3().put_object(Bucket="objects", Key="kept", Body=b"kept" * 1000)
    write(small.path("kept"), MIB, 3)
    done = fill(small.path("big"))
    assert done > 40 * MIB
    state = small.status()
    assert state["space"]["state"] in ("full", "nearly_full") and "full" in state["warnings"][0], state["warnings"]
    with pytest.raises(small.s3().exceptions.ClientError) as refused:
        for n in range(8):
            small.s3().put_object(Bucket="objects", Key=f"more{n}", Body=os.urandom(8 * MIB))
    assert refused.value.response["ResponseMetadata"]["HTTPStatusCode"] == 507
    small.drop_caches()
    assert open(small.path("kept"), "rb").read() == b"".join(bytes([(3 + n) % 251]) * MIB for n in range(1))
    assert small.s3().get_object(Bucket="objects", Key="kept")["Body"].read() == b"kept" * 1000
    # Deletes go on through both doors, and the room is used again at once.
    small.s3().delete_object(Bucket="objects", Key="kept")
    os.unlink(small.path("big"))
    write(small.path("again"), done // 2 // MIB * MIB, 9)
    wait_for("the warning is gone", lambda: small.status()["warnings"] == [])


@pytest.mark.full
def test_small_files_that_find_no_room_fail_while_somebody_looks_and_take_nothing_old_with_them(small):
    content = lambda size, n: bytes([n + 1]) * size

    def put(path, size, n):
        with open(path, "wb") as f:
            f.write(content(size, n))

    for n in range(60):
        put(small.path(f"old.{n}"), 3000, n)
    small.sync()
    fill(small.path("big"))
    # As cp and sed do: nobody syncs, and a close is the last that anybody looks at.
    refused = set()
    for n in range(600):
        try:
            put(small.path(f"copy.{n}"), 30_000, n % 60)
        except OSError as e:
            assert e.errno == errno.ENOSPC, e
            refused.add(f"copy.{n}")
    assert refused, "all of it found room"
    for n in range(60):
        try:
            put(small.path(f"new.{n}"), 3000, n + 1)
        except OSError as e:
            assert e.errno == errno.ENOSPC, e
        else:
            os.rename(small.path(f"new.{n}"), small.path(f"old.{n}"))
    small.sync()
    small.drop_caches()
    for n in range(60):
        got = open(small.path(f"old.{n}"), "rb").read()
        assert got in (content(3000, n), content(3000, n + 1)), f"old.{n}"
    for f in {f for f in os.listdir(small.mnt) if f.startswith("copy.")} - refused:
        assert open(small.path(f), "rb").read() == content(30_000, int(f.split(".")[1]) % 60), f
    os.unlink(small.path("big"))


def test_a_filesystem_that_others_fill_refuses_new_files_takes_deletes_and_heals_without_a_restart(small, device):
    for n in range(200):
        write(small.path(f"f{n}"), 8192, n)
    other = os.path.join(device, "other")
    with open(other, "wb") as f:
        with pytest.raises(OSError) as full:
            while True:
                f.write(b"x" * MIB)
                f.flush()
    assert full.value.errno == errno.ENOSPC
    # Creating goes on while there is room made ready, then is refused; the service lives.
    refused = 0
    for n in range(20_000):
        try:
            write(small.path(f"new{n}"), 0, n)
        except OSError as e:
            assert e.errno == errno.ENOSPC, e
            # The OSD may return reserved space to the host, which ends a first refusal.
            if small.status()["space"]["state"] == "metadata_full":
                refused += 1
                break
    assert refused == 1, "20,000 files were made on a full device"
    for n in range(200):
        os.unlink(small.path(f"f{n}"))
    os.unlink(other)

    def takes():
        try:
            write(small.path("healed"), 8192, 1)
            return True
        except OSError as e:
            assert e.errno == errno.ENOSPC, e
            return False

    wait_for("new files are taken again", takes)
    # The OSD and the metadata service each poll the host's free space.
    wait_for("the OSD sees the free space", lambda: small.status()["space"]["state"] == "ok")


@pytest.mark.full
def test_room_that_others_gave_back_takes_data_again_without_a_delete(small, device):
    other = os.path.join(device, "other")
    with open(other, "wb") as f:
        with pytest.raises(OSError):
            while True:
                f.write(b"x" * MIB)
                f.flush()

    def takes(n):
        try:
            write(small.path(f"large{n}"), 8 * MIB, n)
            return True
        except OSError as e:
            assert e.errno == errno.ENOSPC, e
            return False

    with ThreadPoolExecutor(1) as pool:
        # A write that was accepted before the OSD saw the other file is not refused. Its fsync waits.
        refused = pool.submit(next, (n for n in range(100) if not (os.path.exists(other) and takes(n))))
        wait_for("a refusal or a wait for space", lambda: refused.done() or small.status()["awaiting_space"])
        os.unlink(other)
        taken = refused.result(60)
    wait_for("data is taken again", lambda: takes(taken), 60)


@pytest.mark.full
def test_room_that_others_take_is_not_told_of_and_used_when_they_give_it_back(work):
    with filesystem(work, 512) as point:
        junk, more = os.path.join(point, "junk"), os.path.join(point, "more")
        run("fallocate", "-l", "250M", junk)
        c = Cluster(work, dirs=[os.path.join(point, "data")], osds=1, code="1+0").start()
        try:
            osd = lambda: c.status()["osds"][0]
            was = osd()
            run("fallocate", "-l", "100M", more)
            wait_for("less is told of", lambda: osd()["free"] < was["free"] - (80 << 20), 30)
            os.unlink(more)
            wait_for("the freed space", lambda: osd()["free"] > was["free"] * 9 // 10, 30)
            for n, size in enumerate((was["free"] * 4 // 5, 200 << 20)):
                with open(c.path(f"{n}"), "wb") as f:
                    f.write(os.urandom(size))
                    f.flush()
                    os.fsync(f.fileno())
                if n == 0:
                    os.unlink(junk)
                    wait_for("the room", lambda: osd()["total"] > was["total"] + (200 << 20), 30)
            c.stop()
        finally:
            c.destroy()


def test_a_start_on_a_filesystem_that_others_have_filled_reads_and_deletes(small, device):
    for n in range(60):
        write(small.path(f"f{n}"), 8192, n)
    other = os.path.join(device, "other")

    def fill():
        with open(other, "ab", buffering=0) as f, pytest.raises(OSError) as full:
            while True:
                f.write(b"x" * (MIB if os.statvfs(device).f_bavail > 512 else 512))
        assert full.value.errno == errno.ENOSPC

    fill()
    small.kill()
    fill()
    small.start()
    for n in range(20):
        assert open(small.path(f"f{n}"), "rb").read() == bytes([n]) * 8192
        os.unlink(small.path(f"f{n}"))
    os.unlink(other)
    # The room that a start finds is what it goes by.
    small.stop()
    small.start()
    assert sorted(os.listdir(small.mnt)) == sorted(f"f{n}" for n in range(20, 60))
    write(small.path("healed"), 8192, 1)
    assert small.status()["space"]["state"] == "ok"


def test_a_file_unlinked_while_open_keeps_its_data_and_its_room_comes_back_with_the_last_close(small):
    path = small.path("open")
    write(path, 16 * MIB, 5)
    before = space(small)["live"]
    fd = os.open(path, os.O_RDONLY)
    os.unlink(path)
    wait_for("the rest is settled", lambda: settled(small))
    small.drop_caches()
    assert os.pread(fd, MIB, 15 * MIB) == bytes([(5 + 15) % 251]) * MIB
    assert space(small)["live"] >= before
    os.close(fd)
    wait_for("the room is back", lambda: space(small)["live"] <= before - 16 * MIB)


@pytest.mark.full
def test_an_osd_added_on_a_filesystem_in_use_gets_its_part_of_it(work):
    """The room was that of the others before: there is no more than before, and a full cluster can delete."""
    with filesystem(work, 512) as point:
        c = Cluster(work, dirs=[os.path.join(point, "a")], osds=1)
        c.start()
        try:
            before = space(c)["total"]
            for name in ("b", "c"):
                run(HOLDFAST, "admin", "osd", "add", os.path.join(point, name), "--data", c.data)
            assert space(c)["total"] < 1.15 * before, (before, space(c))
            with pytest.raises(OSError) as full:
                for n in itertools.count():
                    write(c.path(f"f{n}"), MIB, n)
            assert full.value.errno == errno.ENOSPC
            assert shutil.disk_usage(point).free > 4 * MIB, "metadata has room"
            for name in os.listdir(c.mnt):
                os.unlink(c.path(name))
            wait_for("space comes back", lambda: space(c)["live"] < 4 * MIB, 60)
        finally:
            c.destroy()


@pytest.mark.parametrize("stored, end", [(0, Cluster.kill), full(20, Cluster.stop), full(0, Cluster.stop), full(20, Cluster.kill)])
def test_the_osd_starts_after_every_restart_on_a_full_filesystem(small, device, stored, end):
    def fill_the_host():
        with open(os.path.join(device, "other"), "ab", buffering=0) as f, pytest.raises(OSError, match="No space"):
            while True:
                f.write(b"x" * (MIB if os.statvfs(device).f_bavail > 512 else 512))

    for n in range(stored):
        write(small.path(f"f{n}"), 100_000, n)
    for restart in range(8):
        fill_the_host()
        end(small)
        fill_the_host()
        assert [osd["state"] for osd in small.start().responsive_status()["osds"]] == ["up"], f"restart {restart}\n{small.output}"
    for n in range(stored):
        with open(small.path(f"f{n}"), "rb") as f:
            assert f.read() == bytes([n]) * 100_000
    os.unlink(os.path.join(device, "other"))
    wait_for("free space, without a restart", lambda: space(small)["usable_free"] > 8 * MIB)
    write(small.path("healed"), 4 * MIB, 1)
    small.restart()
    with open(small.path("healed"), "rb") as f:
        assert f.read() == b"".join(bytes([1 + n]) * MIB for n in range(4))


def take_all_space(file):
    for size in (MIB, 1024):
        with contextlib.suppress(OSError):
            while True:
                os.posix_fallocate(file.fileno(), os.fstat(file.fileno()).st_size, size)


@contextlib.contextmanager
def kept_full(device):
    """Another program takes every block of the filesystem as soon as it is free."""
    path, done = os.path.join(device, "other"), threading.Event()

    def keep_taking(file):
        while not done.wait(0.0002):
            take_all_space(file)

    with open(path, "wb") as file, ThreadPoolExecutor(1) as pool:
        take_all_space(file)
        taking = pool.submit(keep_taking, file)
        try:
            yield
        finally:
            done.set()
        taking.result()
    os.unlink(path)


@pytest.fixture
def pair(work):
    """Two OSDs on one small filesystem, and the path of that filesystem."""
    with filesystem(work, 384) as point:
        c = Cluster(work, dirs=[os.path.join(point, "data")], osds=2, code="1+1").start()
        try:
            write(c.path("file"), 100_000, 7)
            yield c, point
        finally:
            c.destroy()


def osd_states(c):
    return [osd["state"] for osd in c.responsive_status()["osds"]]


@contextlib.contextmanager
def moved(c, name, parent):
    """Puts a directory of the stopped cluster on the filesystem of `parent`."""
    path = os.path.join(c.data, name)
    run("cp", "-a", path, parent)
    run("mount", "--bind", os.path.join(parent, name), path)
    try:
        yield path
    finally:
        c.destroy()
        run("umount", path)


def test_two_osds_start_on_a_filesystem_that_another_program_keeps_full(work, pair):
    c, device = pair
    c.kill()
    # The metadata frees its reserve before it uses it, so it cannot win against a program that is this fast.
    with moved(c, "meta", work), kept_full(device):
        for restart in range(4):
            assert osd_states(c.start()) == ["up", "up"], f"restart {restart}\n{c.output}"
            assert pathlib.Path(c.path("file")).read_bytes() == bytes([7]) * 100_000
            c.kill()


def test_a_startup_that_cannot_open_the_metadata_on_a_full_filesystem_waits_for_space(work, pair):
    c, _ = pair
    c.kill()
    # The OSDs are elsewhere, because the metadata could take blocks that they free at their startup.
    with filesystem(work, 256, "own") as own, moved(c, "meta", own) as meta, ThreadPoolExecutor(1) as pool:
        # The other program has won the race for everything that the metadata had reserved.
        for reserve in ("ballast.*", "wal/*.room"):
            for path in pathlib.Path(meta).glob(reserve):
                path.unlink()
        with kept_full(own):
            started = pool.submit(c.start, 120)
            wait_for("the notice", lambda: "of free space in" in c.output or started.done())
            assert not started.done(), c.output
        started.result()
        assert pathlib.Path(c.path("file")).read_bytes() == bytes([7]) * 100_000
        write(c.path("new"), 100_000, 8)


@pytest.mark.full
def test_every_restart_serves_at_the_latest_when_another_program_stops_filling_the_filesystem(pair):
    c, device = pair
    for restart in range(6):
        with ThreadPoolExecutor(1) as pool:
            with kept_full(device):
                c.kill()
                c.forget_output()
                started = pool.submit(c.start, 120)
                wait_for("the startup or its notice", lambda started=started: "of free space in" in c.output or started.done())
            started.result()
        try:
            wait_for("full health", lambda: (status := c.status())["health"] == "ok" and status["space"]["state"] == "ok")
        except AssertionError:
            print(f"restart {restart}: {c.status()['reasons']}\n{c.output}")
            raise
        assert pathlib.Path(c.path("file")).read_bytes() == bytes([7]) * 100_000
        write(c.path(f"new-{restart}"), 100_000, 8)


@pytest.mark.full
def test_two_osds_and_the_metadata_start_on_a_filesystem_that_is_filled_before_each_restart(pair):
    c, device = pair
    with open(os.path.join(device, "other"), "wb") as other:
        for restart in range(8):
            take_all_space(other)
            c.kill()
            take_all_space(other)
            assert osd_states(c.start()) == ["up", "up"], f"restart {restart}\n{c.output}"
    assert pathlib.Path(c.path("file")).read_bytes() == bytes([7]) * 100_000


def test_an_osd_that_cannot_start_on_a_full_filesystem_rejoins_when_space_returns(work, pair):
    c, _ = pair
    c.kill()
    # On a filesystem of its own, the OSD cannot take blocks that the other logs free while they start.
    with filesystem(work, 192, "own") as own, moved(c, "osd.1", own) as osd:
        os.unlink(os.path.join(osd, "log/log.room"))
        with kept_full(own):
            assert osd_states(c.start()) == ["up", "lost"]
        wait_for("the OSD to rejoin", lambda: osd_states(c) == ["up", "up"])
        wait_for("full health", lambda: c.status()["health"] == "ok")
        c.stop()
        delete_folder(os.path.join(c.data, "osd.0"))
        assert pathlib.Path(c.start().path("file")).read_bytes() == bytes([7]) * 100_000
