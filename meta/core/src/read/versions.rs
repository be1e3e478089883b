//! Reads of object versions: one by its id, and listings. A page costs what it returns, however many versions it skips.

use crate::fail::{Done, invalid, split};
use crate::object::{attr_of, etag_of, info, with_etag};
use crate::snapshot::reads::of_bucket;
use crate::versions::{History, Settings, lifecycle, object_of};
use crate::{KvRead, StateError, bucket, dir, keys};
use bytes::Bytes;
use holdfast_objstore_proto::meta::{
    MetaResult, Name, Protection, Shape, StoredObject, VersionId, VersionItem, VersionMarker, VersionPage, VersionQuery,
};
use holdfast_objstore_proto::{BucketId, InodeId};
use std::ops::ControlFlow;

/// `NoSuchBucket`.
pub fn protection(kv: &dyn KvRead, bucket: BucketId) -> Result<MetaResult<Protection>, StateError> {
    split(bucket::by_id(kv, bucket).and_then(|_| {
        let Settings { versioning, has_lock, default_retention, lifecycle, .. } = Settings::of(kv, bucket)?;
        let lifecycle = lifecycle.map(|_| lifecycle::stored(kv, bucket)).transpose()?.map(|rules| rules.document);
        Ok(Protection { versioning, has_lock, default_retention, lifecycle })
    }))
}

fn flat_root(kv: &dyn KvRead, bucket: BucketId) -> Done<InodeId> {
    let record = bucket::by_id(kv, bucket)?;
    if record.shape == Shape::Flat { Ok(record.root) } else { invalid("a tree bucket has no versions") }
}

/// A version, or with `None` the current one. A tree has only those. `NotFound`, `NoSuchVersion`, `DeleteMarker`, `NoSuchBucket`.
pub fn version(kv: &dyn KvRead, bucket: BucketId, key: &Name, wanted: Option<VersionId>) -> Result<MetaResult<StoredObject>, StateError> {
    split(of_bucket(kv, bucket, |kv, bucket, numbers| {
        let record = bucket::by_id(kv, bucket)?;
        let (root, settings) = (record.root, Settings::of(kv, bucket)?);
        if record.shape == Shape::Tree {
            if wanted.is_some() {
                return invalid("a tree bucket has no versions");
            }
            let (attr, info) = super::objects::object_at(kv, &record, key)?;
            let expiry = if settings.lifecycle.is_some() {
                let now = super::trusted_time(kv)?.map_or(attr.ctime, |trusted| trusted.time);
                lifecycle::expiry(kv, &settings, key, &super::ages::at_path(kv, &record, key, &attr, now)?, &info)?
            } else {
                None
            };
            return Ok(StoredObject { version: None, lock: None, expiry, attr: numbers.attr(attr), info });
        }
        let (id, version, ino) = object_of(History::load(kv, bucket, root, key)?.find(kv, wanted)?, wanted, &settings)?;
        let inode = dir::inode(kv, ino)?;
        let (attr, info) = (numbers.attr(attr_of(ino, &inode)), with_etag(ino, &inode, info(kv, ino)?));
        let expiry = if version.superseded.is_none() { lifecycle::expiry(kv, &settings, key, &attr, &info)? } else { None };
        let (version, lock) = (settings.is_versioned().then_some(id), settings.has_lock.then_some(version.lock));
        Ok(StoredObject { version, attr, info, lock, expiry })
    }))
}

/// The keys of a flat bucket that have any version. It merges the directory entries with the heads.
pub(crate) struct Keys<'a> {
    kv: &'a dyn KvRead,
    /// The start of each kind of row, and the key that its last scan found.
    sources: [(Vec<u8>, Option<Option<Name>>); 2],
}

impl<'a> Keys<'a> {
    pub fn new(kv: &'a dyn KvRead, bucket: BucketId, root: InodeId) -> Self {
        Self { kv, sources: [(keys::dentry(root, b""), None), (keys::version_head(bucket, b""), None)] }
    }

    /// The first key at or above `from`, which must not decrease from call to call.
    pub fn first_from(&mut self, from: &[u8]) -> Result<Option<Name>, StateError> {
        for (start, found) in &mut self.sources {
            if found.as_ref().is_none_or(|found| found.as_ref().is_some_and(|key| key[..] < *from)) {
                *found = Some(None);
                self.kv.scan(&[start, from].concat(), &keys::end_of(start), &mut |row, _| {
                    *found = Some(Some(Bytes::copy_from_slice(&row[start.len()..])));
                    ControlFlow::Break(())
                })?;
            }
        }
        Ok(self.sources.iter().filter_map(|(_, found)| found.clone().flatten()).min())
    }
}

/// The least key above `key`.
pub(super) fn successor(key: &[u8]) -> Vec<u8> {
    [key, b"\0"].concat()
}

/// One page of the versions in a flat bucket. `NoSuchBucket`.
pub fn list_versions(kv: &dyn KvRead, bucket: BucketId, query: &VersionQuery) -> Result<MetaResult<VersionPage>, StateError> {
    split(of_bucket(kv, bucket, |kv, bucket, _| list_in(kv, bucket, query)))
}

fn list_in(kv: &dyn KvRead, bucket: BucketId, query: &VersionQuery) -> Done<VersionPage> {
    let root = flat_root(kv, bucket)?;
    let common = |key: &Name| {
        let delimiter = query.delimiter.as_deref().filter(|delimiter| !delimiter.is_empty())?;
        let at = key.strip_prefix(&query.prefix[..])?.windows(delimiter.len()).position(|window| window == delimiter)?;
        Some(key.slice(..query.prefix.len() + at + delimiter.len()))
    };
    let start = match &query.after {
        None => Some(Vec::new()),
        Some(after) if common(&after.key).as_ref() == Some(&after.key) => keys::after_prefix(&after.key),
        Some(VersionMarker { key, version: None }) => Some(successor(key)),
        Some(VersionMarker { key, .. }) => Some(key.to_vec()),
    };
    let mut from = start.map(|start| start.max(query.prefix.to_vec()));
    let (mut keys, mut items) = (Keys::new(kv, bucket, root), Vec::new());
    // One item beyond the page tells whether the listing is truncated.
    while items.len() <= query.items_max
        && let Some(start) = &from
        && let Some(key) = keys.first_from(start)?.filter(|key| key.starts_with(&query.prefix))
    {
        if let Some(prefix) = common(&key) {
            from = keys::after_prefix(&prefix);
            items.push(VersionItem::CommonPrefix(prefix));
            continue;
        }
        from = Some(successor(&key));
        let history = History::load(kv, bucket, root, &key)?;
        let Some(head) = history.head else { continue };
        let below = match query.after.as_ref().filter(|after| after.key == key).and_then(|after| after.version) {
            Some(VersionId::Sequence(sequence)) => sequence,
            // A deleted null version has left no position. Starting the key again may repeat versions, but omits none.
            Some(VersionId::Null) => head.null.unwrap_or(u64::MAX),
            None => u64::MAX,
        };
        for version in history.below(kv, below, (query.items_max - items.len()).saturating_add(1))? {
            let object = match version.ino {
                Some(ino) => {
                    let inode = dir::inode(kv, ino)?;
                    Some((inode.size, etag_of(ino, &inode, info(kv, ino)?.as_ref())))
                }
                None => None,
            };
            let (id, is_latest) = (head.id(&version), version.superseded.is_none());
            items.push(VersionItem::Version { key: key.clone(), id, is_latest, modified: version.created, object });
        }
    }
    let is_truncated = items.len() > query.items_max;
    items.truncate(query.items_max);
    let next = items.last().filter(|_| is_truncated).map(|last| match last {
        VersionItem::Version { key, id, .. } => VersionMarker { key: key.clone(), version: Some(*id) },
        VersionItem::CommonPrefix(prefix) => VersionMarker { key: prefix.clone(), version: None },
    });
    Ok(VersionPage { items, next })
}
