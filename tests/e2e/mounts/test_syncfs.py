"""What sync(1) should cover is safe without any option: it reaches the mount, or `close` and `rename` commit."""
import contextlib
import ctypes
import io
import json
import mmap
import os
import re
import signal
import sys
import tarfile
from pathlib import Path

import pytest

from cluster import HOLDFAST, Cluster, drop_kernel_caches, run, wait_for
from support.loopback import address
from support.losses import Rig, paused
from support.mounting import EXEC_IN_NAMESPACE, needs_syncfs, sandbox, start_as_ordinary_user  # noqa: F401
from support.releases.fixtures import require_release
from support.systemd.site import own_cgroup
from support.tiers import full

pytestmark = pytest.mark.root

# Stands in for systemd. It moves the processes that follow `PIDs au COUNT`.
BUSCTL = """#!/bin/sh -e
while [ "$1" != PIDs ]; do shift; done
count=$3; shift 3
for _ in $(seq "$count"); do echo "$1" > "$CGROUP/system.slice/cgroup.procs"; shift; done
"""


@pytest.fixture
def rig(work):
    with Rig(work) as rig:
        yield rig


def start_as(sandbox, user, *options):  # noqa: F811
    """Mounts `a`. With another frontend, the process does not stop after an unmount."""
    options = ["--s3", "127.0.0.1:0", *options]
    if user == "ordinary":
        return start_as_ordinary_user(sandbox, *options)
    sandbox.sh("mkdir a")
    sandbox.options = ["--mount", f"{sandbox.work}/a", *options]
    return sandbox.start().sh


def ask(sandbox, command):  # noqa: F811
    return sandbox.sh(f'"$HF" {command} --data {sandbox.dirs[0]}').stdout


def sync_by(status):
    return [mount["by"] for mount in status["mount_syncs"]]


@pytest.mark.parametrize(("user", "sync"), [
    pytest.param("root", "sync -f a", marks=needs_syncfs), pytest.param("root", "umount -i a", marks=needs_syncfs),
    ("ordinary", "sync -f a"), full("ordinary", "fusermount3 -u a"),
    # It also waits for the mounts that other tests have stopped.
    full("root", "timeout 300 sync"), full("ordinary", "timeout 300 sync"),
])
def test_copies_survive_a_crash_after_a_sync(sandbox, user, sync):  # noqa: F811
    sh = start_as(sandbox, user)
    sh("mkdir source; for n in 1 2 3 4 5 6; do head -c ${n}0000 /dev/urandom > source/$n; done; echo small > source/7; touch source/8")
    sh(f"cp -r source a/new; mv a/new a/copy; cp source/8 a/empty; {sync}; kill -9 {sandbox.process.pid}")
    sandbox.kill()
    sandbox.start().sh("diff -r source a/copy; test -f a/empty")


@pytest.mark.parametrize("user", ["root", "ordinary"])
def test_what_the_nfs_server_has_answered_survives_a_crash(sandbox, user):  # noqa: F811
    """The mount knows that server by the name of its threads, so the test needs no kernel that has it."""
    sh = start_as(sandbox, user)
    sh("touch a/old a/removed; sync a")
    for tool, arguments, check in [
        ("mkdir", "a/made", "test -d a/made"),
        ("mv", "a/old a/made/new", "test -f a/made/new"),
        ("chmod", "700 a/made", "test $(stat -c %a a/made) = 700"),
        ("rm", "a/removed", "test ! -e a/removed"),
    ]:
        sh(f"ln -sf /bin/{tool} nfsd; ./nfsd {arguments}; kill -9 {sandbox.process.pid}")
        sandbox.kill()
        sandbox.start().sh(check)


@pytest.mark.parametrize("flags", [[], full(["--on-loss", "stop"])])
def test_status_warns_of_an_export_that_continues_after_a_loss(rig, flags):
    program = rig.serve("local", *flags).program().do("os.mkdir('by a program')")
    assert rig.status()["unsafe_exports"] == []
    rig.program().do("import ctypes; ctypes.CDLL(None).prctl(15, b'nfsd'); os.mkdir('by the server')")
    assert rig.status()["unsafe_exports"] == ([] if flags else [str(rig.point)])
    assert ("--on-loss stop" in run(HOLDFAST, "status", rig.point).stdout) == (not flags)
    program.communicate()


@pytest.mark.parametrize(("user", "options", "files", "by", "commits_min", "commits_max"), [
    ("ordinary", "rw", 2000, "close", 2000, 2200),
    pytest.param("root", "syncclose", 200, "syncfs", 200, 300, marks=needs_syncfs),
    pytest.param("root", "rw", 2000, "syncfs", 1, 200, marks=[needs_syncfs, pytest.mark.full]),
    full("ordinary", "nosyncfs", 2000, "none", 1, 200),
])
def test_an_unpacked_file_costs_at_most_one_commit(sandbox, user, options, files, by, commits_min, commits_max):  # noqa: F811
    def commits():
        return int(re.search(r"^holdfast_meta_commands_total (\d+)", ask(sandbox, "admin metrics"), re.M)[1])

    with tarfile.open(Path(sandbox.work, "files.tar"), "w") as archive:
        for number in range(files):
            member = tarfile.TarInfo(f"{number // 100}/{number}")
            member.size, member.uid = 1 + 7 * number, 2000
            archive.addfile(member, io.BytesIO(b"x" * member.size))
    sh = start_as(sandbox, user, "-o", options)
    status = json.loads(ask(sandbox, "status --json"))
    assert sync_by(status) == [by] and f"sync: {status['mount_syncs'][0]['text']}" in sandbox.lines

    before = commits()
    sh('tar -C a -xf files.tar; "$HF" admin sync a')
    count = commits() - before
    print(f"{files} files: {count} commits")
    assert commits_min <= count <= commits_max


def test_syncclose_keeps_copies_within_the_mount_and_changes_of_names(rig):
    """Samba makes these calls, and syncs none of them."""
    program = rig.serve("local", "-o", "syncclose").program().do("import ctypes; libc = ctypes.CDLL(None)")
    copy = "libc.copy_file_range(a, None, b, None, ctypes.c_size_t(3 << 20), 0)"
    lines = [f"a, b = os.open('{size}', 0), os.open('{size}.copy', os.O_WRONLY | os.O_CREAT); {copy}; {copy}; os.close(b)"
             for size in (3000, 3_145_729)]
    program.do("[Path(str(size)).write_bytes(os.urandom(size)) for size in (3000, 3_145_729)]")
    for line in [*lines, "os.mkdir('made'); os.chmod('3000', 0o600)"]:
        assert not rig.crash(program, line)["stopped_mounts"]
    assert all((rig.point / f"{size}.copy").read_bytes() == (rig.point / str(size)).read_bytes() for size in (3000, 3_145_729))
    assert (rig.point / "made").is_dir() and (rig.point / "3000").stat().st_mode & 0o777 == 0o600


@needs_syncfs
@pytest.mark.parametrize("unrelated", ["remount", full("sync")])
def test_an_unrelated_sync_hides_no_loss(rig, unrelated):
    program = rig.serve("remote", "--on-loss", "continue").program().do("Path('f').write_text('old'); sync('f')")
    rig.evict(program, "held = os.open('f', os.O_WRONLY); os.write(held, b'lost')")
    wait_for("the loss", lambda: rig.status()["dropped_writes"])

    if unrelated == "sync":
        run("timeout", 300, "sync")
    else:
        drop_kernel_caches(rig.point)
    assert "Input/output error" in run("sync", "-f", rig.point, check=False).stderr
    run("sync", "-f", rig.point)


@needs_syncfs
def test_in_an_outage_syncfs_waits_and_other_callers_do_not(rig):
    program = rig.serve("remote").program().do("import ctypes; libc = ctypes.CDLL(None); fd = os.open('f', os.O_WRONLY | os.O_CREAT)")
    program.do("os.write(fd, b'old'); os.fsync(fd)")
    remount = f"result = libc.mount(None, b'{rig.point}', None, 32, None)"
    with paused(rig.storage.process.pid):
        # There is nothing to wait for.
        assert program("result = libc.syncfs(fd)") == "0"
        # As a suspend, a remount syncs from another call.
        assert program(f"os.write(fd, b'new'); {remount}") == "0"
        program.send("result = libc.syncfs(fd)")
        assert rig.status()["unsynced_bytes"] == 3
    assert program.stdout.readline() == "0\n" and rig.status()["unsynced_bytes"] == 0


def test_in_an_outage_a_program_exits_although_its_close_commits(sandbox):  # noqa: F811
    with Rig(sandbox.work) as rig:
        rig.storage = rig.node("a", "--init", "--osds", 1).start()
        sandbox.sh("mount --bind /dev/null /dev/loop-control; mkdir m")
        token = rig.token(rig.storage, "--client")
        sandbox.command = lambda: [*sandbox.prefix, HOLDFAST, "mount", f"{address('a')}/home", f"{sandbox.work}/m", "--token-file", token]
        assert "it needs a loop device" in sandbox.start().output

        write = "fd = os.open('m/f', os.O_WRONLY | os.O_CREAT); os.fsync(fd)"
        stop = f"os.kill({rig.storage.process.pid}, 19); os.write(fd, b'unclosed')"
        try:
            sandbox.sh(f'{sys.executable} -Sc "import os; {write}; {stop}"')
        finally:
            rig.storage.process.send_signal(signal.SIGCONT)
        assert sandbox.sh("sync m/f; cat m/f").stdout == "unclosed"
        sandbox.stop()


@needs_syncfs
@pytest.mark.parametrize("has_systemd", [True, False])
def test_a_frozen_user_slice_hangs_no_sync(work, has_systemd):
    cgroup, tools = own_cgroup() / Path(work).name, Path(work, "bin")
    slices = [cgroup / "user.slice/session-1.scope", cgroup / "user.slice", cgroup / "system.slice", cgroup]
    for path in slices:
        path.mkdir(parents=True, exist_ok=True)
    tools.mkdir()
    (tools / "busctl").write_text(BUSCTL if has_systemd else "#!/bin/sh\necho no bus >&2; exit 1")
    (tools / "busctl").chmod(0o755)
    (tools / "systemd").symlink_to("/bin/sh")

    c = Cluster(work, osds=1, s3=False, options=["--supervise"], env={"CGROUP": str(cgroup), "PATH": f"{tools}:{os.environ['PATH']}"})
    init = [tools / "systemd", "-c", 'echo 0 > "$CGROUP/user.slice/session-1.scope/cgroup.procs"; "$@"; exit', "-", *c.command()]
    enter = 'echo 0 > "$CGROUP/cgroup.procs"; exec unshare --cgroup --pid --kill-child --mount-proc "$@"'
    c.command = lambda: [sys.executable, "-Sc", EXEC_IN_NAMESPACE, "sh", "-c", enter, "-", *init]
    try:
        assert sync_by(c.start().status()) == ["syncfs" if has_systemd else "close"], c.output
        assert len((cgroup / "system.slice/cgroup.procs").read_text().split()) == (2 if has_systemd else 0)
        point = f"/proc/{c.process.pid}/root{c.mnt}"
        with open(f"{point}/f", "wb", buffering=0) as file:
            file.write(b"unsynced")
            (cgroup / "user.slice/cgroup.freeze").write_text("1")
            try:
                wait_for("the freeze", lambda: "frozen 1" in (cgroup / "user.slice/cgroup.events").read_text())
                assert ctypes.CDLL(None).syncfs(file.fileno()) == 0
            finally:
                (cgroup / "user.slice/cgroup.freeze").write_text("0")
    finally:
        c.kill()
        wait_for("the processes to end", lambda: "populated 0" in (cgroup / "cgroup.events").read_text())
        for path in slices:
            path.rmdir()


def test_mount_a_knows_a_mounted_line_and_df_l_skips_a_remote_one(sandbox):  # noqa: F811
    with Rig(sandbox.work) as rig:
        node, sh, work = rig.node("a", "--init", "--osds", 1).start(), sandbox.sh, sandbox.work
        sh('mkdir sbin m n; ln -s "$HF" sbin/mount.holdfast; mount --bind sbin /sbin')
        options = f"token-file={rig.token(node, '--client')},memory=128M,nosupervise"
        # The second source is too long for the kernel.
        sources = {"m": f"{address('a')}/home", "n": f"{','.join([address('a')] * 20)}/home"}
        Path(work, "fstab").write_text("".join(f"{source} {work}/{point} holdfast {options} 0 0\n" for point, source in sources.items()))
        try:
            silent = sh("mount -aT fstab; mount -aT fstab")
            assert silent.stdout + silent.stderr == ""
            assert sh('findmnt -no SOURCE "$PWD/m"').stdout.split() == [sources["m"]]
            assert f"{work}/m\n" in sh("df").stdout and f"{work}/m\n" not in sh("df -l").stdout
            assert sh('echo one > m/f; "$HF" admin sync m; "$HF" admin sync n; cat n/f').stdout == "one\n"
        finally:
            sh("umount m n", check=False)


@pytest.mark.full
def test_a_mount_that_is_upgraded_in_place_commits_at_close(rig):
    binary = rig.work / "holdfast"
    binary.symlink_to(require_release())
    program = rig.serve("local", binary=binary).program()
    binary.unlink()
    binary.symlink_to(HOLDFAST)
    assert sync_by(rig.restart()) == ["close"]
    status = rig.crash(program, "Path('f').write_text('closed')")
    assert sync_by(status) == ["close"] and not status["stopped_mounts"] and (rig.point / "f").read_text() == "closed"


@needs_syncfs
def test_syncfs_makes_closed_open_and_mapped_files_durable(work):
    c = Cluster(work, osds=1, s3=False)
    files = {f"f{n}": os.urandom(1 + 1000 * n) for n in range(103)}
    try:
        c.start()
        for name, data in files.items():
            Path(c.path(name)).write_bytes(data)
        fd = os.open(c.path("open"), os.O_RDWR | os.O_CREAT)
        os.write(fd, b"still open")
        with mmap.mmap(fd, 0) as mapping:
            mapping[:5] = b"STILL"
            run("sync", "-f", c.mnt)
            c.process.kill()
            c.process.wait(30)
        with contextlib.suppress(OSError):
            os.close(fd)
        # Startup has to clear the dead mount, on which Cluster.command() would fail.
        arguments = c.process.args
        c.command = lambda: arguments
        c.start()
        assert {p.name: p.read_bytes() for p in Path(c.mnt).iterdir()} == files | {"open": b"STILL open"}

        c.sync()
        device = os.stat(c.mnt).st_dev
        number = f"{os.major(device)}:{os.minor(device)}"
        assert Path(f"/sys/class/bdi/{number}-fuseblk/read_ahead_kb").read_text() == "1024\n"
        # The sequence number changes when the loop device is detached.
        sequence = Path(f"/sys/dev/block/{number}/diskseq")
        attached = sequence.read_text()
        c.stop()
        wait_for("the loop device is freed", lambda: sequence.read_text() != attached)
    finally:
        c.destroy()


def test_syncfs_is_refused_with_the_fuser_binding(work):
    c = Cluster(work, options=["-o", "syncfs,binding=fuser"])
    refused = run(*c.command(), check=False)
    assert refused.returncode != 0 and "binding=fuser does not support it" in refused.stderr
    assert not os.path.exists(c.data)
