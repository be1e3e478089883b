//! The bucket of a deleted Kubernetes volume is closed to every key and policy until it is renamed back.

use crate::door::Session;
use crate::error;
use holdfast_objstore_proto::csi::{DELETED_SUFFIX, SNAPSHOT_PREFIX};
use holdfast_objstore_proto::meta::{Bucket, MetaError, SnapshotTag};
use s3s::{S3Result, s3_error};

pub async fn refuse(session: &Session, bucket: &Bucket) -> S3Result<()> {
    if is_one(session, bucket).await? { Err(s3_error!(AccessDenied, "The bucket belongs to a deleted Kubernetes volume.")) } else { Ok(()) }
}

pub async fn leave_out(session: &Session, buckets: Vec<Bucket>) -> S3Result<Vec<Bucket>> {
    let mut others = Vec::new();
    for bucket in buckets {
        if !is_one(session, &bucket).await? {
            others.push(bucket);
        }
    }
    Ok(others)
}

/// A user's own bucket may have the suffix too. Any other name costs no request.
async fn is_one(session: &Session, bucket: &Bucket) -> S3Result<bool> {
    let mut next = bucket.name.ends_with(DELETED_SUFFIX.as_bytes()).then_some(0);
    while let Some(cookie) = next {
        let snapshots = match session.meta.readdir(SnapshotTag::LIST.inode(bucket.root), cookie, 256).await {
            // The directory of snapshots exists only while there are any.
            Err(MetaError::NotFound | MetaError::Stale) => break,
            page => page.map_err(error::meta)?.0,
        };
        if snapshots.iter().any(|(entry, _)| entry.name.starts_with(SNAPSHOT_PREFIX.as_bytes())) {
            return Ok(true);
        }
        next = snapshots.last().map(|(entry, _)| entry.cookie);
    }
    Ok(false)
}
