//! The pages of `holdfast versions`: the recorded versions at and below one path, and which of them to restore or to purge.

use super::versions::{Keys, successor};
use crate::fail::{Done, invalid, split};
use crate::kv::rows;
use crate::record::{BucketRecord, decode};
use crate::snapshot::reads::of_bucket;
use crate::versions::tree::{Key, records};
use crate::versions::{History, Settings, Version, etag, lifecycle, lock, purge};
use crate::{KvRead, StateError, bucket, dir, keys, object, usage};
use holdfast_objstore_proto::BucketId;
use holdfast_objstore_proto::meta::{Amount, Governance, HISTORY_ITEMS_MAX, Kind, MetaResult, Name, Shape, TimeNs, VersionId};

/// A page begins at this key, with the versions whose sequence numbers are below `below`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HistoryCursor {
    pub key: Name,
    pub below: u64,
}

impl Default for HistoryCursor {
    fn default() -> Self {
        Self { key: Name::new(), below: u64::MAX }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HistoryEntry {
    pub key: Name,
    pub sequence: u64,
    pub path: Name,
    pub id: VersionId,
    /// `None` for a delete marker.
    pub kind: Option<Kind>,
    pub size: u64,
    pub created: TimeNs,
    pub is_current: bool,
    pub is_locked: bool,
    pub is_incomplete: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Restoration {
    Missing,
    /// The path has other contents now.
    Changed,
    /// Something of another kind is at the path or above it.
    Blocked,
}

type Page<T> = (Vec<T>, Option<HistoryCursor>);

struct Scope<'a> {
    kv: &'a dyn KvRead,
    bucket: BucketId,
    record: BucketRecord,
    path: &'a [u8],
    keys: Keys<'a>,
    now: TimeNs,
}

impl<'a> Scope<'a> {
    fn new(kv: &'a dyn KvRead, bucket: BucketId, path: &'a [u8], now: TimeNs) -> Done<Self> {
        let record = bucket::by_id(kv, bucket)?;
        if !Settings::of(kv, bucket)?.is_versioned() {
            let name = String::from_utf8_lossy(&record.name);
            return invalid(format!("the bucket keeps no versions; `holdfast bucket set {name} --keep-versions 7d` turns them on"));
        }
        Ok(Self { kv, bucket, keys: Keys::new(kv, bucket, record.flat_root()), record, path, now })
    }

    /// The first key from `from` on that is the path, its record, or below it.
    fn next(&mut self, from: &[u8]) -> Done<Option<History>> {
        let below = [self.path, b"/"].concat();
        let mut key = self.keys.first_from(from.max(self.path))?;
        if !self.path.is_empty() && key.as_ref().is_some_and(|key| self.path_of(key) != self.path) {
            key = self.keys.first_from(from.max(&below))?.filter(|key| key.starts_with(&below));
        }
        key.map(|key| History::of(self.kv, self.bucket, self.record.flat_root(), &key)).transpose()
    }

    fn path_of(&self, key: &Name) -> Name {
        if self.record.shape == Shape::Tree { records::path_of(key) } else { key.clone() }
    }

    fn entry(&self, history: &History, version: &Version) -> Done<HistoryEntry> {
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
        })
    }

    fn versions<T>(mut self, cursor: &HistoryCursor, describe: impl Fn(&Self, &History, &Version) -> Done<T>) -> Done<Page<T>> {
        let mut found = Vec::new();
        let mut from = cursor.key.to_vec();
        while let Some(history) = self.next(&from)? {
            let key = history.key().clone();
            let below = if key == cursor.key { cursor.below } else { u64::MAX };
            for version in history.below(self.kv, below, HISTORY_ITEMS_MAX - found.len())? {
                found.push(describe(&self, &history, &version)?);
                if found.len() == HISTORY_ITEMS_MAX {
                    return Ok((found, Some(HistoryCursor { key, below: version.sequence })));
                }
            }
            from = successor(&key);
        }
        Ok((found, None))
    }

    /// Whether something of another kind had the path after this key's last version.
    fn is_outdated(&self, history: &History) -> Done<bool> {
        let path = self.path_of(history.key());
        let last = |history: &History| history.head.map(|head| head.current.sequence);
        for key in [records::key(&path, Kind::Dir), records::key(&path, Kind::Symlink), path] {
            if last(&History::in_tree(self.kv, self.bucket, &key)?) > last(history) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn restoration(&self, history: &History, at: Option<TimeNs>) -> Done<Option<(HistoryEntry, Restoration)>> {
        let wanted = history.newest(self.kv, |version| at.map_or(version.ino.is_some(), |at| version.created <= at))?;
        let Some(version) = wanted.filter(|version| version.ino.is_some()) else { return Ok(None) };
        let entry = self.entry(history, &version)?;
        let restoration = match split(object::entry_at(self.kv, &self.record, &entry.path))? {
            Ok(None) if at.is_none() && self.is_outdated(history)? => return Ok(None),
            Ok(None) => Restoration::Missing,
            Ok(Some(_)) if at.is_none() => return Ok(None),
            Ok(Some(found)) if Some(found.kind) == entry.kind => {
                let is_same = match (found.kind, version.ino) {
                    (Kind::File, _) => etag(self.kv, Some(found.ino))? == etag(self.kv, version.ino)?,
                    (Kind::Symlink, Some(ino)) => dir::inode(self.kv, found.ino)?.body == dir::inode(self.kv, ino)?.body,
                    _ => true,
                };
                if is_same {
                    return Ok(None);
                }
                Restoration::Changed
            }
            Ok(Some(_)) | Err(_) => Restoration::Blocked,
        };
        Ok(Some((entry, restoration)))
    }
}

/// One page of versions, by key and from the newest to the oldest.
pub fn history(
    kv: &dyn KvRead,
    bucket: BucketId,
    path: &[u8],
    cursor: &HistoryCursor,
    now: TimeNs,
) -> Result<MetaResult<Page<HistoryEntry>>, StateError> {
    split(of_bucket(kv, bucket, |kv, bucket, _| Scope::new(kv, bucket, path, now)?.versions(cursor, Scope::entry)))
}

/// The same, and whether a purge would remove each version now.
pub fn plan_purge(
    kv: &dyn KvRead,
    bucket: BucketId,
    path: &[u8],
    cursor: &HistoryCursor,
    now: TimeNs,
) -> Result<MetaResult<Page<(HistoryEntry, bool)>>, StateError> {
    split(Scope::new(kv, bucket, path, now).and_then(|scope| {
        crate::replication::check_writable(kv, bucket)?;
        scope.versions(cursor, |scope, history, version| {
            Ok((scope.entry(history, version)?, purge::is_removable(kv, bucket, &scope.record, history, version, now)?))
        })
    }))
}

/// For one page of keys: the versions of the time `at` that the tree lacks. Without a time, the last version of each missing path.
pub fn plan_restore(
    kv: &dyn KvRead,
    bucket: BucketId,
    path: &[u8],
    cursor: &HistoryCursor,
    at: Option<TimeNs>,
    now: TimeNs,
) -> Result<MetaResult<Page<(HistoryEntry, Restoration)>>, StateError> {
    split(Scope::new(kv, bucket, path, now).and_then(|mut scope| {
        crate::replication::check_writable(kv, bucket)?;
        if scope.record.shape == Shape::Flat {
            return invalid("this is a flat bucket; restore its versions over S3, for example with `mc undo`");
        }
        let mut found = Vec::new();
        let mut from = cursor.key.to_vec();
        for _ in 0..HISTORY_ITEMS_MAX {
            let Some(history) = scope.next(&from)? else { return Ok((found, None)) };
            found.extend(scope.restoration(&history, at)?);
            from = successor(history.key());
        }
        Ok((found, Some(HistoryCursor { key: from.into(), below: u64::MAX })))
    }))
}

/// What a tree with versions keeps besides its files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OldVersions {
    pub bucket: Name,
    pub amount: Amount,
    /// A lifecycle rule or, in a replica, the source removes them.
    pub expire: bool,
}

pub fn old_versions(kv: &dyn KvRead) -> Result<Vec<OldVersions>, StateError> {
    let mut found = Vec::new();
    for (row, value) in rows(kv, &[keys::OLD_VERSIONS], &[keys::OLD_VERSIONS + 1], usize::MAX)? {
        let id = BucketId(row.last_chunk().map_or(0, |id| u32::from_be_bytes(*id)));
        let Ok(record) = split(bucket::by_id(kv, id))? else { continue };
        let expire = !noncurrent_rules(kv, id)?.is_empty() || crate::replication::readable(kv, id)? != id;
        found.push(OldVersions { bucket: record.name, amount: decode::<usage::OldVersions>(&value)?.0, expire });
    }
    Ok(found)
}

/// The id and the days of each rule that removes noncurrent versions.
pub fn noncurrent_rules(kv: &dyn KvRead, bucket: BucketId) -> Result<Vec<(String, u32)>, StateError> {
    let rules = if Settings::of(kv, bucket)?.lifecycle.is_some() { lifecycle::stored(kv, bucket)?.rules } else { Vec::new() };
    Ok(rules.into_iter().filter_map(|rule| Some((rule.id, rule.noncurrent?.days))).collect())
}
