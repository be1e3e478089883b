//! The changes that a session has applied under write delegations and not yet committed, in the order of their system calls.
//!
//! The queue's lock is taken after the locks of inodes.

use crate::inode::Inode;
use crate::tables::rewrites::{Rewrites, Seal};
use crate::tables::unsettled::Unsettled;
use crate::types::{Error, Result};
use holdfast_meta_client::NameChanges;
use holdfast_objstore_base::told::Told;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{AttrChange, BATCH_STEPS_MAX, Change, Kind, Name, Step};
use parking_lot::Mutex;
use smallvec::SmallVec;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

/// Operations wait while this many entries are uncommitted. It bounds memory and the time that a recall takes.
const ENTRIES_MAX: u64 = 4 * BATCH_STEPS_MAX as u64;
/// A batch is committed after this long without a new entry. The delay spares the data of short-lived files.
const IDLE: Duration = Duration::from_millis(200);

pub(crate) struct Entry {
    /// `None` stands for a file's dirty data, which becomes a Publish when the batch is built.
    pub step: Option<Step>,
    /// The user who has made the step.
    pub uid: Option<u32>,
    /// Every inode that changes. The first is the step's subject, and in a rename the second is what moves.
    pub inodes: SmallVec<Arc<Inode>, 3>,
    /// The subject's [`State::attr_changes`] at the time of the entry.
    pub writes: u64,
    pub queued_at: Duration,
    /// Its data may take a whole backlog to reach the devices.
    pub is_large: bool,
}

#[derive(Default)]
pub struct Queue {
    waiting: Mutex<Waiting>,
    progress: Told<Progress>,
    wake: Notify,
}

/// Entries are numbered from 1.
#[derive(Default)]
struct Waiting {
    entries: VecDeque<Entry>,
    last: u64,
    /// The entries up to here are due.
    wanted: u64,
    /// The waiting entries on which a caller is blocked.
    awaited: BTreeSet<u64>,
    unsettled: Unsettled,
    rewrites: Rewrites,
    /// The entries up to here have enough data for whole shared stripes.
    full: u64,
    /// The data for shared stripes in the entries after those.
    shared_bytes: u64,
    /// The last batch was full, and left the queue before its turn.
    follows_full: bool,
    last_directory_rename: u64,
    /// The newest entry that may delete data.
    last_deletion: u64,
    has_task: bool,
}

#[derive(Default, Clone, Copy)]
struct Progress {
    committed: u64,
    closed: bool,
}

impl Entry {
    /// The file that replaces another one. Its data must be committed first.
    pub fn replacement(&self) -> Option<&Arc<Inode>> {
        self.step.as_ref()?.change.replacement().map(|_| &self.inodes[1])
    }

    /// The file whose dirty data has its place here.
    pub fn written_file(&self) -> Option<&Arc<Inode>> {
        if self.step.is_none() { Some(&self.inodes[0]) } else { self.replacement() }
    }

    fn may_delete_data(&self) -> bool {
        use Change::{Empty, Move, Rename, Unlink, UnlinkClaimed};
        matches!(self.step, Some(Step { change: Unlink { .. } | UnlinkClaimed { .. } | Rename { .. } | Move { .. } | Empty { .. }, .. }))
    }

    /// Folds `next` into this entry if one step can do both, as with the chown, chmod and utimes of an unpacked file.
    fn absorb(&mut self, next: &Entry) -> bool {
        if !Arc::ptr_eq(&self.inodes[0], &next.inodes[0]) || self.uid != next.uid {
            return false;
        }
        match (&mut self.step, &next.step) {
            (None, None) => true,
            (
                Some(Step { change: Change::SetAttr { change: old, .. }, .. }),
                Some(Step { change: Change::SetAttr { change: new, .. }, .. }),
            ) if self.writes == next.writes => {
                *old = AttrChange {
                    mode: new.mode.or(old.mode),
                    uid: new.uid.or(old.uid),
                    gid: new.gid.or(old.gid),
                    atime: new.atime.or(old.atime),
                    mtime: new.mtime.or(old.mtime),
                    ctime: new.ctime.or(old.ctime),
                };
                true
            }
            _ => false,
        }
    }
}

/// An upper bound on a step's encoded size.
pub(crate) fn encoded_bytes(change: &Change) -> usize {
    640 + match change {
        Change::Create { target, .. } | Change::CreateClaimed { target, .. } => target.len(),
        Change::SetXattr(change) => change.value.as_ref().map_or(0, |value| value.len()),
        Change::Publish(publish) => {
            let stripes: usize = publish.stripes.iter().map(|stripe| 64 + 3 * stripe.osds.len()).sum();
            40 * publish.extents.len() + stripes + publish.inline.iter().map(|inline| 32 + inline.data.len()).sum::<usize>()
        }
        _ => 0,
    }
}

impl Waiting {
    fn taken(&self) -> u64 {
        self.last - self.entries.len() as u64
    }

    /// The next batch and the number of its last entry, if it is due.
    fn take_due(&mut self, now: Duration, age_max: Duration) -> Option<(Vec<Entry>, u64)> {
        let is_old = now >= (self.entries.front()?.queued_at + age_max).min(self.entries.back()?.queued_at + IDLE);
        let count = self.entries.len().min(BATCH_STEPS_MAX);
        if !is_old && count < BATCH_STEPS_MAX && self.wanted <= self.taken() {
            return None;
        }
        Some(self.take_awaited())
    }

    /// A caller does not wait for large files that were closed after its call.
    fn take_awaited(&mut self) -> (Vec<Entry>, u64) {
        self.follows_full = false;
        let count = self.entries.len().min(BATCH_STEPS_MAX);
        let needed = self.awaited.first().map_or(count, |number| (number - self.taken()) as usize);
        let large = (needed..count).find(|index| self.entries[*index].is_large);
        self.take(large.unwrap_or(count))
    }

    fn take(&mut self, count: usize) -> (Vec<Entry>, u64) {
        let taken = self.taken();
        let count = (self.rewrites.take(taken + count as u64) - taken) as usize;
        let entries = self.entries.drain(..count).collect();
        self.awaited = self.awaited.split_off(&(self.taken() + 1));
        if self.entries.is_empty() {
            self.shared_bytes = 0;
        }
        (entries, self.taken())
    }
}

/// What the committing task does next.
pub(crate) enum Next {
    /// These entries are due. The last has this number.
    Commit(Vec<Entry>, u64),
    Wait,
    /// The queue is empty. Its next entry starts another task.
    End,
}

impl Queue {
    /// Returns the entry's number, and whether the caller must start the committing task.
    pub(crate) fn push(&self, entry: Entry) -> (u64, bool) {
        let mut waiting = self.waiting.lock();
        if waiting.entries.back_mut().is_some_and(|last| last.absorb(&entry)) {
            let number = waiting.last;
            waiting.unsettled.add(number, &entry);
        } else {
            waiting.last += 1;
            if matches!(entry.step, Some(Step { change: Change::Rename { .. } | Change::Move { .. }, .. }))
                && entry.inodes[1].kind == Kind::Dir
            {
                waiting.last_directory_rename = waiting.last;
            }
            if entry.may_delete_data() {
                waiting.last_deletion = waiting.last;
            }
            let number = waiting.last;
            waiting.unsettled.add(number, &entry);
            let changes_only_contents = matches!(entry.step, None | Some(Step { change: Change::Empty { .. }, .. }));
            let only = changes_only_contents.then(|| entry.inodes[0].ino);
            waiting.rewrites.add(number, entry.written_file().map(|file| file.ino), only);
            waiting.entries.push_back(entry);
        }
        if waiting.entries.len() == BATCH_STEPS_MAX {
            self.wake.notify_one();
        }
        (waiting.last, !std::mem::replace(&mut waiting.has_task, true))
    }

    pub(crate) fn next(&self, now: Duration, age_max: Duration) -> Next {
        let mut waiting = self.waiting.lock();
        if waiting.entries.is_empty() {
            waiting.has_task = false;
            return Next::End;
        }
        waiting.take_due(now, age_max).map_or(Next::Wait, |(entries, last)| Next::Commit(entries, last))
    }

    /// Counts the data of a file that can share a stripe. The batch is full when another such file would take it past `bytes_max`.
    pub fn add_shared(&self, bytes: u64, bytes_max: u64) {
        let mut waiting = self.waiting.lock();
        waiting.shared_bytes += bytes;
        if waiting.shared_bytes + bytes > bytes_max {
            waiting.shared_bytes = 0;
            waiting.full = waiting.last;
            waiting.wanted = waiting.last;
            self.wake.notify_one();
        }
    }

    /// Waits for a batch that can be written before its turn. Only the committing task calls this. Cancel-safe.
    ///
    /// Each full batch may be followed by one that a caller awaits. Further callers share a batch, and so its stripes and its flush.
    pub(crate) async fn take_ahead(&self) -> (Vec<Entry>, u64) {
        loop {
            {
                let mut waiting = self.waiting.lock();
                let count = waiting.full.saturating_sub(waiting.taken()) as usize;
                if count > 0 {
                    waiting.follows_full = true;
                    return waiting.take(count.min(BATCH_STEPS_MAX));
                }
                if waiting.follows_full && !waiting.awaited.is_empty() {
                    return waiting.take_awaited();
                }
            }
            self.woken().await;
        }
    }

    /// All entries that are in no batch yet, and the number of the last. Only the committing task calls this.
    pub(crate) fn take_all(&self) -> (Vec<Entry>, u64) {
        let mut waiting = self.waiting.lock();
        let count = waiting.entries.len();
        waiting.take(count)
    }

    /// Waits until a write to `file` cannot become durable before the entries that are queued now, or until the session ends.
    pub(super) async fn admit_rewrite(&self, file: InodeId) {
        let position = self.last();
        loop {
            let Some(number) = self.waiting.lock().rewrites.admit(file, position, false, BATCH_STEPS_MAX as u64) else { return };
            if self.commit_through(number).await.is_err() {
                return;
            }
        }
    }

    /// The entry that an append after the entries up to `position` must await, and whether a seal would do instead.
    pub(crate) fn admit_append(&self, file: InodeId, position: u64) -> Option<(u64, bool)> {
        let mut waiting = self.waiting.lock();
        let number = waiting.rewrites.admit(file, position, true, BATCH_STEPS_MAX as u64)?;
        Some((number, number <= waiting.taken()))
    }

    /// The caller holds the file's lock, here and for [`Self::seal_of`].
    pub(crate) fn seal(&self, file: InodeId, seal: Seal) {
        self.waiting.lock().rewrites.seal(file, seal);
    }

    pub(crate) fn seal_of(&self, file: InodeId) -> Option<Seal> {
        self.waiting.lock().rewrites.seal_of(file)
    }

    pub(crate) fn sealed_entries(&self) -> usize {
        self.waiting.lock().rewrites.sealed_entries()
    }

    pub(crate) fn begin_commit(&self, last: u64) {
        self.waiting.lock().rewrites.begin_commit(last);
    }

    /// Completes when a batch may have become due.
    pub async fn woken(&self) {
        self.wake.notified().await;
    }

    pub fn committed(&self, last: u64) {
        let mut waiting = self.waiting.lock();
        waiting.unsettled.settle_through(last);
        waiting.rewrites.committed(last);
        drop(waiting);
        self.progress.tell(|progress| progress.committed = last);
    }

    /// Whether an uncommitted entry changes this name in `dir`. Without a name: whether one changes more of `dir` than its size and times.
    pub fn changes(&self, dir: InodeId, name: Option<&Name>) -> bool {
        self.waiting.lock().unsettled.contains(dir, name)
    }

    /// The names in `dir` that uncommitted entries change.
    pub fn changed_names(&self, dir: InodeId) -> NameChanges {
        self.waiting.lock().unsettled.names_in(dir)
    }

    /// The same for one name. `None` if no entry changes it.
    pub fn changed_entry(&self, dir: InodeId, name: &Name) -> Option<Option<(InodeId, Kind)>> {
        self.waiting.lock().unsettled.entry_of(dir, name)
    }

    /// Whether an uncommitted entry creates, moves or removes `dir`, or changes its permissions.
    pub fn changes_directory_itself(&self, dir: InodeId) -> bool {
        self.waiting.lock().unsettled.changes_itself(dir)
    }

    pub fn is_committed(&self, number: u64) -> bool {
        number <= self.progress.get().committed
    }

    /// The number of the newest entry.
    pub fn last(&self) -> u64 {
        self.waiting.lock().last
    }

    pub fn hurry_all(&self) {
        self.hurry(self.last());
    }

    /// Starts to commit the entries up to `number`.
    pub fn hurry(&self, number: u64) {
        let mut waiting = self.waiting.lock();
        if number > waiting.wanted.max(waiting.taken()) {
            waiting.wanted = number;
            self.wake.notify_one();
        }
    }

    /// Waits until the entries up to `number` are durable. `Io` if the session ends first.
    pub async fn commit_through(&self, number: u64) -> Result<()> {
        if number <= self.progress.get().committed {
            return Ok(());
        }
        {
            let mut waiting = self.waiting.lock();
            if number > waiting.taken() {
                waiting.awaited.insert(number);
                if waiting.follows_full {
                    self.wake.notify_one();
                }
            }
        }
        self.hurry(number);
        self.progress.until(|now| if now.committed >= number { Some(Ok(())) } else { now.closed.then_some(Err(Error::Io)) }).await
    }

    pub async fn drain(&self) -> Result<()> {
        let last = self.waiting.lock().last;
        self.commit_through(last).await
    }

    pub fn is_drained(&self) -> bool {
        let (last, progress) = (self.waiting.lock().last, self.progress.get());
        progress.closed || progress.committed >= last
    }

    /// The path of any file may depend on these.
    pub async fn commit_directory_renames(&self) -> Result<()> {
        let last = self.waiting.lock().last_directory_rename;
        self.commit_through(last).await
    }

    /// The leader frees no space for a deletion that is still queued.
    pub async fn commit_deletions(&self) -> Result<()> {
        let last = self.waiting.lock().last_deletion;
        self.commit_through(last).await
    }

    pub async fn wait_for_room(&self) -> Result<()> {
        let last = self.waiting.lock().last;
        self.commit_through(last.saturating_sub(ENTRIES_MAX)).await
    }

    /// The bound during a stall. It is higher, so that every waiting file can still be deleted.
    pub fn has_room_in_stall(&self) -> bool {
        self.is_committed(self.last().saturating_sub(2 * ENTRIES_MAX))
    }

    /// Completes when the session has ended.
    pub async fn closed(&self) {
        self.progress.until(|now| now.closed.then_some(())).await;
    }

    /// The session has ended, and its uncommitted entries are lost.
    pub fn close(&self) {
        let mut waiting = self.waiting.lock();
        waiting.entries.clear();
        waiting.awaited.clear();
        drop(waiting);
        self.progress.tell(|progress| progress.closed = true);
    }
}
