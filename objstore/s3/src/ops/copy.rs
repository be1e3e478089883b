//! Copies: of an object by reference, of a range into a part by reading and writing.
//!
//! What always holds: what lies in a bucket has the bucket's code: a copy from a bucket with another one is read and written anew.

use crate::access::{Access, Caller};
use crate::algorithm;
use crate::conditions::{ReadConditions, WriteConditions};
use crate::deliver::deliver;
use crate::door::{Inner, Session};
use crate::info::{UPLOAD_ALGORITHM, etag_text, kept_headers, timestamp, upload_note};
use crate::ingest::{Declared, Ingested, ingest};
use crate::settings::{self, Setting};
use crate::sums::{Sums, set_checksums};
use crate::tags::Tags;
use crate::version::was_overwritten;
use crate::versioning::Written;
use crate::{directories, error};
use holdfast_meta_client::MetaError;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::events::COPY_HEADER;
use holdfast_objstore_proto::meta::{Attr, Bucket, Command, PutObject, RESTORE_HEADER, Shape, StoredObject, VersionId};
use holdfast_objstore_proto::stripe::INLINE_BYTES_MAX;
use hyper::HeaderMap;
use s3s::dto::*;
use s3s::{S3Error, S3ErrorCode, S3Request, S3Response, S3Result};
use std::sync::Arc;

/// How often a copy is tried again when its source changes between the look and the commit.
const TRIES: usize = 3;

async fn source(
    access: &Access,
    session: &Session,
    source: &CopySource,
    conditions: ReadConditions<'_>,
) -> S3Result<(Bucket, StoredObject)> {
    let CopySource::Bucket { key, version_id, .. } = source else {
        return Err(S3Error::with_message(S3ErrorCode::NotImplemented, "only bucket/key copy sources are supported"));
    };
    let access = access.source()?;
    let from = access.bucket()?;
    let object = super::resolve(session, &from, key, version_id.as_deref()).await.map_err(|e| match e.code() {
        S3ErrorCode::MethodNotAllowed => {
            S3Error::with_message(S3ErrorCode::InvalidRequest, "the source of a copy cannot be a delete marker")
        }
        _ => access.conceal(e),
    })?;
    access.check_object(key, &object.info)?;
    match conditions.check(&etag_text(&object.attr, &object.info), object.attr.mtime) {
        // A copy has no 304.
        Err(e) if *e.code() == S3ErrorCode::NotModified => return Err(S3ErrorCode::PreconditionFailed.into()),
        other => other?,
    }
    Ok((from, object))
}

pub async fn object(door: &Arc<Inner>, r: S3Request<CopyObjectInput>) -> S3Result<S3Response<CopyObjectOutput>> {
    let (i, access) = (&r.input, Access::of(&r.extensions)?);
    let replace = match i.metadata_directive.as_ref().map(MetadataDirective::as_str) {
        None | Some("COPY") => false,
        Some("REPLACE") => true,
        Some(_) => return Err(S3Error::with_message(S3ErrorCode::InvalidArgument, "the metadata directive is COPY or REPLACE")),
    };
    let new_tags = match i.tagging_directive.as_ref().map(TaggingDirective::as_str) {
        None | Some("COPY") => None,
        Some("REPLACE") => Some(Tags::requested(&r.headers)?),
        Some(_) => return Err(S3Error::with_message(S3ErrorCode::InvalidArgument, "the tagging directive is COPY or REPLACE")),
    };
    let write_conditions = WriteConditions::from_headers(&r.headers)?;
    let checksum = match &i.checksum_algorithm {
        None => None,
        Some(asked) => Some(algorithm::by_name(asked.as_str()).ok_or_else(|| {
            S3Error::with_message(S3ErrorCode::InvalidRequest, format!("checksum algorithm {} is not supported", asked.as_str()))
        })?),
    };
    let session = door.session().await?;
    let bucket = access.bucket()?;
    let mut scattered = false;
    for _ in 0..TRIES {
        let conditions = ReadConditions {
            if_match: i.copy_source_if_match.as_ref(),
            if_none_match: i.copy_source_if_none_match.as_ref(),
            if_modified_since: i.copy_source_if_modified_since.as_ref(),
            if_unmodified_since: i.copy_source_if_unmodified_since.as_ref(),
        };
        let (from, StoredObject { attr, mut info, version, .. }) = source(access, &session, &i.copy_source, conditions).await?;
        let onto_itself = from.id == bucket.id && matches!(&i.copy_source, CopySource::Bucket { key, .. } if **key == *i.key);
        // Copying a version over its own key restores it.
        let restores = matches!(&i.copy_source, CopySource::Bucket { version_id: Some(_), .. });
        // Clients encrypt an existing object, or change its storage class, in the same way.
        let is_reduced = i.storage_class.as_ref().is_some_and(|class| class.as_str() == StorageClass::REDUCED_REDUNDANCY);
        if onto_itself && !replace && !restores && i.server_side_encryption.is_none() && !is_reduced {
            return Err(S3Error::with_message(S3ErrorCode::InvalidRequest, "copying an object onto itself changes nothing: say REPLACE"));
        }
        let source_tags = Tags::from_stored(Setting::Tags.of_object(&info))?;
        if new_tags.is_none() {
            access.check_copied_tags(&i.copy_source, &i.key, &info)?;
        }
        if replace {
            info.headers = kept_headers(&r.headers)?;
        }
        // A copy never takes the ACL of its source.
        info.headers.retain(|(name, _)| !settings::is_object_setting(name));
        info.headers.extend(settings::for_new_object(&r.headers, new_tags.as_ref().unwrap_or(&source_tags))?);
        let ino = session.ids.inode().await.map_err(error::meta)?;
        let has = |name| info.checksums.iter().any(|(n, value)| n == name && !value.contains('-'));
        // Of nothing there is nothing to refer to; a directory may be copied so, too. Stripes are kept in the code of the bucket that they were written
        // in, as long as that is there: another may outlive it.
        let empty = attr.size == 0;
        let by_reference = !scattered && (empty || from.id == bucket.id) && checksum.is_none_or(|a| has(a.name));
        let body = match by_reference {
            true => None,
            false => match rewrite(door, &session, &bucket, ino, &attr, 0..attr.size, checksum.map(|a| a.name)).await {
                Err(e) if was_overwritten(&e) => continue,
                body => Some(body?),
            },
        };
        if let (Some(body), Some(_)) = (&body, checksum) {
            info.checksums = body.checksums.clone();
        }
        let checksums = info.checksums.clone();
        crate::events::mark(&mut info, COPY_HEADER);
        crate::events::mark_agent(&mut info, &r.extensions, &r.headers);
        info.headers.extend(restore_mark(&from, &bucket, &i.copy_source, &i.key, version));
        let caller = Caller::of(&r.extensions);
        let put = PutObject {
            bucket: bucket.id,
            key: super::key(&i.key),
            ino,
            size: attr.size,
            extents: Vec::new(),
            stripes: Vec::new(),
            inline: Vec::new(),
            info,
            owner: caller.owner(door),
            condition: write_conditions.for_commit(&session, bucket.id, &i.key).await?,
            copy_from: None,
        };
        let copied = match body {
            None => {
                let copy_from = (!empty).then_some((attr.ino, attr.change));
                door.commit_for(Some(caller), &session, caller.with_umask(Command::PutObject(PutObject { copy_from, ..put }))).await
            }
            Some(body) => {
                let command = |stripes| {
                    caller.with_umask(Command::PutObject(PutObject { extents: body.extents, stripes, inline: body.inline, ..put }))
                };
                body.stripes.commit_for(Some(caller), &session, command).await
            }
        };
        write_conditions.check_conflict(&copied)?;
        let Written { attr, etag, version_id, expiration } = match copied {
            Ok(reply) => reply.try_into()?,
            Err(MetaError::Stale | MetaError::Retry(_)) => continue,
            Err(MetaError::Scattered) if by_reference => {
                scattered = true;
                continue;
            }
            Err(e) => return Err(directories::explain(access, &session, &bucket, &i.key, e).await),
        };
        let mut result =
            CopyObjectResult { e_tag: Some(ETag::Strong(etag)), last_modified: Some(timestamp(attr.mtime)), ..Default::default() };
        set_checksums!(result, checksums);
        let copy_source_version_id = version.map(|id| id.to_string());
        return Ok(S3Response::new(CopyObjectOutput {
            copy_object_result: Some(result),
            version_id,
            copy_source_version_id,
            expiration,
            ..Default::default()
        }));
    }
    Err(keeps_changing())
}

fn keeps_changing() -> S3Error {
    S3Error::with_message(S3ErrorCode::ServiceUnavailable, "the source keeps changing; try again")
}

/// Tells the commit that the copy restores a version of a file, so that the version's rights return with it.
fn restore_mark(from: &Bucket, to: &Bucket, source: &CopySource, key: &str, version: Option<VersionId>) -> Option<(String, String)> {
    let names_own_version =
        from.id == to.id && matches!(source, CopySource::Bucket { key: copied, version_id: Some(_), .. } if **copied == *key);
    let restores_file = names_own_version && to.shape == Shape::Tree && !key.ends_with('/');
    version.filter(|_| restores_file).map(|version| (RESTORE_HEADER.into(), version.to_string()))
}

pub async fn part(door: &Arc<Inner>, r: S3Request<UploadPartCopyInput>) -> S3Result<S3Response<UploadPartCopyOutput>> {
    let (i, access) = (&r.input, Access::of(&r.extensions)?);
    let (id, number) = (super::upload_id(&i.upload_id)?, super::part_number(i.part_number)?);
    let session = door.session().await?;
    let bucket = access.bucket()?;
    let upload = super::multipart::find(&session, bucket.id, id, &i.key).await?;
    let conditions = ReadConditions {
        if_match: i.copy_source_if_match.as_ref(),
        if_none_match: i.copy_source_if_none_match.as_ref(),
        if_modified_since: i.copy_source_if_modified_since.as_ref(),
        if_unmodified_since: i.copy_source_if_unmodified_since.as_ref(),
    };
    let algorithm = upload_note(&upload.info, UPLOAD_ALGORITHM);
    let mut whole = None;
    for _ in 0..TRIES {
        let (from, StoredObject { attr, version, .. }) = source(access, &session, &i.copy_source, conditions).await?;
        let range = match &i.copy_source_range {
            None => 0..attr.size,
            Some(text) => exact_range(text, attr.size)?,
        };
        match rewrite(door, &session, &bucket, InodeId(0), &attr, range, algorithm).await {
            Err(e) if was_overwritten(&e) => continue,
            body => {
                let mut body = body?;
                body.checksums.extend(restore_mark(&from, &bucket, &i.copy_source, &i.key, version));
                whole = Some((body, version.map(|id| id.to_string())));
            }
        }
        break;
    }
    let (body, copy_source_version_id) = whole.ok_or_else(keeps_changing)?;
    let part = super::multipart::commit_part(&session, bucket.id, id, number, body).await?;
    let mut result =
        CopyPartResult { e_tag: Some(ETag::Strong(part.etag)), last_modified: Some(timestamp(part.modified)), ..Default::default() };
    set_checksums!(result, part.checksums);
    Ok(S3Response::new(UploadPartCopyOutput { copy_part_result: Some(result), copy_source_version_id, ..Default::default() }))
}

/// Reads `range` of a source and writes it into stripes of `bucket`, in its code. `algorithm`: of a checksum to make on the way.
async fn rewrite(
    door: &Arc<Inner>,
    session: &Arc<Session>,
    bucket: &Bucket,
    ino: InodeId,
    source: &Attr,
    range: std::ops::Range<u64>,
    algorithm: Option<&str>,
) -> S3Result<Ingested> {
    let length = range.end - range.start;
    if length > INLINE_BYTES_MAX as u64 {
        door.until_writable(bucket.code).await?;
    }
    let body = deliver(door, session, source, range, None).await?;
    let none = HeaderMap::new();
    let sums = Sums::from_headers(&none, algorithm)?;
    let declared = Declared { headers: &none, trailers: None, length: Some(length) };
    ingest(door, session, bucket, ino, Some(body), declared, sums).await
}

/// `bytes=first-last`, both given and inside the source, as copies require.
pub(crate) fn exact_range(text: &str, size: u64) -> S3Result<std::ops::Range<u64>> {
    let bad = || S3Error::with_message(S3ErrorCode::InvalidArgument, "x-amz-copy-source-range is bytes=first-last within the source");
    let (first, last) = text.strip_prefix("bytes=").and_then(|t| t.split_once('-')).ok_or_else(bad)?;
    let (first, last): (u64, u64) = (first.parse().map_err(|_| bad())?, last.parse().map_err(|_| bad())?);
    if first > last {
        return Err(bad());
    }
    if last >= size {
        return Err(error::custom("InvalidRange", 400, format!("x-amz-copy-source-range ends beyond the source, which has {size} bytes.")));
    }
    Ok(first..last + 1)
}
