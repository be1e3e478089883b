//! DELETE of one object and of many.

use crate::access::{Access, Caller};
use crate::characters::legible;
use crate::conditions::WriteConditions;
use crate::door::{Inner, Session};
use crate::{directories, error, events, versioning};
use futures::stream::{self, StreamExt};
use holdfast_objstore_proto::meta::{Bucket, Command, Condition, Governance, Reply, VersionChange, VersionId};
use s3s::dto::*;
use s3s::{S3Error, S3ErrorCode, S3Request, S3Response, S3Result};
use std::sync::Arc;

/// Keys in one multi-delete, as S3 limits it.
const KEYS_MAX: usize = 1000;
/// Commits of one multi-delete in flight: they share log flushes.
const COMMITS_AT_ONCE: usize = 32;

pub async fn one(door: &Arc<Inner>, r: S3Request<DeleteObjectInput>) -> S3Result<S3Response<DeleteObjectOutput>> {
    let i = r.input;
    let condition = WriteConditions::new(i.if_match.as_ref(), None).direct;
    let access = Access::of(&r.extensions)?;
    let governance = access.governance(&i.key, i.version_id.as_deref(), None, i.bypass_governance_retention);
    let session = door.session().await?;
    let bucket = access.bucket()?;
    let sender = (Caller::of(&r.extensions), events::user_agent(&r.extensions, &r.headers));
    let marker = remove(door, &session, &bucket, (&i.key, i.version_id.as_deref()), condition, governance, sender).await?;
    let (delete_marker, version_id) = (marker.map(|_| true), marker.map(|id| id.to_string()).or(i.version_id));
    Ok(S3Response::new(DeleteObjectOutput { delete_marker, version_id, request_charged: None }))
}

/// Removing what is not there succeeds, unless a condition names what should have been. Returns the delete marker that it added or removed.
async fn remove(
    door: &Arc<Inner>,
    session: &Session,
    bucket: &Bucket,
    (key, version): (&str, Option<&str>),
    condition: Condition,
    governance: Governance,
    (caller, user_agent): (&Caller, Option<String>),
) -> S3Result<Option<VersionId>> {
    let version = versioning::parse_id(version)?;
    let command = if version.is_some() {
        Command::ChangeVersion { bucket: bucket.id, key: super::key(key), version, change: VersionChange::Delete { condition, governance } }
    } else {
        match user_agent {
            Some(user_agent) => Command::DeleteObjectWithAgent { bucket: bucket.id, key: super::key(key), condition, user_agent },
            None => Command::DeleteObject { bucket: bucket.id, key: super::key(key), condition },
        }
    };
    let reply = door.commit_for(Some(caller), session, command).await.map_err(error::meta)?;
    if key.ends_with('/') && matches!(reply, Reply::MarkerAdded(_) | Reply::Removed { ino: Some(_) }) {
        Box::pin(directories::remove_after_key(door, caller, session, bucket, key)).await?;
    }
    match reply {
        Reply::MarkerAdded(marker) => Ok(Some(marker)),
        Reply::VersionRemoved { was_marker } => Ok(version.filter(|_| was_marker)),
        Reply::Removed { ino: None } if key.ends_with('/') => {
            Box::pin(directories::remove_if_empty(door, caller, session, bucket, key)).await.map(|()| None)
        }
        _ => Ok(None),
    }
}

/// What has to hold for one of many, as for a single one.
fn condition_of(o: &ObjectIdentifier) -> S3Result<Condition> {
    if o.last_modified_time.is_some() || o.size.is_some() {
        return Err(S3Error::with_message(S3ErrorCode::NotImplemented, "conditions on time and size are for directory buckets"));
    }
    Ok(Condition { absent: false, etag: o.e_tag.as_ref().map(|e| e.value().to_string()) })
}

pub async fn many(door: &Arc<Inner>, r: S3Request<DeleteObjectsInput>) -> S3Result<S3Response<DeleteObjectsOutput>> {
    let delete = r.input.delete;
    if delete.objects.is_empty() || delete.objects.len() > KEYS_MAX {
        return Err(S3Error::with_message(S3ErrorCode::MalformedXML, "a multi-delete names 1 to 1000 keys"));
    }
    let session = door.session().await?;
    let access = Access::of(&r.extensions)?;
    let bucket = access.bucket()?;
    let quiet = delete.quiet.unwrap_or(false);
    let bypass = r.input.bypass_governance_retention;
    let user_agent = events::user_agent(&r.extensions, &r.headers);
    let caller = Caller::of(&r.extensions);
    let done: Vec<(ObjectIdentifier, S3Result<Option<VersionId>>)> = stream::iter(delete.objects)
        .map(|o| {
            let (door, session, bucket) = (door.clone(), session.clone(), &bucket);
            let user_agent = user_agent.clone();
            async move {
                let (version, etag) = (o.version_id.as_deref(), o.e_tag.as_ref());
                let result = match access.check_deletion(&door, &o.key, version, etag).await.and_then(|()| condition_of(&o)) {
                    Ok(condition) => {
                        let governance = access.governance(&o.key, version, etag, bypass);
                        remove(&door, &session, bucket, (&o.key, version), condition, governance, (caller, user_agent)).await
                    }
                    Err(e) => Err(e),
                };
                (o, result)
            }
        })
        .buffered(COMMITS_AT_ONCE)
        .collect()
        .await;
    let (mut deleted, mut errors) = (Vec::new(), Vec::new());
    for (ObjectIdentifier { key, version_id, .. }, result) in done {
        let (key, version_id) = (legible(key), version_id.map(legible));
        match result {
            Ok(_) if quiet => {}
            Ok(marker) => deleted.push(DeletedObject {
                key: Some(key),
                version_id,
                delete_marker: marker.map(|_| true),
                delete_marker_version_id: marker.map(|id| id.to_string()),
            }),
            Err(e) => errors.push(Error {
                code: Some(e.code().as_str().to_string()),
                message: e.message().map(|message| legible(message.into())),
                key: Some(key),
                version_id,
            }),
        }
    }
    Ok(S3Response::new(DeleteObjectsOutput { deleted: Some(deleted), errors: Some(errors), ..Default::default() }))
}
