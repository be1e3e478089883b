//! File data. [`Reader`] has the extent maps and the read-ahead. [`Writer`] takes dirty pages to stripes, and publishes those.
//!
//! [`FileData`] is their state in an inode.

mod announce;
mod appends;
mod attrs;
pub(crate) mod background;
pub(crate) mod batch;
pub(crate) mod behind;
pub(crate) mod blocks;
pub(crate) mod due;
mod extent;
mod faults;
mod fragments;
pub(crate) mod full;
mod gather;
mod holes;
mod inline;
mod kept;
pub(crate) mod map;
mod neighbours;
mod outage;
mod pacing;
mod pages;
mod pending;
mod pressure;
pub(crate) mod publish;
mod read;
pub(crate) mod readahead;
mod refused;
pub(crate) mod route;
mod seek;
pub(crate) mod shared;
mod shorten;
mod small_files;
pub(crate) mod stream;
mod strides;
mod survival;
mod throttle;
mod through;
mod waits;
pub(crate) mod write;
mod writeback;
mod written;

use crate::data::blocks::Blocks;
use crate::data::map::MapCache;
use crate::data::pages::Pages;
use crate::data::pending::Unpublished;
use crate::delegations::Delegations;
use crate::garbage::Garbage;
use crate::inode::Inode;
use crate::kernel::Kernel;
use crate::losses::Losses;
use crate::tables::Tables;
use crate::tables::peers::Peers;
use holdfast_objstore_proto::meta::TimeNs;
use holdfast_objstore_proto::{InodeId, StripeMeta};
use map::eviction::CachedMaps;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Weak};
use tokio::sync::Semaphore;

pub(crate) struct Reader {
    me: Weak<Reader>,
    tables: Arc<Tables>,
    kernel: Arc<Kernel>,
    delegations: Arc<Delegations>,
    maps: Arc<CachedMaps>,
    blocks: Arc<Blocks>,
    /// Bytes kept with maps.
    inlined: inline::Keeper,
    files_with_inline: Mutex<inline::Files>,
    neighbours: Mutex<neighbours::Neighbours>,
    small_files: Mutex<small_files::SmallFiles>,
}

impl Reader {
    pub fn new(
        tables: &Arc<Tables>,
        kernel: &Arc<Kernel>,
        delegations: &Arc<Delegations>,
        maps: Arc<CachedMaps>,
        blocks: Arc<Blocks>,
    ) -> Arc<Self> {
        Arc::new_cyclic(|me| Self {
            me: me.clone(),
            tables: tables.clone(),
            kernel: kernel.clone(),
            delegations: delegations.clone(),
            maps,
            blocks,
            inlined: Default::default(),
            files_with_inline: Mutex::default(),
            neighbours: Mutex::default(),
            small_files: Mutex::default(),
        })
    }
}

/// `active` and `pressable` change under the lock of the inode, together with its flag of the same name.
pub(crate) struct Writer {
    me: Weak<Writer>,
    tables: Arc<Tables>,
    garbage: Arc<Garbage>,
    losses: Arc<Losses>,
    delegations: Arc<Delegations>,
    reader: Arc<Reader>,
    writers: Peers<Writer>,
    /// Inodes with unpublished changes.
    active: Mutex<BTreeMap<InodeId, Arc<Inode>>>,
    /// Inodes with dirty pages or kept bytes since the budget was last tight.
    pressable: Mutex<Vec<Arc<Inode>>>,
    /// Stripes in flight from buffered writes.
    flights: Semaphore,
    /// The same for the small stripes of syncs, which must not wait behind those of streams.
    urgent_flights: Semaphore,
    /// See [`inline::LongTurn`].
    long_inline_turn: Arc<Semaphore>,
    pacing: pacing::Pacing,
    early: full::EarlyPublishes,
    retries: refused::Retries,
    throttle: throttle::Throttle,
    /// Counts the lists of the files being written, from 1.
    lists: AtomicU64,
}

impl Writer {
    pub fn new(
        tables: &Arc<Tables>,
        garbage: &Arc<Garbage>,
        losses: &Arc<Losses>,
        delegations: &Arc<Delegations>,
        reader: &Arc<Reader>,
        writers: Peers<Writer>,
    ) -> Arc<Self> {
        Arc::new_cyclic(|me| Self {
            me: me.clone(),
            tables: tables.clone(),
            garbage: garbage.clone(),
            losses: losses.clone(),
            delegations: delegations.clone(),
            reader: reader.clone(),
            writers,
            active: Mutex::default(),
            pressable: Mutex::default(),
            flights: Semaphore::new(tables.config.stripes_in_flight_max),
            urgent_flights: Semaphore::new(2 * tables.config.stripes_in_flight_max),
            long_inline_turn: Arc::new(Semaphore::new(1)),
            pacing: Default::default(),
            early: Default::default(),
            retries: Default::default(),
            throttle: Default::default(),
            lists: AtomicU64::new(1),
        })
    }
}

/// The data of one file.
///
/// | Fields | Change together |
/// |---|---|
/// | `pages`, `unpublished`, `map` | A byte moves from one to the next in one critical section, so a read always finds it |
/// | `attr_changes`, the cached size and times | In `State::wrote` |
/// | `committed_size`, `attr_published`, `resized_to`, `clear_suid` | When a Publish ends |
/// | `dropped_data`, `shortened`, `lost_with`, the error log | When a loss is recorded |
#[derive(Default)]
pub(crate) struct FileData {
    pages: Pages,
    unpublished: Unpublished,
    map: MapCache,
    keep: written::Keep,
    keeping: kept::Keeping,
    /// Size that metadata has.
    committed_size: u64,
    /// Counts own changes of size and times; those up to `attr_published` are published.
    attr_changes: u64,
    attr_published: u64,
    /// A size that was set explicitly. The next Publish carries at least this size.
    resized_to: u64,
    /// suid and sgid were cleared by a write and metadata does not know.
    clear_suid: bool,
    /// They went with a write, and the kernel keeps the mode it knows.
    suid_shown: bool,
    /// Size of a truncation that metadata has not confirmed.
    truncating: Option<u64>,
    /// Written data was dropped, so the cached size may cover bytes that no extent holds.
    dropped_data: bool,
    /// The size to which a loss has cut the file since the last Publish was begun.
    shortened: Option<u64>,
    /// The session with which unpublished data was lost last.
    lost_with: Option<u64>,
    /// Boot time of the oldest change since the last writeback of everything, ns.
    unpublished_since: Option<u64>,
    /// Boot time of the oldest write that may still be in `pages`, ns.
    dirty_since: u64,
    /// Boot time of the first close since the last background sync that left unpublished changes, ns.
    closed_at: Option<u64>,
    /// The next background sync must write everything.
    is_due_for_close: bool,
    /// Was emptied, and what it is to hold instead has not been written back.
    emptied: bool,
    /// In the table of inodes that have unpublished changes.
    active: bool,
    /// In the list of inodes to write first when the budget is tight.
    pressable: bool,
    /// The clockwork is at it.
    syncing: bool,
    /// The syncs that have taken the dirty pages and have not ended.
    syncs: u32,
    /// A publish for want of room is under way.
    publishing: bool,
    /// The last Publish could not name all that had landed: writers wait until one does, so that those who sync come to an end.
    cut: bool,
    /// Writers wait until a background publish has caught up with the queue.
    holds_writers: bool,
    /// Write-through commands in flight. Attributes that come with a grant meanwhile may lack them.
    publishing_through: u32,
    /// The time of the latest write. It outlasts the delegation.
    wrote_at: TimeNs,
    /// The number of the latest Publish that was prepared under the current delegation or share.
    last_number: u64,
    /// The bytes that a peek is committing. A change of them ends the watch.
    watched: Option<Range<u64>>,
    /// The kernel has written a mapping's pages back under the current delegation.
    has_mapped_stores: bool,
    /// While `MountData::lists` has this value, the leader counts the file as being written.
    announced_in: u64,
    /// The mark of a refused write waits for the earlier writes.
    is_marking_refusal: bool,
    /// The file is deleted, and its flights end without being stored.
    is_abandoned: bool,
    /// Reads being served.
    reading: u32,
}

impl FileData {
    pub fn committed_size(&self) -> u64 {
        self.committed_size
    }

    pub fn attr_changes(&self) -> u64 {
        self.attr_changes
    }

    /// Whether some changes are unpublished, but none of the first `changes`.
    pub fn has_only_changes_after(&self, changes: u64) -> bool {
        (changes..self.attr_changes).contains(&self.attr_published)
    }

    pub fn has_dropped_data(&self) -> bool {
        self.dropped_data
    }

    pub fn is_being_read(&self) -> bool {
        self.reading > 0
    }

    pub fn is_publishing_through(&self) -> bool {
        self.publishing_through > 0
    }

    pub fn wrote_at(&self) -> TimeNs {
        self.wrote_at
    }

    pub fn last_number(&self) -> u64 {
        self.last_number
    }

    pub fn begin_share(&mut self, committed_size: u64) {
        self.committed_size = committed_size;
    }

    pub fn watch(&mut self, bytes: Range<u64>) {
        self.watched = Some(bytes);
    }

    /// Whether the bytes are unchanged since [`Self::watch`].
    pub fn end_watch(&mut self, bytes: &Range<u64>) -> bool {
        self.watched.take().as_ref() == Some(bytes)
    }

    pub fn will_change(&mut self, bytes: Range<u64>) {
        self.watched.take_if(|watched| bytes.start < watched.end && watched.start < bytes.end);
    }

    /// Bytes that the committed map does not count yet.
    pub fn unwritten_bytes(&self) -> u64 {
        self.unstored_bytes() + self.unpublished.pending.bytes()
    }

    /// Buffered bytes that the devices do not have yet.
    pub fn unstored_bytes(&self) -> u64 {
        self.pages.bytes() + self.unpublished.buffered_bytes
    }

    /// An explicit mode replaces the one that a write left, so no Publish may clear its set-ID bits.
    pub fn mode_was_set(&mut self) {
        self.clear_suid = false;
    }

    /// Whether the latest Publish could not name every extent.
    pub fn is_cut(&self) -> bool {
        self.cut
    }

    /// Releases the writers that waited because one Publish could not name every extent.
    pub fn end_publish(&mut self) {
        self.cut = false;
    }

    pub fn has_mapped_stores(&self) -> bool {
        self.has_mapped_stores
    }

    /// Whether the kernel still shows set-ID bits that a write has cleared.
    pub fn take_shown_suid(&mut self) -> bool {
        std::mem::take(&mut self.suid_shown)
    }

    pub fn forget_map(&mut self, bytes: Range<u64>) {
        self.map.forget_range(bytes);
    }

    /// Applies a truncation from `old_size` that the service has not confirmed yet.
    pub fn begin_truncation(&mut self, size: u64, old_size: u64) {
        if size < old_size {
            self.emptied |= size == 0;
            self.pages.truncate(size);
            self.unpublished.truncate(size);
            self.map.truncate(size);
        }
        self.truncating = Some(size);
        self.resized_to = 0;
    }

    pub fn end_truncation(&mut self, size: u64, is_committed: bool) {
        // Still marked: the grant under which it began is held. Otherwise nobody knows whose map this is.
        match self.truncating.take() {
            Some(_) if is_committed => self.map.truncate(size),
            _ => self.map.forget(),
        }
    }

    /// False if another mark is waiting already.
    pub fn begin_refusal_mark(&mut self) -> bool {
        !std::mem::replace(&mut self.is_marking_refusal, true)
    }

    pub fn end_refusal_mark(&mut self) {
        self.is_marking_refusal = false;
    }

    pub fn note_dropped_data(&mut self) {
        self.dropped_data = true;
    }

    /// Notes a loss with the ended session `generation`. False if one was noted before.
    pub fn note_loss_with(&mut self, generation: u64) -> bool {
        self.lost_with.replace(generation) != Some(generation)
    }

    /// For a file that nobody can read any more.
    pub fn drop_dirty(&mut self) {
        self.pages.truncate(0);
        self.unpublished.drop_unnamed();
        self.attr_published = self.attr_changes;
        self.clear_suid = false;
    }

    /// The same, and its flights stop waiting for space.
    pub fn abandon(&mut self) {
        self.drop_dirty();
        self.is_abandoned = true;
    }

    pub fn is_abandoned(&self) -> bool {
        self.is_abandoned
    }

    /// Drops everything that is not committed, and the cached map. Returns the stripes that no Publish has named.
    pub fn discard(&mut self) -> Vec<Arc<StripeMeta>> {
        self.pages = Pages::default();
        self.map.forget();
        (self.attr_published, self.resized_to, self.clear_suid) = (self.attr_changes, 0, false);
        (self.truncating, self.unpublished_since, self.last_number) = (None, None, 0);
        self.has_mapped_stores = false;
        self.is_abandoned = false;
        self.unpublished.clear()
    }
}

/// A program waits for the devices to move this much. A short transfer makes the thread cut its bulk work into steps.
pub(crate) fn note_awaited_transfer(bytes: usize) {
    if bytes <= batch::BATCHED_WRITE_BYTES_MAX {
        holdfast_objstore_base::exec::note_small_request();
    }
}
