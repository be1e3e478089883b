"""The metadata log on several devices (folders that count as devices): lost copies, stale copies, too few to tell."""
import contextlib
import errno
import glob
import hashlib
import json
import os
import random
import select
import shutil
import signal
import socket
import stat
import subprocess

import pytest

from cluster import HOLDFAST, Cluster, delete_folder, filesystem, run, suspend, wait_for

SEPARATE = {"HOLDFAST_TEST_FOLDERS_ARE_DEVICES": "1"}


def content(n, size):
    return (hashlib.sha256(str(n).encode()).digest() * (size // 32 + 1))[:size]


def six(work):
    return Cluster(work, dirs=[os.path.join(work, f"disk{n}") for n in range(6)], code="4+2", env=SEPARATE)


def write(c, numbers):
    for n in numbers:
        with open(c.path(f"f{n}"), "wb") as f:
            f.write(content(n, 5000 * (n % 7 + 1)))
            f.flush()
            os.fsync(f.fileno())


def check(c, numbers):
    assert sorted(os.listdir(c.mnt)) == sorted(f"f{n}" for n in numbers)
    for n in numbers:
        assert open(c.path(f"f{n}"), "rb").read() == content(n, 5000 * (n % 7 + 1)), n


def roles(c):
    return [m["role"] for m in c.status()["metadata"]["log"]]


def test_folders_on_one_device_get_one_copy_of_the_log(work):
    c = Cluster(work, dirs=[os.path.join(work, f"disk{n}") for n in range(3)], mount=False, s3=False)
    c.start()
    try:
        assert roles(c) == ["copy"]
    finally:
        c.destroy()


def test_osds_that_share_a_device_are_noted_and_health_is_ok(work):
    for env, devices in (({}, 1), (SEPARATE, 3)):
        c = Cluster(os.path.join(work, str(devices)), dirs=[os.path.join(work, f"{devices}disk{n}") for n in range(3)], code="1+1", env=env, mount=False, s3=False)
        c.start()
        try:
            s = c.responsive_status()
            assert s["health"] == "ok" and len({o["domain"] for o in s["osds"]}) == devices, s
            assert ["osd.0 osd.1 osd.2 lie on one device" in n for n in s["notes"]] == [True] * (devices == 1), s["notes"]
            assert s["tolerance"]["data"] == {"hosts": 0, "disks": int(devices == 3)}, s
            assert ("note " in run(HOLDFAST, "status", "--data", c.data).stdout) == (devices == 1)
        finally:
            c.destroy()


def test_the_log_survives_two_of_six_devices_and_no_stale_copy_is_believed(work):
    c = six(work)
    c.start()
    try:
        assert roles(c) == ["copy", "copy", "copy", "spare", "spare", "spare"]
        write(c, range(0, 5))
        c.kill()
        # Two devices that hold copies are gone; what was synced is there, and others get copies.
        kept = os.path.join(work, "away")
        for n in (1, 2):
            os.rename(os.path.join(work, f"disk{n}"), f"{kept}{n}")
        c.start()
        check(c, range(0, 5))
        wait_for("three copies", lambda: roles(c).count("copy") == 3)
        s = c.status()
        assert s["health"] == "degraded" and "copies" in run(HOLDFAST, "status", "--data", c.data).stdout, s
        write(c, range(5, 10))
        c.kill()
        # They come back with what they had: an old part of the log.
        for n in (1, 2):
            os.rename(f"{kept}{n}", os.path.join(work, f"disk{n}"))
        c.start()
        check(c, range(0, 10))
        wait_for("three copies", lambda: c.metrics()["holdfast_meta_log_mirrors"] == 3)
        c.stop()
    finally:
        c.destroy()


@pytest.mark.full
def test_devices_may_be_lost_one_after_the_other(work):
    """Half of them are left at last, and not the one that decides between halves."""
    disks = [os.path.join(work, f"disk{n}") for n in range(4)]
    c = Cluster(work, dirs=disks, code="2+2", env=SEPARATE)
    c.data = disks[3]
    c.start()
    try:
        write(c, range(0, 4))
        for n in (0, 1):
            wait_for("the copies of the state", lambda: [m["whole"] for m in c.status()["metadata"]["copies"]] == [True] * 2, 60)
            delete_folder(disks[n])
            # Of four the first has no say any more then; three are always counted.
            known = lambda: {m["path"].removesuffix("/meta/wal"): m["role"] for m in c.status()["metadata"]["log"]}
            wait_for("its copy counts no more", lambda: known().get(disks[n]) == [None, "lost"][n], 60)
            write(c, range(4 * n + 4, 4 * n + 8))
        assert c.status()["health"] == "degraded", c.status()["reasons"]
        c.kill()
        c.start()
        check(c, range(0, 12))
        write(c, range(12, 14))
        c.stop()
    finally:
        c.destroy()


def test_the_log_follows_osds_that_are_replaced_added_and_removed(work):
    c = six(work)
    c.start()
    disk = [os.path.join(work, f"disk{n}") for n in range(8)]

    def known():
        return {m["path"].removesuffix("/meta/wal"): m["role"] for m in c.status()["metadata"]["log"]}

    def osd(*args):
        return run(HOLDFAST, "admin", "osd", *args, "--data", c.data).stdout

    def open_files():
        fds = f"/proc/{c.process.pid}/fd"
        for n in os.listdir(fds):
            with contextlib.suppress(FileNotFoundError):
                yield os.readlink(os.path.join(fds, n))

    def take_away(folder):
        """As a filesystem is unmounted: nothing of it may be open."""
        wait_for(f"{folder} to be let go of", lambda: not any(f.startswith(folder + "/") for f in open_files()), 20)
        delete_folder(folder)

    try:
        assert known() == dict(zip(disk, ["copy"] * 3 + ["spare"] * 3))
        write(c, range(0, 4))
        # One with a copy is replaced by a new one: what is answered relies on the old one no more.
        said = osd("replace", "1", disk[6])
        assert "osd.1 is new" in said and "relies on" not in said, said
        take_away(disk[1])
        now = known()
        assert disk[1] not in now and disk[6] in now and list(now.values()).count("copy") == 3, now
        write(c, range(4, 8))
        # One more comes, and one with a copy goes.
        osd("add", disk[7])
        assert disk[7] in known()
        healthy(c)
        osd("drain", "2")
        assert disk[2] not in known()
        wait_for("drained", lambda: [o["state"] for o in c.status()["osds"] if o["id"] == "osd.2"] == ["drained"], 120)
        osd("remove", "2")
        take_away(disk[2])
        now = known()
        assert sorted(now) == sorted(disk[n] for n in (0, 3, 4, 5, 6, 7)) and list(now.values()).count("copy") == 3, now
        write(c, range(8, 12))
        healthy(c)
        now = known()
        # Four of those that were there at first are gone, two of them by accident: as many as may be lost. One held a copy, the other did not.
        c.kill()
        lost = [next(n for n in (3, 4, 5) if now[disk[n]] == role) for role in ("copy", "spare")]
        for n in lost:
            delete_folder(disk[n])
        c.dirs = [disk[n] for n in (0, 3, 4, 5, 6, 7) if n not in lost]
        c.start()
        check(c, range(0, 12))
        wait_for("three copies", lambda: list(known().values()).count("copy") == 3)
        # A folder that is made anew where it was counts again at once.
        replaced_in_place(c, lost)
        wait_for("all known", lambda: sorted(known().values()) == ["copy"] * 3 + ["spare"] * 3)
        healthy(c)
        c.stop()
    finally:
        c.destroy()


def rot(state, kind):
    """Damages the file of a metadata state that holds `some file, number N`."""
    whole = bytearray(open(state, "rb").read())
    if kind == "pages":
        pages = range(1, len(whole) // 4096)
        for n in random.Random(1).sample(pages, len(pages) // 5):
            whole[n * 4096 + 100 : n * 4096 + 1100] = bytes([255]) * 1000
    elif kind == "head":
        whole[:512] = bytes(b ^ 0x55 for b in whole[:512])
    elif kind == "a name":
        # 77 becomes 67 wherever it stands: what is there is not found, and nothing else tells.
        assert b"number 77!" in whole
        whole = whole.replace(b"number 77!", b"number 67!")
    with open(state, "wb") as f:
        f.write(whole if kind != "empty" else b"")


def test_a_damaged_state_is_made_anew_by_the_next_start(work):
    c = Cluster(work, dirs=[os.path.join(work, f"disk{n}") for n in range(3)], code="2+1", env=SEPARATE).start()
    names = {f"some file, number {n}!" for n in range(2000)}
    way_out = "start holdfast again"

    def missing(name):
        try:
            os.stat(c.path(name))
        except OSError as e:
            assert e.errno == errno.EIO, f"{name} is there, and this says that it is not: {e}"
            return True

    try:
        for name in names:
            os.close(os.open(c.path(name), os.O_CREAT | os.O_WRONLY))
        c.stop()
        for kind in ("pages", "empty", "head", "a name"):
            rot(os.path.join(c.data, "meta", "state.redb"), kind)
            # It depends on the pages whether the start meets them, or only who asks for a name.
            c.start()
            if not any(line.startswith("rebuilt: ") for line in c.lines):
                if not any([missing(name) for name in sorted(names)]):
                    # The log had all of it.
                    assert kind == "empty" and set(os.listdir(c.mnt)) == names, kind
                    c.stop()
                    continue
                wait_for("the way out", lambda: way_out in str(c.status()["reasons"]))
                assert c.status()["health"] == "failed"
                c.kill()
                c.start()
            assert set(os.listdir(c.mnt)) == names, kind
            healthy(c)
            c.stop()
    finally:
        c.destroy()


@pytest.mark.full
def test_a_damaged_state_that_no_snapshot_covers_is_left_for_a_backup(work):
    with contextlib.ExitStack() as mounted:
        points = [mounted.enter_context(filesystem(work, 256, f"dev{n}")) for n in range(3)]
        c = Cluster(work, dirs=[os.path.join(p, "osd") for p in points], code="2+1").start()
        try:
            # Until the log does not begin with the first command any more.
            names = {f"file {n}" for n in range(500)}
            for _ in range(40):
                for name in names:
                    with open(c.path(name), "wb") as f:
                        f.write(os.urandom(4000))
                c.sync()
                if c.metrics()["holdfast_meta_log_segments_retired_total"] >= 6:
                    break
            else:
                raise AssertionError("no segment came back")
            run(HOLDFAST, "admin", "meta", "backup", os.path.join(work, "kept"), "--data", c.data)
            c.stop()
            for n, d in enumerate(c.dirs):
                os.unlink(os.path.join(d, f"osd.{n}", "superblock.snapshot"))
            state = os.path.join(c.data, "meta", "state.redb")
            rot(state, "head")
            r = run(*c.command(), check=False, env=c.env)
            assert r.returncode != 0 and "too old" in r.stderr and "meta restore FILE" in r.stderr, r.stderr
            assert os.path.exists(state)
            run(HOLDFAST, "admin", "meta", "restore", os.path.join(work, "kept"), "--data", c.data, "--yes")
            c.start()
            assert set(os.listdir(c.mnt)) == names
            c.stop()
        finally:
            c.destroy()


def test_a_cluster_file_that_is_lost_or_damaged_is_made_up_for_by_the_others(work):
    c = six(work).start()
    file = lambda n: os.path.join(work, f"disk{n}", "holdfast.json")
    try:
        write(c, range(3))
        c.stop()
        was = [json.load(open(file(n))) for n in range(3)]
        os.unlink(file(0))
        open(file(1), "w").write("{")
        open(os.path.join(work, "disk0", "credentials"), "w").write("x")
        c.start()
        assert len({open(os.path.join(work, f"disk{n}", "credentials")).read() for n in range(6)}) == 1
        check(c, range(3))
        assert all(o["state"] == "up" for o in c.responsive_status()["osds"]) and c.status()["metadata"]["path"] == os.path.join(work, "disk0", "meta")
        assert [json.load(open(file(n)))["index"] for n in range(3)] == [w["index"] for w in was]
        c.stop()
        # One digit of it rots: the id of a log, by which a copy of a former time would be told.
        text = open(file(0)).read()
        log = json.loads(text)["osds"][2]["life"]["log"]
        open(file(0), "w").write(text.replace(log, log[:-1] + ("0" if log[-1] != "0" else "1")))
        c.start()
        check(c, range(3))
        assert all(o["state"] == "up" for o in c.responsive_status()["osds"])
        assert {json.load(open(file(n)))["osds"][2]["life"]["log"] for n in range(6)} == {log}
        c.stop()
    finally:
        c.destroy()


def test_too_few_devices_to_tell_which_copy_is_the_newest_are_refused(work):
    c = six(work)
    c.start()
    try:
        write(c, range(0, 3))
        c.stop()
        for n in (3, 4, 5):
            delete_folder(os.path.join(work, f"disk{n}", "meta"))
        for n in (1,):
            delete_folder(os.path.join(work, f"disk{n}", "meta"))
        r = run(*c.command(), check=False, env=c.env)
        assert r.returncode != 0 and "majority" in r.stderr and "--accept-stale" in r.stderr, r.stderr
        c.options.append("--accept-stale")
        c.start()
        check(c, range(0, 3))
        assert any("majority" in why for why in c.status()["warnings"])
        c.stop()
        # From then on those decide that were there.
        c.options.remove("--accept-stale")
        c.start()
        check(c, range(0, 3))
        c.stop()
    finally:
        c.destroy()


def test_of_two_devices_the_one_with_the_state_may_be_lost(work):
    disk = [os.path.join(work, f"disk{n}") for n in range(2)]
    c = Cluster(work, dirs=disk, code="1+1", env=SEPARATE)
    c.start()
    try:
        write(c, range(0, 5))
        run(HOLDFAST, "admin", "meta", "snapshot", "--data", c.data)
        write(c, range(5, 8))
        c.kill()
        os.rename(disk[0], disk[0] + ".away")
        # One of two is no majority.
        r = run(*c.command(), check=False, env=c.env)
        assert r.returncode != 0 and "majority" in r.stderr and "--accept-stale" in r.stderr, r.stderr
        c.options.append("--accept-stale")
        c.data = disk[1]
        c.start()
        check(c, range(0, 8))
        # One OSD takes no writes in 1+1: another has to take the place of the one that is lost.
        c.dirs = [os.path.join(work, "new"), disk[1]]
        run(HOLDFAST, "admin", "osd", "replace", "0", c.dirs[0], "--data", c.data)
        write(c, range(8, 10))
        c.stop()
        c.options.remove("--accept-stale")
        c.start()
        check(c, range(0, 10))
        c.stop()
    finally:
        c.destroy()


def test_the_state_goes_on_elsewhere_when_its_folder_is_removed(work):
    disk = [os.path.join(work, f"disk{n}") for n in range(4)]
    c = Cluster(work, dirs=disk, code="2+1", env=SEPARATE)
    c.data = disk[3]
    c.start()
    try:
        write(c, range(0, 5))
        metadata = lambda: c.status()["metadata"]
        wait_for("a copy of the state", lambda: any(m["whole"] for m in metadata()["copies"]), 30)
        delete_folder(disk[0])
        wait_for("the state is elsewhere", lambda: not metadata()["path"].startswith(disk[0]), 30)
        write(c, range(5, 8))
        c.kill()
        c.start()
        check(c, range(0, 8))
        c.stop()
    finally:
        c.destroy()


def meta(*args, check=True, **kw):
    return run(HOLDFAST, "admin", "meta", *args, check=check, **kw)


def test_a_confirmed_restore_stays_confirmed_when_the_database_is_rebuilt(work):
    c, backup = six(work).start(), os.path.join(work, "holdfast.meta")
    try:
        write(c, range(3))
        meta("backup", backup, "--data", c.data)
        c.stop()
        meta("restore", backup, "--data", c.data, "--yes")
        c.start()
        meta("snapshot", "--data", c.data)
        meta("confirm", "--data", c.data)
        c.stop()
        os.unlink(os.path.join(c.data, "meta", "state.redb"))
        status = c.start().status()
        assert status["metadata"]["rebuilt"] and not any("meta confirm" in why for why in status["reasons"]), status["reasons"]
        check(c, range(3))
    finally:
        c.destroy()


def test_a_backup_is_restored_into_a_cluster_whose_metadata_is_gone(work):
    c = Cluster(work, dirs=[os.path.join(work, f"disk{n}") for n in range(6)], code="4+2")
    c.start()
    backup = os.path.join(work, "holdfast.meta")
    try:
        write(c, range(0, 5))
        assert "sound" in meta("check", "--data", c.data).stdout
        said = meta("backup", backup, "--data", c.data).stdout
        # What is no file is not replaced by one.
        null = os.path.join(work, "null")
        os.mknod(null, 0o600 | stat.S_IFCHR, os.makedev(1, 3))
        r = meta("backup", null, "--data", c.data, check=False)
        assert r.returncode != 0 and "regular file" in r.stderr and stat.S_ISCHR(os.stat(null).st_mode), r.stderr
        assert "records" in said, said
        told = run(HOLDFAST, "dump", backup).stdout
        assert " image " in told and told.count(" row ") > 5 and "ERROR" not in told, told[:2000]
        write(c, range(5, 8))
        c.stop()
        assert "sound" in meta("check", "--data", c.data).stdout
        # The log is looked at too: no start would come past a record of it that cannot be read.
        first = next(line for line in run(HOLDFAST, "dump", os.path.join(c.data, "meta")).stdout.splitlines() if " wal-entries " in line)
        path, at = first.split()[0].rsplit("@", 1)
        with open(path, "r+b") as f:
            whole = os.pread(f.fileno(), 1, int(at) + 100)
            os.pwrite(f.fileno(), bytes([whole[0] ^ 1]), int(at) + 100)
            r = meta("check", "--data", c.data, check=False)
            assert r.returncode == 1 and "no copy of the metadata log is intact" in r.stdout + r.stderr, (r.stdout, r.stderr)
            os.pwrite(f.fileno(), whole, int(at) + 100)
        segments = lambda: max(os.path.getsize(p) for p in glob.glob(os.path.join(c.data, "meta", "wal", "*.segment")))
        size = segments()
        delete_folder(os.path.join(c.data, "meta"))
        r = meta("check", "--data", c.data, check=False)
        assert r.returncode == 1, r.stdout
        assert run(*c.command(), check=False, env=c.env).returncode != 0
        # Nothing happens unasked, nor with a damaged backup.
        r = meta("restore", backup, "--data", c.data, check=False, stdin=subprocess.DEVNULL)
        assert r.returncode != 0 and "lost by the restore" in r.stdout and "nothing was changed" in r.stderr, r.stdout + r.stderr
        bad = os.path.join(work, "bad.meta")
        data = bytearray(open(backup, "rb").read())
        data[len(data) // 2] ^= 1
        open(bad, "wb").write(data)
        r = meta("restore", bad, "--data", c.data, "--yes", check=False)
        assert r.returncode != 0 and "damaged" in r.stderr, r.stderr
        r = meta("restore", backup, "--data", c.data, "--yes")
        assert "incarnation" in r.stdout and "confirm" in r.stdout, r.stdout
        assert segments() == size, "the log was made for a device of another size"
        c.start()
        check(c, range(0, 5))
        assert any("meta confirm" in why for why in c.status()["reasons"])
        write(c, range(10, 12))
        check(c, [*range(0, 5), 10, 11])
        meta("confirm", "--data", c.data)
        assert not any("meta confirm" in why for why in c.status()["reasons"])
        c.restart()
        check(c, [*range(0, 5), 10, 11])
        assert "sound" in meta("check", "--data", c.data).stdout
        # In use: a restore is refused.
        r = meta("restore", backup, "--data", c.data, "--yes", check=False)
        assert r.returncode != 0 and "in use" in r.stderr, r.stderr
        c.stop()
    finally:
        c.destroy()


def test_metadata_from_before_is_refused_though_most_devices_have_it(work):
    c = six(work)
    # All copies of the log, the state and its copy.
    folders = [os.path.join(work, f"disk{n}", "meta") for n in range(3)]
    kept = lambda when, n: os.path.join(work, f"{when}{n}")
    try:
        c.start()
        write(c, range(2))
        c.stop()
        for n, folder in enumerate(folders):
            shutil.copytree(folder, kept("before", n))
        c.start()
        write(c, range(2, 4))
        c.stop()
        for n, folder in enumerate(folders):
            os.rename(folder, kept("newest", n))
            os.rename(kept("before", n), folder)
        r = run(*c.command(), check=False, env=c.env)
        assert r.returncode != 0 and " stale: " in r.stderr and "--accept-stale" in r.stderr, r.stderr
        for n, folder in enumerate(folders):
            delete_folder(folder)
            os.rename(kept("newest", n), folder)
        c.start()
        check(c, range(4))
        c.stop()
    finally:
        c.destroy()


@pytest.mark.full
def test_a_restore_writes_nothing_where_the_disk_with_the_state_is_not_mounted(work):
    c = six(work)
    first, away, backup = os.path.join(work, "disk0"), os.path.join(work, "away"), os.path.join(work, "backup")
    meta = lambda *args, **more: run(HOLDFAST, "admin", "meta", *args, "--data", os.path.join(work, "disk3"), **more)
    try:
        c.start()
        write(c, range(4))
        meta("backup", backup)
        c.stop()
        os.rename(first, away)
        os.mkdir(first)
        r = meta("check", check=False)
        assert r.returncode == 1 and "missing or empty" in r.stderr, r.stderr
        r = meta("restore", backup, "--yes")
        assert "disk1 instead" in r.stdout, r.stdout
        assert os.listdir(first) == []
        # It is back, with a state of a former time that nobody takes for the cluster's.
        os.rmdir(first)
        os.rename(away, first)
        c.start()
        check(c, range(4))
        assert c.status()["metadata"]["path"].startswith(os.path.join(work, "disk1"))
        write(c, range(4, 6))
        c.restart()
        check(c, range(6))
        c.stop()
        run(HOLDFAST, "dump", first)
    finally:
        c.destroy()


def replaced_in_place(c, numbers):
    for n in numbers:
        run(HOLDFAST, "admin", "osd", "replace", str(n), "--data", c.data, "--yes")


def healthy(c):
    def ok():
        s = c.status()
        return s["health"] == "ok" and s["repair"]["queued"] == 0 and not s["reasons"]
    try:
        wait_for("health ok", ok, 120)
    except AssertionError as e:
        raise AssertionError(f"{e}: {c.status()}") from None


def test_a_process_is_reached_when_the_folder_with_its_socket_goes(work):
    c = six(work)
    c.start()
    first, other = os.path.join(work, "disk0"), os.path.join(work, "disk4")
    try:
        write(c, range(2))
        os.rename(first, os.path.join(work, "away"))
        s = json.loads(run(HOLDFAST, "status", "--data", other, "--json").stdout)
        assert s["pid"] == c.process.pid and len(s["osds"]) == 6
        run(HOLDFAST, "admin", "sync", c.mnt)
        # A folder that does not tell its cluster any more is known to the process that uses it.
        os.rename(os.path.join(other, "holdfast.json"), os.path.join(work, "told"))
        assert json.loads(run(HOLDFAST, "status", "--data", other, "--json").stdout)["pid"] == c.process.pid
        os.rename(os.path.join(work, "told"), os.path.join(other, "holdfast.json"))
        # Whoever closes the pipe early hears no complaint.
        reader, writer = os.pipe()
        os.close(reader)
        p = subprocess.Popen([HOLDFAST, "status", "--data", other], stdout=writer, stderr=subprocess.PIPE, text=True)
        os.close(writer)
        assert p.stderr.read() == "" and p.wait(30) == -signal.SIGPIPE
        os.rename(os.path.join(work, "away"), first)
        c.stop()
        r = run(HOLDFAST, "status", "--data", other, check=False)
        assert r.returncode == 1 and "no holdfast process serves" in r.stderr, r.stderr
    finally:
        c.destroy()


def test_a_command_survives_a_closed_connection_to_another_process(work):
    c = Cluster(work, osds=1, mount=False, s3=False)
    with socket.socket(socket.AF_UNIX) as dying, socket.socket(socket.AF_UNIX) as foreign:
        try:
            c.start()
            dying.bind(f"\0holdfast/dying.{os.getpid()}")
            dying.listen()
            dying.settimeout(0.05)
            foreign.bind(b"\0\xff%d" % os.getpid())
            os.rename(c.data, os.path.join(work, "away"))
            # The right process answers only after the other one has closed.
            suspend(c.process.pid)
            command = subprocess.Popen([HOLDFAST, "status", "--data", c.data, "--json"], stdout=subprocess.PIPE)
            with contextlib.ExitStack() as connections:
                while not select.select([command.stdout], [], [], 0)[0]:
                    with contextlib.suppress(TimeoutError, BrokenPipeError):
                        peer = connections.enter_context(dying.accept()[0])
                        peer.shutdown(socket.SHUT_RD)
                        c.process.send_signal(signal.SIGCONT)
                        # The command must acknowledge this HTTP/2 SETTINGS frame, and that write fails.
                        peer.sendall(bytes([0, 0, 0, 4, 0, 0, 0, 0, 0]))
            output = command.communicate()[0]
            assert command.returncode == 0 and json.loads(output)["pid"] == c.process.pid
        finally:
            c.destroy()


@pytest.mark.full
def test_any_two_of_six_devices_may_go_the_states_own_included(work):
    c = six(work)
    c.start()
    kept = os.path.join(work, "kept")
    try:
        keys = open(os.path.join(c.data, "credentials")).read()
        objects, n = {}, 0
        # The state moves on from one pair to the next. With a snapshot and without one, and with one that lies back.
        for lost, snapshot in (((0, 1), False), ((2, 4), True), ((3, 5), True)):
            write(c, range(n, n + 4))
            if snapshot:
                assert "images" in meta("snapshot", "--data", c.data).stdout
            write(c, range(n + 4, n + 8))
            s3 = c.s3()
            if not objects:
                s3.create_bucket(Bucket="objects")
            for size in (10, 5000, 300_000):
                objects[f"o{n}-{size}"] = content(n + size, size)
                s3.put_object(Bucket="objects", Key=f"o{n}-{size}", Body=objects[f"o{n}-{size}"])
            # Small writes that nothing has packed yet, at the very end.
            for small in range(n, n + 4):
                with open(c.path(f"f{small}"), "r+b") as f:
                    f.write(content(small, 100))
                    f.flush()
                    os.fsync(f.fileno())
            home = c.status()["metadata"]["path"]
            c.kill()
            assert os.path.dirname(home) == os.path.join(work, f"disk{lost[0]}"), home
            for d in lost:
                shutil.move(os.path.join(work, f"disk{d}"), f"{kept}{d}-{n}")
            n += 8
            c.data = next(d for d in c.dirs if os.path.exists(d))
            c.start()
            assert any(line.startswith("rebuilt: ") and f"disk{lost[0]}" in line for line in c.lines), c.output
            s = c.status()
            assert s["health"] == "degraded" and s["metadata"]["rebuilt"], s
            check(c, range(n))
            s3 = c.s3()
            for key, body in objects.items():
                assert s3.get_object(Bucket="objects", Key=key)["Body"].read() == body, key
            assert open(os.path.join(c.data, "credentials")).read() == keys
            assert "sound" in meta("check", "--data", c.data).stdout
            replaced_in_place(c, lost)
            # The new folders take part in the log at once.
            wait_for("all known", lambda: sorted(roles(c)) == ["copy"] * 3 + ["spare"] * 3)
            # And have the keys, should the state go on to one of them before another start.
            assert all(open(os.path.join(d, "credentials")).read() == keys for d in c.dirs)
            # That one copy of three was found is told until the next start.
            c.restart()
            healthy(c)
            check(c, range(n))
        # The first folder comes back as it was when it went: it is told, and harms nothing.
        c.stop()
        delete_folder(os.path.join(work, "disk0"))
        shutil.move(f"{kept}0-0", os.path.join(work, "disk0"))
        c.start()
        assert any("stale" in w and "disk0" in w for w in c.status()["warnings"]), c.status()["warnings"]
        assert any("osd.0" in why for why in c.status()["reasons"])
        check(c, range(n))
        write(c, range(n, n + 2))
        check(c, range(n + 2))
        for d in c.dirs:
            assert os.stat(os.path.join(d, "credentials")).st_mode & 0o777 == 0o600
        c.stop()
    finally:
        c.destroy()


def test_a_state_that_is_there_and_cannot_be_used_is_not_rebuilt(work):
    c = six(work)
    c.start()
    try:
        write(c, range(3))
        meta("snapshot", "--data", c.data)
        c.stop()
        path = os.path.join(c.data, "meta", "meta.super")
        whole = open(path, "rb").read()
        # A newer program's is longer, or has the checksum; one byte that rots is neither.
        newer = whole[:8] + b"\x09" + whole[9:]
        for bad, said in ((newer + bytes(8), "newer"), (newer, "damaged"), (whole[:20] + bytes([whole[20] ^ 1]) + whole[21:], "damaged")):
            open(path, "wb").write(bad)
            r = run(*c.command(), check=False, env=c.env)
            assert r.returncode != 0 and said in r.stderr and "nothing was changed" in r.stderr, r.stderr
        open(path, "wb").write(whole)
        c.start()
        check(c, range(3))
        assert c.status()["metadata"]["rebuilt"] is None
        c.stop()
        # The folder is there, and its metadata is not: it is rebuilt where it was.
        delete_folder(os.path.join(c.data, "meta"))
        c.start()
        check(c, range(3))
        s = c.status()
        assert s["metadata"]["rebuilt"] and s["metadata"]["path"] == os.path.join(c.data, "meta"), s["metadata"]
        assert s["metadata"]["snapshot"]["covers"], s["metadata"]
        # What snapshots wrote, beside what the log did.
        m = c.metrics()
        assert m["holdfast_meta_snapshot_bytes_total"] <= m["holdfast_meta_log_wal_bytes_total"] + (1 << 20), m
        c.stop()
    finally:
        c.destroy()
