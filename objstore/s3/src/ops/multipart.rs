//! Multipart uploads: begin, parts, what is there, give up. Completion is in `complete.rs`.

use crate::access::{Access, Caller, facts};
use crate::algorithm;
use crate::characters::legible;
use crate::door::{Inner, Session};
use crate::info::{UPLOAD_ALGORITHM, UPLOAD_INITIATOR, UPLOAD_TYPE, kept_headers, owner, timestamp, upload_note};
use crate::ingest::{Declared, Ingested, ingest};
use crate::lifecycle::AbortRule;
use crate::sums::{Sums, set_checksums};
use crate::tags::Tags;
use crate::{directories, error, settings};
use holdfast_objstore_proto::meta::{Bucket, Command, Name, ObjectInfo, Reply, TimeNs, Upload};
use holdfast_objstore_proto::{BucketId, InodeId, UploadId};
use s3s::dto::*;
use s3s::{S3Error, S3ErrorCode, S3Request, S3Response, S3Result};
use std::sync::Arc;

const PAGE_MAX: i32 = 1000;

pub async fn create(door: &Arc<Inner>, r: S3Request<CreateMultipartUploadInput>) -> S3Result<S3Response<CreateMultipartUploadOutput>> {
    let i = r.input;
    let mut headers = kept_headers(&r.headers)?;
    headers.extend(settings::for_new_object(&r.headers, &Tags::requested(&r.headers)?)?);
    headers.extend(facts::upload_notes(&r.headers));
    headers.extend(Caller::of(&r.extensions).initiator().map(|caller| (UPLOAD_INITIATOR.into(), caller)));
    if let Some(asked) = &i.checksum_algorithm {
        let name = algorithm::by_name(asked.as_str()).map(|a| a.name).ok_or_else(|| {
            S3Error::with_message(S3ErrorCode::InvalidRequest, format!("checksum algorithm {} is not supported", asked.as_str()))
        })?;
        let kind = match i.checksum_type.as_ref().map(ChecksumType::as_str) {
            Some(k @ ("COMPOSITE" | "FULL_OBJECT")) => k,
            Some(_) => return Err(S3Error::with_message(S3ErrorCode::InvalidRequest, "checksum type is COMPOSITE or FULL_OBJECT")),
            None if name == "CRC64NVME" => "FULL_OBJECT",
            None => "COMPOSITE",
        };
        if kind == "FULL_OBJECT" && !name.starts_with("CRC") || kind == "COMPOSITE" && name == "CRC64NVME" {
            return Err(S3Error::with_message(S3ErrorCode::InvalidRequest, format!("{name} cannot be {kind}")));
        }
        headers.push((UPLOAD_ALGORITHM.into(), name.into()));
        headers.push((UPLOAD_TYPE.into(), kind.into()));
    }
    let session = door.session().await?;
    let bucket = door.bucket(&session, &i.bucket).await?;
    let abort_rule = abort_rule(&session, &bucket, &i.key).await?;
    let info = ObjectInfo { headers, ..Default::default() };
    let shown_algorithm = upload_note(&info, UPLOAD_ALGORITHM).map(|a| ChecksumAlgorithm::from(a.to_string()));
    let shown_type = upload_note(&info, UPLOAD_TYPE).map(|t| ChecksumType::from(t.to_string()));
    let command = Command::CreateUpload { bucket: bucket.id, key: super::key(&i.key), info };
    let id = match door.commit(&session, command).await {
        Ok(Reply::Upload(id)) => id,
        Ok(other) => return Err(error::unexpected(other)),
        Err(e) => return Err(directories::explain(Access::of(&r.extensions)?, &session, &bucket, &i.key, e).await),
    };
    let (abort_date, abort_rule_id) = match abort_rule {
        Some(rule) => Some(rule.headers(find(&session, bucket.id, id, &i.key).await?.created)).unzip(),
        None => (None, None),
    };
    Ok(S3Response::new(CreateMultipartUploadOutput {
        abort_date,
        abort_rule_id,
        bucket: Some(i.bucket),
        key: Some(legible(i.key)),
        upload_id: Some(super::upload_text(id)),
        checksum_algorithm: shown_algorithm,
        checksum_type: shown_type,
        ..Default::default()
    }))
}

async fn abort_rule(session: &Session, bucket: &Bucket, key: &str) -> S3Result<Option<AbortRule>> {
    let lifecycle = session.meta.protection(bucket.id).await.map_err(error::meta)?.lifecycle;
    lifecycle.map_or(Ok(None), |document| AbortRule::find(&document, key))
}

pub async fn part(door: &Arc<Inner>, r: S3Request<UploadPartInput>) -> S3Result<S3Response<UploadPartOutput>> {
    let i = r.input;
    let (id, number) = (super::upload_id(&i.upload_id)?, super::part_number(i.part_number)?);
    let session = door.session().await?;
    let bucket = Access::of(&r.extensions)?.bucket()?;
    let upload = find(&session, bucket.id, id, &i.key).await?;
    let sums = Sums::from_headers(&r.headers, upload_note(&upload.info, UPLOAD_ALGORITHM))?;
    let length = i.content_length.and_then(|n| u64::try_from(n).ok());
    let declared = Declared { headers: &r.headers, trailers: r.extensions.get(), length };
    let body = crate::load::upload(door, &r.extensions, i.body);
    let body = ingest(door, &session, &bucket, InodeId(0), body, declared, sums).await?;
    let part = commit_part(&session, bucket.id, id, number, body).await?;
    let mut out = UploadPartOutput { e_tag: Some(ETag::Strong(part.etag)), ..Default::default() };
    set_checksums!(out, part.checksums);
    Ok(S3Response::new(out))
}

/// An upload, if it is for this key.
pub(crate) async fn find(session: &Session, bucket: BucketId, id: UploadId, key: &str) -> S3Result<Upload> {
    let (upload, _) = session.meta.upload_parts(bucket, id, u16::MAX, 1).await.map_err(error::meta)?;
    if upload.key == key.as_bytes() { Ok(upload) } else { Err(S3ErrorCode::NoSuchUpload.into()) }
}

/// A part that was committed.
pub(super) struct Made {
    pub etag: String,
    pub checksums: Vec<(String, String)>,
    pub modified: TimeNs,
}

/// The one commit of a part, uploaded or copied.
pub(super) async fn commit_part(session: &Session, bucket: BucketId, upload: UploadId, number: u16, body: Ingested) -> S3Result<Made> {
    let (etag, checksums) = (body.etag(), body.checksums);
    let command = |stripes| Command::PutPart {
        bucket,
        upload,
        number,
        size: body.size,
        etag: etag.clone(),
        checksums: checksums.clone(),
        extents: body.extents,
        stripes,
        inline: body.inline,
    };
    match body.stripes.commit(session, command).await.map_err(error::meta)? {
        Reply::Part { modified } => Ok(Made { etag, checksums, modified }),
        other => Err(error::unexpected(other)),
    }
}

pub async fn abort(door: &Arc<Inner>, r: S3Request<AbortMultipartUploadInput>) -> S3Result<S3Response<AbortMultipartUploadOutput>> {
    let i = r.input;
    let id = super::upload_id(&i.upload_id)?;
    let session = door.session().await?;
    let bucket = door.bucket(&session, &i.bucket).await?;
    find(&session, bucket.id, id, &i.key).await?;
    door.commit(&session, Command::AbortUpload { bucket: bucket.id, upload: id }).await.map_err(error::meta)?;
    Ok(S3Response::new(AbortMultipartUploadOutput::default()))
}

fn initiator() -> Initiator {
    let Owner { display_name, id } = owner();
    Initiator { display_name, id }
}

pub async fn parts(door: &Arc<Inner>, r: S3Request<ListPartsInput>) -> S3Result<S3Response<ListPartsOutput>> {
    let i = r.input;
    let id = super::upload_id(&i.upload_id)?;
    let after = i.part_number_marker.unwrap_or(0).clamp(0, 10_000) as u16;
    let max = i.max_parts.unwrap_or(PAGE_MAX).clamp(0, PAGE_MAX);
    let session = door.session().await?;
    let bucket = door.bucket(&session, &i.bucket).await?;
    let (upload, mut found) = session.meta.upload_parts(bucket.id, id, after, max as usize + 1).await.map_err(error::meta)?;
    if upload.key != i.key.as_bytes() {
        return Err(S3ErrorCode::NoSuchUpload.into());
    }
    let truncated = found.len() > max as usize;
    found.truncate(max as usize);
    let next = found.last().map(|p| p.number as i32);
    let parts = found
        .into_iter()
        .map(|p| {
            let mut part = Part {
                part_number: Some(p.number as i32),
                size: Some(p.size as i64),
                e_tag: Some(ETag::Strong(p.etag)),
                last_modified: Some(timestamp(p.modified)),
                ..Default::default()
            };
            set_checksums!(part, p.checksums);
            part
        })
        .collect();
    let (abort_date, abort_rule_id) = abort_rule(&session, &bucket, &i.key).await?.map(|rule| rule.headers(upload.created)).unzip();
    Ok(S3Response::new(ListPartsOutput {
        abort_date,
        abort_rule_id,
        bucket: Some(i.bucket),
        key: Some(legible(i.key)),
        upload_id: Some(i.upload_id),
        parts: Some(parts),
        initiator: Some(initiator()),
        owner: Some(owner()),
        storage_class: Some(StorageClass::from_static(StorageClass::STANDARD)),
        is_truncated: Some(truncated),
        max_parts: Some(max),
        part_number_marker: Some(after as i32),
        next_part_number_marker: next.filter(|_| truncated),
        checksum_algorithm: upload_note(&upload.info, UPLOAD_ALGORITHM).map(|a| ChecksumAlgorithm::from(a.to_string())),
        checksum_type: upload_note(&upload.info, UPLOAD_TYPE).map(|t| ChecksumType::from(t.to_string())),
        ..Default::default()
    }))
}

pub async fn uploads(door: &Arc<Inner>, r: S3Request<ListMultipartUploadsInput>) -> S3Result<S3Response<ListMultipartUploadsOutput>> {
    let i = r.input;
    let max = i.max_uploads.unwrap_or(PAGE_MAX).clamp(1, PAGE_MAX) as usize;
    let after = match (i.key_marker.as_deref().filter(|k| !k.is_empty()), i.upload_id_marker.as_deref().filter(|u| !u.is_empty())) {
        (None, _) => None,
        (Some(k), Some(u)) => Some((super::key(k), super::upload_id(u)?)),
        // Without an id the key itself is passed over whole.
        (Some(k), None) => Some((super::key(k), UploadId(u64::MAX))),
    };
    let session = door.session().await?;
    let bucket = door.bucket(&session, &i.bucket).await?;
    let prefix = super::key(i.prefix.as_deref().unwrap_or(""));
    let mut found = list_uploads(&session, bucket.id, &prefix, i.delimiter.as_deref().unwrap_or(""), after, max + 1).await?;
    let truncated = found.len() > max;
    found.truncate(max);
    let url = i.encoding_type.as_ref().is_some_and(|e| e.as_str() == "url");
    let last = found.last().filter(|_| truncated);
    let next_key_marker = last.map(|(key, _)| super::list::shown(key, url));
    let next_upload_id_marker = last.map(|(_, upload)| upload.as_ref().map(|u| super::upload_text(u.id)).unwrap_or_default());
    let groups = found.iter().filter(|(_, upload)| upload.is_none());
    let common_prefixes = groups.map(|(key, _)| CommonPrefix { prefix: Some(super::list::shown(key, url)) }).collect();
    let uploads = found
        .into_iter()
        .filter_map(|(_, upload)| upload)
        .map(|u| MultipartUpload {
            key: Some(super::list::shown(&u.key, url)),
            upload_id: Some(super::upload_text(u.id)),
            initiated: Some(timestamp(u.created)),
            initiator: Some(initiator()),
            owner: Some(owner()),
            storage_class: Some(StorageClass::from_static(StorageClass::STANDARD)),
            ..Default::default()
        })
        .collect();
    let text = |t: Option<String>| t.map(|t| super::list::shown(t.as_bytes(), url));
    Ok(S3Response::new(ListMultipartUploadsOutput {
        bucket: Some(i.bucket),
        prefix: text(i.prefix),
        key_marker: text(i.key_marker),
        upload_id_marker: i.upload_id_marker.map(legible),
        max_uploads: Some(max as i32),
        is_truncated: Some(truncated),
        next_key_marker,
        next_upload_id_marker,
        uploads: Some(uploads),
        common_prefixes: Some(common_prefixes),
        delimiter: text(i.delimiter.filter(|d| !d.is_empty())),
        encoding_type: i.encoding_type.map(|name| legible(name.as_str().into()).into()),
        ..Default::default()
    }))
}

/// Up to `max` keys with their uploads, and common prefixes without one. The uploads below a common prefix are skipped, not read.
async fn list_uploads(
    session: &Session,
    bucket: BucketId,
    prefix: &Name,
    delimiter: &str,
    mut after: Option<(Name, UploadId)>,
    max: usize,
) -> S3Result<Vec<(Name, Option<Upload>)>> {
    /// A page can fall under one common prefix, so a large one could be read in vain.
    const GROUPED_PAGE: usize = 32;
    let group_of = |key: &Name| {
        let rest = key.strip_prefix(&prefix[..]).filter(|_| !delimiter.is_empty())?;
        Some(key.slice(..prefix.len() + memchr::memmem::find(rest, delimiter.as_bytes())? + delimiter.len()))
    };
    let (mut found, page_max) = (Vec::<(Name, Option<Upload>)>::new(), if delimiter.is_empty() { max } else { GROUPED_PAGE });
    while found.len() < max {
        if let Some(group) = after.as_ref().and_then(|(key, _)| group_of(key)) {
            // No key has the byte 0xff, because keys are UTF-8.
            after = Some(([&group[..], &[0xff]].concat().into(), UploadId(u64::MAX)));
        }
        let page = session.meta.uploads(bucket, prefix.clone(), after, page_max).await.map_err(error::meta)?;
        after = page.get(page_max - 1).map(|last| (last.key.clone(), last.id));
        for upload in page {
            match group_of(&upload.key) {
                Some(group) if found.last().is_some_and(|(last, _)| *last == group) => {}
                Some(group) => found.push((group, None)),
                None => found.push((upload.key.clone(), Some(upload))),
            }
        }
        if after.is_none() {
            break;
        }
    }
    found.truncate(max);
    Ok(found)
}
