//! Version ids, and the calls that address one version of an object.

use crate::door::{Inner, Session};
use crate::info::{http_date, timestamp};
use crate::{error, ops};
use holdfast_meta_client::{LocatedObject, MetaResult};
use holdfast_objstore_proto::meta::{
    Attr, Bucket, Command, Expiry, MetaError, Protection, ProtectionChange, Reply, Shape, StoredObject, VersionChange, VersionId,
    Versioning,
};
use hyper::HeaderMap;
use s3s::{S3Error, S3ErrorCode, S3Result, s3_error};

/// Whether the metadata lists the bucket's versions. Otherwise each object is its key's null version.
pub async fn has_history(session: &Session, bucket: &Bucket) -> S3Result<bool> {
    if bucket.shape == Shape::Flat {
        return Ok(true);
    }
    Ok(session.meta.protection(bucket.id).await.map_err(error::meta)?.versioning != Versioning::Off)
}

/// `None` stands for the current version.
pub fn parse_id(text: Option<&str>) -> S3Result<Option<VersionId>> {
    match text {
        None | Some("") => Ok(None),
        Some("null") => Ok(Some(VersionId::Null)),
        Some(text) => {
            let id = u64::from_str_radix(text, 16).ok().map(VersionId::Sequence).filter(|id| id.to_string() == text);
            id.map(Some).ok_or_else(|| S3ErrorCode::NoSuchVersion.into())
        }
    }
}

/// A delete marker is a missing key if it is current, and a wrong target if the request named it.
fn lookup_error(failure: MetaError, wanted: Option<VersionId>) -> S3Error {
    let MetaError::DeleteMarker { version, created } = failure else { return error::meta(failure) };
    let mut headers = vec![("x-amz-delete-marker", "true".to_string()), ("x-amz-version-id", version.to_string())];
    let mut error = s3_error!(NoSuchKey, "The current version of the key is a delete marker.");
    if wanted.is_some() {
        headers.extend([("last-modified", http_date(&timestamp(created))), ("allow", "DELETE".into())]);
        error = s3_error!(MethodNotAllowed, "The version is a delete marker.");
    }
    set_headers(&mut error, headers);
    error
}

/// These replace all headers of the error's response, so they include its content type.
fn set_headers(error: &mut S3Error, headers: Vec<(&str, String)>) {
    let headers = headers.into_iter().chain([("content-type", "application/xml".into())]);
    error.set_headers(headers.filter_map(|(name, value)| Some((name.parse().ok()?, value.parse().ok()?))).collect::<HeaderMap>());
}

pub async fn find(session: &Session, bucket: &Bucket, key: &str, version: Option<&str>) -> S3Result<StoredObject> {
    let wanted = parse_id(version)?;
    let mut object = session.meta.version(bucket.id, ops::key(key), wanted).await.map_err(|e| lookup_error(e, wanted))?;
    object.version = object.version.or(wanted);
    Ok(object)
}

/// What [`find`] would return for an object that came with the bucket's rules.
pub fn accept(located: MetaResult<LocatedObject>, version: Option<&str>) -> S3Result<LocatedObject> {
    let wanted = parse_id(version)?;
    let mut located = located.map_err(|e| lookup_error(e, wanted))?;
    located.record.version = located.record.version.or(wanted);
    Ok(located)
}

/// Changes the tags, the ACL or the lock of a version. Returns its id in a bucket with versioning.
pub async fn change(
    door: &Inner,
    caller: &crate::access::Caller,
    bucket: &Bucket,
    key: &str,
    version: Option<VersionId>,
    change: VersionChange,
) -> S3Result<Option<String>> {
    let command = Command::ChangeVersion { bucket: bucket.id, key: ops::key(key), version, change };
    match door.commit_for(Some(caller), &*door.session().await?, command).await.map_err(|e| lookup_error(e, version))? {
        Reply::VersionChanged(id) => Ok(id.map(|id| id.to_string())),
        other => Err(error::unexpected(other)),
    }
}

pub async fn protection(door: &Inner, name: &str) -> S3Result<Protection> {
    let session = door.session().await?;
    let bucket = door.bucket(&session, name).await?;
    session.meta.protection(bucket.id).await.map_err(error::meta)
}

pub async fn protect(door: &Inner, name: &str, change: ProtectionChange) -> S3Result<()> {
    let session = door.session().await?;
    let bucket = door.bucket(&session, name).await?;
    door.commit(&session, Command::Protect { bucket: bucket.id, change }).await.map(drop).map_err(error::meta)
}

/// The reply to a PUT, a copy or a completed upload.
pub struct Written {
    pub attr: Attr,
    pub etag: String,
    /// As on AWS, a write does not report a null version.
    pub version_id: Option<String>,
    pub expiration: Option<String>,
}

impl TryFrom<Reply> for Written {
    type Error = S3Error;

    fn try_from(reply: Reply) -> S3Result<Self> {
        match reply {
            Reply::Put { attr, etag, .. } => Ok(Self { attr, etag, version_id: None, expiration: None }),
            Reply::PutVersion { attr, etag, version, expiry, .. } => {
                let version_id = version.filter(|id| *id != VersionId::Null).map(|id| id.to_string());
                Ok(Self { attr, etag, version_id, expiration: expiry.as_ref().map(expiration) })
            }
            other => Err(error::unexpected(other)),
        }
    }
}

/// The value of `x-amz-expiration`.
pub fn expiration(expiry: &Expiry) -> String {
    format!("expiry-date=\"{}\", rule-id=\"{}\"", http_date(&timestamp(expiry.at)), urlencoding::encode(&expiry.rule))
}
