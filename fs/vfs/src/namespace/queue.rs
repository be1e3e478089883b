//! The changes that a session has applied under write delegations and not yet committed, in the order of their system calls.
//!
//! One task commits them from the front (`commit`), so a crash leaves a prefix. The session keeps the write delegation of every inode
//! in the queue. A batch therefore never waits for another client. The queue's lock is taken after the locks of inodes.

use crate::inode::{Inode, State};
use crate::session::Session;
use crate::types::{Error, Result};
use crate::vfs::Vfs;
use holdfast_objstore_base::told::Told;
use holdfast_objstore_proto::meta::{AttrChange, BATCH_STEPS_MAX, Change, Kind, Step};
use parking_lot::Mutex;
use smallvec::SmallVec;
use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::Notify;

/// Operations wait while this many entries are uncommitted. It bounds memory and the time that a recall takes.
const ENTRIES_MAX: u64 = 4 * BATCH_STEPS_MAX as u64;
/// A batch is committed after this long without a new entry. The delay spares the data of short-lived files.
const IDLE: Duration = Duration::from_millis(200);
/// The longest delay while entries keep coming.
const AGE_MAX: Duration = Duration::from_millis(800);
/// The same with a store that charges per request.
const STORE_AGE_MAX: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(100);

pub(crate) struct Entry {
    /// `None` stands for a file's dirty data, which becomes a Publish when the batch is built.
    pub step: Option<Step>,
    /// Every inode that changes. The first is the step's subject.
    pub inodes: SmallVec<[Arc<Inode>; 3]>,
    /// The subject's [`State::attr_changes`] at the time of the entry.
    pub writes: u64,
    queued_at: Duration,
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
    /// Somebody waits for the entries up to here.
    wanted: u64,
    last_directory_rename: u64,
    has_task: bool,
}

#[derive(Default, Clone, Copy)]
struct Progress {
    committed: u64,
    closed: bool,
}

impl Entry {
    /// Folds `next` into this entry if one step can do both, as with the chown, chmod and utimes of an unpacked file.
    fn absorb(&mut self, next: &Entry) -> bool {
        if !Arc::ptr_eq(&self.inodes[0], &next.inodes[0]) {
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

impl Waiting {
    fn taken(&self) -> u64 {
        self.last - self.entries.len() as u64
    }

    /// The next batch and the number of its last entry, if it is due.
    fn take_due(&mut self, now: Duration, age_max: Duration) -> Option<(Vec<Entry>, u64)> {
        let is_old = now >= (self.entries.front()?.queued_at + age_max).min(self.entries.back()?.queued_at + IDLE);
        let count = self.entries.len().min(BATCH_STEPS_MAX);
        (is_old || count == BATCH_STEPS_MAX || self.wanted > self.taken()).then(|| (self.entries.drain(..count).collect(), self.taken()))
    }
}

impl Queue {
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

    pub async fn wait_for_room(&self) -> Result<()> {
        let last = self.waiting.lock().last;
        self.commit_through(last.saturating_sub(ENTRIES_MAX)).await
    }

    /// Completes when the session has ended.
    pub async fn closed(&self) {
        self.progress.until(|now| now.closed.then_some(())).await;
    }

    /// The session has ended, and its uncommitted entries are lost.
    pub fn close(&self) {
        self.waiting.lock().entries.clear();
        self.progress.tell(|progress| progress.closed = true);
    }
}

impl Vfs {
    /// Appends an entry. The caller has applied it to the `locked` inodes.
    pub(crate) fn enqueue(&self, s: &Arc<Session>, step: Option<Step>, locked: &mut [(&Arc<Inode>, &mut State)]) {
        let inodes = locked.iter().map(|(inode, _)| Arc::clone(inode)).collect();
        let changes_names = step.as_ref().is_some_and(|step| step.change.changes_names());
        let entry = Entry { step, inodes, writes: locked[0].1.data.attr_changes(), queued_at: self.boot_time() };
        let mut waiting = s.queue.waiting.lock();
        if !waiting.entries.back_mut().is_some_and(|last| last.absorb(&entry)) {
            waiting.last += 1;
            if matches!(entry.step, Some(Step { change: Change::Rename { .. }, .. })) && entry.inodes[1].kind == Kind::Dir {
                waiting.last_directory_rename = waiting.last;
            }
            waiting.entries.push_back(entry);
        }
        for (inode, st) in locked {
            st.note_unsynced(&self.config.ledger, inode.ino);
            (st.namespace.queued, st.namespace.changed_at) = (waiting.last, self.next_change());
            if changes_names {
                st.namespace.naming = waiting.last;
            }
        }
        self.metrics().vfs_queued.inc();
        if waiting.entries.len() == BATCH_STEPS_MAX {
            s.queue.wake.notify_one();
        }
        if !std::mem::replace(&mut waiting.has_task, true) {
            self.runtime.spawn(commit_until_empty(self.me.clone(), s.clone()));
        }
    }

    /// Waits until the metadata service knows the inode.
    pub(crate) async fn settle(&self, s: &Session, inode: &Inode) -> Result<()> {
        let creation = inode.state.lock().namespace.creation;
        s.queue.commit_through(creation).await
    }
}

async fn commit_until_empty(vfs: Weak<Vfs>, s: Arc<Session>) {
    while let Some(vfs) = vfs.upgrade().filter(|_| !s.is_over()) {
        let due = {
            let mut waiting = s.queue.waiting.lock();
            if waiting.entries.is_empty() {
                waiting.has_task = false;
                return;
            }
            waiting.take_due(vfs.boot_time(), if vfs.config.batch_writeback { STORE_AGE_MAX } else { AGE_MAX })
        };
        let Some((entries, last)) = due else {
            drop(vfs);
            let _ = tokio::time::timeout(POLL, s.queue.wake.notified()).await;
            continue;
        };
        match vfs.commit_entries(&s, entries, last).await {
            Ok(()) => s.queue.progress.tell(|progress| progress.committed = last),
            Err(error) => {
                // The caches show changes that will never exist. Ending the session drops them and reports the loss.
                tracing::warn!(%error, "queued changes could not be committed");
                vfs.evicted(s.generation);
                return s.meta.abandon_session().await;
            }
        }
    }
}
