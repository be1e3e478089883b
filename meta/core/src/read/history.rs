//! The pages of `holdfast versions`: the recorded versions at and below one path, and which of them a purge removes.

use super::versions::{Keys, successor};
use crate::commands::bucket;
use crate::files::{dir, paths};
use crate::state::fail::{Done, invalid, split};
use crate::state::record::BucketRecord;
use crate::tracking::callers;
use crate::tracking::snapshot::reads::of_bucket;
use crate::tracking::versions::tree::clearance::{self, Sight};
use crate::tracking::versions::tree::{self, Key, directories, records};
use crate::tracking::versions::{History, Settings, Version, lock, purge};
use crate::{KvRead, StateError};
use holdfast_objstore_proto::meta::{
    Fate, Governance, HISTORY_ITEMS_MAX, HistoryCursor, HistoryEntry, HistoryPage, Kind, MetaError, MetaResult, Name, Shape, TimeNs, User,
    VersionId,
};
use holdfast_objstore_proto::{BucketId, InodeId};

/// One page of a path's history.
#[derive(Clone)]
pub struct HistoryQuery<'a> {
    pub bucket: BucketId,
    /// Without a slash at either end. Empty for the whole bucket.
    pub path: &'a [u8],
    pub cursor: HistoryCursor,
    /// `None` for an administrator.
    pub user: Option<&'a User>,
}

pub(super) struct Scope<'a> {
    pub kv: &'a dyn KvRead,
    pub bucket: BucketId,
    pub record: BucketRecord,
    pub query: &'a HistoryQuery<'a>,
    pub now: TimeNs,
}

impl<'a> Scope<'a> {
    pub fn new(kv: &'a dyn KvRead, bucket: BucketId, query: &'a HistoryQuery<'a>, now: TimeNs) -> Done<Self> {
        let record = bucket::by_id(kv, bucket)?;
        if !Settings::of(kv, bucket)?.is_versioned() {
            let name = String::from_utf8_lossy(&record.name);
            return invalid(format!("the bucket keeps no versions; `holdfast bucket set {name} --keep-versions 7d` turns them on"));
        }
        Ok(Self { kv, bucket, record, query, now })
    }

    pub fn history(&self, key: &Name) -> Done<History> {
        History::of(self.kv, self.bucket, self.record.flat_root(), key)
    }

    /// The first key from `from` on that is the path, its record, or below it.
    fn next(&self, keys: &mut Keys, from: &[u8]) -> Done<Option<History>> {
        let path = self.query.path;
        let below = [path, b"/"].concat();
        let mut key = keys.first_from(from.max(path))?;
        if !path.is_empty() && key.as_ref().is_some_and(|key| self.path_of(key) != path) {
            key = keys.first_from(from.max(&below))?.filter(|key| key.starts_with(&below));
        }
        key.map(|key| self.history(&key)).transpose()
    }

    /// Visits one page of keys, and returns the start of the next. A directory returns from its record, so its S3 key is left out.
    pub fn each_key(&self, mut visit: impl FnMut(&History) -> Done<()>) -> Done<Option<HistoryCursor>> {
        let mut keys = Keys::new(self.kv, self.bucket, self.record.flat_root());
        let mut from = self.query.cursor.key.to_vec();
        for _ in 0..HISTORY_ITEMS_MAX {
            let Some(history) = self.next(&mut keys, &from)? else { return Ok(None) };
            if !directories::is_key(history.key()) {
                visit(&history)?;
            }
            from = successor(history.key());
        }
        Ok(Some(HistoryCursor { key: from.into(), ..self.query.cursor.clone() }))
    }

    pub fn path_of(&self, key: &Name) -> Name {
        if self.record.shape == Shape::Tree { records::path_of(key) } else { key.clone() }
    }

    pub fn contains(&self, path: &[u8]) -> bool {
        self.query.path.is_empty() || path.strip_prefix(self.query.path).is_some_and(|rest| matches!(rest, [] | [b'/', ..]))
    }

    /// Whether the version is in the requester's listing.
    pub fn is_visible(&self, history: &History, version: &Version) -> Done<bool> {
        Ok(self.sight(history, version)? == Sight::Own)
    }

    /// A user sees a delete marker together with the version that it hides.
    pub fn sight(&self, history: &History, version: &Version) -> Done<Sight> {
        // A flat bucket has no modes. A gateway asks as root, after its own check of the key's rights.
        let user = self.query.user.filter(|user| !user.is_root || self.record.shape == Shape::Tree);
        let Some(user) = user else { return Ok(Sight::Own) };
        let shown = match version.ino {
            Some(_) => Some(*version),
            None => history.below(self.kv, version.sequence, 1)?.pop(),
        };
        let Some(shown) = shown.filter(|_| self.record.shape == Shape::Tree && !directories::is_key(history.key())) else {
            return Ok(Sight::Nothing);
        };
        clearance::sight(self.kv, self.bucket, &self.record, history, &shown, user, self.query.path.len())
    }

    pub fn entry(&self, history: &History, version: &Version) -> Done<HistoryEntry> {
        let key = history.key().clone();
        let inode = version.ino.map(|ino| dir::inode(self.kv, ino)).transpose()?;
        let is_current = version.superseded.is_none()
            && (self.record.shape == Shape::Flat || Key::load(self.kv, self.bucket, &self.record, &key)?.pending.is_none());
        Ok(HistoryEntry {
            path: self.path_of(&key),
            key,
            sequence: version.sequence,
            id: history.head.map_or(VersionId::Null, |head| head.id(version)),
            kind: inode.as_ref().map(|inode| inode.kind()),
            size: inode.as_ref().filter(|inode| inode.kind() == Kind::File).map_or(0, |inode| inode.size),
            created: version.created,
            is_current,
            is_locked: split(lock::check_removal(self.kv, &version.lock, Governance::Respect, self.now))?.is_err(),
            is_incomplete: inode.is_some_and(|inode| inode.marks.is_incomplete),
            fate: None,
            is_nearest: false,
            reason: None,
            caller: callers::of_version(self.kv, self.bucket, history.head.map_or(0, |head| head.number), version.sequence)?,
        })
    }

    fn versions(&self, describe: impl Fn(&Self, &History, &Version) -> Done<HistoryEntry>) -> Done<HistoryPage> {
        let cursor = &self.query.cursor;
        let mut keys = Keys::new(self.kv, self.bucket, self.record.flat_root());
        let mut found = Vec::new();
        let mut left = HISTORY_ITEMS_MAX;
        let mut from = cursor.key.to_vec();
        while let Some(history) = self.next(&mut keys, &from)? {
            let key = history.key().clone();
            let below = if key == cursor.key { cursor.below } else { u64::MAX };
            for version in history.below(self.kv, below, left)? {
                if self.is_visible(&history, &version)? {
                    found.push(describe(self, &history, &version)?);
                }
                left -= 1;
                if left == 0 {
                    return Ok((found, Some(HistoryCursor { key, below: version.sequence, ..cursor.clone() })));
                }
            }
            from = successor(&key);
        }
        Ok((found, None))
    }

    fn purge_entry(&self, history: &History, version: &Version) -> Done<HistoryEntry> {
        let mut entry = self.entry(history, version)?;
        let goes = purge::is_removable(self.kv, self.bucket, &self.record, history, version, self.now)?;
        entry.fate = Some(if goes { Fate::Purged } else { Fate::Kept });
        let Some(ino) = version.ino.filter(|_| entry.kind == Some(Kind::File) && self.record.shape == Shape::Tree) else {
            return Ok(entry);
        };
        if !goes && !entry.is_current && !entry.is_locked {
            entry.reason = Some("it stays until the present file has been closed for two seconds; purge again then".into());
        } else if goes && dir::inode(self.kv, ino)?.nlink == 0 {
            // An editor's backup, or the name before or after a rename.
            let elsewhere = tree::versions_of(self.kv, ino, 16)?.into_iter().find(|(key, _)| !self.contains(key));
            entry.reason = elsewhere.map(|(key, _)| format!("its contents stay in a version of {:?}", String::from_utf8_lossy(&key)));
        }
        Ok(entry)
    }
}

/// One page of versions, by key and from the newest to the oldest.
pub fn history(kv: &dyn KvRead, query: &HistoryQuery, now: TimeNs) -> Result<MetaResult<HistoryPage>, StateError> {
    split(of_bucket(kv, query.bucket, |kv, bucket, _| Scope::new(kv, bucket, query, now)?.versions(Scope::entry)))
}

/// The same, and whether a purge would remove each version now.
pub fn plan_purge(kv: &dyn KvRead, query: &HistoryQuery, now: TimeNs) -> Result<MetaResult<HistoryPage>, StateError> {
    split(Scope::new(kv, query.bucket, query, now).and_then(|scope| {
        crate::commands::replication::check_writable(kv, query.bucket)?;
        scope.versions(Scope::purge_entry)
    }))
}

/// No version of the bucket has this sequence number or a greater one yet.
pub fn next_sequence(kv: &dyn KvRead, bucket: BucketId) -> Result<u64, StateError> {
    Ok(Settings::of(kv, bucket)?.last_sequence.saturating_add(1))
}

/// The path of a directory in a tree, without a slash at either end.
pub fn path_of_directory(kv: &dyn KvRead, bucket: BucketId, ino: InodeId) -> Result<MetaResult<Name>, StateError> {
    split(bucket::by_id(kv, bucket).and_then(|record| {
        if ino == record.root {
            return Ok(Name::new());
        }
        // Before that, a name may lack its row.
        if !Settings::of(kv, bucket)?.is_versioned() {
            return invalid("the bucket keeps no versions; an administrator turns them on with `holdfast bucket set --keep-versions`");
        }
        let is_in_bucket = dir::open(kv, ino)?.bucket == bucket;
        let link = paths::links(kv, ino, &[], 1)?.pop().filter(|_| is_in_bucket).ok_or(MetaError::Stale)?;
        Ok(paths::path(kv, record.root, link.dir, &link.name)?.ok_or(MetaError::NameTooLong)?)
    }))
}
