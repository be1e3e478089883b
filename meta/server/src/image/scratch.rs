//! The temporary file in which a check sorts. It is created at the first write and unlinked at once, so a crash frees its space.

use futures::executor::block_on;
use holdfast_meta_core::check::{SCRATCH_BLOCK_BYTES, Scratch};
use holdfast_objstore_base::buf::AlignedBuf;
use holdfast_objstore_base::disk::{Disk, DiskError, File, Open};
use std::cell::OnceCell;
use std::io;
use std::path::Path;
use std::sync::Arc;

const BLOCK_BYTES: u64 = SCRATCH_BLOCK_BYTES as u64;
const GROWTH_BYTES: u64 = 4 << 20;
/// A running service needs the rest of the device for its log and its checkpoints.
const FREE_BYTES_MIN: u64 = 32 << 20;

/// Its calls block.
pub(super) struct ScratchFile<'a> {
    disk: &'a dyn Disk,
    dir: &'a Path,
    file: OnceCell<Arc<dyn File>>,
}

impl<'a> ScratchFile<'a> {
    pub fn new(disk: &'a dyn Disk, dir: &'a Path) -> Self {
        Self { disk, dir, file: OnceCell::new() }
    }

    fn file(&self) -> Result<&dyn File, DiskError> {
        if let Some(file) = self.file.get() {
            return Ok(&**file);
        }
        let path = (0..u32::MAX).map(|n| self.dir.join(format!("check-{n}.tmp"))).find(|path| !self.disk.exists(path)).unwrap_or_default();
        let file = self.disk.open(&path, Open::CreateNew)?;
        self.disk.remove(&path)?;
        Ok(&**self.file.get_or_init(|| file))
    }
}

impl Scratch for ScratchFile<'_> {
    fn write(&self, number: u64, block: &[u8]) -> io::Result<()> {
        let (file, offset) = (self.file().map_err(io::Error::other)?, number * BLOCK_BYTES);
        if offset.is_multiple_of(GROWTH_BYTES) {
            if self.disk.space(self.dir).map_err(io::Error::other)?.free < FREE_BYTES_MIN {
                return Err(io::ErrorKind::StorageFull.into());
            }
            file.extend(offset + GROWTH_BYTES).map_err(io::Error::other)?;
        }
        block_on(file.write_at(offset, vec![AlignedBuf::copy_of(block).freeze()])).map_err(io::Error::other)
    }

    fn read(&self, number: u64) -> io::Result<Vec<u8>> {
        let read = self.file().and_then(|file| block_on(file.read_at(number * BLOCK_BYTES, AlignedBuf::zeroed(SCRATCH_BLOCK_BYTES))));
        read.map(|block| block.to_vec()).map_err(io::Error::other)
    }
}
