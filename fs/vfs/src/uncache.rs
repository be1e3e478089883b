//! Removes pages that reach the kernel's cache without a grant. No recall would tell when they become stale.
//!
//! The request that brings a page holds its lock, so the invalidation can only follow the reply. On a remote mount each read(2) of such
//! a file first asks for its attributes. That answer waits for all earlier invalidations, so the read cannot see an older page.
//! A local mount does not ask, so a writer on another mount of the process waits for the invalidations instead.

use crate::inode::Inode;
use crate::types::{KernelNotify, NodeId};
use crate::vfs::Vfs;
use holdfast_objstore_proto::InodeId;
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

/// The invalidations that one inode owes to the kernel.
#[derive(Default)]
pub struct Invalidations {
    next: u64,
    owed: BTreeSet<u64>,
    /// Page invalidations that can start. One task merges and sends them, so an inode occupies one notifier thread.
    due: Vec<(u64, Range<u64>)>,
    sending: bool,
}

impl Invalidations {
    pub fn begin(&mut self) -> u64 {
        self.next += 1;
        self.owed.insert(self.next);
        self.next
    }

    pub fn is_empty(&self) -> bool {
        self.owed.is_empty()
    }
}

impl Inode {
    pub(crate) fn end_invalidation(&self, ticket: u64) {
        self.state.lock().invalidations.owed.remove(&ticket);
        self.changed.notify_waiters();
    }

    /// Waits for the invalidations that are owed now.
    pub(crate) async fn invalidated(&self) {
        let last = self.state.lock().invalidations.next;
        self.until(|st| st.invalidations.owed.first().is_none_or(|oldest| *oldest > last).then_some(())).await;
    }
}

/// Invalidates a range of pages when dropped.
pub(crate) struct Uncache<'a> {
    vfs: &'a Vfs,
    inode: &'a Arc<Inode>,
    ticket: u64,
    range: Range<u64>,
}

impl Vfs {
    /// Waits until no descriptor on another local mount can read a page from before the caller's write. The caller must hold no page lock.
    pub(crate) async fn wait_for_peer_pages(&self, ino: InodeId) {
        if !self.has_local_peer() {
            return;
        }
        for peer in self.group.members().into_iter().filter(|peer| !std::ptr::eq(&**peer, self)) {
            if let Some(inode) = peer.cached_inode(ino).filter(|inode| inode.state.lock().paged_opens > 0) {
                inode.invalidated().await;
            }
        }
    }

    /// Hold the result during a request that goes through the page cache without a grant.
    pub(crate) fn uncache_after<'a>(&'a self, inode: &'a Arc<Inode>, range: Range<u64>) -> Uncache<'a> {
        Uncache { vfs: self, inode, ticket: inode.state.lock().invalidations.begin(), range }
    }
}

impl Drop for Uncache<'_> {
    fn drop(&mut self) {
        let sending = {
            let invalidations = &mut self.inode.state.lock().invalidations;
            invalidations.due.push((self.ticket, self.range.clone()));
            std::mem::replace(&mut invalidations.sending, true)
        };
        if !sending {
            self.vfs.runtime.spawn(send_due(self.vfs.notify.clone(), self.vfs.node_of(self.inode.ino), self.inode.clone()));
        }
    }
}

async fn send_due(notify: Arc<dyn KernelNotify>, node: NodeId, inode: Arc<Inode>) {
    loop {
        let due = {
            let invalidations = &mut inode.state.lock().invalidations;
            invalidations.sending = !invalidations.due.is_empty();
            std::mem::take(&mut invalidations.due)
        };
        let Some(all) = due.iter().map(|(_, range)| range.clone()).reduce(|a, b| a.start.min(b.start)..a.end.max(b.end)) else { return };
        // A length of 0 reaches to the end of the file.
        notify.inval_inode(node, all.start as i64, i64::try_from(all.end - all.start).unwrap_or(0)).await;
        due.into_iter().for_each(|(ticket, _)| inode.end_invalidation(ticket));
    }
}
