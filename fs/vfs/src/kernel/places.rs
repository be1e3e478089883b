//! Drops the kernel's old name of a directory that another mount has moved.
//!
//! The kernel has one name for each directory. When a lookup finds the directory under another parent, the kernel moves that name.
//! It only tries the locks for that, and fails with ESTALE while any rename between directories or any change of the old parent runs.
//! A name that nothing uses can be dropped first, and then nothing has to move.

use crate::inode::Inode;
use crate::kernel::{Kernel, KernelCache};
use bytes::Bytes;
use holdfast_objstore_proto::InodeId;
use std::sync::Arc;
use std::time::Duration;

/// The caller may hold the old parent's lock for a rename. Its lookup then fails, and the kernel repeats the call without the old name.
const DROP_WAIT_MAX: Duration = Duration::from_millis(500);

/// The name under which the kernel has last seen a directory.
#[derive(Clone)]
pub(crate) struct Place {
    pub parent: InodeId,
    pub name: Bytes,
}

impl KernelCache {
    pub fn is_at(&self, parent: InodeId, name: &[u8]) -> bool {
        self.place.as_ref().is_some_and(|place| place.parent == parent && place.name == name)
    }

    /// Call it only for directories.
    pub fn place_at(&mut self, parent: InodeId, name: &[u8]) {
        if !self.is_at(parent, name) {
            self.place = Some(Box::new(Place { parent, name: Bytes::copy_from_slice(name) }));
        }
    }

    pub fn place_outside(&self, parent: InodeId) -> Option<Place> {
        self.place.as_deref().filter(|place| place.parent != parent).cloned()
    }
}

impl Kernel {
    /// Call it before a lookup shows `dir` at `new`.
    pub(crate) async fn drop_place(&self, dir: &Arc<Inode>, old: Place, new: Place) {
        let dropped = self.tables.notify.drop_entry(self.tables.node_of(old.parent), old.name);
        let dir = dir.clone();
        let task = self.tables.runtime.spawn(async move {
            dropped.await;
            dir.state.lock().kernel.place_at(new.parent, &new.name);
        });
        let _ = tokio::time::timeout(DROP_WAIT_MAX, task).await;
    }
}
