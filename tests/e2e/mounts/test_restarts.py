"""Programs on a supervised mount survive the replacement of its process."""
import contextlib
import errno
import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from cluster import HOLDFAST, Cluster, run, wait_for
from support.lifetimes import Supervised, local
from support.mounting import count_sessions
from support.tiers import full
from support.workloads import several_mounts
from support.workloads.restart_load import Load

pytestmark = pytest.mark.root
CONTINUE = ["--on-loss", "continue"]


@contextlib.contextmanager
def supervised(request, kind, *flags):
    """`member` is the mount of a node that is also the leader."""
    if kind == "local":
        with local(request.getfixturevalue("work"), *flags) as served:
            yield served
        return
    lab = request.getfixturevalue("lab")
    if kind == "member":
        point = Path(lab.work, "mnt")
        point.mkdir()
        (host,) = lab.cluster(hosts="a", code="1+1", bucket=None, options=["--supervise", "--mount", point, *flags])
        other = lab.mount("y", bucket="home")
    else:
        lab.cluster(hosts="a", code="1+1")
        host, other = lab.mount("x", options=["--supervise", *flags]), lab.mount("y")
        point = host.mnt
    try:
        yield Supervised(point, other.mnt, host.run, host.process)
    finally:
        other.kill()
        host.process.terminate()
        host.process.wait(120)


@contextlib.contextmanager
def fio(directory):
    """Verified writes and reads in a loop. They end without an error when the block is left."""
    stop = Path(f"/dev/shm/holdfast-fio-stop.{os.getpid()}")
    job = f"fio --name=verified --directory={directory} --size=2m --bs=16k --rw=randwrite --verify=crc32c --verify_state_save=0 --rate=4m"
    script = f"until [ -e {stop} ]; do {job} --direct=0 && {job} --direct=1 --ioengine=libaio --iodepth=8 || exit; done"
    with subprocess.Popen(["sh", "-c", script], stdout=subprocess.DEVNULL) as process:
        try:
            yield
        finally:
            stop.touch()
            status = process.wait(120)
            stop.unlink()
    assert status == 0


@contextlib.contextmanager
def postgresql(directory, sockets, crashes, sync_method):
    """pgbench on a database with checksums. Every acknowledged transaction is there at the end. After an error, it starts again."""
    programs, data = max(Path("/usr/lib/postgresql").glob("*/bin")), directory / "db"
    for path in (data, sockets):
        path.mkdir(0o700)
        shutil.chown(path, "nobody")
    for parent in [*directory.parents][:-3]:
        parent.chmod(0o755)
    user = {"user": "nobody", "cwd": "/"}

    def query(sql, **options):
        return run(programs / "psql", "-h", sockets, "-Atc", sql, "postgres", **user, **options)

    def control(*action, **options):
        settings = f"-c listen_addresses= -c shared_buffers=1MB -c recovery_init_sync_method={sync_method} -k {sockets}"
        return run(programs / "pg_ctl", "-D", data, "-w", "-l", sockets / "log", "-o", settings, *action, **user, **options)

    def commit_one():
        """Also starts the server and its load again, if an error has ended them."""
        def committed():
            if crashes and control("status", check=False).returncode:
                control("start", check=False)
            failed = query(f"insert into marks values ({len(marks)})", check=not crashes).returncode
            if crashes and (failed or loads and loads[-1].poll() is not None):
                # It comes by itself within minutes. Its fsync reports the loss, which starts the recovery.
                return query("checkpoint", check=False).returncode == 0 and not failed
            return not failed

        wait_for("a commit", committed, 300)
        marks.append(len(marks))
        if not loads or loads[-1].poll() is not None:
            assert crashes or not loads, "pgbench has failed"
            bench = [programs / "pgbench", "-n", "-h", sockets, "-c", "2", "-R", "40", "-T", "3000", "postgres"]
            loads.append(subprocess.Popen(bench, stdout=subprocess.DEVNULL, **user))

    marks, loads = [], []
    run(programs / "initdb", "--data-checksums", "-D", data, timeout=300, **user)
    control("start")
    try:
        # Each recovery syncs every file, and the templates have two thirds of them.
        for sql in ("update pg_database set datistemplate = false", "drop database template0", "drop database template1"):
            query(sql)
        run(programs / "pgbench", "-h", sockets, "-i", "postgres", timeout=300, **user)
        query("create table marks (n int); checkpoint")
        commit_one()
        yield commit_one
        wait_for("a checkpoint", lambda: commit_one() or query("checkpoint", check=False).returncode == 0, 300)
        assert int(query("select count(distinct n) from marks").stdout) == len(marks)
        sums = ["sum(abalance) from pgbench_accounts", "sum(bbalance) from pgbench_branches", "sum(delta) from pgbench_history"]
        assert len(set(query("select " + ", ".join(f"(select {what})" for what in sums)).stdout.strip().split("|"))) == 1
        assert crashes or not any(word in (sockets / "log").read_text() for word in ("ERROR", "FATAL", "PANIC"))
    finally:
        for load in loads:
            load.kill()
        control("-m", "immediate", "stop", check=False)
        print((sockets / "log").read_text()[-6000:])


@pytest.mark.parametrize("kind", [full("local"), "remote", full("member")])
def test_planned_restarts_cause_no_error(request, kind):
    with supervised(request, kind) as served, Load(served.point, served.other, crashes=False) as load:
        for _ in range(3):
            served.restart()
            load.progress()
        assert served.counts() == (3, 0)


@pytest.mark.parametrize("kind", [full("local"), "remote", full("member")])
def test_crashes_lose_nothing_silently(request, kind):
    with supervised(request, kind, *CONTINUE) as served, Load(served.point, served.other, crashes=True) as load:
        for _ in range(3):
            served.crash()
            load.progress()
        assert served.counts() == (0, 3)
        assert "0 planned, 3 after a crash" in served.run(HOLDFAST, "status", served.point).stdout


@pytest.mark.full
@pytest.mark.timeout(3000)
@pytest.mark.parametrize("crashes", [False, True])
@pytest.mark.parametrize(("kind", "options"), [("remote", "syncfs"), ("local", "nosyncfs")])
def test_a_hundred_restarts_under_load(request, work, kind, options, crashes):
    sync_method = "syncfs" if options == "syncfs" else "fsync"
    with supervised(request, kind, "-o", options, *CONTINUE) as served, contextlib.ExitStack() as stack:
        commit = stack.enter_context(postgresql(served.point, Path(work, "sockets"), crashes, sync_method))
        # fio stops at its first error. The load's own writer verifies its blocks through crashes.
        stack.enter_context(contextlib.nullcontext() if crashes else fio(served.point))
        load = stack.enter_context(Load(served.point, served.other, crashes))
        for _ in range(100):
            (served.crash if crashes else served.restart)()
            load.progress()
            commit()
        assert served.counts() == ((0, 100) if crashes else (100, 0))


@pytest.mark.full
@pytest.mark.parametrize("kind", ["local", "remote"])
def test_the_model_of_several_mounts_holds_through_restarts(request, kind):
    with supervised(request, kind) as served:
        third = served.other
        if kind == "remote":
            third = request.getfixturevalue("lab").mount("z").mnt
        check = [sys.executable, several_mounts.__file__, "three_mounts_behave_like_one_local_file", "200"]
        with subprocess.Popen([*check, served.point, served.other, third]) as model:
            while model.poll() is None:
                served.restart()
                with contextlib.suppress(subprocess.TimeoutExpired):
                    model.wait(0.2)
        assert model.returncode == 0 and served.counts()[0] > 0


def python(code, *arguments):
    """A program with open files. It stops at each `input()`."""
    return subprocess.Popen([sys.executable, "-c", code, *map(str, arguments)], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)


LOSING_PROGRAM = """
import errno, fcntl, os, sys
def outcome(call, *arguments):
    try:
        call(*arguments)
        return "ok"
    except OSError as error:
        return errno.errorcode[error.errno]
os.chdir(sys.argv[1])
dirty, clean = (os.open(name, os.O_RDWR | os.O_CREAT) for name in ("dirty", "clean"))
for fd in (dirty, clean):
    os.write(fd, b"synced")
    os.fsync(fd)
fcntl.flock(clean, fcntl.LOCK_EX)
os.write(dirty, b" and lost")
os.kill(int(sys.argv[2]), int(sys.argv[3]))
print(flush=True)
input()
os.system("true")
print(outcome(os.pread, dirty, 99, 0), outcome(os.lseek, dirty, 0, os.SEEK_END), end="; ")
print(*(outcome(os.fsync, fd) for fd in (dirty, dirty, clean, clean)), os.pread(dirty, 99, 0).decode())
"""


def test_a_loss_is_reported_once_also_after_further_restarts(work):
    with local(work, *CONTINUE) as served:
        program = python(LOSING_PROGRAM, served.point, served.status()["pid"], int(signal.SIGKILL))
        program.stdout.readline()
        wait_for("the next process", lambda: served.counts() == (0, 1))
        served.restart()
        served.crash()
        assert program.communicate("\n")[0] == "EIO EIO; EIO ok ok ok synced\n"


@pytest.mark.full
def test_a_lock_that_outlives_its_lease_fails_its_descriptor(lab):
    (node,) = lab.cluster(hosts="a", code="1+1", options=["--lease", "3s", "--linger", "0"])
    host = lab.mount("x", options=["--supervise", *CONTINUE])
    served = Supervised(host.mnt, host.mnt, host.run, host.process)
    pid = served.status()["pid"]
    program = python(LOSING_PROGRAM, served.point, pid, int(signal.SIGSTOP))
    program.stdout.readline()
    wait_for("the eviction", lambda: "session evicted" in node.output)
    os.kill(pid, signal.SIGKILL)
    assert program.communicate("\n")[0] == "EIO EIO; EIO ok EIO EIO synced\n"
    host.stop()


def install(path, script=None):
    """Replaces the file as a package manager does."""
    new = Path(f"{path}.new")
    if script:
        new.write_text(f"#!/bin/sh\n{script}\n")
        new.chmod(0o755)
    else:
        new.symlink_to(HOLDFAST)
    new.rename(path)


def test_a_binary_that_cannot_take_over_leaves_the_mount_served(work):
    binary, starts = Path(work, "holdfast"), Path(work, "starts")
    install(binary)
    with local(work, binary=binary) as served, Load(served.point, served.other, crashes=False) as load:
        pid = served.status()["pid"]
        install(binary, "echo 'error: unexpected argument' >&2; exit 2")
        refusal = served.restart(check=False)
        assert refusal.returncode == 1 and "unexpected argument" in refusal.stderr and served.status()["pid"] == pid

        # It passes the trial, and fails once the old process has gone.
        install(binary, f'[ -e {starts} ] && exit 1; touch {starts}; exec {HOLDFAST} "$@"')
        refusal = served.restart(check=False)
        assert refusal.returncode == 1 and "the previous binary serves again" in refusal.stderr
        load.progress()

        install(binary, f'echo >> {starts}; exec {HOLDFAST} "$@"')
        assert "restarted" in run(HOLDFAST, "admin", "restart", "--pid", served.process.pid).stdout
        assert starts.read_text() == "\n\n" and served.counts() == (1, 0)


def test_a_binary_that_hangs_in_its_trial_is_named(work):
    binary = Path(work, "holdfast")
    install(binary)
    with local(work, "--restart-timeout", "4s", binary=binary) as served:
        install(binary, "exec sleep 600")
        refusal = served.restart(check=False)
        assert refusal.returncode == 1 and "did not start within 2 s" in refusal.stderr and served.counts() == (0, 0)


def test_a_bad_configuration_leaves_the_mount_served(work):
    config, foreign = Path(work, "config.toml"), Cluster(f"{work}/foreign", osds=1, mount=False, s3=False)
    foreign.start().stop()
    good = f'dirs = ["{work}/data"]\n'
    config.write_text(good)
    cluster = Cluster(work, osds=1, s3=False)
    os.mkdir(cluster.mnt)
    cluster.command = lambda: [HOLDFAST, "up", "--config", config, "--mount", cluster.mnt, "--supervise"]
    served = Supervised(cluster.mnt, cluster.mnt, run, cluster.start().process)
    try:
        (served.point / "file").write_text("kept")
        for bad in (f'dirs = ["{foreign.data}"]\n', f'dirs = ["{work}/empty"]\n', good + 'metrics = "192.0.2.1:9"\n'):
            config.write_text(bad)
            assert "the previous binary serves again" in served.restart(check=False).stderr
        config.write_text("[")
        served.crash()
        assert (served.point / "file").read_text() == "kept" and not os.path.exists(f"{work}/empty")
    finally:
        cluster.destroy()


def test_one_interrupt_for_both_processes_drains_the_mount(work):
    with local(work) as served:
        pids = [served.process.pid, served.status()["pid"]]
        (served.point / "file").write_bytes(bytes(3 << 20))
        for pid in pids:
            os.kill(pid, signal.SIGINT)
        assert served.process.wait(60) == 0
        assert os.path.getsize(served.cluster.start().path("file")) == 3 << 20


def test_programs_get_an_error_when_no_process_returns(work):
    with local(work, "--restart-timeout", "3s") as served:
        pid = served.status()["pid"]
        code = "import os, sys; os.chdir(sys.argv[1]); print(flush=True); input()\ntry: os.mkdir('x')\nexcept OSError as e: print(e.errno)"
        program = python(code, served.point)
        program.stdout.readline()
        served.cluster.sync()
        for path in Path(served.cluster.data).glob("**/holdfast.json"):
            path.write_text("damaged")
        os.kill(pid, signal.SIGKILL)
        assert int(program.communicate("\n")[0]) in (errno.ENOTCONN, errno.ECONNABORTED)
        assert served.process.wait(60) == 1 and "no process has served for 3 s" in served.cluster.output
        assert work not in Path("/proc/self/mounts").read_text()


def test_names_and_pages_from_before_a_restart_follow_s3(work):
    with local(work) as served:
        run("umount", served.other)
        s3 = served.cluster.s3()
        s3.put_object(Bucket="home", Key="dir/old", Body=b"old")
        served.restart()
        assert (served.point / "dir/old").read_bytes() == b"old"
        assert os.listdir(served.point / "dir") == ["old"] and not (served.point / "dir/new").exists()
        served.restart()
        served.cluster.endpoint = served.status()["address"]
        s3 = served.cluster.s3()
        s3.put_object(Bucket="home", Key="dir/new", Body=b"new")
        s3.delete_object(Bucket="home", Key="dir/old")
        assert (served.point / "dir/new").read_bytes() == b"new"
        assert os.listdir(served.point / "dir") == ["new"] and not (served.point / "dir/old").exists()


def test_a_process_restarts_after_its_first_mount_was_unmounted(work):
    with local(work) as served:
        (served.other / "file").write_text("kept")
        run("umount", served.point)
        wait_for("one mount's session", lambda: count_sessions(served.cluster) == 1)
        served.point = served.other
        served.restart()
        assert (served.other / "file").read_text() == "kept"


def test_a_flat_bucket_and_a_waiting_mount_command_continue(work):
    with local(work) as served:
        s3, point = served.cluster.s3(), Path(work, "flat")
        s3.create_bucket(Bucket="flat")
        s3.put_object(Bucket="flat", Key="a/b/c", Body=b"deep")
        point.mkdir()
        with subprocess.Popen([HOLDFAST, "mount", served.cluster.data, point, "--bucket", "flat"], stdout=subprocess.PIPE) as command:
            wait_for("the mount", lambda: command.stdout.readline() == b"ready\n")
            program = python("import os, sys; os.chdir(sys.argv[1]); print(flush=True); input(); print(open('c').read())", point / "a/b")
            program.stdout.readline()
            served.restart()
            served.crash()
            assert program.communicate("\n")[0] == "deep\n" and command.poll() is None
            run("umount", point)
            assert command.wait(60) == 0


def test_a_mount_in_the_background_restarts_without_its_token_file(lab):
    lab.cluster(hosts="a", code="1+1")
    host = lab.mount("x", start=False)
    host.run(*host.command("--supervise", "--background", "--log-file", "log"), cwd=host.dir)
    os.unlink(host.token)
    served = Supervised(host.mnt, host.mnt, host.run, None)
    supervisor = served.status()["supervisor"]["pid"]
    Path(host.path("file")).write_text("kept")
    served.restart()
    assert Path(host.path("file")).read_text() == "kept" and "took over" in Path(host.dir, "log").read_text()
    run("umount", host.mnt)
    wait_for("the supervisor's end", lambda: not os.path.exists(f"/proc/{supervisor}/exe"))


def test_a_restart_needs_a_supervisor(shared):
    refusal = run(HOLDFAST, "admin", "restart", shared.data, check=False)
    assert refusal.returncode == 1 and "start it with --supervise" in refusal.stderr
