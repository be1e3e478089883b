"""Checks whose result depends on the kernel's FUSE driver.

test_kernel_cases.py runs them on the host, and tests/kernel runs them on older kernels. They use only the standard library.
"""
import contextlib
import errno
import mmap
import os
import shutil
import stat
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from signer import Signer, raw, sha

PAGE = 4096


def request(cluster: Any, method: str, key: str, body: bytes = b"") -> tuple[int, bytes]:
    """One signed S3 request for an object of ASCII text."""
    headers, _ = Signer(cluster).headers(method, f"/home/{key}", sha(body))
    status, text = raw(cluster, method, f"/home/{key}", headers, body)
    return status, text.encode()


class Directory:
    """A new directory, seen through the mount and through S3."""

    def __init__(self, cluster: Any, name: str) -> None:
        self.cluster = cluster
        self.path = Path(cluster.mnt, name)
        self.path.mkdir()

    def __truediv__(self, name: str) -> Path:
        return self.path / name

    def s3(self, method: str, name: str, body: bytes = b"", status: int = 200) -> bytes:
        answer = request(self.cluster, method, f"{self.path.name}/{name}", body)
        assert answer[0] == status, answer
        return answer[1]


CASES: dict[str, Callable[[Directory], None]] = {}


def case(check: Callable[[Directory], None]) -> Callable[[Directory], None]:
    CASES[check.__name__] = check
    return check


@contextlib.contextmanager
def opened(path: Path, flags: int) -> Iterator[int]:
    fd = os.open(path, flags)
    try:
        yield fd
    finally:
        os.close(fd)


@contextlib.contextmanager
def mounted(point: Path, *arguments: str) -> Iterator[None]:
    subprocess.run(["mount", *arguments, str(point)], check=True)
    try:
        yield
    finally:
        subprocess.run(["umount", str(point)], capture_output=True)


def errno_of(call: Callable[..., object], *arguments: object) -> int | None:
    try:
        call(*arguments)
    except OSError as error:
        return error.errno
    return None


def write_page(fd: int, byte: bytes) -> None:
    with mmap.mmap(-1, PAGE) as aligned:
        aligned.write(byte * PAGE)
        assert os.pwrite(fd, aligned, 0) == PAGE


@case
def refused_truncation_leaves_a_running_program_intact(d: Directory) -> None:
    program = d / "sleep"
    shutil.copy("/bin/sleep", program)
    with subprocess.Popen([program, "600"]) as running:
        try:
            for access in (os.O_RDONLY, os.O_WRONLY, os.O_RDWR, os.O_RDONLY | os.O_CREAT):
                assert errno_of(os.open, program, access | os.O_TRUNC) == errno.ETXTBSY
            assert errno_of(os.truncate, program, 0) == errno.ETXTBSY
            assert program.read_bytes() == Path("/bin/sleep").read_bytes()
        finally:
            running.kill()
    with opened(program, os.O_RDONLY | os.O_TRUNC):
        assert d.s3("GET", "sleep") == b""


@case
def put_leaves_other_mount_points_mounted(d: Directory) -> None:
    (d / "sub").mkdir()
    (d / "file").write_bytes(b"covered")
    with mounted(d / "sub", "-t", "tmpfs", "tmpfs"):
        (d / "sub/inner").write_bytes(b"tmpfs")
        with mounted(d / "file", "-o", "bind", str(d / "sub/inner")):
            for method, key, status in (("PUT", "sub", 409), ("PUT", "other/x", 200), ("PUT", "y", 200), ("DELETE", "y", 204)):
                d.s3(method, key, status=status)
                assert os.path.ismount(d / "sub"), (method, key)
                assert (d / "file").read_bytes() == b"tmpfs", (method, key)


@case
def put_leaves_working_directories_and_open_files_named(d: Directory) -> None:
    (d / "cwd").mkdir()
    with contextlib.chdir(d / "cwd"), opened(d / "file", os.O_RDWR | os.O_CREAT) as fd:
        d.s3("PUT", "other/x")
        (d / "file").stat()
        assert os.getcwd() == str(d / "cwd")
        assert os.readlink(f"/proc/self/fd/{fd}") == str(d / "file")


@case
def cached_names_follow_later_puts(d: Directory) -> None:
    (d / "from").mkdir()
    for name in ("first", "from/moved"):
        (d / name).write_bytes(b"old")
    assert not (d / "absent").exists()
    # More names than the mount lets the kernel keep for long. The links also keep the old inode valid.
    for n in range(140):
        os.link(d / "first", d / f"link{n}")
    (d / "from/moved").rename(d / "moved")
    with opened(d / "moved", os.O_RDONLY):
        for name in ("unrelated", "link139", "absent", "first", "moved"):
            d.s3("PUT", name, b"new")
            assert (d / name).read_bytes() == b"new", name
    d.s3("DELETE", "link0", status=204)
    assert not (d / "link0").exists()


@case
def direct_write_replaces_cached_pages(d: Directory) -> None:
    path = d / "file"
    path.write_bytes(b"A" * PAGE)
    with opened(path, os.O_RDWR) as cached:
        assert os.pread(cached, PAGE, 0) == b"A" * PAGE
        with opened(path, os.O_WRONLY | os.O_DIRECT) as direct:
            write_page(direct, b"B")
            os.fsync(direct)
        assert os.pread(cached, PAGE, 0) == b"B" * PAGE
    assert path.read_bytes() == b"B" * PAGE
    with opened(path, os.O_RDWR) as fd, mmap.mmap(fd, PAGE) as mapping:
        mapping[:1] = b"C"
        mapping.flush()
    assert d.s3("GET", "file") == b"C" + b"B" * (PAGE - 1)


@case
def direct_descriptor_and_its_mapping_agree(d: Directory) -> None:
    (d / "file").write_bytes(b"A" * PAGE)
    with opened(d / "file", os.O_RDWR | os.O_DIRECT) as fd, mmap.mmap(fd, PAGE) as mapping, mmap.mmap(-1, PAGE) as aligned:
        mapping[:1] = b"B"
        os.preadv(fd, [aligned], 0)
        assert aligned[:2] == b"BA"
        write_page(fd, b"C")
        assert mapping[:] == b"C" * PAGE


@case
def contended_file_can_be_mapped(d: Directory) -> None:
    (d / "file").write_bytes(b"0" * PAGE)
    # Three recalls within a second take the file's grant away for a while.
    for digit in b"123456789":
        byte = bytes([digit])
        with opened(d / "file", os.O_RDWR) as fd:
            write_page(fd, byte)
            assert d.s3("GET", "file") == byte * PAGE
            with mmap.mmap(fd, PAGE) as mapping:
                assert mapping[:] == byte * PAGE
                mapping[:1] = b"m"
                mapping.flush()
        assert d.s3("GET", "file") == b"m" + byte * (PAGE - 1)


@case
def chown_clears_suid_except_on_directories(d: Directory) -> None:
    (d / "dir").mkdir()
    expected = {"dir": 0o6555}
    for name, kind in (("file", stat.S_IFREG), ("fifo", stat.S_IFIFO), ("socket", stat.S_IFSOCK), ("device", stat.S_IFCHR)):
        os.mknod(d / name, kind)
        expected[name] = 0o555
    for name, mode in expected.items():
        for owner in ((1, 1), (-1, 2), (-1, -1)):
            (d / name).chmod(0o6555)
            os.chown(d / name, *owner)
            assert stat.S_IMODE((d / name).stat().st_mode) == mode, (name, owner)


@case
def seeking_from_a_negative_offset_is_enxio(d: Directory) -> None:
    (d / "file").write_bytes(b"data")
    with opened(d / "file", os.O_RDONLY) as fd:
        for whence in (os.SEEK_DATA, os.SEEK_HOLE):
            for offset in (-1, -(1 << 63)):
                assert errno_of(os.lseek, fd, offset, whence) == errno.ENXIO
