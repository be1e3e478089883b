//! The door to files: what the logs, the state and the WAL read and write through.
//!
//! Promises. `write_at` returns when the device has the bytes, not when they are stable. `flush` returns when every
//! write to *any* file of the same flush domain that had completed before `flush` was called is stable; one flush
//! serves all who wait, without a timer. A failed flush poisons its domain for good: every later write and flush of it
//! fails with [`DiskError::Poisoned`]. A write that fails leaves the range undefined. Futures may be dropped at any time: the
//! operation goes on and its buffers live until it ends. Nothing here is retried.

use crate::units::BLOCK;
use crate::{BoxFuture, buf::AlignedBuf};
use bytes::Bytes;
use std::path::{Path, PathBuf};
use std::sync::Arc;

#[derive(Debug, Clone, thiserror::Error)]
pub enum DiskError {
    /// The call failed; `errno` says how.
    #[error("{call} {path}: {}", std::io::Error::from_raw_os_error(*errno))]
    Io { call: &'static str, path: PathBuf, errno: i32 },
    /// Fewer bytes than asked for.
    #[error("{path}: short read at offset {offset}: {got} of {want} bytes")]
    Short { path: PathBuf, offset: u64, got: usize, want: usize },
    /// An earlier flush of this flush domain failed; what was written since the last good one may be lost.
    #[error("{path}: out of service since a flush failed: {why}")]
    Poisoned { path: PathBuf, why: String },
}

impl DiskError {
    pub fn errno(&self) -> i32 {
        match self {
            DiskError::Io { errno, .. } => *errno,
            _ => libc::EIO,
        }
    }
    pub fn is_no_space(&self) -> bool {
        matches!(self.errno(), libc::ENOSPC | libc::EDQUOT)
    }
    /// The process, or the machine, may open no more files.
    pub fn is_too_many_files(&self) -> bool {
        matches!(self.errno(), libc::EMFILE | libc::ENFILE)
    }
    /// The process or the machine lacks descriptors or memory. That says nothing about the device.
    pub fn is_shortage(&self) -> bool {
        self.is_too_many_files() || self.errno() == libc::ENOMEM
    }
    /// The filesystem accepts no more writes. It may still be readable.
    pub fn is_read_only(&self) -> bool {
        matches!(self, DiskError::Poisoned { .. }) || self.errno() == libc::EROFS
    }
    /// The device or its filesystem has failed the call.
    pub fn is_disk_fault(&self) -> bool {
        self.is_of_device() || self.is_damage() || self.is_read_only() || matches!(self.errno(), libc::ENODEV | libc::ENXIO)
    }
    /// What the filesystem knew of the file is lost.
    pub fn is_damage(&self) -> bool {
        matches!(self.errno(), libc::EIO | libc::EUCLEAN | libc::EBADMSG | libc::ENODATA | libc::EILSEQ)
    }
    /// The device itself has failed the call. Direct reads of a bad sector answer ENODATA, those whose protection information is wrong EILSEQ
    /// (`blk_errors` of the Linux block layer).
    pub fn is_of_device(&self) -> bool {
        matches!(self.errno(), libc::EIO | libc::ENODATA | libc::EILSEQ | libc::EREMOTEIO | libc::ENOLINK)
    }
    /// The device has not answered.
    pub fn is_silent(&self) -> bool {
        self.errno() == libc::ETIMEDOUT
    }
    /// The directory is encrypted, and the kernel lacks its key.
    pub fn is_locked(&self) -> bool {
        self.errno() == libc::ENOKEY
    }
    pub fn is_unsupported(&self) -> bool {
        matches!(self.errno(), libc::EOPNOTSUPP | libc::ENOSYS)
    }
    pub fn is_not_found(&self) -> bool {
        self.errno() == libc::ENOENT
    }
}

pub type Result<T> = std::result::Result<T, DiskError>;

/// How to open a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Open {
    /// It must exist.
    Existing,
    /// It is made when missing, empty.
    Create,
    /// It must not exist.
    CreateNew,
}

/// Space of the filesystem or device behind a path, bytes.
#[derive(Debug, Clone, Copy, Default)]
pub struct DiskSpace {
    pub total: u64,
    pub free: u64,
}

/// A folder tree (or a device) that can be opened. Calls without a future may block: they belong to start-up and to
/// background work, never to a client's request.
pub trait Disk: Send + Sync + 'static {
    /// Opens for direct I/O: every offset, length and address must be a multiple of [`crate::units::BLOCK`].
    fn open(&self, path: &Path, how: Open) -> Result<Arc<dyn File>>;
    /// The whole of a small file, or `None` when it does not exist.
    fn read_small(&self, path: &Path) -> Result<Option<Vec<u8>>>;
    /// Replaces a small file atomically and durably: temporary file, write, fsync, rename, fsync of the folder.
    fn write_small(&self, path: &Path, data: &[u8], mode: u32) -> Result<()>;
    /// Like [`Disk::write_small`], but without allocating: overwrites the existing file `spare`, and exchanges it with `path`.
    fn write_small_through(&self, spare: &Path, _path: &Path, _data: &[u8]) -> Result<()> {
        Err(DiskError::Io { call: "exchange", path: spare.into(), errno: libc::EOPNOTSUPP })
    }
    /// Makes the missing folders, durably.
    fn create_dir_all(&self, path: &Path) -> Result<()>;
    /// Creates a data directory if it is missing, and encrypts it if it is new and there is a key. This precedes the first write there.
    fn create_data_dir(&self, path: &Path) -> std::io::Result<()> {
        self.create_dir_all(path).map_err(std::io::Error::other)
    }
    /// Names in a folder, in byte order; an absent folder is an error.
    fn list(&self, path: &Path) -> Result<Vec<String>>;
    fn exists(&self, path: &Path) -> bool;
    fn remove(&self, path: &Path) -> Result<()>;
    fn rename(&self, from: &Path, to: &Path) -> Result<()>;
    /// Makes creations, removals and renames in a folder durable.
    fn sync_dir(&self, path: &Path) -> Result<()>;
    fn space(&self, path: &Path) -> Result<DiskSpace>;
    /// Checks that an existing file can be opened for writing, and that its device delivers the first block. It changes nothing.
    fn probe(&self, path: &Path) -> Result<()> {
        self.open(path, Open::Existing).map(drop)
    }
}

/// Probes files until one passes, so that a single bad sector does not condemn a disk. Missing files count only if all are missing. Blocks.
pub fn probe_any(disk: &dyn Disk, paths: &[PathBuf]) -> Result<()> {
    let mut outcome = Ok(());
    for path in paths {
        match disk.probe(path) {
            Ok(()) => return Ok(()),
            Err(error) if error.is_not_found() && outcome.is_err() => {}
            Err(error) => outcome = Err(error),
        }
    }
    outcome
}

/// An open file or device.
#[expect(clippy::len_without_is_empty, reason = "a file is not a container; nobody asks whether it is empty")]
pub trait File: Send + Sync + 'static {
    fn path(&self) -> &Path;
    fn len(&self) -> Result<u64>;
    /// Changes the length; growth reads as zeroes but is *not* written (use [`write_zeroes`] before putting it into service).
    fn set_len(&self, len: u64) -> Result<()>;
    /// Fills all of `buf` (its `len` must be whole blocks) from `offset`, and hands it back.
    fn read_at(&self, offset: u64, buf: AlignedBuf) -> BoxFuture<'_, Result<AlignedBuf>>;
    /// Makes the next read of a range reach the device. `None` if every read does.
    fn drop_cached(&self, _offset: u64, _len: u64) -> Option<BoxFuture<'static, ()>> {
        None
    }
    /// Writes the parts one after the other from `offset`. Each part must be aligned as [`crate::buf::is_aligned`] says.
    fn write_at(&self, offset: u64, parts: Vec<Bytes>) -> BoxFuture<'_, Result<()>>;
    /// Whether [`File::write_through_at`] costs less than a write and a flush.
    fn writes_through(&self) -> bool {
        false
    }
    /// As [`File::write_at`], and these bytes are stable when it returns. Earlier writes may not be.
    /// A failure other than a lack of space counts as a failed flush.
    fn write_through_at(&self, offset: u64, parts: Vec<Bytes>) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            self.write_at(offset, parts).await?;
            self.flush_own().await
        })
    }
    /// See the module's promises.
    fn flush(&self) -> BoxFuture<'_, Result<()>>;
    /// Also makes the file's length and block map stable (fsync, not fdatasync): after `set_len` and zero-fill.
    fn flush_all(&self) -> BoxFuture<'_, Result<()>>;
    /// Makes this file's completed writes stable, including writes to holes and to allocated but unwritten blocks.
    /// Those change the file's block map, which a flush through another file of the domain does not commit.
    fn flush_own(&self) -> BoxFuture<'_, Result<()>> {
        self.flush_all()
    }
    /// Grows the file to `len` bytes without writing. The new bytes are unspecified. Blocks.
    fn extend(&self, len: u64) -> Result<()> {
        self.set_len(len)
    }
    /// Reserves space for a range inside the file and keeps its contents. Fails with `EOPNOTSUPP` where that is impossible. Blocks.
    fn allocate(&self, _offset: u64, _len: u64) -> Result<()> {
        Err(DiskError::Io { call: "fallocate", path: self.path().into(), errno: libc::EOPNOTSUPP })
    }
    /// Frees the space of a range, which then reads as zeroes. Fails with `EOPNOTSUPP` where that is impossible. Blocks.
    fn deallocate(&self, _offset: u64, _len: u64) -> Result<()> {
        Err(DiskError::Io { call: "fallocate", path: self.path().into(), errno: libc::EOPNOTSUPP })
    }
    /// Bytes that the file occupies on its device. Blocks.
    fn allocated(&self) -> Result<u64> {
        self.len()
    }
    /// Identifies the flush domain: two files of one domain share one flush.
    fn domain(&self) -> DomainId;
    /// Identifies the queue in which this file's transfers wait.
    fn queue(&self) -> QueueId {
        QueueId::Domain(self.domain())
    }
}

/// The queue of a device. The transfers of all its files delay each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum QueueId {
    /// As `st_dev`.
    Device(u64),
    /// The device has exactly one flush domain.
    Domain(DomainId),
}

/// A flush domain, numbered within one process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct DomainId(pub u64);

/// Replaces a small file as [`Disk::write_small`] does, also on a full filesystem. It then uses the block of the spare file `name.room`.
///
/// Another writer can take a block as soon as it is free. The spare file is therefore deleted only if it cannot be overwritten in place.
pub fn replace(disk: &dyn Disk, path: &Path, data: &[u8], mode: u32) -> Result<()> {
    let room = path.with_added_extension("room");
    match disk.write_small(path, data, mode) {
        Err(e) if e.is_no_space() => match disk.write_small_through(&room, path, data) {
            Err(cause) if cause.is_no_space() || cause.is_unsupported() || cause.is_not_found() => {
                disk.remove(&room).map_err(|_| e)?;
                disk.write_small(path, data, mode)?;
            }
            written => written?,
        },
        written => written?,
    }
    if !disk.exists(&room) {
        let _ = disk.write_small(&room, &[0; BLOCK], mode);
    }
    Ok(())
}

/// Writes zeroes over `[offset, offset + len)`, in runs of 1 MiB, so that later writes there touch written extents only.
pub async fn write_zeroes(file: &dyn File, offset: u64, len: u64) -> Result<()> {
    let run = AlignedBuf::zeroed(len.min(1 << 20) as usize).freeze();
    let (mut at, end) = (offset, offset + len);
    while at < end {
        let n = (end - at).min(run.len() as u64);
        file.write_at(at, vec![run.slice(..n as usize)]).await?;
        at += n;
    }
    Ok(())
}
