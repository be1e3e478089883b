//! One file per family of operations.

pub mod acl;
pub mod attributes;
pub mod bucket;
pub mod complete;
pub mod copy;
pub mod cors;
pub mod delete;
pub mod encryption;
pub mod get;
pub mod lifecycle;
pub mod list;
pub mod lock;
mod marker;
pub mod multipart;
pub mod notification;
pub mod ownership;
pub mod policy;
pub mod put;
pub mod tagging;
pub mod unconfigured;
pub mod versions;

use crate::door::{Inner, Session};
use bytes::Bytes;
use holdfast_objstore_proto::UploadId;
use holdfast_objstore_proto::meta::{Bucket, StoredObject};
use s3s::{S3Error, S3ErrorCode, S3Result};

/// A key as metadata takes it.
pub fn key(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

/// The object under `name`. A file that a mount wrote gets the content type of its extension, unless one is stored.
pub async fn resolve(session: &Session, bucket: &Bucket, name: &str, version: Option<&str>) -> S3Result<StoredObject> {
    Ok(with_content_type(crate::versioning::find(session, bucket, name, version).await?, name))
}

fn with_content_type(mut object: StoredObject, name: &str) -> StoredObject {
    if object.attr.number > 0
        && object.info.headers.iter().all(|(header, _)| header != "content-type")
        && let Some(guess) = mime_guess::from_path(name).first_raw()
    {
        object.info.headers.push(("content-type".into(), guess.into()));
    }
    object
}

/// The stored record of an object.
pub async fn record(door: &Inner, bucket: &str, name: &str, version: Option<&str>) -> S3Result<StoredObject> {
    let session = door.session().await?;
    let bucket = door.bucket(&session, bucket).await?;
    crate::versioning::find(&session, &bucket, name, version).await
}

/// Upload ids go out as 16 hex digits.
pub fn upload_text(id: UploadId) -> String {
    format!("{:016x}", id.0)
}

pub fn upload_id(text: &str) -> S3Result<UploadId> {
    // The number parser takes a sign, which no id has.
    let digits = text.len() == 16 && text.bytes().all(|b| b.is_ascii_hexdigit());
    let n = if digits { u64::from_str_radix(text, 16).ok() } else { None };
    n.map(UploadId).ok_or_else(|| S3ErrorCode::NoSuchUpload.into())
}

/// 1 to 10,000.
pub fn part_number(n: i32) -> S3Result<u16> {
    match u16::try_from(n) {
        Ok(n @ 1..=10_000) => Ok(n),
        _ => Err(S3Error::with_message(S3ErrorCode::InvalidArgument, "part numbers are 1 to 10000")),
    }
}
