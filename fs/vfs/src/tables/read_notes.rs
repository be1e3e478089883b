//! Access times: notes the reads that `relatime` would record, and commits them in batches.
//!
//! This mount shows a read at once. No read waits for a commit, and a crash loses the notes that were not sent.

use crate::handle::Handle;
use crate::inode::Inode;
use crate::tables::Tables;
use crate::tables::session::Session;
use holdfast_meta_client::MetaError;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{Attr, Command, DAY_NS, READ_NOTES_MAX, ReadNote, SnapshotTag, TimeNs};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::atomic::{AtomicBool, Ordering};

/// Beyond this many unsent notes, a file is noted at a later read.
const UNSENT_MAX: usize = 1 << 18;
/// A file whose access time is less than a day old is in no danger from a cleaner, so its note can wait for others.
/// A database is read after every write, and would otherwise cause two commits a second.
const DELAY_NS: u64 = 60_000_000_000;
/// So many notes wait no longer.
const DELAYED_MAX: usize = 1 << 14;

pub(crate) struct ReadNotes {
    is_on: AtomicBool,
    /// Locked after an inode.
    unsent: Mutex<Unsent>,
    sending: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct Unsent {
    /// A note stays until it is committed.
    notes: BTreeMap<InodeId, ReadNote>,
    /// The boot time at which they are sent.
    due_ns: Option<u64>,
}

impl Unsent {
    fn send_by(&mut self, due_ns: u64) {
        self.due_ns = Some(self.due_ns.map_or(due_ns, |earlier| earlier.min(due_ns)));
    }
}

impl ReadNotes {
    pub fn new(is_on: bool) -> Self {
        Self { is_on: is_on.into(), unsent: Mutex::default(), sending: Default::default() }
    }

    /// The access time of a file whose attributes have `atime`.
    pub fn shown(&self, ino: InodeId, atime: TimeNs) -> TimeNs {
        self.unsent.lock().notes.get(&ino).filter(|note| note.former == atime).map_or(atime, |note| note.at)
    }

    /// A program sets the file's access time.
    pub fn withdraw(&self, ino: InodeId) {
        self.unsent.lock().notes.remove(&ino);
    }

    pub fn is_empty(&self) -> bool {
        self.unsent.lock().notes.is_empty()
    }

    pub fn is_due(&self, now_ns: u64) -> bool {
        self.unsent.lock().due_ns.is_some_and(|due_ns| due_ns <= now_ns)
    }
}

impl Tables {
    /// A remount can change whether the mount is writable and has access times.
    pub fn set_notes_reads(&self, is_on: bool) {
        self.read_notes.is_on.store(is_on, Ordering::Relaxed);
    }

    /// `committed` stands in for the attributes of a file without a delegation. Returns whether this is the first read in a day.
    pub(crate) fn note_read(&self, handle: &Handle, committed: Option<&Attr>) -> bool {
        let ino = handle.inode.ino;
        let is_noted = self.read_notes.is_on.load(Ordering::Relaxed) && handle.flags & libc::O_NOATIME == 0;
        if !is_noted || SnapshotTag::of_inode(ino).is_some() {
            return false;
        }

        let (now, mut st) = (self.now(), handle.inode.state.lock());
        let Some(&Attr { atime, mtime, ctime, .. }) = st.attr.as_ref().or(committed) else { return false };
        let is_old = |atime: TimeNs| now.saturating_sub(atime) >= DAY_NS;
        if now <= atime || !is_old(atime) && atime > mtime.max(ctime) {
            return false;
        }

        let mut unsent = self.read_notes.unsent.lock();
        if unsent.notes.len() >= UNSENT_MAX {
            return false;
        }
        let former = unsent.notes.get(&ino).filter(|earlier| earlier.at == atime).map_or(atime, |earlier| earlier.former);
        unsent.notes.insert(ino, ReadNote { ino, at: now, former });
        let is_urgent = is_old(atime) || unsent.notes.len() >= DELAYED_MAX;
        unsent.send_by(if is_urgent { 0 } else { self.clock.boot_ns() + DELAY_NS });

        if let Some(own) = &mut st.attr {
            own.atime = now;
        }
        is_old(atime)
    }

    /// The kernel sends no request for a read of cached pages or of an empty file, so an open descriptor counts as a read of those.
    pub(crate) async fn note_unseen_reads(&self, handle: &Handle) {
        let is_unseen = handle.readable() && handle.is_paged() && {
            let st = handle.inode.state.lock();
            st.kernel.may_have_pages() || st.size() == 0
        };
        if is_unseen && self.note_read(handle, None) {
            self.notify.inval_inode(self.node_of(handle.inode.ino), -1, 0).await;
        }
    }

    /// Advances the cached access times of files to those that are committed.
    pub(crate) fn learn_read_times(&self, times: impl IntoIterator<Item = (InodeId, TimeNs)>) {
        let advance = |inode: &Inode, at: TimeNs| {
            // A queued change may set the time.
            let mut st = inode.state.lock();
            let is_settled = st.namespace.queued() == 0;
            st.attr.as_mut().filter(|own| is_settled && own.atime < at).map(|own| own.atime = at).is_some()
        };

        let advanced = times.into_iter().filter(|(ino, at)| self.cached_inode(*ino).is_some_and(|inode| advance(&inode, *at)));
        let (nodes, notify) = (Vec::from_iter(advanced.map(|(ino, _)| self.node_of(ino))), self.notify.clone());
        if !nodes.is_empty() {
            // One at a time, because recalls use the same queue.
            self.runtime.spawn(async move {
                for node in nodes {
                    notify.inval_inode(node, -1, 0).await;
                }
            });
        }
    }

    /// Sends all notes once. Those that stay are due again later.
    pub(crate) async fn commit_read_notes(&self) {
        let _sending = self.read_notes.sending.lock().await;
        let s = self.current_session();
        if s.is_over() || self.is_lease_lapsed() {
            return;
        }

        self.read_notes.unsent.lock().due_ns = None;
        let mut after = Bound::Unbounded;
        loop {
            let mut notes = {
                let unsent = self.read_notes.unsent.lock();
                Vec::from_iter(unsent.notes.range((after, Bound::Unbounded)).map(|(_, note)| *note).take(READ_NOTES_MAX))
            };
            let Some(last) = notes.last() else { return };
            after = Bound::Excluded(last.ino);

            // The queue may have yet to create the file, or to set the time that the read has replaced.
            let count = notes.len();
            notes.retain(|note| self.cached_inode(note.ino).is_none_or(|inode| inode.state.lock().namespace.queued() == 0));
            if notes.len() < count {
                self.read_notes.unsent.lock().send_by(0);
            }

            if !notes.is_empty() && !self.commit_batch_of_reads(&s, notes).await {
                return self.read_notes.unsent.lock().send_by(self.clock.boot_ns() + DELAY_NS);
            }

            // Another turn would follow a reader with one small commit after another.
            if count < READ_NOTES_MAX {
                return;
            }
        }
    }

    /// False if the notes must be sent again.
    async fn commit_batch_of_reads(&self, s: &Session, mut notes: Vec<ReadNote>) -> bool {
        match s.submit(Command::NoteReads { bucket: self.bucket.id, notes: notes.clone() }).await {
            Ok(_) => {
                self.metrics().vfs_read_note_commits.inc();
                self.metrics().vfs_read_notes.inc_by(notes.len() as u64);
            }
            // The format level, the token or the bucket allows no notes.
            Err(MetaError::NeedsUpgrade | MetaError::NotPermitted | MetaError::BucketState(_) | MetaError::Stale) => {}
            Err(_) => return false,
        }

        notes.retain(|note| self.read_notes.unsent.lock().notes.contains_key(&note.ino));
        self.learn_read_times(notes.iter().map(|note| (note.ino, note.at)));

        let mut unsent = self.read_notes.unsent.lock();
        for sent in notes {
            match unsent.notes.get_mut(&sent.ino) {
                Some(later) if later.at > sent.at && later.former == sent.former => later.former = sent.at,
                Some(same) if *same == sent => _ = unsent.notes.remove(&sent.ino),
                _ => {}
            }
        }
        true
    }
}
