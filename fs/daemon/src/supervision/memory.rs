//! The memory of a mount's ledger: a file without a name, which the supervisor keeps open.

use holdfast_fs_vfs::ledger::Memory;
use nix::sys::memfd::{MFdFlags, memfd_create};
use nix::sys::mman::{MapFlags, MmapAdvise, ProtFlags, madvise, mmap, munmap};
use std::fs::File;
use std::io;
use std::num::NonZeroUsize;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::ptr::NonNull;
use std::sync::atomic::AtomicU64;

/// Only the pages in use take memory. This has room for about 100 million inodes.
const BYTES: u64 = 4 << 30;

pub(crate) struct SharedMemory {
    file: File,
    address: NonZeroUsize,
    bytes: usize,
}

impl SharedMemory {
    pub fn create() -> io::Result<Self> {
        let file = File::from(memfd_create(c"holdfast-ledger", MFdFlags::MFD_CLOEXEC)?);
        file.set_len(BYTES)?;
        Self::open(file.into())
    }

    pub fn open(file: OwnedFd) -> io::Result<Self> {
        let file = File::from(file);
        let bytes = usize::try_from(file.metadata()?.len()).map_err(io::Error::other)?;
        let length = NonZeroUsize::new(bytes).ok_or(io::ErrorKind::UnexpectedEof)?;
        let (access, flags) = (ProtFlags::PROT_READ | ProtFlags::PROT_WRITE, MapFlags::MAP_SHARED | MapFlags::MAP_NORESERVE);
        // SAFETY: this creates a new mapping and changes no existing one.
        let address = unsafe { mmap(None, length, access, flags, &file, 0) }?;
        // SAFETY: the range is the new mapping. A core dump would otherwise hold all of it.
        let _ = unsafe { madvise(address, bytes, MmapAdvise::MADV_DONTDUMP) };
        Ok(Self { file, address: address.expose_provenance(), bytes })
    }

    pub fn descriptor(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}

impl Memory for SharedMemory {
    fn words(&self) -> &[AtomicU64] {
        // SAFETY: the mapping is aligned, lasts as long as `self`, and is only accessed through these atomics.
        unsafe { std::slice::from_raw_parts(std::ptr::with_exposed_provenance(self.address.get()), self.bytes / size_of::<u64>()) }
    }
}

impl Drop for SharedMemory {
    fn drop(&mut self) {
        // SAFETY: no reference into the mapping outlives `self`.
        let _ = unsafe { munmap(NonNull::with_exposed_provenance(self.address), self.bytes) };
    }
}
