//! Space that is kept back for the cluster file, so that a disk can be added while the metadata's filesystem has no free block.
//!
//! The database's own ballast is not used: while part of that is spent, the metadata refuses the writes that the new disk is for.
//! The name still begins with `ballast.`, which every release accepts in a metadata directory.

use holdfast_objstore_base::disk::{Disk, DiskError};
use holdfast_objstore_host::layout::Layout;
use std::path::PathBuf;

const NAME: &str = "ballast.cluster-file";
/// A change writes the cluster file several times, and a node then stores a new cluster map.
const BYTES: usize = 256 << 10;
/// With less free space, a new reserve would take back the blocks that a change in progress still needs.
const FREE_BYTES_MIN: u64 = 2 << 20;

/// Creates the reserve if it is missing and there is space for it. Blocks.
pub(super) fn keep(layout: &Layout, disk: &dyn Disk) {
    let dir = layout.meta_dir();
    if disk.exists(&path(layout)) || !disk.exists(&dir) || !disk.space(&dir).is_ok_and(|space| space.free >= FREE_BYTES_MIN) {
        return;
    }
    if let Err(e) = disk.write_small(&path(layout), &vec![0; BYTES], 0o600) {
        tracing::debug!("no space is reserved for the cluster file: {e}");
    }
}

/// Runs `write`, and once more with the space of the reserve if the filesystem is full. Blocks.
pub(super) fn spend_on(layout: &Layout, disk: &dyn Disk, write: impl Fn() -> anyhow::Result<()>) -> anyhow::Result<()> {
    match write() {
        Err(e) if e.downcast_ref::<DiskError>().is_some_and(DiskError::is_no_space) && disk.remove(&path(layout)).is_ok() => {
            tracing::warn!("the filesystem of {} is full: the cluster file uses its reserved space", layout.home().display());
            write()
        }
        written => written,
    }
}

fn path(layout: &Layout) -> PathBuf {
    layout.meta_dir().join(NAME)
}
