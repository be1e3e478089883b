//! Caches an inode's extended attributes for the life of its delegation. Inode flags answer most questions without this cache.

use crate::inode::{Inode, State};
use crate::names::Names;
use crate::types::Result;
use holdfast_meta_client::Grant;
use holdfast_objstore_proto::meta::{Attr, InodeFlags, Xattrs};
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The cache takes at most one part in this many of the memory budget.
const BUDGET_SHARE: u64 = 16;
/// Estimates of what a map and each entry need beyond names and values.
const MAP_BYTES: usize = 768;
const ENTRY_BYTES: usize = 128;

/// One permit per byte. While none is free, further inodes are not cached.
pub(crate) fn capacity(budget_bytes: u64) -> Arc<Semaphore> {
    Arc::new(Semaphore::new((budget_bytes / BUDGET_SHARE) as usize))
}

#[derive(Default)]
pub struct XattrCache {
    entry: Option<(Arc<Xattrs>, OwnedSemaphorePermit)>,
    /// Counts invalidations. A reply that crossed one is not cached.
    epoch: u32,
    /// The flags of the attributes that the kernel received last.
    pub reported: InodeFlags,
}

impl XattrCache {
    pub fn invalidate(&mut self) {
        self.entry = None;
        self.epoch = self.epoch.wrapping_add(1);
    }
}

impl State {
    /// The attributes with all queued changes, if they need no request.
    pub(super) fn known_xattrs(&self) -> Option<Xattrs> {
        if !self.attr.as_ref()?.flags.intersects(InodeFlags::XATTRS) {
            return Some(Xattrs::default());
        }
        self.namespace.xattrs.entry.as_ref().map(|(xattrs, _)| Xattrs::clone(xattrs))
    }
}

impl Names {
    /// The result may include attributes that the inode's flags no longer show.
    pub(super) async fn xattrs(&self, inode: &Inode) -> Result<Arc<Xattrs>> {
        let s = self.delegations.session().await?;
        let (grant, epoch, queued) = {
            let st = inode.state.lock();
            match &st.namespace.xattrs.entry {
                Some((xattrs, _)) if st.lease.is_held() => return Ok(xattrs.clone()),
                // Only a writer has queued changes of them.
                _ => (st.lease.current(), st.namespace.xattrs.epoch, if st.lease.may_buffer() { st.namespace.queued } else { 0 }),
            }
        };
        s.queue.commit_through(queued).await?;
        let xattrs = Arc::new(s.meta.xattrs(inode.ino).await.map_err(|e| self.delegations.meta_error(&s, e))?);
        let mut st = inode.state.lock();
        if grant != Grant::Through && st.namespace.xattrs.epoch == epoch {
            self.cache_xattrs(&mut st.namespace.xattrs, xattrs.clone());
        }
        Ok(xattrs)
    }

    /// Fills the cache of an inode that was created under the delegation of `dir`.
    pub(super) fn inherit_xattrs(&self, dir: &Inode, grant: Grant, inode: &Inode, created: &Attr) {
        if !created.flags.intersects(InodeFlags::XATTRS) || grant == Grant::Through {
            return;
        }
        let inherited = {
            let st = dir.state.lock();
            st.namespace.xattrs.entry.as_ref().filter(|_| st.lease.current() == grant).map(|(xattrs, _)| xattrs.inherited(created.kind))
        };
        let mut st = inode.state.lock();
        if let Some(inherited) = inherited.filter(|_| st.attr.as_ref().is_some_and(|own| own.change == created.change)) {
            self.cache_xattrs(&mut st.namespace.xattrs, Arc::new(inherited));
        }
    }

    pub(super) fn cache_xattrs(&self, cache: &mut XattrCache, xattrs: Arc<Xattrs>) {
        let bytes = MAP_BYTES + xattrs.0.iter().map(|(name, value)| ENTRY_BYTES + name.len() + value.len()).sum::<usize>();
        cache.entry = self.xattr_capacity.clone().try_acquire_many_owned(bytes as u32).ok().map(|permit| (xattrs, permit));
    }
}
