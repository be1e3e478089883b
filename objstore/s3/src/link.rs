//! Links to folders. A link is an expiring key whose policy covers one folder, and which works only while that folder is in its place.
//!
//! The policy decides what a request may do. This module adds the two rules that no policy can state: the folder must be the one
//! that was shared, and a multipart upload must be the link's own.

mod policy;

pub use policy::link_policy;

use crate::access::Caller;
use crate::access::need::{Kind, Need};
use crate::door::{Inner, Session};
use crate::info::{UPLOAD_INITIATOR, upload_note};
use crate::{error, ops};
use holdfast_objstore_proto::access::SharedFolder;
use holdfast_objstore_proto::meta::{self, ListQuery, MetaError, MetaResult};
use s3s::{S3ErrorCode, S3Result, s3_error};
use serde_json::{Value, json};

/// Refuses a link whose folder was moved or deleted. Any other caller passes.
///
/// Call it after a read. That read has made the mounts commit their queued moves, so it cannot have seen another folder unnoticed.
pub(crate) async fn check_folder(door: &Inner, caller: &Caller) -> S3Result<()> {
    let Some(folder) = caller.link() else { return Ok(()) };
    let session = door.session().await?;
    match Box::pin(is_in_place(&session, folder)).await {
        Ok(true) => Ok(()),
        Ok(false) | Err(MetaError::NoSuchBucket | MetaError::Stale) => {
            Err(s3_error!(InvalidAccessKeyId, "The link has ended, because its folder was moved or deleted."))
        }
        Err(other) => Err(error::meta(other)),
    }
}

async fn is_in_place(session: &Session, folder: &SharedFolder) -> MetaResult<bool> {
    let bucket = session.meta.bucket(ops::key(&folder.bucket_name)).await?;
    if bucket.id != folder.bucket || folder.prefix.is_empty() {
        return Ok(bucket.id == folder.bucket);
    }

    let Some(directory) = folder.directory else {
        let query = ListQuery { prefix: ops::key(&folder.prefix), delimiter: None, after: None, keys_max: 1 };
        let page = session.meta.list(bucket.id, query).await?;
        return Ok(!page.items.is_empty() || page.next.is_some());
    };

    let mut ino = bucket.root;
    for name in folder.prefix.split_terminator('/') {
        match session.meta.lookup(ino, ops::key(name)).await?.entry {
            Some(entry) if entry.attr.kind == meta::Kind::Dir => ino = entry.ino,
            _ => return Ok(false),
        }
    }
    Ok(ino == directory)
}

/// Upload ids can be guessed, so a link could otherwise change or abort the upload of somebody else. Any other caller passes.
pub(crate) async fn check_upload(door: &Inner, caller: &Caller, need: &Need<'_>) -> S3Result<()> {
    let (Some(folder), Kind::Part { upload, .. } | Kind::Upload(upload), Some(key)) = (caller.link(), need.kind, need.key) else {
        return Ok(());
    };

    let session = door.session().await?;
    let found = match ops::multipart::find(&session, folder.bucket, ops::upload_id(upload)?, key).await {
        // A client repeats a completion whose answer was lost. The operation answers only one that knows the parts.
        Err(e) if *e.code() == S3ErrorCode::NoSuchUpload && matches!(need.kind, Kind::Part { completes: true, .. }) => return Ok(()),
        found => found?,
    };
    let initiator = caller.initiator();
    let is_own = initiator.is_some() && upload_note(&found.info, UPLOAD_INITIATOR) == initiator.as_deref();
    if is_own { Ok(()) } else { Err(S3ErrorCode::NoSuchUpload.into()) }
}

/// What the page of a link needs to know.
pub(crate) async fn describe(door: &Inner, caller: &Caller) -> S3Result<Value> {
    let folder = caller.link().ok_or_else(|| s3_error!(AccessDenied, "This key is not that of a link."))?;
    check_folder(door, caller).await?;

    let allows_uploads = caller.stored_record().is_some_and(|record| !record.key.permissions.read_only);
    let expires_ms = caller.validity().and_then(|validity| validity.expires_ns).map(|ns| ns / 1_000_000);
    Ok(json!({ "bucket": folder.bucket_name, "prefix": folder.prefix, "expires_ms": expires_ms, "allows_uploads": allows_uploads }))
}
