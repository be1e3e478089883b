//! Finds the directory that a mount shows as its root.

use crate::error::from_meta;
use crate::types::{Config, Error, Result};
use holdfast_meta_client::Meta;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{Bucket, Kind, MetaError, MetaResult, Shape, SnapshotTag};
use holdfast_objstore_proto::replication::NEWEST_POINT;

/// Symbolic links are not followed. `NotDir` unless the path leads to a directory, and `NotSupported` in a flat bucket.
/// `Stale` without the snapshot.
pub(crate) async fn find(meta: &dyn Meta, bucket: &Bucket, config: &Config) -> Result<InodeId> {
    let path = &config.subdir;
    if bucket.shape == Shape::Flat && !path.is_empty() {
        return Err(Error::NotSupported);
    }
    let mut dir = bucket.root;
    if let Some(name) = &config.snapshot {
        let list = SnapshotTag::LIST.inode(dir);
        dir = meta.lookup(list, name.clone()).await.map_err(from_meta)?.entry.ok_or(Error::Stale)?.ino;
        meta.release(vec![list, dir]);
    } else if let Some(point) = newest_point(meta, bucket).await.map_err(from_meta)? {
        dir = point;
    }
    for name in path {
        let entry = meta.lookup(dir, name.clone()).await.map_err(from_meta)?.entry;
        // The mount caches nothing yet, and never caches the directories above its root.
        meta.release(entry.iter().map(|entry| entry.ino).chain([dir]).collect());
        dir = entry.filter(|entry| entry.attr.kind == Kind::Dir).ok_or(Error::NotDir)?.ino;
    }
    Ok(dir)
}

/// Opens a mounted subdirectory for as long as the session lasts, so that it does not vanish with its last S3 key.
pub(crate) async fn keep(meta: &dyn Meta, bucket: &Bucket, root: InodeId) -> MetaResult<()> {
    if root == bucket.root || SnapshotTag::of_inode(root).is_some() {
        return Ok(());
    }
    match meta.opened(root).await {
        // Another mount has removed it.
        Err(MetaError::Stale) => Ok(()),
        opened => opened,
    }
}

/// A replica is mounted at its newest point. The point does not expire while this session has its root open.
async fn newest_point(meta: &dyn Meta, bucket: &Bucket) -> MetaResult<Option<InodeId>> {
    let list = SnapshotTag::LIST.inode(bucket.root);
    let root = match meta.lookup(list, NEWEST_POINT.into()).await {
        Err(MetaError::Stale) => return Ok(None),
        looked => looked?.entry.map(|entry| entry.ino),
    };
    meta.release(root.into_iter().chain([list]).collect());
    if let Some(root) = root {
        meta.opened(root).await?;
    }
    Ok(root)
}
