//! Finds the files that had a version at the time that a restore asks for, under any name.
//!
//! A file whose first version at a path is later than that time was either being written there, or came there from another name.
//! No row leads from a file to its earlier versions, but each of them has the file's birth time.

use super::history::HistoryQuery;
use super::restore::moment;
use super::versions::{Keys, successor};
use crate::files::dir;
use crate::state::fail::{Done, split};
use crate::state::keys;
use crate::tracking::versions::History;
use crate::tracking::versions::tree::records;
use crate::{KvRead, StateError};
use holdfast_objstore_proto::BucketId;
use holdfast_objstore_proto::meta::{HISTORY_ITEMS_MAX, MetaResult, Name, TimeNs, VersionRestore};
use std::collections::BTreeSet;

/// After the restored path, the survey goes on through the directories above it, for this many keys.
const OUTSIDE_KEYS_MAX: usize = 50_000;
/// About 16 MiB. A file that the survey misses returns as one that was being written.
const TIMES_MAX: usize = 1 << 20;

/// Tells one restore from another.
#[derive(PartialEq, Eq)]
struct Subject {
    bucket: BucketId,
    path: Name,
    at: TimeNs,
    below: u64,
}

impl Subject {
    fn of(query: &HistoryQuery, how: VersionRestore) -> Self {
        let at = moment(query, how).unwrap_or_default();
        Self { bucket: query.bucket, path: Name::copy_from_slice(query.path), at, below: query.cursor.below }
    }
}

/// The birth times of the files that had a version at one moment and were written since, or that were deleted then and have returned.
pub struct Births {
    subject: Subject,
    times: BTreeSet<TimeNs>,
    /// Of the directory that is being searched. Empty, or it ends with a slash.
    prefix: Vec<u8>,
    /// The prefix of its subdirectory that has been searched already.
    searched: Option<Vec<u8>>,
    from: Vec<u8>,
    outside_keys: usize,
}

impl Births {
    pub fn new(query: &HistoryQuery, how: VersionRestore) -> Self {
        let prefix = if query.path.is_empty() { Vec::new() } else { [query.path, b"/"].concat() };
        Self { subject: Subject::of(query, how), times: BTreeSet::new(), from: prefix.clone(), prefix, searched: None, outside_keys: 0 }
    }

    pub fn is_for(&self, query: &HistoryQuery, how: VersionRestore) -> bool {
        self.subject == Subject::of(query, how)
    }

    pub(super) fn contains(&self, time: TimeNs) -> bool {
        self.times.contains(&time)
    }

    fn survey_page(&mut self, kv: &dyn KvRead) -> Done<bool> {
        let mut heads = Keys::new(kv, self.subject.bucket, None);
        for _ in 0..HISTORY_ITEMS_MAX {
            let Some(key) = heads.first_from(&self.from)?.filter(|key| key.starts_with(&self.prefix)) else { return Ok(self.go_up()) };
            if let Some(searched) = self.searched.as_ref().filter(|searched| key.starts_with(searched)) {
                self.from = keys::end_of(searched);
                continue;
            }

            self.add(kv, &key)?;
            self.from = successor(&key);
            self.outside_keys += usize::from(self.searched.is_some());
        }
        Ok(self.outside_keys < OUTSIDE_KEYS_MAX && self.times.len() < TIMES_MAX)
    }

    /// Returns false at the bucket's root.
    fn go_up(&mut self) -> bool {
        let Some((_, path)) = self.prefix.split_last() else { return false };
        let end = path.iter().rposition(|byte| *byte == b'/').map_or(0, |slash| slash + 1);

        self.searched = Some(self.prefix.clone());
        self.prefix.truncate(end);
        self.from = self.prefix.clone();
        self.outside_keys < OUTSIDE_KEYS_MAX
    }

    fn add(&mut self, kv: &dyn KvRead, key: &Name) -> Done<()> {
        if records::is_record(key) {
            return Ok(());
        }

        let Subject { bucket, at, below, .. } = self.subject;
        let history = History::in_tree(kv, bucket, key)?;
        // The files that have come here since with contents from before, as by a restore.
        let mut arrived = BTreeSet::new();
        let mut is_of_moment = true;
        for version in history.newest_first(kv, below) {
            let version = version?;
            let inode = version.ino.map(|ino| dir::inode(kv, ino)).transpose()?;
            if version.created > at {
                arrived.extend(inode.filter(|inode| inode.mtime <= at).map(|inode| inode.btime));
                continue;
            }

            // A write moves the versions to a copy, which has the number 0. Leaving out the others spares most twins of a coarse clock.
            let has_ended_since = std::mem::take(&mut is_of_moment) && version.superseded.is_some();
            let counted = inode.filter(|inode| has_ended_since && inode.number == 0 || arrived.contains(&inode.btime));
            self.times.extend(counted.map(|inode| inode.btime));
            if arrived.is_empty() {
                break;
            }
        }
        Ok(())
    }
}

/// Adds one page of keys, and returns whether another follows.
pub fn survey_births(kv: &dyn KvRead, births: &mut Births) -> Result<MetaResult<bool>, StateError> {
    split(births.survey_page(kv))
}
