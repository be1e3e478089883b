//! Follows the queue, so that a rescue knows which steps were not acknowledged, and the state that the others have left.

use super::Returns;
use crate::inode::{Inode, State};
use crate::tables::session::Session;
use bytes::Bytes;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{AttrChange, Change, Kind, Name};
use smallvec::SmallVec;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The steps of the current session that are not acknowledged, by the number of their entry.
pub(super) type Journal = BTreeMap<u64, Noted>;

pub(super) struct Noted {
    pub change: Change,
    /// As in the queue's entry.
    pub inodes: SmallVec<Arc<Inode>, 3>,
}

/// This part's state in an inode.
#[derive(Default)]
pub(crate) struct Track {
    /// A value that the inode's committed change counter has reached, or 0. The reply to a batch does not tell the counter, so the
    /// mount counts its own steps. A count that is too low only keeps files in their archive.
    version: u64,
    /// The name that this mount last gave a file.
    pub(super) place: Option<(InodeId, Bytes)>,
    pub was_locked: bool,
}

impl Track {
    /// The leader has acknowledged a Publish, after which the counter was `change`.
    pub fn note_publish(&mut self, change: u64) {
        self.version = change.min(self.version + 1);
    }
}

impl State {
    /// The change counter after the last acknowledged batch, if the mount knows it.
    pub(super) fn acknowledged_version(&self) -> Option<u64> {
        Some(self.track.version.max(self.attr.as_ref().map_or(0, |attr| attr.change))).filter(|version| *version > 0)
    }
}

/// The effect of both changes.
pub(super) fn merged(earlier: &AttrChange, later: &AttrChange) -> AttrChange {
    AttrChange {
        mode: later.mode.or(earlier.mode),
        uid: later.uid.or(earlier.uid),
        gid: later.gid.or(earlier.gid),
        atime: later.atime.or(earlier.atime),
        mtime: later.mtime.or(earlier.mtime),
        ctime: later.ctime.or(earlier.ctime),
    }
}

/// A directory and a name in it.
pub(super) type Place<'a> = (InodeId, &'a Name);

impl Noted {
    /// The name that the step removes, and the one that it adds. Both are names of `inodes[1]`.
    pub fn names(&self) -> (Option<Place<'_>>, Option<Place<'_>>) {
        use Change as C;
        match &self.change {
            C::Create { dir, name, .. } | C::CreateClaimed { dir, name, .. } | C::Link { dir, name, .. } => (None, Some((*dir, name))),
            C::Unlink { dir, name } | C::UnlinkClaimed { dir, name, .. } | C::Rmdir { dir, name } => (Some((*dir, name)), None),
            C::Rename { dir, from, to } | C::RenameClaimed { dir, from, to, .. } => (Some((*dir, from)), Some((*dir, to))),
            C::Move { from_dir, from, to_dir, to, .. } => (Some((*from_dir, from)), Some((*to_dir, to))),
            C::CreateUnnamed { .. } | C::SetAttr { .. } | C::SetXattr(_) | C::Empty { .. } | C::Publish(_) => (None, None),
        }
    }

    fn is_across(&self) -> bool {
        matches!(self.names(), (Some((from, _)), Some((to, _))) if from != to)
    }

    /// Whether a rename takes the name of another inode.
    pub fn has_victim(&self) -> bool {
        self.inodes.len() > 2 + usize::from(self.is_across())
    }

    /// What the commit adds to the change counter of `inodes[index]`.
    fn increment(&self, index: usize) -> u64 {
        match (&self.change, index) {
            (Change::CreateUnnamed { .. }, _) | (Change::Create { .. } | Change::CreateClaimed { .. }, 1) => 0,
            // It removes one entry, and replaces another.
            (_, 0) if self.has_victim() && !self.is_across() => 2,
            _ => 1,
        }
    }
}

impl Returns {
    /// Call it for the entry `number`, before the `locked` inodes count as queued.
    pub fn note_entry(&self, number: u64, change: Option<Change>, locked: &mut [(&Arc<Inode>, &mut State)]) {
        if self.archives.is_none() {
            return;
        }

        for (_, st) in locked.iter_mut().filter(|(_, st)| st.namespace.queued() == 0) {
            st.track.version = st.acknowledged_version().unwrap_or(0);
        }

        let Some(change) = change else { return };
        let noted = Noted { change, inodes: locked.iter().map(|(inode, _)| Arc::clone(inode)).collect() };
        if let (Some((dir, name)), Some((inode, st))) = (noted.names().1, locked.get_mut(1))
            && inode.kind != Kind::Dir
        {
            st.track.place = Some((dir, name.clone()));
        }

        // The queue folds consecutive changes of attributes into one entry, and so into one step.
        let mut journal = self.journal.lock();
        match (journal.get_mut(&number).map(|earlier| &mut earlier.change), &noted.change) {
            (Some(Change::SetAttr { change: earlier, .. }), Change::SetAttr { change, .. }) => *earlier = merged(earlier, change),
            _ => _ = journal.insert(number, noted),
        }
    }

    /// The steps of the entries up to `last` are committed. Call it before their inodes stop counting as queued.
    pub fn note_commit(&self, s: &Session, last: u64) {
        // A rescue sees each step either in the journal or in the counters.
        let _unless_rescuing = self.settling.lock();
        if s.is_over() {
            return;
        }

        let committed = {
            let mut journal = self.journal.lock();
            let later = journal.split_off(&(last + 1));
            std::mem::replace(&mut *journal, later)
        };
        for noted in committed.into_values() {
            for (index, inode) in noted.inodes.iter().enumerate() {
                let version = &mut inode.state.lock().track.version;
                *version += if *version > 0 { noted.increment(index) } else { 0 };
            }
        }
    }
}
