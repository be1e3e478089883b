//! Reads of object versions: one by its id, and listings. A page costs what it returns, however many versions it skips.

use crate::commands::bucket;
use crate::commands::object::{attr_of, etag_of, info, with_etag};
use crate::files::dir;
use crate::state::fail::{Done, split};
use crate::state::keys;
use crate::tracking::snapshot::reads::of_bucket;
use crate::tracking::versions::{History, Settings, Version, lifecycle, object_of};
use crate::{KvRead, StateError};
use bytes::Bytes;
use holdfast_objstore_proto::meta::{
    MetaResult, Name, Protection, Shape, SnapshotTag, StoredObject, VersionId, VersionItem, VersionMarker, VersionPage, VersionQuery,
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

/// A version, or with `None` the current one. `NotFound`, `NoSuchVersion`, `DeleteMarker`, `NoSuchBucket`.
pub fn version(kv: &dyn KvRead, bucket: BucketId, key: &Name, wanted: Option<VersionId>) -> Result<MetaResult<StoredObject>, StateError> {
    let is_snapshot = SnapshotTag::of_bucket(bucket).is_some();
    split(of_bucket(kv, bucket, |kv, bucket, numbers| {
        let record = bucket::by_id(kv, bucket)?;
        let (root, settings) = (record.root, Settings::of(kv, bucket)?);
        if record.shape == Shape::Tree {
            let has_versions = settings.is_versioned() && !is_snapshot;
            let object = super::tree_versions::version(kv, bucket, &record, &settings, key, wanted, has_versions)?;
            return Ok(StoredObject { attr: numbers.attr(object.attr), ..object });
        }
        let (id, version, ino) = object_of(History::load(kv, bucket, root, key)?.find(kv, wanted)?, wanted, &settings)?;
        let inode = dir::inode(kv, ino)?;
        let (attr, info) = (numbers.attr(attr_of(ino, &inode)), with_etag(ino, &inode, info(kv, ino)?));
        let expiry = if version.superseded.is_none() { lifecycle::expiry(kv, &settings, key, &attr, &info)? } else { None };
        let (version, lock) = (settings.is_versioned().then_some(id), settings.has_lock.then_some(version.lock));
        Ok(StoredObject { version, attr, info, lock, expiry })
    }))
}

/// The keys that have any version. In a flat bucket, it merges the directory entries with the heads.
pub(crate) struct Keys<'a> {
    kv: &'a dyn KvRead,
    /// The start of each kind of row, and the key that its last scan found.
    sources: Vec<(Vec<u8>, Option<Option<Name>>)>,
}

impl<'a> Keys<'a> {
    pub fn new(kv: &'a dyn KvRead, bucket: BucketId, flat_root: Option<InodeId>) -> Self {
        let starts = flat_root.map(|root| keys::dentry(root, b"").to_vec()).into_iter().chain([keys::version_head(bucket, b"")]);
        Self { kv, sources: starts.map(|start| (start, None)).collect() }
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

/// One page of the versions in a flat bucket, or in a tree with versioning. `NoSuchBucket`.
pub fn list_versions(kv: &dyn KvRead, bucket: BucketId, query: &VersionQuery) -> Result<MetaResult<VersionPage>, StateError> {
    split(of_bucket(kv, bucket, |kv, bucket, _| list_in(kv, bucket, query)))
}

/// The common prefix under which a listing shows `key`.
pub(super) fn common_prefix(query: &VersionQuery, key: &Name) -> Option<Name> {
    let delimiter = query.delimiter.as_deref().filter(|delimiter| !delimiter.is_empty())?;
    let at = key.strip_prefix(&query.prefix[..])?.windows(delimiter.len()).position(|window| window == delimiter)?;
    Some(key.slice(..query.prefix.len() + at + delimiter.len()))
}

pub(super) fn item(kv: &dyn KvRead, key: &Name, id: VersionId, version: &Version, is_latest: bool) -> Done<VersionItem> {
    let object = match version.ino {
        Some(ino) => {
            let inode = dir::inode(kv, ino)?;
            Some((attr_of(ino, &inode).size, etag_of(ino, &inode, info(kv, ino)?.as_ref())))
        }
        None => None,
    };
    Ok(VersionItem::Version { key: key.clone(), id, is_latest, modified: version.created, object })
}

fn list_in(kv: &dyn KvRead, bucket: BucketId, query: &VersionQuery) -> Done<VersionPage> {
    let record = bucket::by_id(kv, bucket)?;
    let Some(root) = record.flat_root() else { return super::tree_versions::list(kv, bucket, &record, query) };

    let common = |key: &Name| common_prefix(query, key);
    let start = match &query.after {
        None => Some(Vec::new()),
        Some(after) if common(&after.key).as_ref() == Some(&after.key) => keys::after_prefix(&after.key),
        Some(VersionMarker { key, version: None }) => Some(successor(key)),
        Some(VersionMarker { key, .. }) => Some(key.to_vec()),
    };
    let mut from = start.map(|start| start.max(query.prefix.to_vec()));

    let (mut keys, mut items) = (Keys::new(kv, bucket, Some(root)), Vec::new());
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
            items.push(item(kv, &key, head.id(&version), &version, version.superseded.is_none())?);
        }
    }

    Ok(page_of(items, query))
}

/// One item beyond the page tells that the listing is truncated.
pub(super) fn page_of(mut items: Vec<VersionItem>, query: &VersionQuery) -> VersionPage {
    let is_truncated = items.len() > query.items_max;
    items.truncate(query.items_max);
    let next = items.last().filter(|_| is_truncated).map(|last| match last {
        VersionItem::Version { key, id, .. } => VersionMarker { key: key.clone(), version: Some(*id) },
        VersionItem::CommonPrefix(prefix) => VersionMarker { key: prefix.clone(), version: None },
    });
    VersionPage { items, next }
}
