//! When a file's dirty data is due for a sync, and the steps of that sync that change its state.

use super::FileData;
use super::Writer;
use super::writeback::{Departed, Storage};
use crate::inode::{Inode, State};
use crate::tables::session::Session;
use std::sync::Arc;

/// The first tick this long after a close makes the file durable. The delay spares short-lived temporary files.
const CLOSE_DELAY_NS: u64 = 250_000_000;

/// Who has asked for a sync.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum SyncFor {
    /// It may overtake the queued changes of other files, so its flush follows its puts at once.
    Program,
    Mount,
}

/// Counts a sync from the departure of its pages. Not to be dropped under the inode's lock.
pub(crate) struct Syncing<'a>(&'a Inode);

impl Drop for Syncing<'_> {
    fn drop(&mut self) {
        self.0.state.lock().data.syncs -= 1;
    }
}

impl State {
    pub(crate) fn note_close(&mut self, now: u64) {
        if self.has_dirty_data() {
            self.data.closed_at.get_or_insert(now);
        }
    }

    /// Whether a close asks for a sync now. A file without a name would not survive a crash anyway.
    fn take_due_close(&mut self, now: u64) -> bool {
        let due = self.data.closed_at.take_if(|at| now.saturating_sub(*at) >= CLOSE_DELAY_NS).is_some();
        self.data.is_due_for_close |= due;
        due && self.written_attr().is_some_and(|a| a.nlink > 0)
    }

    /// Whether a background sync should start now, because of a close or because a change is `age_ns` old.
    pub(crate) fn take_due_sync(&mut self, now: u64, age_ns: u64) -> bool {
        !self.data.syncing
            && (self.take_due_close(now) || self.data.unpublished_since.is_none_or(|since| now.saturating_sub(since) >= age_ns))
    }

    /// Whether the file was emptied and written again. Once its old contents are gone, the new ones are due at the close.
    pub(crate) fn take_replacement(&mut self) -> bool {
        self.has_dirty_data() && std::mem::take(&mut self.data.emptied) && !self.namespace.is_being_emptied()
    }
}

impl FileData {
    pub fn begin_sync<'a>(&mut self, inode: &'a Inode) -> Syncing<'a> {
        self.syncs += 1;
        Syncing(inode)
    }

    /// Whether a running sync has taken every change so far.
    pub fn is_being_synced(&self) -> bool {
        self.syncs > 0 && self.unpublished_since.is_none()
    }

    /// False if a background sync is under way already.
    pub fn begin_background_sync(&mut self) -> bool {
        !std::mem::replace(&mut self.syncing, true)
    }

    pub fn end_background_sync(&mut self) {
        self.syncing = false;
    }

    /// Whether every flight that departed before `mark` has ended.
    pub fn has_landed_before(&self, mark: u64) -> bool {
        self.unpublished.landed_before(mark)
    }
}

impl Writer {
    /// Turns all dirty pages into flights. Also returns the mark for [`FileData::has_landed_before`].
    pub(crate) fn depart_all(&self, s: &Session, inode: &Arc<Inode>, st: &mut State, asker: SyncFor) -> (Vec<Departed>, u64) {
        let runs = st.data.pages.take_all();
        st.data.unpublished_since = None;

        let bytes = runs.iter().map(|run| run.data.len()).sum();
        let storage = match asker {
            SyncFor::Program => self.storage_for_sync(s, st, bytes),
            SyncFor::Mount if self.may_inline(s, st, bytes) => Storage::Inline(None),
            SyncFor::Mount => Storage::Stripe,
        };

        let mut departed = st.depart_runs(inode, runs);
        storage.assign(&mut departed);
        (departed, st.data.unpublished.mark())
    }
}
