//! Drops the kernel's old name of a directory that another mount has moved.
//!
//! The kernel has one name for each directory. When a lookup finds the directory under another parent, the kernel moves that name.
//! It only tries the locks for that. While any rename between directories or any change of the old parent runs, it gets ESTALE and repeats
//! the call once. The old name is dropped before that thread's next lookup, so that nothing has to move.
//! Dropping it sooner would detach the mounts below a directory that the kernel could have moved.

use crate::inode::Inode;
use crate::kernel::{Kernel, KernelCache};
use bytes::Bytes;
use holdfast_objstore_proto::InodeId;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::time::Duration;

/// The caller may hold the old parent's lock, which dropping a name needs.
const DROP_WAIT_MAX: Duration = Duration::from_millis(500);
/// A thread repeats its call at once, so only the latest ones matter.
const FINDERS_MAX: usize = 64;

/// A name of a directory.
#[derive(Clone)]
pub(crate) struct Place {
    pub parent: InodeId,
    pub name: Bytes,
}

pub(super) struct Places {
    /// The name in the latest reply.
    latest: Place,
    /// The name that the kernel still has if it could not move the directory.
    former: Option<Place>,
}

/// The threads whose latest lookup has found a moved directory.
#[derive(Default)]
pub(super) struct Finders(Mutex<VecDeque<(u32, InodeId)>>);

impl KernelCache {
    /// The parent and the name of a directory.
    pub fn place(&self) -> Option<(InodeId, Bytes)> {
        self.places.as_ref().map(|places| (places.latest.parent, places.latest.name.clone()))
    }

    pub fn is_at(&self, parent: InodeId, name: &[u8]) -> bool {
        self.places.as_ref().is_some_and(|places| places.latest.parent == parent && places.latest.name == name)
    }

    /// The kernel has the directory under this name, because it has made or renamed it.
    pub fn place_at(&mut self, parent: InodeId, name: &[u8]) {
        self.places = Some(Box::new(Places { latest: Place { parent, name: Bytes::copy_from_slice(name) }, former: None }));
    }

    /// A reply shows the directory under this name. Returns whether the kernel may have it under another parent.
    pub fn found_at(&mut self, parent: InodeId, name: &[u8]) -> bool {
        if !self.is_at(parent, name) {
            let former = self.places.take().and_then(|old| if old.latest.parent == parent { old.former } else { Some(old.latest) });
            self.places = Some(Box::new(Places { latest: Place { parent, name: Bytes::copy_from_slice(name) }, former }));
        }
        self.places.as_ref().is_some_and(|places| places.former.is_some())
    }

    pub fn take_former_place(&mut self) -> Option<Place> {
        self.places.as_mut()?.former.take()
    }
}

impl Kernel {
    /// A lookup of `thread` has found the directory `dir`.
    pub(crate) fn found_directory(&self, thread: u32, dir: &Inode, parent: InodeId, name: &[u8]) {
        if dir.state.lock().kernel.found_at(parent, name) {
            let mut finders = self.finders.0.lock();
            finders.truncate(FINDERS_MAX - 1);
            finders.push_front((thread, dir.ino));
        }
    }

    /// The moved directory that the previous lookup of `thread` has found.
    pub(crate) fn take_found_directory(&self, thread: u32) -> Option<InodeId> {
        let mut finders = self.finders.0.lock();
        let at = finders.iter().position(|(finder, _)| *finder == thread)?;
        finders.remove(at).map(|(_, dir)| dir)
    }

    pub(crate) async fn drop_place(&self, old: Place) {
        let dropped = self.tables.runtime.spawn(self.tables.notify.drop_entry(self.tables.node_of(old.parent), old.name));
        let _ = tokio::time::timeout(DROP_WAIT_MAX, dropped).await;
    }
}
