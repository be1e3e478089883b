"""No program continues over a loss unless `--on-loss` allows it, and no restart ends a mount that could go on."""
import os
import re
import shutil
import signal
import ssl
import subprocess
from pathlib import Path

import pytest

from cluster import HOLDFAST, REPO, run, wait_for
from support.loopback import status_when
from support.losses import Rig, paused
from support.releases.fixtures import require_release
from support.servers.links import certificate
from support.tiers import full

pytestmark = pytest.mark.root
CONTINUE = ["--on-loss", "continue"]
# The file stays open, so its data waits several seconds for the write-back.
LOSE = "held = os.open('held', os.O_WRONLY | os.O_CREAT); os.fsync(held); os.write(held, b'lost')"
CONNECT = "db = sqlite3.connect('db', isolation_level=None); db.executescript('pragma journal_mode=wal; pragma synchronous={}')"
COMMIT = "[db.execute('insert into t values (1)') for _ in range({})]"
COUNT = "result = db.execute('select count(*) from t').fetchall()[0][0]"


@pytest.fixture
def rig(work):
    with Rig(work) as rig:
        yield rig
        assert not rig.server or "panicked at" not in rig.server.output


@pytest.mark.parametrize(("kind", "fault", "flags"), [
    ("local", "crash", []), full("remote", "crash", []), full("local", "crash", ["-o", "nosyncfs"]),
    ("remote", "evict", ["--on-loss", "stop"]),
])
def test_a_mount_stops_with_its_loss_until_it_is_mounted_afresh(rig, kind, fault, flags):
    program = rig.serve(kind, *flags).program()
    program.do("os.mkdir('d'); Path('d/kept').write_text('kept'); fd = os.open('d/kept', os.O_RDONLY); os.fsync(fd); os.chdir('d')")
    program.do("mapping = mmap.mmap(fd, 4, prot=mmap.PROT_READ)")
    assert not getattr(rig, fault)().get("stopped_mounts") and program("result = mapping[:].decode()") == "kept"

    getattr(rig, fault)(program, f"{LOSE}; Path('closed').write_text('lost')")
    for line in ["Path('closed').read_text()", "os.stat('kept')", "os.pread(fd, 4, 0)", "os.fsync(held)", "os.listdir()", "os.mkdir('x')"]:
        assert program(line) == "ENOTCONN", line
    program.send("while True: mapping[0]")
    assert program.wait(60) == -signal.SIGBUS
    wait_for("the log line", lambda: re.search('has stopped after a loss.*"d/held"', rig.server.output))
    assert rig.admin("sync", check=False).returncode == 1

    status = rig.crash()
    assert "d/held" in status["stopped_mounts"][0]["paths"] and status["health"] == "degraded"
    assert "holdfast admin restart" in run(HOLDFAST, "status", rig.point).stdout and not os.access(rig.point / "d", os.F_OK)
    assert rig.restart()["stopped_mounts"] == [] and (rig.point / "d/kept").read_text() == "kept"
    rig.server.stop()


@pytest.mark.parametrize("kind", ["local", full("remote")])
def test_nothing_lands_below_a_stopped_mount_while_it_is_mounted_afresh(rig, kind):
    program = rig.serve(kind, "-o", "noexec,noatime").program()
    shown = ["findmnt", "-rno", "FSTYPE,OPTIONS", "--mountpoint", rig.point]
    before = run(*shown).stdout
    status = rig.crash(program, LOSE)
    assert status["stopped_mounts"]

    appender = rig.enter_context(subprocess.Popen(["sh", "-c", 'until echo line 2> /dev/null >> "$0/log"; do :; done', rig.point]))
    rig.callback(appender.kill)
    rig.restart()
    assert appender.wait(60) == 0 and (rig.point / "log").read_text() == "line\n"
    assert run(*shown).stdout == before

    rig.server.stop()
    assert os.listdir(rig.point) == []


def test_lost_paths_that_are_not_utf_8_are_told_apart(rig):
    program = rig.serve("local").program()
    program.do(r"files = [os.open(name, os.O_CREAT | os.O_WRONLY) for name in (b'caf\xe9', b'caf\xe8')]; sync('.')")
    status = rig.crash(program, "[os.write(fd, b'lost') for fd in files]")
    assert sorted(status["stopped_mounts"][0]["paths"]) == [r"caf\xe8", r"caf\xe9"]


def test_a_loss_stops_only_its_own_mount(rig):
    rig.serve("local", "--s3", "0")
    stopping, continuing = points = [rig.work / name for name in ("stopping", "continuing")]
    for point, flags in zip(points, ([], CONTINUE), strict=True):
        point.mkdir()
        run(HOLDFAST, "mount", rig.server.data, point, "--background", *flags)
    status = rig.crash(rig.program(), "; ".join(LOSE.replace("'held'", f"'{point}/{point.name}'") for point in points))
    assert [each["mount"] for each in status["stopped_mounts"]] == [str(stopping)]
    rig.server.endpoint = status["address"]
    rig.server.s3().put_object(Bucket="home", Key="object", Body=b"served")
    bystander = rig.program()
    run(HOLDFAST, "admin", "restart", stopping)
    assert {bystander(f"result = Path('{point}/object').read_text()") for point in (".", stopping, continuing)} == {"served"}


@pytest.mark.full
@pytest.mark.parametrize("supervise", [True, False])
@pytest.mark.parametrize("lost", ["fcntl.flock(fd, fcntl.LOCK_EX)", "mapping[0] = 1"])
def test_a_lost_lock_or_mapped_page_stops_a_mount_that_can_then_be_unmounted(rig, lost, supervise):
    program = rig.serve("remote", "-o", "on_loss=stop", supervise=supervise).program()
    program.do("fd = os.open('f', os.O_RDWR | os.O_CREAT); os.write(fd, b'x'); os.fsync(fd); mapping = mmap.mmap(fd, 1)")
    rig.evict(program, lost)
    rig.status(lambda status: [each["paths"] for each in status["stopped_mounts"]] == [["f"]])
    assert program("os.mkdir('x')") == "ENOTCONN"
    program.communicate()
    (rig.work / "umount.fuse.holdfast").symlink_to(HOLDFAST)
    assert "stopped after a loss" in run(rig.work / "umount.fuse.holdfast", rig.point).stderr
    rig.server.process.wait(60)


@pytest.mark.full
def test_a_crash_that_outlasts_the_lease_of_a_lock_stops_the_mount(rig):
    rig.storage = rig.node("a", "--init", "--osds", 1, "--lease", "3s", "--linger", "0").start()
    program = rig.serve("remote").program().do("fd = os.open('f', os.O_RDWR | os.O_CREAT); os.fsync(fd); fcntl.flock(fd, fcntl.LOCK_EX)")
    with paused(rig.server.process.pid):
        os.kill(rig.pid, signal.SIGKILL)
        wait_for("the eviction", lambda: "session evicted" in rig.storage.output)
    assert program("os.mkdir('x')") in ("ENOTCONN", "EIO") and rig.successor()["stopped_mounts"][0]["locks"] == 1


@pytest.mark.full
def test_a_move_that_loses_files_fails_and_keeps_its_source(rig):
    program, source = rig.serve("local").program(), rig.work / "source"
    source.mkdir()
    for n in range(1200):
        (source / str(n)).write_text("data")
    with subprocess.Popen(["mv", source, rig.point], stderr=subprocess.DEVNULL) as move:
        wait_for("the first files", lambda: (rig.point / "source").exists() and os.listdir(rig.point / "source"))
        # Between two of its calls, so that only the loss can make it fail.
        with paused(move.pid):
            rig.crash(program, LOSE)
    assert program("os.mkdir('x')") == "ENOTCONN" and move.returncode == 1 and len(os.listdir(source)) == 1200


@pytest.mark.parametrize(("unit", "kind"), [full("holdfast", "local"), full("holdfast-mount@", "remote")])
def test_the_packaged_units_mount_afresh(rig, unit, kind):
    flags = re.search(r"^ExecStart=.* (--after-loss \w+)", (REPO / f"packaging/{unit}.service").read_text(), re.M)[1].split()
    program = rig.serve(kind, *flags).program().do(f"{LOSE}; os.kill({rig.pid}, 9)")
    if kind == "remote":
        assert rig.server.process.wait(60) == 1 and program(f"os.mkdir('{rig.point}/below')") == "ENOTCONN"
        rig.server.start()
    else:
        wait_for("the second mount", lambda: rig.server.output.count(f"mounted {rig.point}") == 2)
    assert os.listdir(rig.point) == ["held"] and program("os.fsync(held)") == "ENOTCONN"


@pytest.mark.parametrize(("kind", "fault", "flags"), [
    full("local", "crash", []), ("local", "crash", CONTINUE), full("remote", "evict", []),
])
def test_sqlite_keeps_its_synced_commits_when_its_shared_index_is_lost(rig, kind, fault, flags):
    writer, reader = rig.serve(kind, *flags).program(), rig.program()
    read = f"{CONNECT.format('full')}; {COUNT}; db.close()"
    writer.do(f"{CONNECT.format('full')}; db.execute('create table t (n)'); {COMMIT.format(20)}")
    assert reader(read) == "20"
    rig.admin("sync")
    writer.do(COMMIT.format(50))
    status = getattr(rig, fault)(reader, f"{read}; result = 'ok'")
    expected = 80 if writer(COMMIT.format(10)) == "ok" else 70
    if status.get("stopped_mounts"):
        rig.restart()
    assert rig.program()(read) == str(expected)


@pytest.mark.parametrize(("flags", "fate"), [full([], "killed"), (CONTINUE, "killed"), full(CONTINUE, "reconnects")])
def test_sqlite_opens_a_database_that_lost_updates(rig, flags, fate):
    program, connect = rig.serve("local", *flags).program(), CONNECT.format("normal")
    program.do(f"{connect}; db.execute('create table t (n)'); {COMMIT.format(20)}; sync('db-wal'); {COMMIT.format(5)}")
    if fate == "killed":
        program.kill()
        program.wait()
    if rig.crash().get("stopped_mounts"):
        rig.restart()
    program = rig.program() if fate == "killed" else program.do("db.close()")
    assert program(f"{connect}; {COMMIT.format(1)}; db.execute('pragma wal_checkpoint'); {COUNT}") in ("21", "26")


@pytest.mark.full
def test_sqlite_calls_a_refused_read_malformed_and_finds_the_database_whole_afterwards(rig):
    program, connect = rig.serve("remote").program(), CONNECT.format("full")
    program.do(f"{connect}; db.execute('create table t (n)'); {COMMIT.format(20)}; db.close(); {connect}")
    rig.evict(program, "db.execute('begin'); db.execute('select * from sqlite_master').fetchall()")
    assert program(COUNT) == "database disk image is malformed"
    program.communicate()
    program = rig.program().do(f"{connect}; [[result]] = db.execute('pragma integrity_check')")
    assert program(COUNT) == "20"


@pytest.mark.full
def test_nobody_takes_the_lost_write_lock_of_a_transaction_that_is_still_running(rig):
    first, second = rig.serve("local", *CONTINUE).program(), rig.program()
    attach = "fd = os.open('index', os.O_RDWR | os.O_CREAT); fcntl.lockf(fd, fcntl.LOCK_SH | fcntl.LOCK_NB, 1, 128)"
    rig.crash(first, f"{attach}; fcntl.lockf(fd, fcntl.LOCK_EX, 1, 120); os.write(fd, b'lost')")
    assert [second(attach), first("fcntl.lockf(fd, fcntl.LOCK_UN, 1, 120)"), second(attach)] == ["EAGAIN", "EIO", "ok"]


def test_only_a_program_that_started_after_lost_updates_reads_their_file(rig):
    program, read = rig.serve("local", *CONTINUE).program(), "result = Path('f').read_text()"
    rig.crash(program, "fd = os.open('f', os.O_RDWR | os.O_CREAT); os.write(fd, b'old'); os.fsync(fd); os.pwrite(fd, b'new', 0)")
    assert program("os.close(fd)") == "EIO"
    wait_for("the release", lambda: run("cat", rig.point / "f", check=False).stdout == "old")
    assert program(read) == "EIO"
    # The child of a fork answers from here on.
    assert program.do("os.fork() and os.wait()")(read) == "EIO"
    program.stdin.close()


@pytest.mark.parametrize(("kind", "fault", "flags"), [("local", "crash", CONTINUE), full("remote", "evict", [])])
def test_each_program_hears_of_its_lost_rename(rig, kind, fault, flags):
    rig.serve(kind, *flags)
    first, second, script = (rig.program().do(f"name = '{n}'; Path(name).write_text('new'); sync(name)") for n in range(3))
    rename = "os.rename(name, name + '.done')"
    first.do(rename)
    script.do(rename)
    getattr(rig, fault)(second, rename)
    assert first("sync('.')") == "EIO"
    rig.restart()
    assert [program("sync('.')") for program in (first, second, second)] == ["ok", "EIO", "ok"]
    assert [script("result = os.system('sync .') == 0") for _ in range(2)] == ["False", "True"]


@pytest.mark.parametrize(("kind", "fault", "flags"), [("local", "crash", CONTINUE), full("remote", "evict", [])])
def test_a_file_that_lost_its_data_replaces_no_other_after_a_further_restart(rig, kind, fault, flags):
    program = rig.serve(kind, *flags).program().do("Path('doc').write_text('good'); sync('doc')")
    getattr(rig, fault)(program, f"{LOSE}; os.close(held)")
    rig.restart()
    assert program("os.rename('held', 'doc')") == "EIO" and (rig.point / "doc").read_text() == "good"


@pytest.mark.parametrize(("kind", "fault", "flags"), [
    ("local", "crash", []), full("remote", "crash", []), full("remote", "evict", ["--on-loss", "stop"]),
])
def test_a_fresh_mount_remembers_the_files_that_lost_writes(rig, kind, fault, flags):
    program = rig.serve(kind, "--after-loss", "remount", *flags).program().do("Path('doc').write_text('good'); sync('doc')")
    program.do("fds = [os.open(name, os.O_WRONLY | os.O_CREAT) for name in ('tmp', 'log', 'db', 'again')]; list(map(os.fsync, fds))")
    getattr(rig, fault)(program, "[os.write(fd, b'lost') for fd in fds]; list(map(os.close, fds))")
    wait_for("the second mount", lambda: rig.server.output.count(f"mounted {rig.point}") == 2)
    # The fault may have returned only after the remount, so the pid need not change again.
    rig.pid = rig.status()["pid"]
    program.do(f"os.chdir('{rig.point}')")
    assert program("os.rename('tmp', 'doc')") == "EIO"
    assert "mounted afresh after a loss" in rig.admin("sync", check=False).stderr
    rig.admin("sync")
    rig.restart()
    assert program("os.rename('tmp', 'doc')") == "EIO" and (rig.point / "doc").read_text() == "good"

    append = "fd = os.open('{}', os.O_{}); os.write(fd, b'more'); os.fsync(fd)"
    assert [program(append.format("log", "RDWR")) for _ in range(2)] == ["EIO", "ok"]
    rig.program().do(append.format("db", "RDWR"))
    program.do("Path('again').write_text('whole'); os.rename('again', 'doc')")
    assert (rig.point / "doc").read_text() == "whole"


@pytest.mark.parametrize("naming", ["pass", full("os.fsync(fd); os.rename('lock', 'renamed'); name = 'renamed'")])
def test_the_lock_of_a_new_name_excludes_others_after_a_crash(rig, naming):
    first, second = rig.serve("local").program(), rig.program()
    create, lock = "fd = os.open(name, os.O_RDWR | os.O_CREAT)", "fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)"
    rig.crash(first, f"name = 'lock'; {create}; {naming}; {lock}")
    assert second(f"name = '{first('result = name')}'; {create}; {lock}") == "EAGAIN"


@pytest.mark.full
def test_a_mount_restarts_without_the_node_that_it_names(rig):
    rig.storage, other, _ = rig.three_voters()
    program = rig.serve("remote", "--restart-timeout", "30s").program()
    rig.storage.stop()
    status_when(other)
    for replace in (rig.restart, rig.crash):
        program.do(f"os.mkdir('{replace.__name__}'); sync('.')")
        replace()
    assert program("result = sorted(os.listdir())") == "['crash', 'restart']"


@pytest.mark.full
def test_a_restart_is_refused_in_an_outage(rig):
    program = rig.serve("remote", "--restart-timeout", "10s").program()
    rig.storage.stop()
    assert "the running process continues" in rig.admin("restart", check=False).stderr
    rig.storage.start()
    assert program("os.mkdir('x')") == "ok" and rig.status()["pid"] == rig.pid


def test_a_program_can_be_killed_after_a_crash_in_an_outage(rig):
    victim, patient = (rig.serve("remote").program(), rig.program())
    victim.do("fd = os.open('f', os.O_RDWR | os.O_CREAT); os.fsync(fd); fcntl.lockf(fd, fcntl.LOCK_EX)")
    patient.do("fd = os.open('f', os.O_RDWR)")
    rig.storage.stop()
    os.kill(rig.pid, signal.SIGKILL)
    wait_for("the crash", lambda: "starting another" in rig.server.output)
    victim.kill()
    victim.wait(30)
    patient.send("os.write(fd, b'waited'); fcntl.lockf(fd, fcntl.LOCK_EX)")
    wait_for("a failed attempt", lambda: "cannot mount" in rig.server.output)
    rig.storage.start()
    assert patient.stdout.readline() == "ok\n"


@pytest.mark.parametrize("flag", ["--tls-cert", full("--meta-backup-dir"), full("--access-log")])
def test_an_unusable_file_refuses_a_restart_and_ends_no_mount_after_a_crash(rig, flag):
    (cert, key), (new_cert, new_key), directory = certificate(rig.work, "old"), certificate(rig.work, "new"), rig.work / "directory"
    directory.mkdir()
    value = {"--tls-cert": [cert, "--tls-key", key], "--meta-backup-dir": [directory], "--access-log": [directory / "log"]}[flag]
    program = rig.serve("local", "--s3", "0", "--restart-timeout", "20s", flag, *value).program()
    shutil.copy(new_cert, cert)
    directory.rename(rig.work / "gone")
    refusal = rig.admin("restart", check=False).stderr
    assert str(value[0]) in refusal and "the running process continues" in refusal
    port = int(rig.crash()["address"].rpartition(":")[2])
    program.do("os.mkdir('x')")
    if flag == "--tls-cert":
        shutil.copy(new_key, key)
        wait_for("the reload", lambda: "reloaded the TLS certificate" in rig.server.output)
        assert ssl.get_server_certificate(("127.0.0.1", port)) == new_cert.read_text()


def test_a_listing_of_a_flat_bucket_continues_at_its_name(rig):
    program, point = rig.serve("local", "--s3", "0").program(), rig.work / "flat"
    s3, keys = rig.server.s3(), [f"d/{n:02}" + "/inner" * (n % 2) for n in range(12)]
    s3.create_bucket(Bucket="flat")
    for key in keys:
        s3.put_object(Bucket="flat", Key=key, Body=b"")
    point.mkdir()
    run(HOLDFAST, "mount", rig.server.data, point, "--bucket", "flat", "--background")
    # The buffer has space for one entry, whose name starts at byte 19.
    program.do(f"import ctypes; fd = os.open('{point}/d', os.O_RDONLY); entry = ctypes.create_string_buffer(24)")
    step = "result = ctypes.CDLL(None).getdents64(fd, entry, 24) and entry.raw[19:].split(bytes(1))[0].decode()"
    seen = [program(step) for _ in range(5)]
    s3.delete_objects(Bucket="flat", Delete={"Objects": [{"Key": key} for key in keys[:3]]})
    for replacements in ([rig.restart], [rig.crash, rig.restart], []):
        for replace in replacements:
            replace()
        seen += [program(step) for _ in range(3)]
    assert [*seen, program(step)] == [".", "..", *(key[2:4] for key in keys), "0"]


@pytest.mark.parametrize(("kind", "is_busy"), [("local", True), full("remote", True), full("local", False)])
def test_a_forced_unmount_that_leaves_a_dead_mount_is_a_failure(rig, kind, is_busy):
    rig.serve(kind)
    if is_busy:
        rig.program()
    run("umount", "-f", rig.point, check=not is_busy)
    assert rig.server.process.wait(60) == int(is_busy)
    assert os.listdir(rig.server.start().mnt) == []


@pytest.mark.full
@pytest.mark.parametrize("kind", ["local", "remote"])
def test_a_mount_of_the_previous_release_keeps_its_locks_and_its_loss_through_restarts(rig, kind):
    def install(target):
        binary.unlink(missing_ok=True)
        binary.symlink_to(target)

    binary, old, backups = rig.work / "holdfast", require_release(), rig.work / "backups"
    install(old)
    backups.mkdir()
    if kind == "remote":
        node = rig.storage = rig.node("a", "--init", "--osds", 1)
        node.command = lambda: ["env", "-C", node.work, old, *node.args]
        node.start()
    program = rig.serve(kind, *["--meta-backup-dir", backups] * (kind == "local"), binary=binary).program()
    program.do("fd = os.open('f', os.O_RDWR | os.O_CREAT); fcntl.flock(fd, fcntl.LOCK_EX); os.fsync(fd)")

    install(HOLDFAST)
    rig.storage.stop() if rig.storage else backups.rename(rig.work / "gone")
    assert "the running process continues" in rig.admin("restart", check=False).stderr
    rig.storage.start() if rig.storage else backups.mkdir()
    for target in (HOLDFAST, old, HOLDFAST):
        install(target)
        program.do("os.fsync(fd); os.write(fd, b'x')")
        rig.status(lambda status: status.get("connected", True))
        assert Path(f"/proc/{rig.restart()['pid']}/exe").samefile(target)
    assert rig.program()("fcntl.flock(os.open('f', os.O_RDWR), fcntl.LOCK_EX | fcntl.LOCK_NB)") == "EAGAIN"

    assert rig.crash(program, LOSE)["stopped_mounts"]
    install(old)
    rig.restart()
    assert (rig.point / "f").read_text() == "xxx"


@pytest.mark.parametrize(("flags", "report"), [([], "EIO"), full(CONTINUE, "ok")])
def test_a_program_hears_that_an_eviction_lost_its_closed_files(rig, flags, report):
    author, other = rig.serve("remote", *flags).program(), rig.program().do("Path('synced').write_text('data'); sync('synced')")
    author.do("fd = os.open('file', os.O_WRONLY | os.O_CREAT); os.fsync(fd)")
    rig.evict(author, "os.write(fd, b'lost'); os.close(fd)")
    assert author("os.mkdir('a')") == report or (rig.point / "file").stat().st_size == 4
    assert other("os.mkdir('b')") == author("os.mkdir('c')") == "ok"


@pytest.mark.full
def test_a_move_through_an_eviction_fails_or_loses_nothing(rig):
    rig.serve("remote")
    failures = 0
    for name in map(str, range(6)):
        source, target = rig.work / name, rig.point / name
        source.mkdir()
        for n in range(300):
            (source / str(n)).write_text("data")
        rig.admin("sync", check=False)
        # Its output is a small pipe, so it waits between two files, where only the loss can make it fail.
        with subprocess.Popen(["stdbuf", "-oL", "mv", "-v", source, rig.point], stdout=subprocess.PIPE, pipesize=4096, bufsize=0) as move:
            waits = f"while 'pipe_w' not in Path('/proc/{move.pid}/wchan').read_text(): pass"
            rig.evict(rig.program(), f"os.read(os.open('/proc/{move.pid}/fd/1', os.O_RDONLY), 4096); exec({waits!r})")
            move.communicate()
        failures += move.returncode != 0
        assert [path.read_text() for path in (source if move.returncode else target).iterdir()] == ["data"] * 300
    print(f"{failures} of 6 moves failed")


def test_a_dead_mount_stays_until_up_can_replace_it(rig):
    server = rig.serve("local", supervise=False).server
    server.process.kill()
    server.process.wait()
    # This startup passes every check of the mount point, and ends just before it would mount.
    assert "no bucket absent" in run(*server.command(), "--bucket", "absent", check=False).stderr
    assert "not connected" in run("touch", rig.point / "below", check=False).stderr
    server.start()
    (rig.point / "above").touch()


@pytest.mark.full
def test_a_mount_that_stopped_under_the_previous_release_is_mounted_afresh_with_its_loss(rig):
    binary = rig.work / "holdfast"
    binary.symlink_to(require_release())
    program = rig.serve("local", binary=binary).program().do("Path('doc').write_text('good'); sync('doc')")
    assert rig.crash(program, LOSE)["stopped_mounts"]
    binary.unlink()
    binary.symlink_to(HOLDFAST)
    rig.restart()
    assert rig.program()("os.rename('held', 'doc')") == "EIO"
    binary.unlink()
    binary.symlink_to(require_release())
    assert Path(f"/proc/{rig.restart()['pid']}/exe").samefile(binary) and (rig.point / "doc").read_text() == "good"
