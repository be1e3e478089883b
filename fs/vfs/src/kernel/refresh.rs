//! Makes the kernel store attributes that another client has changed.
//!
//! The kernel discards an attribute reply if anything touched the inode after the request began: an invalidation, a finished write or
//! another reply. The caller then continues with the old size, mode and owner, and FUSE does not report that.
//!
//! A reply that carries another client's change therefore waits for a *refresh*: a thread of this process fetches the attributes through
//! the mount until the kernel has stored them. The kernel then discards all older replies, so the waiting caller sees current values.
//! An inode has one refresh at a time, because the kernel cuts its cached pages to each size that it stores.

use crate::inode::Inode;
use crate::kernel::Kernel;
use crate::types::Refreshed;
use holdfast_objstore_proto::meta::{Attr, InodeFlags, Kind, TimeNs};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// How long a write yields to a refresh. It may hold a page lock that the refresh needs, so the wait must end.
const WRITE_WAIT_MAX: Duration = Duration::from_millis(20);
/// The same for a read of the last page, which is always locked.
const READ_WAIT_MAX: Duration = Duration::from_millis(100);
/// The same for a write that holds no page lock. It is reached only if the kernel holds back a read that the refresh needs.
const GROWTH_WAIT_MAX: Duration = Duration::from_secs(2);

/// A set of attributes whose values in the kernel may be outdated.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Outdated(u8);

impl Outdated {
    /// The mode, the owner or the ACL.
    pub const ACCESS: Self = Self(1);
    pub const SIZE: Self = Self(2);
    /// The kernel's size may be too large.
    const SHRUNK: Self = Self(4);

    pub fn with(self, other: Self, condition: bool) -> Self {
        if condition { Self(self.0 | other.0) } else { self }
    }

    pub fn meets(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }
}

#[derive(Clone, Copy)]
struct Values {
    access: (u32, u32, u32),
    has_acl: bool,
    size: u64,
    ctime: TimeNs,
}

impl From<&Attr> for Values {
    fn from(attr: &Attr) -> Self {
        let has_acl = attr.flags.intersects(InodeFlags::ACCESS_ACL);
        Self { access: (attr.mode, attr.uid, attr.gid), has_acl, size: attr.size, ctime: attr.ctime }
    }
}

/// What this mount knows about the kernel's copy of an inode's attributes.
#[derive(Default)]
pub struct KernelAttrs {
    latest: Option<Values>,
    /// Changes that no started refresh covers.
    outdated: Outdated,
    /// What the running refresh covers.
    refreshing: Option<Outdated>,
    refreshes_ended: u64,
    /// The latest change of mode, owner or ACL could not be refreshed, so the kernel may never have stored it.
    pub(super) is_access_unrefreshed: bool,
    /// The latest refresh of the size has failed, so only an ordinary reply can bring it.
    pub(super) is_size_unrefreshed: bool,
}

impl KernelAttrs {
    /// Records attributes from the metadata service, which may include changes by other clients.
    pub fn observe(&mut self, attr: &Attr) {
        let new = Values::from(attr);
        let Some(old) = self.latest.replace(new) else { return };
        // An equal size is not enough: this mount's own write may have raised the kernel's size before another client cut the file.
        let (changed, is_file) = (old.ctime != new.ctime || old.size != new.size, attr.kind == Kind::File);
        self.outdated = (self.outdated)
            .with(Outdated::ACCESS, old.access != new.access || (changed && (old.has_acl || new.has_acl)))
            .with(Outdated::SIZE, is_file && changed)
            .with(Outdated::SHRUNK, is_file && new.size < old.size);
    }

    /// Records attributes that are cached under a delegation. Every change to those has passed through the kernel.
    pub fn record_own(&mut self, attr: &Attr) {
        self.latest = Some(attr.into());
    }

    pub(super) fn outdate_size(&mut self) {
        self.outdated = self.outdated.with(Outdated::SIZE, true);
    }

    pub(crate) fn is_outdated(&self, needed: Outdated) -> bool {
        self.refresh_to_await(needed).is_some()
    }

    /// The value of `refreshes_ended` after the first refresh that covers `needed`.
    fn refresh_to_await(&self, needed: Outdated) -> Option<u64> {
        let after_running = self.refreshes_ended + u64::from(self.refreshing.is_some());
        if self.outdated.meets(needed) {
            Some(after_running + 1)
        } else {
            self.refreshing.filter(|covered| covered.meets(needed)).map(|_| after_running)
        }
    }
}

/// Who waits for a refresh.
#[derive(Clone, Copy)]
pub(crate) struct Waiter {
    pub thread: u32,
    /// The thread has a descriptor of the inode, through which even an unprivileged process can refresh it.
    pub has_descriptor: bool,
}

impl Inode {
    /// The end of a write makes the kernel discard the reply to a refresh, so a busy writer has to pause.
    pub(crate) async fn yield_to_refresh(&self) {
        if self.state.lock().kernel.attrs.refreshing.is_some() {
            let ended = self.until(|st| st.kernel.attrs.refreshing.is_none().then_some(()));
            let _ = Box::pin(tokio::time::timeout(WRITE_WAIT_MAX, ended)).await;
        }
    }

    /// Waits for the running refresh. It may still zero the cached bytes beyond its size, which the caller is about to expose.
    pub(super) async fn await_refresh(&self) {
        let ended = {
            let attrs = &self.state.lock().kernel.attrs;
            attrs.refreshing.map(|_| attrs.refreshes_ended)
        };
        if let Some(before) = ended {
            let ended = self.until(|st| (st.kernel.attrs.refreshes_ended > before).then_some(()));
            let _ = Box::pin(tokio::time::timeout(GROWTH_WAIT_MAX, ended)).await;
        }
    }
}

impl Kernel {
    /// Whether `unrefreshed_access` can return anything.
    pub fn has_unrefreshed_access(&self) -> bool {
        self.unrefreshed_access.load(Ordering::SeqCst)
    }

    /// Call before a short reply fills the page cache. The kernel pads it with zeros, and shows them up to its own size.
    pub(crate) async fn refresh_before_short_read(&self, inode: &Arc<Inode>) {
        if inode.state.lock().kernel.attrs.is_outdated(Outdated::SHRUNK) {
            // The kernel stores the size first, and then waits for the page of this read.
            let waiter = Waiter { thread: crate::kernel::names::UNKNOWN_THREAD, has_descriptor: false };
            let _ = Box::pin(tokio::time::timeout(READ_WAIT_MAX, self.refresh(inode, Outdated::SHRUNK, waiter))).await;
        }
    }

    /// Waits until the kernel has stored the changes of `needed` that are known now. Returns what it has kept discarding. Cancel-safe.
    pub(crate) async fn refresh(&self, inode: &Arc<Inode>, needed: Outdated, waiter: Waiter) -> Outdated {
        let awaited = inode.state.lock().kernel.attrs.refresh_to_await(needed);
        // S3 alone never changes an inode in place.
        let Some(awaited) = awaited.filter(|_| self.tables.is_shared() && !self.tables.notify.is_refresher(waiter.thread)) else {
            return Outdated::default();
        };
        let mut discarded = Outdated::default();
        while let Some(covered) = inode.until(|st| st.kernel.attrs.begin_refresh(awaited)).await {
            self.tables.metrics().vfs_kernel_refreshes.inc();
            let (inode, refreshed) = (inode.clone(), self.tables.notify.refresh_inode(self.tables.node_of(inode.ino), waiter.thread));
            let unrefreshed = self.unrefreshed_access.clone();
            let task = self.tables.runtime.spawn(async move {
                let refreshed = refreshed.await;
                unrefreshed.fetch_or(refreshed == Refreshed::Unreachable && covered.meets(Outdated::ACCESS), Ordering::SeqCst);
                inode.state.lock().kernel.attrs.end_refresh(refreshed, waiter);
                inode.changed.notify_waiters();
                refreshed
            });
            discarded = Outdated::default().with(covered, task.await.is_ok_and(|refreshed| refreshed == Refreshed::Discarded));
        }
        discarded
    }
}

impl KernelAttrs {
    /// `None` while the caller has to wait. Otherwise what the caller must now refresh, if anything.
    fn begin_refresh(&mut self, awaited: u64) -> Option<Option<Outdated>> {
        if self.refreshes_ended >= awaited {
            return Some(None);
        }
        if self.refreshing.is_some() {
            return None;
        }
        self.refreshing = Some(std::mem::take(&mut self.outdated));
        Some(self.refreshing)
    }

    fn end_refresh(&mut self, refreshed: Refreshed, waiter: Waiter) {
        let covered = self.refreshing.take().unwrap_or_default();
        self.refreshes_ended += 1;
        self.is_size_unrefreshed = refreshed != Refreshed::Stored && (self.is_size_unrefreshed || covered.meets(Outdated::SIZE));
        match refreshed {
            Refreshed::Stored => self.is_access_unrefreshed = false,
            Refreshed::Unreachable => self.is_access_unrefreshed |= covered.meets(Outdated::ACCESS),
            Refreshed::Discarded => {}
        }
        self.outdated = match refreshed {
            Refreshed::Stored => self.outdated,
            Refreshed::Discarded => self.outdated.with(covered, true),
            Refreshed::Unreachable => self.outdated.with(Outdated::SIZE, covered.meets(Outdated::SIZE) && !waiter.has_descriptor),
        };
    }
}
