//! Kernel coherence: what the kernel may have cached of each inode, and how those caches are invalidated.
//!
//! [`KernelCache`] is this part's state in an inode. Other parts report events through its methods.

mod append;
pub(crate) mod growth;
mod inherited;
mod links;
pub(crate) mod names;
pub(crate) mod ordering;
mod pages;
pub(crate) mod places;
mod range_set;
mod readers;
pub(crate) mod refresh;
mod retained;
mod uncache;
mod unreported;

use crate::error_log::Reads;
use crate::handle::Handle;
use crate::inode::{Inode, State};
use crate::kernel::append::KernelSize;
use crate::kernel::growth::Growth;
use crate::kernel::links::Links;
use crate::kernel::names::CachedNames;
use crate::kernel::pages::Pages;
use crate::kernel::places::{Finders, Places};
use crate::kernel::refresh::{KernelAttrs, Outdated};
use crate::kernel::uncache::Invalidations;
use crate::losses::Losses;
use crate::tables::Tables;
use crate::types::{FileAttr, KernelFeatures};
use holdfast_objstore_proto::meta::{Attr, Kind};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

pub(crate) struct Kernel {
    tables: Arc<Tables>,
    losses: Arc<Losses>,
    features: OnceLock<KernelFeatures>,
    /// The refresh of a changed mode or owner has found an inode unreachable.
    unrefreshed_access: Arc<AtomicBool>,
    /// See [`Self::begin_removal`].
    removals: AtomicUsize,
    finders: Finders,
}

impl Kernel {
    pub fn new(tables: &Arc<Tables>, losses: &Arc<Losses>) -> Arc<Self> {
        Arc::new(Self {
            tables: tables.clone(),
            losses: losses.clone(),
            features: OnceLock::new(),
            unrefreshed_access: Arc::default(),
            removals: AtomicUsize::new(0),
            finders: Finders::default(),
        })
    }
}

/// What the kernel may hold of one inode. An eviction changes `size`, `listing_is_stale`, `void_pages` and `old_pages` together.
#[derive(Default)]
pub(crate) struct KernelCache {
    /// The kernel has asked for the attributes, so it has the inode. An invalidation that precedes the inode's creation is lost.
    in_kernel: bool,
    size: KernelSize,
    attrs: KernelAttrs,
    growth: Growth,
    links: Links,
    pages: Pages,
    readers: Option<Box<readers::Readers>>,
    /// The pages have outlasted their delegation.
    retained: Option<Arc<retained::Contents>>,
    /// Only a directory has them.
    places: Option<Box<Places>>,
    /// Of those, the writable ones whose pages the kernel keeps: a mapping may dirty them without a word to us.
    write_opens: u32,
    /// What was read or written during a recall, which the kernel may have kept.
    read_meanwhile: Option<Range<u64>>,
    invalidations: Invalidations,
    /// The session whose unpublished pages of mappings the kernel may still send although it is over: they are lost like the rest.
    void_pages: Option<u64>,
    /// The session from which the kernel may still have pages although it is over: whoever opens the file has them dropped.
    old_pages: Option<u64>,
    /// The revoked delegations whose pages the kernel has yet to drop.
    revocations: u16,
    /// Names in this directory that the kernel may have cached.
    names: Option<Box<CachedNames>>,
    /// The kernel may have cached the directory's listing.
    listed: bool,
    /// The kernel may have added entries to that listing without a delegation.
    listing_is_stale: bool,
    /// See `note_held`.
    held: crate::ledger::Note,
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
        self.forget_padding();
        self.forget_sizes_before_writes();
    }

    /// Other mounts may extend the file from now on.
    fn forget_sizes_before_writes(&mut self) {
        self.pages.changes.iter_mut().for_each(|change| change.size_before = None);
    }

    pub fn forget_size(&mut self) {
        self.size = KernelSize::Unknown;
    }

    pub fn has_outdated_size(&self) -> bool {
        self.attrs.is_outdated(Outdated::SIZE)
    }

    pub fn has_outdated_access(&self) -> bool {
        self.attrs.is_outdated(Outdated::ACCESS)
    }

    pub fn is_access_unrefreshed(&self) -> bool {
        self.attrs.is_access_unrefreshed
    }

    pub fn forgotten(&mut self) {
        self.in_kernel = false;
    }

    // ---- pages ----

    /// Call it after [`Handle::set_cached`].
    pub fn opened(&mut self, handle: &Handle) {
        self.write_opens += u32::from(handle.writable());
    }

    pub fn released(&mut self, handle: &Handle) {
        self.write_opens -= u32::from(handle.is_cached() && handle.writable());
    }

    /// The kernel drops the file's pages when it opens a descriptor without `keep_cache`, and when it maps a direct one.
    /// That ends with the last close.
    pub fn set_drops_pages(&mut self, drops: bool) {
        self.pages.drops_by_itself = drops;
    }

    pub fn is_inherited(&self) -> bool {
        self.pages.is_inherited
    }

    pub fn has_pages_of_earlier_session(&self) -> bool {
        self.old_pages.is_some() || self.pages.is_inherited || self.revocations > 0
    }

    pub fn note_paged_write(&mut self) {
        self.pages.has_had_any = true;
    }

    pub fn may_have_pages(&self) -> bool {
        self.pages.may_exist()
    }

    /// Whether the mount has supplied a page of `range`, and not invalidated it since.
    pub fn has_filled(&self, range: &Range<u64>) -> bool {
        self.pages.has_filled(range)
    }

    pub fn admit_fill(&mut self, range: &Range<u64>) {
        self.pages.admit_fill(range);
    }

    /// The parts of `range` around the filled ranges of at least `skipped_min` bytes. The kernel may have evicted those.
    pub fn unfilled(&self, range: &Range<u64>, skipped_min: u64) -> Vec<Range<u64>> {
        self.pages.unfilled(range, skipped_min)
    }

    pub fn has_ever_filled_pages(&self) -> bool {
        self.pages.has_had_fills
    }

    /// Whether the mount is serving a read into the page cache, or a write-back.
    pub fn has_pages_in_transfer(&self) -> bool {
        self.pages.is_in_transfer(&(0..u64::MAX))
    }

    /// What the kernel may have cached since a recall began, or since the previous call.
    pub fn take_kept_range(&mut self) -> Option<Range<u64>> {
        self.read_meanwhile.take()
    }

    pub fn void_pages(&self) -> Option<u64> {
        self.void_pages
    }

    pub fn awaits_invalidation(&self) -> bool {
        self.old_pages.is_some() || !self.invalidations.is_empty() || self.revocations > 0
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

    /// Call [`Kernel::drop_revoked`] next.
    pub fn revoked(&mut self) {
        self.forget_size_and_listing();
        self.forget_sizes_before_writes();
        self.read_meanwhile = None;
        self.revocations = self.revocations.saturating_add(1);
    }

    pub fn session_ended(&mut self, generation: u64) {
        self.forget_size_and_listing();
        self.forget_sizes_before_writes();
        // Without a writable handle, nothing is mapped for writing.
        self.void_pages = (self.write_opens > 0).then_some(generation);
        self.old_pages = Some(generation);
    }
}

impl State {
    /// The ascending ranges from `offset` on in which a mapping may have stored bytes that the kernel has not sent yet.
    pub(crate) fn possible_stores(&self, offset: u64) -> Vec<Range<u64>> {
        if self.writers > 0 { self.kernel.pages.filled_from(offset) } else { Vec::new() }
    }

    /// The kernel may have kept pages of this range, although a recall is under way.
    pub fn kept_meanwhile(&mut self, range: &Range<u64>) {
        if self.lease.is_held() && !self.lease.may_cache() {
            let all = self.kernel.read_meanwhile.take().unwrap_or_else(|| range.clone());
            self.kernel.read_meanwhile = Some(all.start.min(range.start)..all.end.max(range.end));
        }
    }
}

impl Kernel {
    /// Describes the kernel above this mount. Call it once, before the first operation.
    pub fn set_kernel(&self, features: KernelFeatures) {
        self.features.get_or_init(|| features);
    }

    pub(crate) fn features(&self) -> KernelFeatures {
        self.features.get().copied().unwrap_or_default()
    }

    /// Call it after an invalidation of pages. Every store to them has then arrived.
    pub(crate) async fn mapped_pages_arrived(&self, inode: &Inode) {
        let may_be_mapped = {
            let st = inode.state.lock();
            st.writers > 0 && st.kernel.may_have_pages()
        };
        if may_be_mapped {
            self.tables.notify.written_back(self.tables.node_of(inode.ino)).await;
        }
    }

    /// Attributes for the kernel and how long it may keep them. `committed` counts where nothing is held.
    pub(crate) fn attr_of(&self, inode: &Inode, committed: &Attr) -> (FileAttr, Duration) {
        let (timeout, contended) = (self.tables.kernel_timeout(), inode.kind == Kind::Dir || self.tables.is_shared());
        let mut st = inode.state.lock();
        if !st.lease.is_held() {
            st.kernel.size.observe(committed.size);
        }
        let st = &mut *st;
        match &st.attr {
            Some(own) => st.kernel.attrs.record_own(own),
            None => st.kernel.attrs.observe(committed),
        }
        st.kernel.links.report(st.attr.as_ref().unwrap_or(committed), &self.removals);
        st.namespace.report_flags(st.attr.as_ref().unwrap_or(committed).flags);
        // A recall can overtake the reply that creates the kernel's inode. S3 alone never changes a file in place.
        let current = st.attr.is_some() && (!contended || (st.kernel.in_kernel && st.kernel.invalidations.is_empty()));
        let is_readable = st.errors.reads() != Reads::Refused && !st.errors.reads().was_just_reported();
        let mut attr = st.overlay(committed, self.tables.node_of(inode.ino));
        attr.atime = self.tables.read_notes.shown(inode.ino, attr.atime);
        // Such a file gets a block when it is opened for writing, and an open does not expire the attributes.
        let is_one_hole = attr.kind == Kind::File && attr.size > 0 && attr.blocks == 0;
        let may_keep = st.lease.may_cache() && current && is_readable && !is_one_hole && !st.must_see_readers();
        let valid = if may_keep { timeout } else { Duration::ZERO };
        (attr, valid)
    }

    pub(crate) async fn collect_mapped_stores(&self, inode: &Arc<Inode>) {
        let may_have_stores = {
            let st = inode.state.lock();
            st.lease.may_buffer() && st.writers > 0 && st.kernel.may_have_pages()
        };
        if !may_have_stores {
            return;
        }
        let arrived = async {
            let _ = self.tables.runtime.spawn(self.drop_pages(inode, 0..u64::MAX)).await;
            self.mapped_pages_arrived(inode).await;
        };
        // A recall commits the stores too. Afterwards, a page fault may hold a page's lock while it waits for another mount.
        tokio::select! {
            biased;
            () = arrived => {}
            () = inode.until(|st| (!st.lease.may_buffer()).then_some(())) => {}
        }
    }

    /// Drops what the kernel has kept under a revoked delegation. It can wait for a request that waits for the lease.
    pub(crate) async fn drop_revoked(&self, inode: &Arc<Inode>) {
        self.drop_pages(inode, 0..u64::MAX).await;
        {
            let kernel = &mut inode.state.lock().kernel;
            kernel.revocations = kernel.revocations.saturating_sub(1);
        }

        if inode.kind == Kind::Dir {
            self.expire_names(inode, None).await;
        }
    }

    /// Takes out of the kernel whatever it was allowed to keep in the session of this generation.
    pub(crate) async fn drop_caches(&self, generation: u64) {
        let mut inodes: Vec<_> = self.tables.inodes.iter().map(|i| (i.state.lock().kernel.void_pages().is_none(), i.ino, i.kind)).collect();
        inodes.sort_unstable_by_key(|i| (i.0, i.1));
        for (_, ino, kind) in inodes {
            match self.tables.cached_inode(ino) {
                Some(inode) => self.drop_pages(&inode, 0..u64::MAX).await,
                None => self.tables.notify.inval_inode(self.tables.node_of(ino), 0, 0).await,
            }
            let Some(inode) = self.tables.inodes.get(&ino).map(|i| i.clone()) else { continue };
            self.mapped_pages_arrived(&inode).await;
            inode.state.lock().kernel.pages_dropped(generation);
            if kind == Kind::Dir {
                self.expire_names(&inode, None).await;
            }
        }
    }
}
