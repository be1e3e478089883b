//! GET and HEAD of an object.

use crate::access::Access;
use crate::conditions::{ReadConditions, range_holds};
use crate::deliver::deliver;
use crate::door::{Inner, Session};
use crate::info::{etag_text, http_date, show_headers, timestamp};
use crate::settings::Setting;
use crate::sums::set_checksums;
use crate::tags::Tags;
use crate::version::was_overwritten;
use holdfast_objstore_proto::meta::{Attr, MappedExtent, ObjectInfo, StoredObject};
use hyper::HeaderMap;
use hyper::header::HeaderValue;
use s3s::dto::*;
use s3s::{S3Error, S3ErrorCode, S3Request, S3Response, S3Result};
use std::sync::Arc;

/// How often a GET starts again when the object is replaced or written before the response begins.
const RETRIES: usize = 16;

/// The part of an object a request is for.
struct Selected {
    range: std::ops::Range<u64>,
    /// Content-Range, when it is not the whole.
    content_range: Option<String>,
    parts_count: Option<i32>,
}

fn select(attr: &Attr, info: &ObjectInfo, range: Option<Range>, part: Option<i32>) -> S3Result<Selected> {
    let size = attr.size;
    let unsatisfiable = || {
        let mut e: S3Error = S3ErrorCode::InvalidRange.into();
        let mut h = HeaderMap::new();
        if let Ok(v) = HeaderValue::from_str(&format!("bytes */{size}")) {
            h.insert("content-range", v);
        }
        e.set_headers(h);
        e
    };
    let shown = |r: &std::ops::Range<u64>| format!("bytes {}-{}/{size}", r.start, r.end - 1);
    match (range, part) {
        (Some(_), Some(_)) => Err(S3Error::with_message(S3ErrorCode::InvalidRequest, "Range and partNumber exclude each other")),
        (Some(r), None) => {
            // The parser takes the last bytes of nothing for a range.
            let range = r.check(size).ok().filter(|r| !r.is_empty()).ok_or_else(unsatisfiable)?;
            Ok(Selected { content_range: Some(shown(&range)), range, parts_count: None })
        }
        (None, Some(n)) => {
            let n = super::part_number(n)? as usize;
            let parts: &[u64] = if info.parts.is_empty() { &[size] } else { &info.parts };
            if n > parts.len() {
                return Err(S3Error::with_message(S3ErrorCode::InvalidPart, format!("The object's last part is number {}.", parts.len())));
            }
            let start: u64 = parts[..n - 1].iter().sum();
            let range = start..start + parts[n - 1];
            let content_range = (!range.is_empty()).then(|| shown(&range));
            Ok(Selected { content_range, range, parts_count: (!info.parts.is_empty()).then_some(info.parts.len() as i32) })
        }
        (None, None) => Ok(Selected { range: 0..size, content_range: None, parts_count: None }),
    }
}

/// For fuzzing: the bytes that a Range header selects of an object of `size`.
#[cfg(feature = "fuzzing")]
pub(crate) fn fuzz_range(size: u64, range: Range) -> S3Result<(u64, u64)> {
    let r = range.check(size).map_err(|_| S3Error::from(S3ErrorCode::InvalidRange))?;
    Ok((r.start, r.end))
}

/// The checksum of a part is always shown. That of the whole object is shown when asked for, and never with a range.
fn shown_checksums(info: &ObjectInfo, mode: Option<&ChecksumMode>, part: Option<i32>, s: &Selected) -> Vec<(String, String)> {
    match part {
        Some(number) if s.parts_count.is_some() => crate::part_sums::of_part(info, number),
        _ if mode.is_some_and(|m| m.as_str() == ChecksumMode::ENABLED) && s.content_range.is_none() => info.checksums.clone(),
        _ => Vec::new(),
    }
}

pub(super) fn checksum_type(sums: &[(String, String)]) -> Option<ChecksumType> {
    let composite = sums.first()?.1.contains('-');
    Some(ChecksumType::from_static(if composite { ChecksumType::COMPOSITE } else { ChecksumType::FULL_OBJECT }))
}

/// The answer that GET and HEAD share: all that is said of the object and of the part selected, without a body.
macro_rules! described {
    ($output:ident, $object:expr, $selected:expr, $input:expr, $access:expr, $reader:expr) => {{
        let StoredObject { attr, info, version, lock, expiry } = &$object;
        let lock = $access.visible_lock(&$input.key, info, *lock)?;
        let sums = shown_checksums(info, $input.checksum_mode.as_ref(), $input.part_number, &$selected);
        let mut out = $output {
            accept_ranges: Some("bytes".into()),
            checksum_type: checksum_type(&info.checksums).filter(|_| !sums.is_empty()),
            content_length: Some(($selected.range.end - $selected.range.start) as i64),
            content_range: $selected.content_range.clone(),
            e_tag: Some(ETag::Strong(etag_text(attr, info))),
            last_modified: Some(timestamp(attr.mtime)),
            parts_count: $selected.parts_count,
            version_id: version.map(|id| id.to_string()),
            expiration: expiry.as_ref().map(crate::versioning::expiration),
            object_lock_mode: lock.retention.map(|retention| ObjectLockMode::from_static(crate::lock::mode_text(retention.mode))),
            object_lock_retain_until_date: lock.retention.as_ref().map(crate::lock::until),
            object_lock_legal_hold_status: lock
                .legal_hold
                .map(|is_on| ObjectLockLegalHoldStatus::from_static(crate::lock::hold_text(is_on))),
            ..Default::default()
        };
        set_checksums!(out, sums);
        let mut response = S3Response::new(out);
        show_headers(info, &mut response.headers);
        if let Some(tags) = Setting::Tags.of_object(info).filter(|_| $reader.sees_tags) {
            response.headers.insert("x-amz-tagging-count", Tags::from_stored(Some(tags))?.count().into());
        }
        let overrides = [
            ("content-type", $input.response_content_type.clone()),
            ("content-disposition", $input.response_content_disposition.clone()),
            ("content-encoding", $input.response_content_encoding.clone()),
            ("content-language", $input.response_content_language.clone()),
            ("cache-control", $input.response_cache_control.clone()),
            ("expires", $input.response_expires.as_ref().map(http_date)),
        ];
        override_headers($reader.is_trusted, overrides, &mut response.headers)?;
        response
    }};
}

/// The object, and its whole map if that came with it. Only the first call can do without a request.
async fn find(session: &Session, access: &Access, key: &str, version: Option<&str>) -> S3Result<(StoredObject, Option<Vec<MappedExtent>>)> {
    let Some(located) = access.take_object() else {
        return Ok((super::resolve(session, &access.bucket()?, key, version).await?, None));
    };
    let located = crate::versioning::accept(located, version)?;
    Ok((super::with_content_type(located.record, key), located.map.and_then(|page| page.decode().ok())))
}

pub async fn get(door: &Arc<Inner>, r: S3Request<GetObjectInput>) -> S3Result<S3Response<GetObjectOutput>> {
    let (i, access) = (&r.input, Access::of(&r.extensions)?);
    let session = door.session().await?;
    let conditions = ReadConditions {
        if_match: i.if_match.as_ref(),
        if_none_match: i.if_none_match.as_ref(),
        if_modified_since: i.if_modified_since.as_ref(),
        if_unmodified_since: i.if_unmodified_since.as_ref(),
    };
    let mut tries = 0;
    let (object, selected, body, reader) = loop {
        let (object, map) = find(&session, access, &i.key, i.version_id.as_deref()).await?;
        let (attr, info) = (&object.attr, &object.info);
        let reader = access.check_object(&i.key, info)?;
        let etag = etag_text(attr, info);
        conditions.check(&etag, attr.mtime).map_err(|e| with_validators(e, attr, info))?;
        let range = i.range.filter(|_| range_holds(&r.headers, &etag, attr.mtime));
        let selected = select(attr, info, range, i.part_number)?;
        match deliver(door, &session, attr, selected.range.clone(), map).await {
            Ok(body) => break (object, selected, body, reader),
            Err(e) if (*e.code() == S3ErrorCode::NoSuchKey || was_overwritten(&e)) && tries < RETRIES => tries += 1,
            Err(e) => return Err(e),
        }
    };
    let mut response = described!(GetObjectOutput, object, selected, i, access, reader);
    response.output.body = Some(crate::load::download(door, &r.extensions, body));
    Ok(response)
}

/// Adds the headers that a cache needs to a 304 response (RFC 9110, section 15.4.5).
fn with_validators(mut error: S3Error, attr: &Attr, info: &ObjectInfo) -> S3Error {
    if *error.code() == S3ErrorCode::NotModified {
        let validators =
            [("etag".into(), format!("\"{}\"", etag_text(attr, info))), ("last-modified".into(), http_date(&timestamp(attr.mtime)))];
        let freshness = info.headers.iter().filter(|(name, _)| name == "cache-control" || name == "expires");
        error.set_headers(
            freshness.chain(&validators).filter_map(|(name, value)| Some((name.parse().ok()?, value.parse().ok()?))).collect(),
        );
    }
    error
}

/// `response-*` query parameters replace stored headers. A public reader may not use them, or a link could serve any object as HTML.
fn override_headers(has_key: bool, wanted: [(&'static str, Option<String>); 6], into: &mut HeaderMap) -> S3Result<()> {
    for (name, value) in wanted {
        let Some(value) = value else { continue };
        if !has_key {
            return Err(S3Error::with_message(S3ErrorCode::InvalidRequest, format!("response-{name} needs a key for the bucket")));
        }
        let value = HeaderValue::from_str(&value)
            .map_err(|_| S3Error::with_message(S3ErrorCode::InvalidArgument, format!("response-{name} is not a header value")))?;
        into.insert(name, value);
    }
    Ok(())
}

pub async fn head(door: &Arc<Inner>, r: S3Request<HeadObjectInput>) -> S3Result<S3Response<HeadObjectOutput>> {
    let (i, access) = (&r.input, Access::of(&r.extensions)?);
    let session = door.session().await?;
    let (object, _) = find(&session, access, &i.key, i.version_id.as_deref()).await?;
    let (attr, info) = (&object.attr, &object.info);
    let reader = access.check_object(&i.key, info)?;
    ReadConditions {
        if_match: i.if_match.as_ref(),
        if_none_match: i.if_none_match.as_ref(),
        if_modified_since: i.if_modified_since.as_ref(),
        if_unmodified_since: i.if_unmodified_since.as_ref(),
    }
    .check(&etag_text(attr, info), attr.mtime)
    .map_err(|e| with_validators(e, attr, info))?;
    let range = i.range.filter(|_| range_holds(&r.headers, &etag_text(attr, info), attr.mtime));
    let selected = select(attr, info, range, i.part_number)?;
    Ok(described!(HeadObjectOutput, object, selected, i, access, reader))
}
