//! File data: reads, writes, and the path from dirty pages over flights and pending extents to the committed map.
//!
//! [`MountData`] and [`FileData`] are private to this folder. Other folders use their methods.

mod announce;
mod attrs;
mod authors;
pub(crate) mod batch;
mod behind;
pub(crate) mod budget;
mod close;
mod directory_losses;
pub(crate) mod errors;
mod extent;
mod foreign_losses;
mod forgotten;
mod fragments;
mod fsync;
mod full;
mod garbage;
mod gather;
mod inline;
mod map;
mod neighbours;
mod order;
mod outage;
mod pages;
mod pending;
mod pressure;
pub(crate) mod publish;
mod range;
mod read;
mod readahead;
mod route;
mod seek;
pub(crate) mod shared;
mod shorten;
pub(crate) mod sync;
mod throttle;
mod through;
mod truncate;
pub(crate) mod unreadable;
mod waits;
pub(crate) mod write;
mod writeback;

pub(crate) use behind::Behind;
pub(crate) use map::CachedMaps;
pub(crate) use readahead::Readahead;

use crate::group::MountGroup;
use crate::inode::Inode;
use crate::types::{Config, Result};
use crate::vfs::Vfs;
use budget::DirtyBudget;
use errors::{ErrorLog, Losses, Unheard};
use holdfast_objstore_proto::meta::TimeNs;
use holdfast_objstore_proto::{Code, InodeId, StripeMeta};
use map::MapCache;
use pages::Pages;
use parking_lot::Mutex;
use pending::Unpublished;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use tokio::sync::Semaphore;

/// The data of all files of one mount. `active` and `pressable` change under the lock of the inode, together with its flag of the same name.
pub(crate) struct MountData {
    budget: DirtyBudget,
    /// The code of new stripes. It replaces `bucket.code`, which is the code at the time of mounting.
    code: Mutex<Code>,
    /// Inodes with unpublished changes.
    active: Mutex<BTreeMap<InodeId, Arc<Inode>>>,
    /// Inodes with dirty pages since the budget was last tight.
    pressable: Mutex<Vec<Arc<Inode>>>,
    /// Stripes in flight from buffered writes.
    flights: Semaphore,
    files_with_inline: Mutex<BTreeSet<InodeId>>,
    neighbours: Mutex<neighbours::Neighbours>,
    /// Bytes kept with maps.
    inlined: inline::Keeper,
    gathering: gather::Gathering,
    garbage: Mutex<garbage::Garbage>,
    allowance: full::Allowance,
    early: full::EarlyPublishes,
    throttle: throttle::Throttle,
    /// Losses of files that the kernel has forgotten, of which nobody has heard.
    unheard: Mutex<Unheard>,
    losses: Losses,
    authors: authors::Authors,
    directory_losses: Mutex<directory_losses::DirectoryLosses>,
    foreign_losses: foreign_losses::ForeignLosses,
    /// Counts the lists of the files being written.
    lists: std::sync::atomic::AtomicU64,
    lingering: Semaphore,
    /// The progress at which `sync_all` gave up. Later steps of the stop do not wait for the same outage again.
    gave_up_at: Mutex<Option<u64>>,
}

impl MountData {
    pub fn new(group: &MountGroup, config: &Config, code: Code) -> Self {
        Self {
            budget: group.budget.clone(),
            code: Mutex::new(code),
            active: Mutex::default(),
            pressable: Mutex::default(),
            flights: Semaphore::new(config.stripes_in_flight_max),
            files_with_inline: Mutex::default(),
            neighbours: Mutex::default(),
            inlined: Default::default(),
            gathering: Default::default(),
            garbage: Mutex::default(),
            allowance: Default::default(),
            early: Default::default(),
            throttle: Default::default(),
            unheard: Mutex::default(),
            authors: Default::default(),
            directory_losses: Mutex::default(),
            losses: Losses::new(group.metrics.vfs_write_errors.clone(), config.ledger.clone()),
            foreign_losses: Default::default(),
            lists: Default::default(),
            lingering: Semaphore::new(forgotten::LINGERING_MAX),
            gave_up_at: Mutex::default(),
        }
    }

    pub fn has_active_inodes(&self) -> bool {
        !self.active.lock().is_empty()
    }

    /// Keeps the unreported errors of an inode that leaves the table.
    pub fn keep_unheard(&self, ino: InodeId, errors: ErrorLog) {
        self.unheard.lock().keep(ino, errors);
    }

    pub fn take_unheard(&self, ino: InodeId) -> ErrorLog {
        self.unheard.lock().take(ino).unwrap_or_default()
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
    /// A publish for want of room is under way.
    publishing: bool,
    /// The last Publish could not name all that had landed: writers wait until one does, so that those who sync come to an end.
    cut: bool,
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
        self.pages.bytes() + self.unpublished.buffered_bytes + self.unpublished.pending.bytes()
    }

    /// An explicit mode replaces the one that a write left, so no Publish may clear its set-ID bits.
    pub fn mode_was_set(&mut self) {
        self.clear_suid = false;
    }

    /// Releases the writers that waited because one Publish could not name every extent.
    pub fn end_publish(&mut self) {
        self.cut = false;
    }

    /// Drops everything that is not committed, and the cached map. Returns the stripes that no Publish has named.
    pub fn discard(&mut self) -> Vec<Arc<StripeMeta>> {
        self.pages = Pages::default();
        self.map.forget();
        (self.attr_published, self.resized_to, self.clear_suid) = (self.attr_changes, 0, false);
        (self.truncating, self.unpublished_since, self.last_number) = (None, None, 0);
        self.has_mapped_stores = false;
        self.unpublished.clear()
    }
}

impl Vfs {
    pub(crate) fn code(&self) -> Code {
        *self.data.code.lock()
    }

    /// Reads the bucket's code again. An operator can change it, and that of an empty `home` follows the layout.
    pub async fn reload_code(&self) -> Result<()> {
        let meta = self.current_session().meta.clone();
        let bucket = meta.bucket(self.bucket.name.clone()).await.map_err(crate::error::from_meta)?;
        *self.data.code.lock() = bucket.code;
        Ok(())
    }

    /// Bytes of dirty data and of buffered writes in flight, on all mounts of the process.
    pub fn dirty_bytes(&self) -> u64 {
        self.data.budget.bytes_used()
    }
}
