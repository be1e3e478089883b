//! The blocking calls, in the kernel's own convention: a count, or a negated errno.
//!
//! What always holds: an interrupted call is made again. Nothing else is retried.

use bytes::Bytes;
use std::os::fd::RawFd;

/// At most this many parts go into one vectored call (Linux's IOV_MAX).
pub(super) const PARTS_MAX: usize = 1024;
/// At most this many bytes go into one call, well below Linux's 2 GiB - 4 KiB.
pub(super) const CALL_BYTES_MAX: usize = 1 << 30;

fn retry(mut call: impl FnMut() -> isize) -> i32 {
    loop {
        let n = call();
        if n >= 0 {
            return n as i32;
        }
        let errno = std::io::Error::last_os_error().raw_os_error().unwrap_or(libc::EIO);
        if errno != libc::EINTR {
            return -errno;
        }
    }
}

/// Reads into `buf` from `offset`.
pub(super) fn pread(fd: RawFd, buf: &mut [u8], offset: u64) -> i32 {
    let len = buf.len().min(CALL_BYTES_MAX);
    // SAFETY: `buf` is valid for writes of `len` bytes for the length of the call.
    retry(|| unsafe { libc::pread(fd, buf.as_mut_ptr().cast(), len, offset as i64) })
}

/// Writes the vectors from `offset`. `flags` are those of pwritev2(2).
pub(super) fn pwritev(fd: RawFd, iov: &[libc::iovec], offset: u64, flags: i32) -> i32 {
    let n = iov.len().min(PARTS_MAX) as i32;
    if flags != 0 {
        // SAFETY: as below.
        return retry(|| unsafe { libc::pwritev2(fd, iov.as_ptr(), n, offset as i64, flags) });
    }
    // SAFETY: the caller keeps the memory behind the vectors alive and unchanged during the call.
    retry(|| unsafe { libc::pwritev(fd, iov.as_ptr(), n, offset as i64) })
}

/// fdatasync.
pub(super) fn fdatasync(fd: RawFd) -> i32 {
    // SAFETY: no memory is involved.
    retry(|| unsafe { libc::fdatasync(fd) as isize })
}

/// fsync.
pub(super) fn fsync(fd: RawFd) -> i32 {
    // SAFETY: no memory is involved.
    retry(|| unsafe { libc::fsync(fd) as isize })
}

/// fallocate.
pub(super) fn fallocate(fd: RawFd, mode: i32, offset: u64, len: u64) -> i32 {
    // SAFETY: no memory is involved.
    retry(|| unsafe { libc::fallocate(fd, mode, offset as i64, len as i64) as isize })
}

/// Drops the clean cached pages of a range. The kernel keeps a folio that the range covers in part, so the range grows to the largest size.
pub(super) fn drop_cached(fd: RawFd, offset: u64, len: u64) {
    const FOLIO_BYTES_MAX: u64 = 2 << 20;
    let start = offset - offset % FOLIO_BYTES_MAX;
    let end = (offset + len).next_multiple_of(FOLIO_BYTES_MAX);
    // SAFETY: no memory is involved.
    unsafe { libc::posix_fadvise(fd, start as i64, (end - start) as i64, libc::POSIX_FADV_DONTNEED) };
}

/// Asks btrfs to overwrite this empty file in place (`chattr +C`), so that overwrites need no free space.
/// Other filesystems refuse or ignore the flag.
pub(super) fn disable_copy_on_write(fd: RawFd) {
    const FS_NOCOW_FL: libc::c_int = 0x0080_0000;
    const FS_COMPR_FL: libc::c_int = 0x4;
    const FS_NOCOMP_FL: libc::c_int = 0x400;
    // The request numbers declare a long, which FUSE copies whole. Filesystems use only the leading int.
    let mut flags: [libc::c_int; 2] = [0; 2];
    // SAFETY: `flags` is valid for the size that both requests declare.
    unsafe {
        if libc::ioctl(fd, libc::FS_IOC_GETFLAGS, flags.as_mut_ptr()) != 0 {
            return;
        }
        // btrfs refuses the flag while the file has an inherited compression setting.
        if flags[0] & (FS_COMPR_FL | FS_NOCOMP_FL) != 0 {
            flags[0] &= !(FS_COMPR_FL | FS_NOCOMP_FL);
            libc::ioctl(fd, libc::FS_IOC_SETFLAGS, flags.as_ptr());
        }
        flags[0] |= FS_NOCOW_FL;
        libc::ioctl(fd, libc::FS_IOC_SETFLAGS, flags.as_ptr());
    }
}

/// What is left of `parts` after `done` bytes, as vectors for one call.
pub(super) fn vectors(parts: &[Bytes], mut done: usize, out: &mut Vec<libc::iovec>) {
    out.clear();
    let mut room = CALL_BYTES_MAX;
    for part in parts {
        if done >= part.len() {
            done -= part.len();
            continue;
        }
        if out.len() == PARTS_MAX || room == 0 {
            break;
        }
        let rest = &part[done..];
        done = 0;
        let len = rest.len().min(room);
        room -= len;
        out.push(libc::iovec { iov_base: rest.as_ptr().cast_mut().cast(), iov_len: len });
    }
}

/// A number from the block layer's queue of the device with this number (as `st_dev`). `None` if it is no block device.
pub(super) fn queue_setting(device: u64, name: &str) -> Option<usize> {
    let at = format!("/sys/dev/block/{}:{}", libc::major(device), libc::minor(device));
    // A partition has the queue of its disk.
    ["queue", "../queue"].iter().find_map(|queue| std::fs::read_to_string(format!("{at}/{queue}/{name}")).ok())?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn vectors_leave_out_what_is_done() {
        let parts = [Bytes::from_static(&[1; 10]), Bytes::new(), Bytes::from_static(&[2; 20])];
        let mut iov = Vec::new();
        let lens = |iov: &Vec<libc::iovec>| iov.iter().map(|v| v.iov_len).collect::<Vec<_>>();
        vectors(&parts, 0, &mut iov);
        assert_eq!(lens(&iov), [10, 20]);
        vectors(&parts, 10, &mut iov);
        assert_eq!(lens(&iov), [20]);
        vectors(&parts, 15, &mut iov);
        assert_eq!(lens(&iov), [15]);
        vectors(&parts, 30, &mut iov);
        assert!(iov.is_empty());
    }
}
