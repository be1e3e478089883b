//! Kernel coherence: what the kernel may have cached of each inode, and how those caches are invalidated.
//!
//! [`MountKernel`] and [`KernelCache`] are private to this folder. Other folders report events through their methods.

mod append;
mod forget;
mod inherited;
pub(crate) mod names;
mod open;
pub(crate) mod refresh;
mod uncache;
mod unreported;

use crate::data::unreadable::Reads;
use crate::inode::{Inode, State};
use crate::types::{FileAttr, KernelFeatures};
use crate::vfs::Vfs;
use append::KernelSize;
use holdfast_objstore_proto::meta::{Attr, Kind};
use names::CachedNames;
use refresh::{KernelAttrs, Outdated};
use std::ops::Range;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use uncache::Invalidations;

#[derive(Default)]
pub(crate) struct MountKernel {
    features: OnceLock<KernelFeatures>,
    /// The refresh of a changed mode or owner has found an inode unreachable.
    unrefreshed_access: Arc<AtomicBool>,
}

/// What the kernel may hold of one inode. An eviction changes `size`, `listing_is_stale`, `void_pages` and `old_pages` together.
#[derive(Default)]
pub(crate) struct KernelCache {
    /// The kernel has asked for the attributes, so it has the inode. An invalidation that precedes the inode's creation is lost.
    in_kernel: bool,
    size: KernelSize,
    attrs: KernelAttrs,
    /// Of those, the writable ones whose pages the kernel keeps: a mapping may dirty them without a word to us.
    write_opens: u32,
    /// What was read or written during a recall, which the kernel may have kept.
    read_meanwhile: Option<Range<u64>>,
    invalidations: Invalidations,
    /// The session whose unpublished pages of mappings the kernel may still send although it is over: they are lost like the rest.
    void_pages: Option<u64>,
    /// The session from which the kernel may still have pages although it is over: whoever opens the file has them dropped.
    old_pages: Option<u64>,
    /// Names in this directory that the kernel may have cached.
    names: Option<Box<CachedNames>>,
    /// The kernel may have cached the directory's listing.
    listed: bool,
    /// The kernel may have added entries to that listing without a delegation.
    listing_is_stale: bool,
    /// The kernel may have pages or names from the mount's previous process.
    is_inherited: bool,
    /// See [`Vfs::note_held`].
    held: crate::ledger::Note,
    /// A read or write has gone through the page cache.
    had_pages: bool,
}

impl KernelCache {
    // ---- attributes ----

    pub fn created(&mut self, size: u64) {
        self.size = KernelSize::Known(size);
    }

    pub fn has_asked_for_attrs(&mut self) {
        self.in_kernel = true;
    }

    pub fn observe_attrs(&mut self, committed: &Attr) {
        self.attrs.observe(committed);
    }

    pub fn record_own(&mut self, own: &Attr) {
        self.attrs.record_own(own);
    }

    pub fn observe_size(&mut self, committed: u64) {
        self.size.observe(committed);
    }

    pub fn yield_size(&mut self, size: u64) {
        self.size.yield_at(size);
    }

    pub fn forget_size(&mut self) {
        self.size = KernelSize::Unknown;
    }

    pub fn has_outdated_size(&self) -> bool {
        self.attrs.is_outdated(Outdated::SIZE)
    }

    // ---- pages ----

    pub fn note_fill(&mut self, range: &Range<u64>) {
        self.had_pages = true;
        self.invalidations.note_fill(range);
    }

    pub fn note_paged_write(&mut self) {
        self.had_pages = true;
    }

    pub fn may_have_pages(&self) -> bool {
        self.had_pages || self.is_inherited
    }

    /// What the kernel may have cached since a recall began, or since the previous call.
    pub fn take_kept_range(&mut self) -> Option<Range<u64>> {
        self.read_meanwhile.take()
    }

    pub fn void_pages(&self) -> Option<u64> {
        self.void_pages
    }

    pub fn awaits_invalidation(&self) -> bool {
        self.old_pages.is_some() || !self.invalidations.is_empty()
    }

    /// The kernel has dropped the pages that it had from the session `generation`.
    pub fn pages_dropped(&mut self, generation: u64) {
        self.void_pages.take_if(|of| *of == generation);
        self.old_pages.take_if(|of| *of == generation);
    }

    // ---- listings ----

    pub fn got_listing(&mut self, is_delegated: bool) {
        self.listed = true;
        self.listing_is_stale |= !is_delegated;
    }

    /// Whether the kernel may have a listing. The caller invalidates it.
    pub fn take_listing(&mut self) -> bool {
        std::mem::take(&mut self.listed)
    }

    /// The same for a listing that may be stale.
    pub fn take_stale_listing(&mut self) -> bool {
        std::mem::take(&mut self.listing_is_stale)
    }

    pub fn outdate_listing(&mut self) {
        self.listing_is_stale |= std::mem::take(&mut self.listed);
    }

    // ---- everything ----

    pub fn forget_size_and_listing(&mut self) {
        (self.size, self.listing_is_stale) = (KernelSize::Unknown, true);
    }

    pub fn session_ended(&mut self, generation: u64) {
        self.forget_size_and_listing();
        // Without a writable handle, nothing is mapped for writing.
        self.void_pages = (self.write_opens > 0).then_some(generation);
        self.old_pages = Some(generation);
    }
}

impl State {
    /// The kernel may have kept pages of this range, although a recall is under way.
    pub fn kept_meanwhile(&mut self, range: &Range<u64>) {
        if self.lease.is_held() && !self.lease.may_cache() {
            let all = self.kernel.read_meanwhile.take().unwrap_or_else(|| range.clone());
            self.kernel.read_meanwhile = Some(all.start.min(range.start)..all.end.max(range.end));
        }
    }
}

impl Vfs {
    /// Describes the kernel above this mount. Call it once, before the first operation.
    pub fn set_kernel(&self, features: KernelFeatures) {
        self.kernel.features.get_or_init(|| features);
    }

    pub(crate) fn kernel(&self) -> KernelFeatures {
        self.kernel.features.get().copied().unwrap_or_default()
    }

    /// Call it after an invalidation of pages. Every store to them has then arrived.
    pub(crate) async fn mapped_pages_arrived(&self, inode: &Inode) {
        let may_be_mapped = {
            let st = inode.state.lock();
            st.writers > 0 && st.kernel.may_have_pages()
        };
        if may_be_mapped {
            self.notify.written_back(self.node_of(inode.ino)).await;
        }
    }

    /// Attributes for the kernel and how long it may keep them. `committed` counts where nothing is held.
    pub(crate) fn attr_of(&self, inode: &Inode, committed: &Attr) -> (FileAttr, Duration) {
        let (timeout, contended) = (self.kernel_timeout(), inode.kind == Kind::Dir || self.is_shared());
        let mut st = inode.state.lock();
        if !st.lease.is_held() {
            st.kernel.size.observe(committed.size);
        }
        let st = &mut *st;
        match &st.attr {
            Some(own) => st.kernel.attrs.record_own(own),
            None => st.kernel.attrs.observe(committed),
        }
        st.namespace.report_flags(st.attr.as_ref().unwrap_or(committed).flags);
        // A recall can overtake the reply that creates the kernel's inode. S3 alone never changes a file in place.
        let current = st.attr.is_some() && (!contended || (st.kernel.in_kernel && st.kernel.invalidations.is_empty()));
        let is_readable = st.errors.reads() != Reads::Refused && !st.errors.reads().was_just_reported();
        let valid = if st.lease.may_cache() && current && is_readable { timeout } else { Duration::ZERO };
        (st.overlay(committed, self.node_of(inode.ino)), valid)
    }
}
