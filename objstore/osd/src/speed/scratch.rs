//! The space that a measurement writes to: a file beside the segments of a log.
//!
//! In a directory the file has no name, so the kernel frees it when the process dies. On a block device it needs one,
//! and the OSD's next startup removes it.

use super::Error;
use holdfast_objstore_base::disk::{self, Disk, File, Open};
use std::path::Path;
use std::sync::Arc;

const FILE: &str = "scratch";

pub(crate) struct Scratch<'a> {
    pub file: Arc<dyn File>,
    pub bytes: u64,
    disk: &'a dyn Disk,
    dir: &'a Path,
}

impl<'a> Scratch<'a> {
    /// Blocks. The contents are unspecified.
    pub fn create(disk: &'a dyn Disk, dir: &'a Path, bytes: u64, is_block_device: bool) -> Result<Scratch<'a>, Error> {
        let scratch = Scratch { file: disk.open(&dir.join(FILE), Open::Create)?, bytes, disk, dir };
        if !is_block_device {
            disk.remove(&dir.join(FILE))?;
        }

        match scratch.file.extend(bytes).and_then(|()| scratch.file.allocate(0, bytes)) {
            Err(error) if !error.is_unsupported() => {
                scratch.release()?;
                Err(if error.is_no_space() { Error::NoSpace } else { error.into() })
            }
            _ => Ok(scratch),
        }
    }

    /// Every write must have ended, because a segment may get the blocks next. Dropping it instead keeps them on a block device. Blocks.
    pub fn release(self) -> disk::Result<()> {
        drop(self.file);
        Self::remove(self.disk, self.dir)
    }

    /// Removes the file, if it is there. Blocks.
    pub fn remove(disk: &dyn Disk, dir: &Path) -> disk::Result<()> {
        if disk.exists(&dir.join(FILE)) {
            disk.remove(&dir.join(FILE))?;
            disk.sync_dir(dir)?;
        }
        Ok(())
    }
}
