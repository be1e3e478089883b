//! The system calls that the standard library lacks.

use std::fs::File;
use std::io::{Error, ErrorKind, Result};
use std::os::fd::{AsRawFd, FromRawFd};
use std::os::unix::fs::FileExt;
use std::ptr::null_mut;
use std::sync::LazyLock;

fn checked(result: impl Into<i64>) -> Result<usize> {
    usize::try_from(result.into()).map_err(|_| Error::last_os_error())
}

/// A shared mapping of the start of a file.
pub struct Mapping {
    start: *mut u8,
    len: usize,
}

impl Mapping {
    pub fn of(file: &File, len: usize, is_writable: bool) -> Result<Self> {
        let protection = if is_writable { libc::PROT_READ | libc::PROT_WRITE } else { libc::PROT_READ };
        // SAFETY: the kernel chooses an unused address.
        let start = unsafe { libc::mmap(null_mut(), len, protection, libc::MAP_SHARED, file.as_raw_fd(), 0) };
        if start == libc::MAP_FAILED { Err(Error::last_os_error()) } else { Ok(Self { start: start.cast(), len }) }
    }

    pub fn store(&self, offset: usize, data: &[u8]) {
        assert!(offset + data.len() <= self.len);
        // SAFETY: the range lies in the mapping, to which no reference exists.
        unsafe { self.start.add(offset).copy_from_nonoverlapping(data.as_ptr(), data.len()) }
    }

    /// The kernel makes the copy, so a page beyond the end of the file is an error instead of SIGBUS.
    pub fn load(&self, offset: usize, out: &mut [u8]) -> Result<usize> {
        assert!(offset + out.len() <= self.len);
        let copy = memory_file()?;
        // SAFETY: the range lies in the mapping.
        let len = checked(unsafe { libc::write(copy.as_raw_fd(), self.start.add(offset).cast(), out.len()) } as i64)?;
        copy.read_at(&mut out[..len], 0)
    }

    pub fn sync(&self) -> Result<()> {
        // SAFETY: the range is the mapping.
        checked(unsafe { libc::msync(self.start.cast(), self.len, libc::MS_SYNC) }).map(drop)
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: the range is the mapping, and nothing refers to it.
        unsafe { libc::munmap(self.start.cast(), self.len) };
    }
}

fn memory_file() -> Result<File> {
    // SAFETY: the name is terminated.
    let fd = checked(unsafe { libc::memfd_create(c"copy".as_ptr(), 0) })?;
    // SAFETY: nothing else owns the new descriptor.
    Ok(unsafe { File::from_raw_fd(fd as i32) })
}

/// Reads with sendfile(2).
pub fn read_sent(file: &File, offset: usize, out: &mut [u8]) -> Result<usize> {
    let copy = memory_file()?;
    let mut offset = offset as i64;
    // SAFETY: `offset` outlives the call.
    let len = checked(unsafe { libc::sendfile(copy.as_raw_fd(), file.as_raw_fd(), &mut offset, out.len()) } as i64)?;
    copy.read_at(&mut out[..len], 0)
}

/// A context for Linux's asynchronous I/O, with one request at a time.
pub struct Aio(libc::c_ulong);

impl Aio {
    /// The context lasts until the process exits, because destroying one takes tens of milliseconds.
    pub fn new() -> Result<Self> {
        let mut context: libc::c_ulong = 0;
        // SAFETY: `context` outlives the call.
        checked(unsafe { libc::syscall(libc::SYS_io_setup, 1, &mut context) })?;
        Ok(Self(context))
    }

    pub fn write(&self, file: &File, data: &[u8], offset: usize) -> Result<()> {
        const IOCB_CMD_PWRITE: u16 = 1;
        // SAFETY: the structure consists of integers.
        let mut request: libc::iocb = unsafe { std::mem::zeroed() };
        request.aio_lio_opcode = IOCB_CMD_PWRITE;
        request.aio_fildes = file.as_raw_fd() as u32;
        request.aio_buf = data.as_ptr() as u64;
        request.aio_nbytes = data.len() as u64;
        request.aio_offset = offset as i64;
        let requests = [&raw mut request];
        // The fields of `struct io_event`. The third is the result.
        let mut event = [0i64; 4];
        // SAFETY: the request and its data outlive the wait for its completion.
        unsafe {
            checked(libc::syscall(libc::SYS_io_submit, self.0, 1, requests.as_ptr()))?;
            checked(libc::syscall(libc::SYS_io_getevents, self.0, 1, 1, event.as_mut_ptr(), null_mut::<libc::timespec>()))?;
        }
        whole(usize::try_from(event[2]).map_err(|_| Error::from_raw_os_error(-event[2] as i32))?, data.len())
    }
}

/// Fails unless a call has moved all of its bytes.
pub fn whole(done: usize, len: usize) -> Result<()> {
    if done == len { Ok(()) } else { Err(Error::other(format!("a call moved {done} of {len} bytes"))) }
}

pub fn punch(file: &File, offset: usize, len: usize) -> Result<()> {
    let mode = libc::FALLOC_FL_PUNCH_HOLE | libc::FALLOC_FL_KEEP_SIZE;
    // SAFETY: the call takes only integers.
    checked(unsafe { libc::fallocate(file.as_raw_fd(), mode, offset as i64, len as i64) }).map(drop)
}

pub fn zero(file: &File, offset: usize, len: usize) -> Result<()> {
    // SAFETY: the call takes only integers.
    checked(unsafe { libc::fallocate(file.as_raw_fd(), libc::FALLOC_FL_ZERO_RANGE, offset as i64, len as i64) }).map(drop)
}

/// FUSE refuses `FALLOC_FL_ZERO_RANGE` before Linux 5.14.
pub fn can_zero() -> bool {
    static CAN: LazyLock<bool> = LazyLock::new(|| {
        let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").expect("the kernel's release");
        Vec::from_iter(release.split('.').map_while(|part| part.parse::<u32>().ok())) >= vec![5, 14]
    });
    *CAN
}

/// Copies the first `len` bytes of `source`.
pub fn copy_range(source: &File, target: &File, offset: usize, len: usize) -> Result<()> {
    let mut from = 0;
    let mut to = offset as i64;
    // SAFETY: both offsets outlive the call.
    let done = unsafe { libc::copy_file_range(source.as_raw_fd(), &mut from, target.as_raw_fd(), &mut to, len, 0) };
    whole(checked(done as i64)?, len)
}

/// Asks the kernel to drop the file's clean pages.
pub fn drop_pages(file: &File) {
    // SAFETY: the call takes only integers.
    unsafe { libc::posix_fadvise(file.as_raw_fd(), 0, 0, libc::POSIX_FADV_DONTNEED) };
}

/// Sets O_APPEND on an open file.
pub fn set_append(file: &File) -> Result<()> {
    // SAFETY: the call takes only integers.
    checked(unsafe { libc::fcntl(file.as_raw_fd(), libc::F_SETFL, libc::O_APPEND) }).map(drop)
}

/// Appends with RWF_APPEND.
pub fn append_once(file: &File, data: &[u8]) -> Result<()> {
    let part = libc::iovec { iov_base: data.as_ptr().cast_mut().cast(), iov_len: data.len() };
    // SAFETY: `part` describes `data`, which the call only reads.
    whole(checked(unsafe { libc::pwritev2(file.as_raw_fd(), &part, 1, 0, libc::RWF_APPEND) } as i64)?, data.len())
}

/// Calls fcntl(2) about a lock of this type on the whole file, and returns the lock's type afterwards.
fn record_lock(file: &File, command: i32, kind: i32) -> Result<i32> {
    // SAFETY: the structure consists of integers.
    let mut lock: libc::flock = unsafe { std::mem::zeroed() };
    lock.l_type = kind as i16;
    // SAFETY: `lock` outlives the call.
    checked(unsafe { libc::fcntl(file.as_raw_fd(), command, &mut lock) })?;
    Ok(lock.l_type.into())
}

pub fn has_conflicting_ofd_lock(file: &File) -> Result<bool> {
    Ok(record_lock(file, libc::F_OFD_GETLK, libc::F_WRLCK)? != libc::F_UNLCK)
}

/// Takes an exclusive flock or OFD lock. False if it would have to wait.
pub fn lock(file: &File, is_flock: bool, waits: bool) -> Result<bool> {
    let result = if is_flock {
        // SAFETY: the call takes only integers.
        checked(unsafe { libc::flock(file.as_raw_fd(), if waits { libc::LOCK_EX } else { libc::LOCK_EX | libc::LOCK_NB }) }).map(drop)
    } else {
        record_lock(file, if waits { libc::F_OFD_SETLKW } else { libc::F_OFD_SETLK }, libc::F_WRLCK).map(drop)
    };
    match result {
        Err(error) if error.kind() == ErrorKind::WouldBlock && !waits => Ok(false),
        result => result.map(|()| true),
    }
}

pub fn unlock(file: &File, is_flock: bool) -> Result<()> {
    if is_flock { file.unlock() } else { record_lock(file, libc::F_OFD_SETLK, libc::F_UNLCK).map(drop) }
}
