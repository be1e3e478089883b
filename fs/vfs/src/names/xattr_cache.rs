//! Caches an inode's extended attributes for the life of its delegation. Inode flags answer most questions without this cache.
//!
//! An inode whose creation is queued always has its attributes here, because nobody else knows them. So does a directory with a default
//! ACL once it was asked for, because each queued creation needs that. A share of a directory keeps them too: their change recalls it.

use crate::inode::{Inode, State};
use crate::names::Names;
use crate::tables::resident::Charge;
use crate::types::Result;
use holdfast_meta_client::{Grant, rules};
use holdfast_objstore_proto::meta::{Attr, InodeFlags, Kind, TimeNs, Xattrs};
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The cache takes at most one part in this many of the memory budget.
const BUDGET_SHARE: u64 = 16;
/// Estimates of what a map and each entry need beyond names and values.
const MAP_BYTES: usize = 768;
const ENTRY_BYTES: usize = 128;

/// One permit per byte. While none is free, only the attributes that the queue needs are cached.
pub(crate) fn capacity(budget_bytes: u64) -> Arc<Semaphore> {
    Arc::new(Semaphore::new((budget_bytes / BUDGET_SHARE) as usize))
}

struct Cached {
    xattrs: Arc<Xattrs>,
    /// The share under which they were read.
    share: Option<u64>,
    _permit: Option<OwnedSemaphorePermit>,
    /// Without a permit, they count against the cache of inodes.
    _charge: Option<Charge>,
}

#[derive(Default)]
pub struct XattrCache {
    entry: Option<Box<Cached>>,
    /// Counts invalidations. A reply that crossed one is not cached.
    epoch: u32,
    /// The flags of the attributes that the kernel received last.
    pub reported: InodeFlags,
}

fn inherits_acl(of_dir: InodeFlags, kind: Kind) -> bool {
    of_dir.intersects(InodeFlags::DEFAULT_ACL) && kind != Kind::Symlink
}

impl XattrCache {
    pub fn invalidate(&mut self) {
        self.entry = None;
        self.epoch = self.epoch.wrapping_add(1);
    }
}

impl State {
    /// The attributes with all queued changes, if they need no request.
    pub(crate) fn known_xattrs(&self) -> Option<Xattrs> {
        if !self.attr.as_ref()?.flags.intersects(InodeFlags::XATTRS) {
            return Some(Xattrs::default());
        }
        self.namespace.xattrs.entry.as_ref().map(|cached| Xattrs::clone(&cached.xattrs))
    }

    fn cached_xattrs(&self) -> Option<&Arc<Xattrs>> {
        let cached = self.namespace.xattrs.entry.as_ref()?;
        let is_valid = if cached.share.is_some() { cached.share == self.lease.usable_share() } else { self.lease.is_held() };
        is_valid.then_some(&cached.xattrs)
    }

    /// The attributes of a new inode in this directory, as the commit will make them. `None` if its creation has to be a command.
    pub(super) fn draft_child(&self, dir: &Attr, new: &rules::New, now: TimeNs) -> Option<(Attr, Xattrs)> {
        let mut attr = rules::new_attr(dir, new, now).ok()?;
        if !inherits_acl(dir.flags, new.kind) {
            return Some((attr, Xattrs::default()));
        }

        let xattrs = rules::inherit_acl(self.cached_xattrs()?, new.kind, &mut attr.mode);
        attr.flags = attr.flags.with(xattrs.flags());
        Some((attr, xattrs))
    }
}

impl Names {
    /// The result may include attributes that the inode's flags no longer show.
    pub(super) async fn xattrs(&self, inode: &Inode) -> Result<Arc<Xattrs>> {
        let s = self.delegations.session().await?;
        let (grant, share, epoch, queued) = {
            let st = inode.state.lock();
            if let Some(xattrs) = st.cached_xattrs() {
                return Ok(xattrs.clone());
            }
            let share = st.lease.usable_share().filter(|_| inode.kind == Kind::Dir);
            // Only a writer has queued changes of them.
            (st.lease.current(), share, st.namespace.xattrs.epoch, if st.lease.may_buffer() { st.namespace.queued } else { 0 })
        };
        s.queue.commit_through(queued).await?;
        let xattrs = Arc::new(s.meta.xattrs(inode.ino).await.map_err(|e| self.delegations.meta_error(&s, e))?);
        let mut st = inode.state.lock();
        if (grant != Grant::Through || share.is_some()) && st.namespace.xattrs.epoch == epoch {
            self.cache_xattrs(&mut st, xattrs.clone(), share);
        }
        Ok(xattrs)
    }

    /// Loads what [`State::draft_child`] needs. `claimed` has the attributes that came with a claim in `dir`.
    pub(super) async fn load_default_acl(&self, dir: &Inode, claimed: Option<&Attr>, kind: Kind) -> Result<()> {
        let is_missing = {
            let st = dir.state.lock();
            claimed.or(st.attr.as_ref()).is_some_and(|attr| inherits_acl(attr.flags, kind)) && st.cached_xattrs().is_none()
        };
        if is_missing {
            Box::pin(self.xattrs(dir)).await?;
        }
        Ok(())
    }

    /// Fills the cache of an inode that a command has created under the delegation of `dir`.
    pub(super) fn inherit_xattrs(&self, dir: &Inode, grant: Grant, inode: &Inode, created: &Attr) {
        if !created.flags.intersects(InodeFlags::XATTRS) || grant == Grant::Through {
            return;
        }
        let inherited = {
            let st = dir.state.lock();
            st.namespace.xattrs.entry.as_ref().filter(|_| st.lease.current() == grant).map(|cached| cached.xattrs.inherited(created.kind))
        };
        let mut st = inode.state.lock();
        if let Some(inherited) = inherited.filter(|_| st.attr.as_ref().is_some_and(|own| own.change == created.change)) {
            self.cache_xattrs(&mut st, Arc::new(inherited), None);
        }
    }

    /// Keeps the attributes of an inode whose creation is queued. Its flags tell if there are none.
    pub(super) fn hold_xattrs(&self, st: &mut State, xattrs: Xattrs) {
        st.namespace.xattrs.invalidate();
        if !xattrs.0.is_empty() {
            self.cache_xattrs(st, Arc::new(xattrs), None);
        }
    }

    fn cache_xattrs(&self, st: &mut State, xattrs: Arc<Xattrs>, share: Option<u64>) {
        let bytes = MAP_BYTES + xattrs.0.iter().map(|(name, value)| ENTRY_BYTES + name.len() + value.len()).sum::<usize>();
        let permit = self.xattr_capacity.clone().try_acquire_many_owned(bytes as u32).ok();
        let is_needed = st.namespace.is_being_created() || xattrs.flags().intersects(InodeFlags::DEFAULT_ACL);
        let charge = (permit.is_none() && is_needed).then(|| self.tables.resident.charge(bytes));

        let is_kept = permit.is_some() || charge.is_some();
        st.namespace.xattrs.entry = is_kept.then(|| Box::new(Cached { xattrs, share, _permit: permit, _charge: charge }));
    }
}
