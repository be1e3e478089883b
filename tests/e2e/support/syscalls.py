"""System calls that `os` lacks if Python was built for an old glibc, as conda's is."""
import ctypes
import os

RWF_APPEND, RWF_NOAPPEND = 0x10, 0x20

LIBC = ctypes.CDLL(None, use_errno=True)
LIBC.copy_file_range.restype = LIBC.pwritev2.restype = ctypes.c_ssize_t
# These numbers are the same on every architecture.
PIDFD_SEND_SIGNAL, PIDFD_OPEN = 424, 434


class Iovec(ctypes.Structure):
    _fields_ = [("base", ctypes.c_char_p), ("length", ctypes.c_size_t)]


def checked(result: int) -> int:
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result


def copy_file_range(source: int, target: int, count: int, source_offset: int | None = None, target_offset: int | None = None) -> int:
    source_at, target_at = (None if at is None else ctypes.byref(ctypes.c_int64(at)) for at in (source_offset, target_offset))
    return checked(LIBC.copy_file_range(source, source_at, target, target_at, ctypes.c_size_t(count), 0))


def pwrite_with_flags(fd: int, data: bytes, offset: int, flags: int) -> int:
    return checked(LIBC.pwritev2(fd, ctypes.byref(Iovec(data, len(data))), 1, ctypes.c_int64(offset), flags))


def pidfd_open(pid: int) -> int:
    return checked(LIBC.syscall(PIDFD_OPEN, pid, 0))


def pidfd_send_signal(pidfd: int, signal: int) -> None:
    checked(LIBC.syscall(PIDFD_SEND_SIGNAL, pidfd, signal, None, 0))
