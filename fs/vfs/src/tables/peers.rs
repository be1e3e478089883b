//! The other mounts of the process.

use crate::tables::Tables;
use parking_lot::Mutex;
use smallvec::SmallVec;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

/// One part of each mount of the process. Clones share the list.
pub(crate) struct Peers<T>(Arc<Mutex<Vec<Weak<T>>>>);

impl<T> Default for Peers<T> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<T> Clone for Peers<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T> Peers<T> {
    pub fn join(&self, part: &Arc<T>) {
        let mut members = self.0.lock();
        members.retain(|member| member.strong_count() > 0);
        members.push(Arc::downgrade(part));
    }

    pub fn members(&self) -> SmallVec<Arc<T>, 4> {
        self.0.lock().iter().filter_map(Weak::upgrade).collect()
    }

    fn any_other(&self, own: &T, test: impl Fn(&T) -> bool) -> bool {
        let members = self.0.lock();
        members.iter().filter(|member| !std::ptr::eq(member.as_ptr(), own)).filter_map(Weak::upgrade).any(|member| test(&member))
    }
}

impl Tables {
    /// Whether this mount has no lease and shares its bucket with another mount of the process.
    pub(crate) fn has_local_peer(&self) -> bool {
        !self.leased && self.peers.any_other(self, |peer| peer.is_mounted() && peer.bucket.id == self.bucket.id)
    }

    pub fn is_mounted(&self) -> bool {
        self.is_mounted.load(Ordering::Acquire)
    }

    /// The kernel has ended its connection.
    pub fn set_unmounted(&self) {
        self.is_mounted.store(false, Ordering::Release);
    }

    /// Whether another mount can have the bucket.
    pub fn is_shared(&self) -> bool {
        self.leased || self.has_local_peer()
    }
}
