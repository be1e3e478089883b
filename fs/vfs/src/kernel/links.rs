//! Keeps the kernel from subtracting a removed link twice.
//!
//! The kernel lowers its link count when the removing thread runs again, some time after the mount has answered. If it has stored the lower
//! count from another reply by then, a file with one name counts as deleted, and link(2) refuses it.
//! Until the removal is known to have finished, the kernel is therefore made to discard such replies. `stat` still returns them.

use crate::inode::{Inode, State};
use crate::kernel::Kernel;
use bytes::Bytes;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{Attr, Kind};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

#[derive(Default)]
pub(super) struct Links {
    /// The count that the kernel has once it has finished its removals, or 0 if that is unknown.
    stored: u32,
    /// The highest change counter in any reply.
    change: u64,
    removals: u32,
    unconfirmed: Option<Box<Removal>>,
}

struct Removal {
    dir: InodeId,
    name: Bytes,
    is_awaited: bool,
}

impl Links {
    /// Whether `nlink` may be the result of a command whose reply the mount has not seen yet.
    fn may_be_early(&self, nlink: u32, commands: &AtomicUsize) -> bool {
        nlink < self.stored && commands.load(Ordering::SeqCst) > 0
    }

    /// A reply carries `attr`.
    pub fn report(&mut self, attr: &Attr, commands: &AtomicUsize) {
        // The kernel discards a reply that the reply to link(2) has overtaken, and keeps the higher count.
        let is_overtaken = attr.change < self.change && attr.nlink < self.stored;
        self.change = self.change.max(attr.change);
        if self.unconfirmed.is_none() && !is_overtaken && !self.may_be_early(attr.nlink, commands) {
            self.stored = attr.nlink;
        }
    }
}

/// A command is removing a name, and the mount does not know yet from which file.
pub(crate) struct Removing<'a>(&'a AtomicUsize);

impl Drop for Removing<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

impl State {
    /// The inode loses `name` in `dir`, and keeps `nlink` links. Call it in the critical section that lowers the count.
    pub(crate) fn note_removed_link(&mut self, kind: Kind, dir: InodeId, name: &[u8], nlink: u32) {
        let links = &mut self.kernel.links;
        // The kernel has missed a link of another mount, and needs the next reply.
        let is_too_low = (1..=nlink).contains(&links.stored);
        links.stored = nlink;
        links.removals = links.removals.wrapping_add(1);
        links.unconfirmed = None;
        if kind != Kind::Dir && nlink > 0 && !is_too_low {
            links.unconfirmed = Some(Box::new(Removal { dir, name: Bytes::copy_from_slice(name), is_awaited: false }));
        }
    }

    /// The kernel has sent a request that needs the inode's lock, which a removal holds until it has finished.
    pub(crate) fn confirm_removed_links(&mut self) {
        self.kernel.links.unconfirmed = None;
    }
}

impl Kernel {
    /// Hold the result until [`State::note_removed_link`] has been called.
    pub(crate) fn begin_removal(&self) -> Removing<'_> {
        self.removals.fetch_add(1, Ordering::SeqCst);
        Removing(&self.removals)
    }

    /// Whether the kernel may still subtract a link from `nlink`, which a reply is about to carry.
    pub(crate) fn may_lower_links(&self, inode: &Arc<Inode>, nlink: u32) -> bool {
        if inode.kind == Kind::Dir || nlink == 0 {
            return false;
        }

        let mut st = inode.state.lock();
        let links = &mut st.kernel.links;
        let Some(removal) = &mut links.unconfirmed else { return links.may_be_early(nlink, &self.removals) };

        if !std::mem::replace(&mut removal.is_awaited, true) {
            // An expiry takes the directory's lock, which the removal holds too.
            let dir = self.tables.node_of(removal.dir);
            let name = removal.name.clone();
            let removals = links.removals;
            drop(st);
            let finished = self.tables.notify.inval_entry(dir, name);
            let inode = inode.clone();
            self.tables.runtime.spawn(async move {
                finished.await;
                let links = &mut inode.state.lock().kernel.links;
                if links.removals == removals {
                    links.unconfirmed = None;
                }
            });
        }

        true
    }

    /// Makes the kernel discard the attributes in the replies to all requests that it has sent so far.
    pub(crate) async fn discard_replies(&self, inode: &Inode) {
        self.tables.notify.inval_inode(self.tables.node_of(inode.ino), -1, 0).await;
    }
}
