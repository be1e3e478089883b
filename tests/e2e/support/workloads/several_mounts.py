"""Checks of what the kernel caches when several mounts share a bucket. They use only the standard library, and need root.

Each check takes the same directory on three mounts. test_several_mounts.py runs them on the host, and tests/kernel on older kernels.
"""
import contextlib
import ctypes
import errno
import itertools
import mmap
import os
import random
import select
import sys
import threading
import time
import traceback
from pathlib import Path

PAGE = 4096
SYNC_FILE_RANGE_WRITE = 2
OWNER, OTHER = 1001, 1002
CHECKS = {}


def check(function):
    CHECKS[function.__name__] = function
    return function


@contextlib.contextmanager
def background(*steps):
    """Repeats each step in a process of its own. An exception in a step fails the block."""
    stop_read, stop_write = os.pipe()
    children = []
    for step in steps:
        if (pid := os.fork()) == 0:
            try:
                os.close(stop_write)
                # The pause leaves time for the check itself on a slow machine.
                pause = 0
                while not select.select([stop_read], [], [], pause)[0]:
                    started = time.monotonic()
                    step()
                    pause = max(0.0005, time.monotonic() - started)
            except BaseException:
                traceback.print_exc()
                os._exit(1)
            os._exit(0)
        children.append(pid)
    try:
        yield
    finally:
        os.close(stop_write)
        os.close(stop_read)
        statuses = [os.waitpid(pid, 0)[1] for pid in children]
    assert not any(statuses), "a background process failed"


@contextlib.contextmanager
def descriptors(directories, name, flags):
    fds = [os.open(directory / name, flags, 0o644) for directory in directories]
    try:
        yield fds
    finally:
        for fd in fds:
            os.close(fd)


@contextlib.contextmanager
def running_first():
    """On one core, the mounts then run only when this thread waits."""
    with contextlib.suppress(PermissionError):
        os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(1))
    try:
        yield
    finally:
        os.sched_setscheduler(0, os.SCHED_OTHER, os.sched_param(0))


def errno_as(user, call, *arguments, **options):
    os.setegid(user)
    os.seteuid(user)
    try:
        call(*arguments, **options)
    except OSError as error:
        return error.errno
    finally:
        os.seteuid(0)
        os.setegid(0)
    return 0


def may_open(user, directory_fd, path):
    error = errno_as(user, lambda: os.close(os.open(path, os.O_RDONLY, dir_fd=directory_fd)))
    assert error in (0, errno.EACCES), os.strerror(error)
    return error == 0


def sent(fd, offset=0):
    """The file from `offset` on, through sendfile."""
    with open(ctypes.CDLL(None).memfd_create(b"sent", 0), "rb") as copy:
        while count := os.sendfile(copy.fileno(), fd, offset, 1 << 20):
            offset += count
        copy.seek(0)
        return copy.read()


def difference(found, expected):
    at = next((n for n, (a, b) in enumerate(zip(found, expected, strict=False)) if a != b), min(len(found), len(expected)))
    return f"{len(found)} bytes for {len(expected)}; at {at}: {found[at:at + 8].hex()} for {expected[at:at + 8].hex()}"


@check
def a_store_is_seen_while_its_page_is_written_back(directories, rounds):
    (directories[0] / "mapped").write_bytes(bytes(PAGE))
    start_writeback, whole = ctypes.CDLL(None).sync_file_range, ctypes.c_int64(0)
    with (
        descriptors(directories[1:2], "mapped", os.O_RDWR) as [writer],
        descriptors(directories[2:], "mapped", os.O_RDONLY) as [reader],
        mmap.mmap(writer, PAGE) as mapping,
    ):
        for version in range(rounds):
            mapping[:8] = stored = b"%8d" % version
            # The delay moves the write-back through the steps of the reader's recall.
            flusher = threading.Timer(version % 10 * 0.002, start_writeback, [writer, whole, whole, SYNC_FILE_RANGE_WRITE])
            flusher.start()
            found = os.pread(reader, 8, 0)
            flusher.join()
            assert found == stored, (found, stored)


@check
def a_store_is_seen_while_its_page_queues_behind_others(directories, rounds):
    size = 128 * PAGE
    for name in ("mapped", "other"):
        (directories[0] / name).write_bytes(bytes(size))
    start_writeback, whole = ctypes.CDLL(None).sync_file_range, ctypes.c_int64(0)
    with (
        descriptors(directories[1:2], "mapped", os.O_RDWR) as [writer],
        descriptors(directories[1:2], "other", os.O_RDWR) as [other],
        descriptors(directories[2:], "mapped", os.O_RDONLY) as [reader],
        mmap.mmap(writer, PAGE) as mapping,
        mmap.mmap(other, size) as other_mapping,
    ):
        for version in range(rounds // 2):
            # Pages with gaps between them take one request each.
            for offset in range(0, size, 2 * PAGE):
                other_mapping[offset] = version % 256
            mapping[:8] = stored = b"%8d" % version
            with running_first():
                for fd in (other, writer):
                    start_writeback(fd, whole, whole, SYNC_FILE_RANGE_WRITE)
                found = os.pread(reader, 8, 0)
            assert found == stored, (found, stored)


@check
def mounts_that_take_turns_keep_every_line(directories, rounds):
    with descriptors(directories, "log", os.O_RDWR | os.O_CREAT) as fds:
        with background(*(lambda fd=fd: (os.fstat(fd), os.pread(fd, 10, 0)) for fd in fds[:2])):
            for n in range(rounds):
                fd = fds[n % 2]
                os.pread(fd, 10, 0)
                os.lseek(fd, 0, os.SEEK_END)
                os.write(fd, b"%09d\n" % n)
    lines = (directories[2] / "log").read_bytes().split()
    assert lines == [b"%09d" % n for n in range(rounds)], f"{len(lines)} of {rounds} lines"


@check
def chmod_on_one_mount_denies_other_users_on_all(directories, rounds, allows_at_once=True):
    a, b = directories[0], directories[1]
    (a / "sub").mkdir()
    (a / "sub/file").write_bytes(b"x")
    with (
        descriptors([a, b], "sub/file", os.O_WRONLY | os.O_APPEND) as appenders,
        descriptors([b], "sub/file", os.O_RDONLY) as [reader],
        descriptors([b], ".", os.O_RDONLY) as [top],
        background(*(lambda fd=fd: os.write(fd, b"x") for fd in appenders), lambda: os.pread(reader, 1, 0), (b / "sub/file").stat),
    ):
        for n in range(rounds // 4):
            name, closed, opened = (("sub/file", 0o600, 0o644), ("sub", 0o700, 0o755))[n % 2]
            (a / name).chmod(closed)
            assert not may_open(OTHER, top, "sub/file"), f"round {n}: opened after chmod {closed:o} {name}"
            (a / name).chmod(opened)
            tries = range(1 if allows_at_once else 1000)
            assert any(may_open(OTHER, top, "sub/file") for _ in tries), f"round {n}: denied after chmod {opened:o} {name}"


@check
def a_former_owner_cannot_change_the_mode(directories, rounds):
    a, b = directories[0], directories[1]
    (a / "file").touch()
    with descriptors([b], ".", os.O_RDONLY) as [top]:
        for _ in range(rounds // 20):
            os.chown(a / "file", OTHER, OTHER)
            assert (b / "file").stat().st_uid == OTHER
            assert errno_as(OTHER, os.chmod, "file", 0o600, dir_fd=top) == 0
            os.chown(a / "file", OWNER, OWNER)
            assert errno_as(OTHER, os.chmod, "file", 0o666, dir_fd=top) == errno.EPERM
            assert (a / "file").stat().st_mode & 0o777 == 0o600


@check
def another_users_change_clears_set_id_bits(directories, _rounds):
    """The bits are set after the writer has opened the file, on its own mount or on another one."""
    path = directories[1] / "program"
    path.write_bytes(bytes(PAGE))
    aligned = mmap.mmap(-1, PAGE)
    changes = {
        "write": (os.O_RDWR, lambda fd: os.pwrite(fd, b"x", 0)),
        "append": (os.O_WRONLY | os.O_APPEND, lambda fd: os.write(fd, b"x")),
        "direct write": (os.O_WRONLY | os.O_DIRECT, lambda fd: os.pwrite(fd, aligned, 0)),
        "truncate": (os.O_WRONLY, lambda fd: os.ftruncate(fd, PAGE)),
        "fallocate": (os.O_WRONLY, lambda fd: os.posix_fallocate(fd, 0, 2 * PAGE)),
    }

    def modes():
        return {(directory / "program").stat().st_mode & 0o7777 for directory in reversed(directories)}

    for (name, (flags, change)), setter in itertools.product(changes.items(), directories[:2]):
        with descriptors([path.parent], "program", flags) as [fd]:
            (setter / "program").chmod(0o6777)
            change(fd)
            assert modes() == {0o6777}, f"root's {name} has cleared the bits"

            path.chmod(0o777)
            assert errno_as(OTHER, change, fd) == 0, name
            (setter / "program").chmod(0o6777)
            assert errno_as(OTHER, change, fd) == 0, name
            assert modes() == {0o777}, f"{name} has kept the bits of {setter}"


@check
def one_of_two_equal_renames_succeeds(directories, rounds):
    for name in ("todo", "taken"):
        (directories[0] / name).mkdir()
    for n in range(rounds):
        (directories[0] / f"todo/{n}").touch()
    wins_read, wins_write = os.pipe()
    turns = [os.pipe(), os.pipe()]
    children = []
    for me, directory in enumerate(directories[:2]):
        if (pid := os.fork()) == 0:
            try:
                for n in range(rounds):
                    os.write(turns[1 - me][1], b"x")
                    os.read(turns[me][0], 1)
                    with contextlib.suppress(FileNotFoundError):
                        os.rename(directory / f"todo/{n}", directory / f"taken/{n}")
                        os.write(wins_write, b"%d\n" % n)
            except BaseException:
                traceback.print_exc()
                os.write(turns[1 - me][1], b"x" * rounds)
                os._exit(1)
            os._exit(0)
        children.append(pid)
    for fd in (wins_write, *itertools.chain(*turns)):
        os.close(fd)
    with open(wins_read) as wins:
        won = sorted(map(int, wins))
    assert [os.waitpid(pid, 0)[1] for pid in children] == [0, 0]
    assert won == list(range(rounds)), f"{len(won)} renames of {rounds} files succeeded"


class View:
    """One file through one mount, with descriptors and a mapping that stay open."""

    SIZE_MAX = 6 * PAGE

    def __init__(self, directory, stack):
        self.path = directory / "file"
        self.top, self.reader, self.writer, self.appender = (
            stack.enter_context(descriptors([directory], name, flags))[0]
            for name, flags in ((".", os.O_RDONLY), ("file", os.O_RDONLY), ("file", os.O_RDWR), ("file", os.O_WRONLY | os.O_APPEND))
        )
        self.mapping = stack.enter_context(mmap.mmap(self.reader, self.SIZE_MAX, prot=mmap.PROT_READ))
        # Faults and sendfile use the size from the mount's latest open, stat, seek or read. The file has been no smaller since then.
        self.size_floor = self.SIZE_MAX

    def change(self, kind, at, data, mode, user):
        if kind == "pwrite":
            os.pwrite(self.writer, data, at)
        elif kind == "seek and write":
            os.lseek(self.writer, 0, os.SEEK_END)
            os.write(self.writer, data)
        elif kind == "append":
            os.write(self.appender, data)
        elif kind == "truncate":
            os.ftruncate(self.writer, at)
        elif kind == "store":
            if size := os.fstat(self.writer).st_size:
                with mmap.mmap(self.writer, size) as mapping:
                    mapping[at % size] = data[0]
        elif kind == "chmod":
            self.path.chmod(mode)
        else:
            os.chown(self.path, user, user)

    def judge(self, how, model):
        expected = model.path.read_bytes()
        if how == "seek":
            found = os.lseek(self.reader, 0, os.SEEK_END)
            assert found == len(expected), f"the end is at {found}, not {len(expected)}"
        elif how == "stat":
            found, right = ((s.st_size, s.st_mode, s.st_uid) for s in (os.fstat(self.reader), os.fstat(model.reader)))
            assert found == right, f"{found} for {right}"
        elif how == "open as another user":
            found = may_open(OTHER, self.top, "file")
            assert found == may_open(OTHER, model.top, "file"), "opened" if found else "denied"
        else:
            found, complete = self.contents(how)
            right = expected if complete else expected[:max(len(found), self.size_floor)]
            assert found == right, difference(found, right)
        if how in ("seek", "stat"):
            self.size_floor = len(expected)

    def contents(self, how):
        """The bytes, and whether they must be the whole file."""
        if how == "read":
            return os.pread(self.reader, 1 << 20, 0), True
        if how == "kept mapping":
            return self.mapping[:self.size_floor], False
        if how == "kept sendfile":
            return sent(self.reader)[:self.size_floor], False
        with descriptors([self.path.parent], "file", os.O_RDONLY) as [fd]:
            if how == "sendfile":
                return sent(fd), True
            if not os.fstat(fd).st_size:
                return b"", True
            with mmap.mmap(fd, 0, prot=mmap.PROT_READ) as mapping:
                return mapping[:], True

    def disturb(self, rng):
        """Reads without judging, so that replies and invalidations overlap with the checks."""
        rng.choice([
            lambda: os.pread(self.reader, rng.randrange(1, 1 << 16), rng.randrange(self.SIZE_MAX)),
            lambda: os.fstat(self.reader),
            lambda: sent(self.reader),
            self.path.stat,
        ])()


CHANGES = ["pwrite", "pwrite", "seek and write", "seek and write", "append", "truncate", "store", "chmod", "chown"]
JUDGES = ["seek", "stat", "open as another user", "read", "kept mapping", "kept sendfile", "sendfile", "mmap"]


@check
def three_mounts_behave_like_one_local_file(directories, rounds):
    seed = int(os.environ.get("HOLDFAST_MODEL_SEED", "1"))
    rng, history = random.Random(seed), []
    local = Path(f"/dev/shm/holdfast-model.{os.getpid()}" if os.path.isdir("/dev/shm") else f"/holdfast-model.{os.getpid()}")
    with contextlib.ExitStack() as stack:
        local.mkdir()
        stack.callback(local.rmdir)
        for directory in (local, directories[0]):
            (directory / "file").write_bytes(b"\x01" * View.SIZE_MAX)
        stack.callback((local / "file").unlink)
        model, *views = (View(directory, stack) for directory in (local, *directories))
        stack.enter_context(background(*(lambda view=view, own=random.Random(n): view.disturb(own) for n, view in enumerate(views))))  # noqa: B008
        for _ in range(rounds):
            mount, kind = rng.randrange(3), rng.choice(CHANGES)
            if os.fstat(model.reader).st_size > View.SIZE_MAX:
                kind = "truncate"
            at = rng.choice([rng.randrange(View.SIZE_MAX), PAGE * rng.randrange(5)])
            data = bytes([rng.randrange(1, 256)]) * rng.choice([1, 10, 100, PAGE, 2 * PAGE + 7])
            arguments = (kind, at, data, rng.choice([0o600, 0o644]), rng.choice([OWNER, OTHER]))
            history.append(f"mount {mount}: {kind} at {at}, {len(data)} bytes of {data[0]:02x}")
            for view in (views[mount], model):
                view.change(*arguments)
            for view in views:
                view.size_floor = min(view.size_floor, os.fstat(model.reader).st_size, View.SIZE_MAX)
            for _ in range(3):
                mount, how = rng.randrange(3), rng.choice(JUDGES)
                history.append(f"mount {mount}: {how}")
                try:
                    views[mount].judge(how, model)
                except AssertionError as error:
                    raise AssertionError("\n".join([f"seed {seed}, step {len(history)}: {error}", *history[-16:]])) from None
                views[mount].size_floor = min(views[mount].size_floor, View.SIZE_MAX)


def run(name, mounts, rounds):
    directories = [Path(mount, name) for mount in mounts]
    directories[0].mkdir()
    CHECKS[name](directories, rounds)


if __name__ == "__main__":
    run(sys.argv[1], sys.argv[3:], int(sys.argv[2]))
