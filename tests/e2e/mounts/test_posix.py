"""Extended attributes, ACLs, fallocate, O_TMPFILE, shared copies, file handles and birth time, through the kernel."""
import contextlib
import ctypes
import errno
import os
import random
import struct
import tarfile
from pathlib import Path

import pytest

from cluster import HOLDFAST, Cluster, run, wait_for
from support.syscalls import copy_file_range

pytestmark = pytest.mark.root
KEEP_SIZE, PUNCH_HOLE, ZERO_RANGE = 1, 3, 16
MIB = 1 << 20
CAP_NET_RAW = struct.pack("<5I", 0x02000001, 1 << 13, 0, 0, 0)
libc = ctypes.CDLL(None, use_errno=True)


def checked(result):
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result


def fallocate(fd, mode, offset, length):
    checked(libc.fallocate(fd, mode, ctypes.c_long(offset), ctypes.c_long(length)))


@contextlib.contextmanager
def fails(code):
    with pytest.raises(OSError) as caught:
        yield
    assert caught.value.errno == code


@contextlib.contextmanager
def opened(path, flags=os.O_RDWR | os.O_CREAT):
    fd = os.open(path, flags, 0o666)
    try:
        yield fd
    finally:
        os.close(fd)


def as_user(directory, script):
    return run("setpriv", "--reuid=1234", "--regid=1234", "--groups=77", "sh", "-c", script, cwd=directory, check=False)


def acl_of(path):
    return run("getfacl", "-cnE", path).stdout.split()


def mode_of(path):
    return os.stat(path).st_mode & 0o7777


def link_descriptor(fd, path):
    os.link(f"/proc/self/fd/{fd}", path, src_dir_fd=fd)  # The unused src_dir_fd makes Python call linkat.


@pytest.fixture(scope="module", params=["dev", "fuser"])
def mounted(request, module_work):
    c = Cluster(Path(module_work, request.param), options=["-o", f"binding={request.param}"], osds=1)
    yield c.start()
    c.destroy()


@pytest.fixture
def here(mounted, request):
    path = Path(mounted.path(request.node.originalname))
    path.mkdir(0o755)
    return path


def test_xattrs_follow_their_flags_limits_and_namespaces(here):
    file = here / "f"
    file.touch()
    before, large = file.stat(), os.urandom(64 << 10)
    with fails(errno.ENODATA):
        os.setxattr(file, "user.a", b"", os.XATTR_REPLACE)
    for name in ("user.a", "user.b", "trusted.c", "security.d"):
        os.setxattr(file, name, large, os.XATTR_CREATE)
        assert os.getxattr(file, name) == large
    assert file.stat().st_mtime_ns == before.st_mtime_ns and file.stat().st_ctime_ns > before.st_ctime_ns
    for code, name in [(errno.EEXIST, "user.a"), (errno.ENOSPC, "user.e"), (errno.EINVAL, "user."), (errno.EOPNOTSUPP, "holdfast.s3.acl")]:
        with fails(code):
            os.setxattr(file, name, b"1", os.XATTR_CREATE)
    os.setxattr(file, "user.a", b"")
    os.removexattr(file, "user.b")
    for call in (os.getxattr, os.removexattr):
        with fails(errno.ENODATA):
            call(file, "user.b")
    assert (os.listxattr(file), os.getxattr(file, "user.a")) == (["security.d", "trusted.c", "user.a"], b"")
    assert as_user(here, "getfattr -m - f").stdout.split()[3:] == ["security.d", "user.a"]


def test_only_cap_sys_admin_lists_trusted_xattrs(here):
    (here / "f").touch()
    for name in ("trusted.a", "user.b"):
        os.setxattr(here / "f", name, b"1")
    for caller, listed in [
        ("setpriv", ["trusted.a", "user.b"]),
        ("setpriv --bounding-set -sys_admin", ["user.b"]),
        ("unshare --map-root-user", ["user.b"]),
        ("setpriv --reuid 1234 --inh-caps +sys_admin --ambient-caps +sys_admin", ["trusted.a", "user.b"]),
    ]:
        names = run(*caller.split(), "/usr/bin/python3", "-Sc", "import os; print(*os.listxattr('f'))", cwd=here).stdout
        assert names.split() == listed, caller


def test_acls_are_enforced_inherited_and_follow_chmod(here, mounted):
    run("sh", "-c", "umask 077; echo a >plain; setfacl -dm u:1234:rwx,g::-,o::- .; mkdir d; echo b >d/f", cwd=here)
    assert [mode_of(here / name) for name in ("plain", "d", "d/f")] == [0o600, 0o770, 0o660]
    assert as_user(here, "cat plain d/f").stdout == "b\n"
    (here / "d/f").chmod(0o600)
    run("setfacl", "-m", "g:77:r", here / "plain")
    assert as_user(here, "cat plain d/f").stdout == "a\n"
    for name, mask in [("d/f", "---"), ("d/new/object", "rw-")]:
        mounted.s3().put_object(Bucket="home", Key=f"{here.name}/{name}", Body=b"c")
        assert acl_of(here / name) == ["user::rw-", "user:1234:rwx", "group::---", f"mask::{mask}", "other::---"]
    run("setfacl", "-b", here / "plain", here)
    assert os.listxattr(here / "plain") == os.listxattr(here) == []


def test_unprivileged_changes_clear_set_id_bits(here):
    file = here / "f"
    (here / "source").write_bytes(b"x" * MIB)
    for script, owner, before, after in [
        ("fallocate -p -l 1 f", (0, 0), 0o6666, 0o666),
        ("fallocate -l 9999 f", (0, 77), 0o6666, 0o2666),
        ("cat source 1<>f", (0, 77), 0o6777, 0o777),
        ("truncate -s 1 f", (0, 0), 0o6777, 0o777),
        ("echo >>f", (0, 0), 0o6777, 0o777),
        ("setfacl -m u::rwx f", (1234, 0), 0o2644, 0o744),
        ("setfacl -m u:5:r f", (1234, 77), 0o2644, 0o2644),
        ("setfacl -m u:6:r f", (1234, 0), 0o2644, 0o644),
    ]:
        file.write_text("data")
        os.chown(file, *owner)
        file.chmod(before)
        assert (as_user(here, script).stderr, mode_of(file)) == ("", after), script


def test_a_write_or_chown_removes_file_capabilities(here):
    with opened(here / "f") as fd, opened(here / "f", os.O_RDWR | os.O_DIRECT) as direct:
        for change in (lambda: os.write(fd, b"x"), lambda: os.write(direct, bytes(4096)), lambda: os.fchown(fd, 1, 1)):
            os.write(fd, b"earlier")
            os.setxattr(fd, "security.capability", CAP_NET_RAW)
            os.fsync(fd)
            assert os.getxattr(fd, "security.capability") == CAP_NET_RAW
            change()
            assert os.listxattr(fd) == []


def test_xattrs_cost_no_request_per_write_or_on_a_second_pass(here, mounted):
    run("setfacl", "-dm", "u:1234:rwx", here)
    with opened(here / "f") as fd:
        os.setxattr(fd, "user.a", b"1")
        before = mounted.metrics()["holdfast_vfs_ops_total"]
        for _ in range(200):
            os.write(fd, b"x")
        assert mounted.metrics()["holdfast_vfs_ops_total"] - before < 220
    created = [here / str(number) for number in range(20)]
    for file in created:
        file.write_text("x")
    assert os.getxattr(here / "f", "user.a") == b"1"
    before = mounted.metrics()["holdfast_meta_reads_total"]
    assert os.getxattr(here / "f", "user.a") == b"1"
    assert all(os.listxattr(file) == ["system.posix_acl_access"] for file in created)
    assert mounted.metrics()["holdfast_meta_reads_total"] == before


def test_fallocate_and_copies_agree_with_the_host_filesystem(here, mounted, work):
    rng = random.Random(1)
    with opened(here / "f") as ours, opened(Path(work, "f")) as theirs:
        for _ in range(40):
            at, to, length = 3 * MIB + rng.randrange(MIB), 4 * MIB + rng.randrange(MIB), rng.randrange(1, MIB // 2)
            data, mode = rng.randbytes(40_000), rng.choice([0, KEEP_SIZE, PUNCH_HOLE, ZERO_RANGE, ZERO_RANGE | KEEP_SIZE])
            results = []
            for fd in (ours, theirs):
                os.pwrite(fd, data, at)
                fallocate(fd, mode, at + 20_000, length)
                os.pwrite(fd, data, to + MIB)
                results.append((copy_file_range(fd, fd, length, at, to + MIB - 100), os.fstat(fd).st_size))
            assert results[0] == results[1]
            assert os.pread(ours, 50_000, to + MIB) == os.pread(theirs, 50_000, to + MIB)
    assert mounted.s3().get_object(Bucket="home", Key=f"{here.name}/f")["Body"].read() == Path(work, "f").read_bytes()


def test_seeks_report_whole_blocks_so_that_sparse_archives_are_portable(here):
    def seek(offset, whence):
        try:
            return os.lseek(fd, offset, whence)
        except OSError as error:
            return -error.errno

    size = 8 * MIB + 5000
    writes = [(100, 5), (4000, 200), (9000, 1), (4 * MIB - 1, 2), (4 * MIB + 12_287, 1), (8 * MIB + 7, 1)]
    data = [(0, 12_288), (4 * MIB - 4096, 4 * MIB + 4096), (4 * MIB + 8192, 4 * MIB + 12_288), (8 * MIB, 8 * MIB + 4096)]
    offsets = [max(0, edge + step) for edges in data for edge in edges for step in (-1, 0, 1, 300)]
    with opened(here / "f") as fd:
        os.ftruncate(fd, size)
        for offset, length in writes:
            os.pwrite(fd, b"x" * length, offset)
        for _ in ("buffered", "committed"):
            for at in offsets:
                assert seek(at, os.SEEK_DATA) == next((max(at, start) for start, end in data if at < end), -errno.ENXIO), at
                assert seek(at, os.SEEK_HOLE) == next((end for start, end in data if start <= at < end), at), at
            os.fsync(fd)
        os.pwrite(fd, b"x", size - 2)
        assert seek(8 * MIB, os.SEEK_HOLE) == size
    run("tar", "--sparse", "-cf", "archive", "f", cwd=here)
    with tarfile.open(here / "archive") as archive:
        assert archive.getmember("f").issparse() and archive.extractfile("f").read() == (here / "f").read_bytes()


def test_allocation_checks_the_free_space(here):
    with opened(here / "f") as fd:
        with fails(errno.ENOSPC):
            fallocate(fd, 0, 0, 1 << 50)
        for mode, end, size in [(KEEP_SIZE, 9, 0), (0, 9, 9), (0, 5, 9), (PUNCH_HOLE, 99, 9), (ZERO_RANGE, 99, 99)]:
            fallocate(fd, mode, 0, end)
            assert os.fstat(fd).st_size == size


def test_a_copy_writes_no_data_and_outlives_its_source(here, mounted):
    data = os.urandom(5 * MIB)
    (here / "a").write_bytes(data)
    before = mounted.metrics()["holdfast_vfs_written_bytes_total"]
    with opened(here / "a") as source, opened(here / "b") as copy:
        assert copy_file_range(source, copy, 1 << 40) == len(data)
        fallocate(source, PUNCH_HOLE, 0, len(data) - 512)
        assert (os.fstat(source).st_blocks, os.lseek(source, 0, os.SEEK_DATA)) == (1, len(data) - 4096)
    assert mounted.metrics()["holdfast_vfs_written_bytes_total"] == before
    (here / "a").unlink()
    mounted.drop_caches()
    assert (here / "b").read_bytes() == data


def test_file_handles_survive_a_restart(here, mounted):
    handles = {name: ctypes.create_string_buffer(struct.pack("I", 128), 136) for name in ("d", "d/f", "gone")}
    run("sh", "-c", "mkdir d; echo a >d/f; touch gone", cwd=here)
    for name, handle in handles.items():
        checked(libc.name_to_handle_at(-1, bytes(here / name), handle, ctypes.byref(ctypes.c_int()), 0))
    (here / "gone").unlink()
    for forget in (mounted.drop_caches, mounted.restart):
        forget()
        with opened(mounted.mnt, os.O_RDONLY) as root:
            with fails(errno.ESTALE):
                checked(libc.open_by_handle_at(root, handles["gone"], os.O_RDONLY))
            with open(checked(libc.open_by_handle_at(root, handles["d/f"], os.O_RDONLY))) as file:
                assert file.read() == "a\n"
            directory = checked(libc.open_by_handle_at(root, handles["d"], os.O_RDONLY))
            assert os.readlink(f"/proc/self/fd/{directory}") == str(here / "d")
            os.close(directory)


def test_times_after_renames_and_unlinks_survive_a_restart(here, mounted):
    def listing():
        return sorted(run("find", here, "-printf", "%P %n %C@ %T@\n").stdout.splitlines())

    script = """mkdir a b a/dir; touch a/file a/new b/old; mkfifo a/pipe; ln b/old b/kept; ln -s x a/soft
        mv a/dir a/file a/pipe b; mv a/new b/old; mv a/soft a/renamed"""
    run("sh", "-ec", script, cwd=here)
    cached = listing()
    mounted.restart()
    assert listing() == cached


def test_a_linked_tmpfile_and_its_birth_time_survive_a_crash(cluster):
    run("setfacl", "-dm", "u:1234:r", cluster.mnt)
    file = Path(cluster.path("f"))
    with opened(cluster.mnt, os.O_RDWR | os.O_TMPFILE) as fd:
        born = os.fstat(fd).st_mtime_ns
        os.write(fd, b"data")
        assert (os.fstat(fd).st_nlink, os.listdir(cluster.mnt)) == (0, [])
        link_descriptor(fd, file)
        os.fsync(fd)
    with opened(cluster.mnt, os.O_RDWR | os.O_TMPFILE):
        pass
    wait_for("the unlinked file to be freed", lambda: cluster.metrics()["holdfast_meta_orphans_reaped_total"])
    cluster.kill()
    cluster.start()
    assert (file.read_text(), file.stat().st_nlink) == ("data", 1) and "user:1234:r--" in acl_of(file)
    has_statx = tuple(map(int, os.uname().release.split(".")[:2])) >= (6, 6)
    assert int(run("stat", "-c", "%.9W", file).stdout.replace(".", "")) == (born if has_statx else 0)


def test_rsync_round_trips_a_tree_through_a_metadata_backup(cluster, work):
    script = """mkdir -p source/d; cd source; echo a >f; ln f d/hard; ln -s f soft; mkfifo pipe; mknod null c 1 3; truncate -s 1M sparse
        chown 5:6 f; chmod 6750 f; setfacl -m u:7:rw f pipe; setfacl -dm g:8:rx d; touch d/inherited
        setfattr -n user.colour -v 0x00ff f d; setfattr -h -n trusted.t -v 1 soft
        find . -exec touch -h -d 2001-02-03T04:05:06.789 {} +"""

    def differences(copy):
        return run("rsync", "-aXAHcni", "--modify-window=-1", "--delete", "source/", copy, cwd=work).stdout

    run("sh", "-ec", script, cwd=work)
    run("rsync", "-aXAH", "source/", cluster.path("tree"), cwd=work)
    assert differences(cluster.path("tree")) == ""
    cluster.sync()
    backup = Path(work, "backup")
    run(HOLDFAST, "admin", "meta", "backup", backup, "--data", cluster.data)
    cluster.stop()
    run(HOLDFAST, "admin", "meta", "restore", backup, "--yes", "--data", cluster.data)
    assert "user.colour" in run(HOLDFAST, "dump", Path(cluster.data, "meta"), "--prefix", "24", "--json").stdout
    cluster.start()
    run("rsync", "-aXAH", cluster.path("tree/"), "back", cwd=work)
    assert differences("back") == ""


def test_another_mount_sees_xattrs_acls_and_holes_at_once(lab):
    lab.cluster(hosts="a", osds=1, code="1+0")
    x, y = (Path(lab.mount(name).path("f")) for name in "xy")
    with opened(x.parent, os.O_RDWR | os.O_TMPFILE) as fd:
        os.write(fd, b"abcd")
        link_descriptor(fd, x)
    for number, (writer, reader) in enumerate([(x, y), (x, y), (y, x), (x, y)]):
        os.setxattr(writer, "user.n", bytes([number]))
        assert os.getxattr(reader, "user.n") == bytes([number])
        run("setfacl", "-m", f"u:1234:{'r-'[number % 2]}", writer)
        assert as_user(reader.parent, "cat f").returncode == number % 2
        with opened(writer) as fd:
            fallocate(fd, PUNCH_HOLE, number, 1)
        assert reader.read_bytes() == bytes(number + 1) + b"bcd"[number:]
