//! An inode in memory: its grant, its own attributes, its dirty, flying, pending and cached bytes.
//!
//! What always holds: everything is behind one short mutex, never held across an await; under a grant the attributes here are the truth, without one
//! there are none.
//! What it leaves out: I/O.

use crate::append::KernelSize;
use crate::batch::Batcher;
use crate::dircache::DirCache;
use crate::errors::ErrorLog;
use crate::extent::{ExtentTree, Place};
use crate::inline::{Inlined, Keeper};
use crate::lease::Lease;
use crate::names::CachedNames;
use crate::pages::Pages;
use crate::pending::Unpublished;
use crate::refresh::KernelAttrs;
use crate::resident::Charge;
use crate::session::Session;
use crate::types::{FileAttr, NodeId};
use crate::uncache::Invalidations;
use bytes::Bytes;
use holdfast_objstore_proto::meta::{Attr, CHUNK_BYTES, Kind, MappedExtent, TimeNs};
use holdfast_objstore_proto::{InodeId, StripeId, StripeMeta};
use parking_lot::Mutex;
use std::collections::{BTreeSet, HashMap};
use std::ops::Range;
use std::sync::{Arc, Weak};
use tokio::sync::Notify;

pub struct Inode {
    pub ino: InodeId,
    pub kind: Kind,
    pub state: Mutex<State>,
    /// Publishes, truncations and changes of attributes of one inode, one at a time and numbered.
    pub order: tokio::sync::Mutex<()>,
    /// Something in `state` changed that someone may wait for.
    pub changed: Notify,
    pub(crate) batcher: Batcher,
}

#[derive(Default)]
pub struct State {
    /// Lookups the kernel has not given back.
    pub lookups: u64,
    pub opens: u32,
    /// Of those, the writable ones whose pages the kernel keeps: a mapping may dirty them without a word to us.
    pub write_opens: u32,
    /// Operations of ours under way in this directory.
    pub dir_ops: u32,
    pub lease: Lease,
    /// Under a grant: committed attributes with our own unpublished changes.
    pub attr: Option<Attr>,
    /// Size that metadata has.
    pub committed_size: u64,
    /// Written data was dropped, so the cached size may cover bytes that no extent holds.
    pub dropped_data: bool,
    /// The size to which a loss has cut the file since the last Publish was begun.
    pub shortened: Option<u64>,
    /// Counts own changes of size and times; those up to `attr_published` are published.
    pub attr_changes: u64,
    pub attr_published: u64,
    /// suid and sgid were cleared by a write and metadata does not know.
    pub clear_suid: bool,
    /// They went with a write, and the kernel keeps the mode it knows.
    pub suid_shown: bool,
    pub pages: Pages,
    pub unpublished: Unpublished,
    pub map: MapCache,
    pub xattrs: crate::xattr_cache::XattrCache,
    /// Size of a truncation that metadata has not confirmed.
    pub truncating: Option<u64>,
    /// Boot time of the oldest change since the last writeback of everything, ns.
    pub unpublished_since: Option<u64>,
    /// In the table of inodes that have unpublished changes.
    pub active: bool,
    /// In the list of inodes to write first when the budget is tight.
    pub pressable: bool,
    /// The clockwork is at it.
    pub syncing: bool,
    /// A publish for want of room is under way.
    pub publishing: bool,
    /// The last Publish could not name all that had landed: writers wait until one does, so that those who sync come to an end.
    pub cut: bool,
    pub errors: ErrorLog,
    /// The session with which unpublished data was lost last.
    pub lost_with: Option<u64>,
    /// Reads being served.
    pub reading: u32,
    /// What was read or written during a recall, which the kernel may have kept.
    pub read_meanwhile: Option<Range<u64>>,
    /// Readers and writers other than the kernel's write-back wait until the recall of this session has ended.
    pub gate: Option<u64>,
    /// The same for such writers alone.
    pub write_gate: Option<u64>,
    /// The session whose unpublished pages of mappings the kernel may still send although it is over: they are lost like the rest.
    pub void_pages: Option<u64>,
    /// The session from which the kernel may still have pages although it is over: whoever opens the file has them dropped.
    pub old_pages: Option<u64>,
    /// Was emptied, and what it is to hold instead has not been written back.
    pub emptied: bool,
    /// Boot time of the first close since the last background sync that left unpublished changes, ns.
    pub closed_at: Option<u64>,
    pub kernel_size: KernelSize,
    pub kernel_attrs: KernelAttrs,
    /// Names in this directory that the kernel may have cached.
    pub names: Option<Box<CachedNames>>,
    pub invalidations: Invalidations,
    /// The kernel has asked for the attributes, so it has the inode. An invalidation that precedes the inode's creation is lost.
    pub in_kernel: bool,
    /// The result of our newest change without a grant. The reply with an older grant may arrive after it.
    pub own_change: Option<Box<Attr>>,
    /// A write-through Publish is in flight. Attributes that come with a grant meanwhile may lack it.
    pub publishing_through: bool,
    /// Handles that can write.
    pub writers: u32,
    /// The session that knows the file to be open.
    pub pinned: Option<Weak<Session>>,
    /// The number of the last uncommitted queue entry that concerns the inode, or 0.
    pub queued: u64,
    /// The same for the entry that creates it.
    pub creation: u64,
    /// `attr_changes` when the dirty data was last given a place in the queue.
    pub queued_writes: u64,
    /// A size that was set explicitly. The next Publish carries at least this size.
    pub resized_to: u64,
    /// This mount created the inode, and no other client has looked at it.
    pub private: bool,
    /// Synchronous commands under way.
    pub changing: u32,
    /// When this mount last changed the inode, in the order of `Vfs::next_change`.
    pub changed_at: u64,
    pub entries: Option<Box<DirCache>>,
    /// The kernel may have cached the directory's listing.
    pub listed: bool,
    /// The kernel may have added entries to that listing without a delegation.
    pub listing_is_stale: bool,
    /// A symlink's target, which never changes.
    pub target: Option<(Bytes, Charge)>,
    pub quota: crate::quota::Scope,
    /// Used since the last sweep.
    pub used: bool,
}

/// The committed map as far as it is known, chunk by chunk.
#[derive(Default)]
pub struct MapCache {
    pub tree: ExtentTree,
    /// Chunks known, each with the number of its loading.
    pub chunks: HashMap<u32, u64>,
    /// Raised by whatever makes a map read under way stale.
    pub epoch: u64,
    /// Extents published into the cache since the file was last read.
    pub unread: usize,
    /// Chunks of which a place was laid with bytes kept; all that have some are among them.
    inline: BTreeSet<u32>,
}

impl MapCache {
    pub fn forget(&mut self) {
        self.epoch += 1;
        self.unread = 0;
        self.tree.clear();
        self.chunks.clear();
        self.inline.clear();
    }

    pub fn forget_chunk(&mut self, chunk: u32) {
        self.inline.remove(&chunk);
        if self.chunks.remove(&chunk).is_some() {
            self.tree.cut(chunk_range(chunk), |_| {});
        }
    }

    pub fn load(&mut self, chunks: Range<u32>, extents: &[MappedExtent], loading: u64, keeper: &Keeper) {
        for c in chunks {
            self.forget_chunk(c);
            self.chunks.insert(c, loading);
        }
        // Bytes are counted once, however many extents show them.
        let mut kept: HashMap<StripeId, Inlined> = HashMap::new();
        for e in extents {
            let chunk = (e.offset / CHUNK_BYTES) as u32;
            if self.chunks.contains_key(&chunk) {
                let inline = e.inline.as_ref().map(|data| kept.entry(e.stripe.id).or_insert_with(|| keeper.keep(data.clone())).clone());
                if inline.is_some() {
                    self.inline.insert(chunk);
                }
                let place = Place { len: e.len, stripe: e.stripe.clone(), stripe_offset: e.stripe_offset, inline, born: 0 };
                self.tree.insert(e.offset, place, |_| {});
            }
        }
    }

    /// Forgets the chunks in which bytes are kept.
    pub fn forget_inline(&mut self) {
        for chunk in std::mem::take(&mut self.inline) {
            if self.tree.overlaps(chunk_range(chunk)).any(|(_, p)| p.inline.is_some()) {
                self.forget_chunk(chunk);
            }
        }
    }

    /// A published extent.
    pub fn lay(&mut self, offset: u64, place: Place) {
        let chunk = (offset / CHUNK_BYTES) as u32;
        if self.chunks.contains_key(&chunk) {
            if place.inline.is_some() {
                self.inline.insert(chunk);
            }
            self.unread += 1;
            self.tree.insert(offset, place, |_| {});
        }
    }

    pub fn truncate(&mut self, size: u64) {
        self.epoch += 1;
        self.tree.cut(size..u64::MAX, |_| {});
    }
}

pub fn chunk_range(chunk: u32) -> Range<u64> {
    chunk as u64 * CHUNK_BYTES..(chunk as u64 + 1) * CHUNK_BYTES
}

/// The chunks that hold `range`.
pub fn chunks_of(range: &Range<u64>) -> Range<u32> {
    (range.start / CHUNK_BYTES) as u32..range.end.div_ceil(CHUNK_BYTES) as u32
}

impl Inode {
    pub fn new(ino: InodeId, kind: Kind) -> Self {
        Self { ino, kind, state: Mutex::default(), order: tokio::sync::Mutex::new(()), changed: Notify::new(), batcher: Batcher::default() }
    }

    /// Waits until `check` answers.
    pub async fn until<T>(&self, mut check: impl FnMut(&mut State) -> Option<T>) -> T {
        // Mostly there is nothing to wait for.
        if let Some(t) = check(&mut self.state.lock()) {
            return t;
        }
        loop {
            let mut changed = std::pin::pin!(self.changed.notified());
            changed.as_mut().enable();
            if let Some(t) = check(&mut self.state.lock()) {
                return t;
            }
            changed.await;
        }
    }
}

impl State {
    /// Nothing of this inode would be lost with this process.
    pub fn is_clean(&self) -> bool {
        self.queued == 0 && !self.has_dirty_data()
    }

    pub fn has_dirty_data(&self) -> bool {
        !self.pages.is_empty()
            || self.unpublished.in_flight() > 0
            || !self.unpublished.pending.is_empty()
            || self.attr_changes != self.attr_published
            || self.clear_suid
    }

    pub fn is_nameless(&self) -> bool {
        self.attr.as_ref().is_some_and(|attr| attr.nlink == 0)
    }

    /// Takes what a Publish determines. The other attributes may have queued changes.
    pub fn absorb_published(&mut self, attr: &Attr) {
        let Some(own) = &mut self.attr else { return };
        (own.number, own.mapped, own.flags, own.change) = (attr.number, attr.mapped, attr.flags, own.change.max(attr.change));
        (self.committed_size, self.resized_to) = (attr.size, 0);
        // The Publish was already sent when a loss cut its extents here.
        if self.shortened.is_some_and(|end| end < attr.size) {
            own.size = own.size.max(attr.size);
            self.map.forget();
        }
        if self.attr_changes == self.attr_published {
            own.size = attr.size;
        }
    }

    pub fn size(&self) -> u64 {
        self.attr.as_ref().map_or(0, |a| a.size)
    }

    /// Takes committed attributes, keeping what is newer here. Only under a grant.
    pub fn absorb(&mut self, attr: &Attr) {
        let own_changes = self.attr_changes != self.attr_published;
        let clear = self.clear_suid;
        match &mut self.attr {
            Some(own) if attr.change < own.change => (),
            Some(own) => {
                self.committed_size = attr.size;
                let (size, mtime, ctime) = (own.size, own.mtime, own.ctime);
                let truncating = self.truncating.is_some();
                *own = attr.clone();
                if own_changes || truncating {
                    own.size = size;
                    own.mtime = mtime;
                    own.ctime = ctime.max(attr.ctime);
                }
                if clear {
                    own.mode = without_suid(own.mode);
                }
            }
            none => {
                self.committed_size = attr.size;
                *none = Some(attr.clone());
            }
        }
    }

    /// The kernel may have kept pages of this range, although a recall is under way.
    pub fn kept_meanwhile(&mut self, range: &Range<u64>) {
        if self.lease.is_held() && !self.lease.may_cache() {
            let all = self.read_meanwhile.take().unwrap_or_else(|| range.clone());
            self.read_meanwhile = Some(all.start.min(range.start)..all.end.max(range.end));
        }
    }

    /// A write has changed the data up to `end`.
    pub fn wrote(&mut self, end: u64, now: TimeNs, kill_suidgid: bool) {
        if let Some(a) = &mut self.attr {
            a.size = a.size.max(end);
            a.mtime = now;
            a.ctime = now;
            self.attr_changes += 1;
            if kill_suidgid && without_suid(a.mode) != a.mode {
                a.mode = without_suid(a.mode);
                (self.clear_suid, self.suid_shown) = (true, true);
            }
        }
    }

    /// Drops everything that is not committed, and what is cached; answers the stripes that no Publish has named.
    #[must_use]
    pub fn discard(&mut self) -> Vec<Arc<StripeMeta>> {
        self.pages = Pages::default();
        let garbage = self.unpublished.clear();
        self.attr_published = self.attr_changes;
        self.clear_suid = false;
        self.map.forget();
        self.xattrs.invalidate();
        if let Some(attr) = self.attr.take() {
            self.kernel_attrs.record_own(&attr);
        }
        self.entries = None;
        (self.queued, self.creation, self.resized_to, self.private) = (0, 0, 0, false);
        self.truncating = None;
        self.unpublished_since = None;
        garbage
    }

    /// `committed` with what only this side knows.
    pub fn overlay(&self, committed: &Attr, node: NodeId) -> FileAttr {
        let a = self.attr.as_ref().unwrap_or(committed);
        let unwritten = self.pages.bytes() + self.unpublished.buffered_bytes + self.unpublished.pending.bytes();
        // Overwrites count twice until they are published; never more than the size would take, unless more is mapped already.
        let stored = a.mapped.max((a.mapped + unwritten).min(a.size.next_multiple_of(4096)));
        FileAttr {
            node,
            kind: a.kind,
            mode: a.mode,
            nlink: a.nlink,
            uid: a.uid,
            gid: a.gid,
            rdev: a.rdev,
            size: a.size,
            blocks: stored.div_ceil(512),
            atime: a.atime,
            mtime: a.mtime,
            ctime: a.ctime,
            btime: a.btime,
        }
    }
}

/// `mode` after a write by someone without privilege: suid goes, and sgid of what its group may execute.
pub fn without_suid(mode: u32) -> u32 {
    let mode = mode & !0o4000;
    if mode & 0o010 != 0 { mode & !0o2000 } else { mode }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suid_goes_and_sgid_goes_only_with_group_execute() {
        assert_eq!(without_suid(0o6755), 0o755);
        assert_eq!(without_suid(0o6745), 0o2745);
    }
}
