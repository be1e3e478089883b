//! Completing a multipart upload: parts joined in order, one commit.

use crate::access::Caller;
use crate::algorithm::Algorithm;
use crate::characters::legible;
use crate::conditions::WriteConditions;
use crate::door::{Inner, Session};
use crate::error;
use crate::http::address::Url;
use crate::info::{UPLOAD_ALGORITHM, UPLOAD_TYPE, upload_note};
use crate::ingest::hex;
use crate::settings::is_object_setting;
use crate::sums::{self, of_parts, set_checksums};
use crate::versioning::Written;
use holdfast_objstore_proto::meta::{Command, ObjectInfo, Upload, UploadPart};
use holdfast_objstore_proto::{BucketId, UploadId};
use s3s::crypto::{Checksum, Md5};
use s3s::dto::*;
use s3s::{S3Error, S3ErrorCode, S3Request, S3Response, S3Result};
use std::collections::HashMap;
use std::sync::Arc;

const PARTS_PER_READ: usize = 1000;

async fn all_parts(session: &Session, bucket: BucketId, id: UploadId) -> S3Result<(Upload, HashMap<u16, UploadPart>)> {
    let mut parts = HashMap::new();
    let mut after = 0;
    loop {
        let (upload, page) = session.meta.upload_parts(bucket, id, after, PARTS_PER_READ).await.map_err(error::meta)?;
        match page.last() {
            Some(last) => after = last.number,
            None => return Ok((upload, parts)),
        }
        parts.extend(page.into_iter().map(|p| (p.number, p)));
    }
}

/// The parts the client named, in its order, checked for order; metadata checks that they exist.
fn named(parts: &[CompletedPart]) -> S3Result<Vec<(u16, String)>> {
    let mut out: Vec<(u16, String)> = Vec::with_capacity(parts.len());
    for p in parts {
        let number = super::part_number(p.part_number.unwrap_or(0))?;
        if out.last().is_some_and(|last| last.0 >= number) {
            return Err(S3ErrorCode::InvalidPartOrder.into());
        }
        let etag = p.e_tag.as_ref().ok_or(S3ErrorCode::InvalidPart)?.value().to_string();
        out.push((number, etag));
    }
    if out.is_empty() {
        return Err(S3Error::with_message(S3ErrorCode::MalformedXML, "at least one part must be named"));
    }
    Ok(out)
}

/// MD5 over the parts' MD5s, with their number: what clients expect of a multipart object.
fn etag_of(parts: &[(u16, String)]) -> S3Result<String> {
    let mut md5 = Md5::new();
    for (number, etag) in parts {
        let raw: Option<Vec<u8>> =
            (etag.len() == 32).then(|| (0..16).map(|i| u8::from_str_radix(etag.get(2 * i..2 * i + 2)?, 16).ok()).collect()).flatten();
        let raw = raw.ok_or_else(|| S3Error::with_message(S3ErrorCode::InvalidPart, format!("part {number} has another ETag")))?;
        md5.update(&raw);
    }
    Ok(format!("{}-{}", hex(&md5.finalize()), parts.len()))
}

pub async fn complete(
    door: &Arc<Inner>,
    r: S3Request<CompleteMultipartUploadInput>,
) -> S3Result<S3Response<CompleteMultipartUploadOutput>> {
    let i = r.input;
    let id = super::upload_id(&i.upload_id)?;
    let conditions = WriteConditions::new(i.if_match.as_ref(), i.if_none_match.as_ref());
    let listed = i.multipart_upload.and_then(|m| m.parts).unwrap_or_default();
    let parts = named(&listed)?;
    let etag = etag_of(&parts)?;
    let session = door.session().await?;
    let bucket = door.bucket(&session, &i.bucket).await?;
    // A retry after success finds no upload; metadata remembers what it answered.
    let mut condition = conditions.direct.clone();
    let mut info = match all_parts(&session, bucket.id, id).await {
        Ok((upload, stored)) => {
            if upload.key != i.key.as_bytes() {
                return Err(S3ErrorCode::NoSuchUpload.into());
            }
            let found = found(&stored, &parts, &listed)?;
            check_whole(&upload, &found, sums::said(&r.headers)?.pop(), i.checksum_type.as_ref(), i.mpu_object_size)?;
            condition = conditions.for_commit(&session, bucket.id, &i.key).await?;
            let mut info = object_info(&upload, &found, etag);
            crate::part_sums::keep(&mut info, &found);
            info
        }
        Err(e) if *e.code() == S3ErrorCode::NoSuchUpload => match session.meta.resolve(bucket.id, super::key(&i.key)).await {
            Ok((_, completed)) if completed.etag.as_ref() == Some(&etag) => completed,
            _ => ObjectInfo { etag: Some(etag), ..Default::default() },
        },
        Err(e) => return Err(e),
    };
    let (checksums, expected_etag) = (info.checksums.clone(), info.etag.clone());
    crate::events::mark_agent(&mut info, &r.extensions, &r.headers);
    let ino = session.ids.inode().await.map_err(error::meta)?;
    let caller = Caller::of(&r.extensions);
    let command = Command::CompleteUpload {
        bucket: bucket.id,
        upload: id,
        ino,
        parts,
        info,
        owner: caller.owner(door),
        part_bytes_min: door.config.part_bytes_min,
        condition,
    };
    let committed = door.commit_for(Some(caller), &session, caller.with_umask(command)).await;
    conditions.check_conflict(&committed)?;
    let Written { etag, version_id, expiration, .. } = committed.map_err(error::meta)?.try_into()?;
    // The remembered answer is only for a client that knows the parts. Another could guess the id of an upload to a foreign key.
    if expected_etag.as_ref() != Some(&etag) {
        return Err(S3ErrorCode::NoSuchUpload.into());
    }
    let mut out = CompleteMultipartUploadOutput {
        location: r.extensions.get().map(|Url(url)| url.clone()),
        bucket: Some(i.bucket),
        key: Some(legible(i.key)),
        checksum_type: super::get::checksum_type(&checksums),
        e_tag: Some(ETag::Strong(etag)),
        version_id,
        expiration,
        ..Default::default()
    };
    set_checksums!(out, checksums);
    Ok(S3Response::new(out))
}

/// The parts that were named, as they were uploaded.
fn found<'a>(stored: &'a HashMap<u16, UploadPart>, parts: &[(u16, String)], listed: &[CompletedPart]) -> S3Result<Vec<&'a UploadPart>> {
    let found: Vec<&UploadPart> = parts
        .iter()
        .map(|(n, _)| stored.get(n).ok_or_else(|| S3Error::with_message(S3ErrorCode::InvalidPart, format!("part {n} was not uploaded"))))
        .collect::<S3Result<_>>()?;
    for (p, said) in found.iter().zip(listed) {
        let said = [
            ("CRC32", &said.checksum_crc32),
            ("CRC32C", &said.checksum_crc32c),
            ("CRC64NVME", &said.checksum_crc64nvme),
            ("SHA1", &said.checksum_sha1),
            ("SHA256", &said.checksum_sha256),
            ("SHA512", &said.checksum_sha512),
            ("MD5", &said.checksum_md5),
            ("XXHASH64", &said.checksum_xxhash64),
            ("XXHASH3", &said.checksum_xxhash3),
            ("XXHASH128", &said.checksum_xxhash128),
        ];
        for (name, value) in said {
            if let Some(value) = value
                && p.checksums.iter().find(|c| c.0 == name).is_none_or(|own| own.1 != *value)
            {
                return Err(S3Error::with_message(S3ErrorCode::InvalidPart, format!("part {} has another {name}, or none", p.number)));
            }
        }
    }
    Ok(found)
}

/// The checksum of the joined object, if all parts have one of that name and it can be made of them.
fn joined(found: &[&UploadPart], name: &str, full_object: bool) -> Option<String> {
    let values = found.iter().map(|p| Some((p.checksums.iter().find(|c| c.0 == name)?.1.clone(), p.size)));
    of_parts(name, full_object, &values.collect::<Option<Vec<(String, u64)>>>()?)
}

/// Holds what the request says of the whole object against its parts.
fn check_whole(
    upload: &Upload,
    found: &[&UploadPart],
    said: Option<(&'static Algorithm, String)>,
    kind: Option<&ChecksumType>,
    size: Option<i64>,
) -> S3Result<()> {
    let refused = |why: String| Err(S3Error::with_message(S3ErrorCode::InvalidRequest, why));
    let bytes: u64 = found.iter().map(|p| p.size).sum();
    if size.is_some_and(|size| u64::try_from(size) != Ok(bytes)) {
        return refused(format!("x-amz-mp-object-size is not the size of the parts, which have {bytes} bytes"));
    }
    let (kind, begun) = (kind.map(ChecksumType::as_str), upload_note(&upload.info, UPLOAD_TYPE));
    if let (Some(kind), Some(begun)) = (kind, begun)
        && kind != begun
    {
        return refused(format!("the upload was begun with checksums of the type {begun}, not {kind}"));
    }
    let Some((algorithm, value)) = said else { return Ok(()) };
    let name = algorithm.name;
    // Without a word of it a value is of the whole object, unless it names a number of parts.
    let full = match kind.or(begun.filter(|_| upload_note(&upload.info, UPLOAD_ALGORITHM) == Some(name))) {
        Some(kind) => kind == ChecksumType::FULL_OBJECT,
        None => !value.contains('-'),
    };
    match joined(found, name, full) {
        // The number of parts may be left out.
        Some(own) if own == value || !full && own.split('-').next() == Some(&value) => Ok(()),
        Some(_) => Err(sums::mismatch(name)),
        None => {
            let why = format!("the {name} of the whole object cannot be checked: not all parts have one from which it can be made");
            Err(S3Error::with_message(S3ErrorCode::NotImplemented, why))
        }
    }
}

/// What is kept with the joined object.
fn object_info(upload: &Upload, found: &[&UploadPart], etag: String) -> ObjectInfo {
    let full = upload_note(&upload.info, UPLOAD_TYPE) == Some(ChecksumType::FULL_OBJECT);
    let algorithm = upload_note(&upload.info, UPLOAD_ALGORITHM);
    let checksums = algorithm.and_then(|name| Some((name.to_string(), joined(found, name, full)?))).into_iter().collect();
    let headers = upload.info.headers.iter().filter(|h| !h.0.starts_with("holdfast-") || is_object_setting(&h.0)).cloned().collect();
    ObjectInfo { etag: Some(etag), headers, checksums, parts: found.iter().map(|p| p.size).collect() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_etag_is_the_md5_of_the_parts_md5s() {
        let parts = [(1, "d41d8cd98f00b204e9800998ecf8427e".to_string()), (2, "d41d8cd98f00b204e9800998ecf8427e".to_string())];
        assert_eq!(etag_of(&parts).unwrap(), "5873dd45edd01f09c1ef2e7819369e8e-2");
        assert!(etag_of(&[(1, "x".into())]).is_err());
    }

    #[test]
    fn parts_out_of_order_are_refused() {
        let p = |n| CompletedPart { part_number: Some(n), e_tag: Some(ETag::Strong("e".into())), ..Default::default() };
        assert_eq!(*named(&[p(2), p(1)]).unwrap_err().code(), S3ErrorCode::InvalidPartOrder);
        assert!(named(&[p(1), p(3)]).is_ok());
        assert!(named(&[]).is_err());
    }
    #[test]
    fn what_is_said_of_the_whole_object_is_held_against_its_parts() {
        let part = |number, size, sums: &[(&str, &str)]| UploadPart {
            number,
            size,
            etag: String::new(),
            checksums: sums.iter().map(|(n, v)| (n.to_string(), v.to_string())).collect(),
            modified: 0,
        };
        // Of "12345" and "6789".
        let parts =
            [part(1, 5, &[("CRC32C", "GNEjNQ=="), ("SHA1", "jLIjf6BnnIi21kZOrJ2pY0UTlkw=")]), part(2, 4, &[("CRC32C", "wn5dsg==")])];
        let found: Vec<&UploadPart> = parts.iter().collect();
        let check = |notes: &[(&str, &str)], said: Option<(&str, &str)>, kind: Option<&'static str>, size| {
            let headers = notes.iter().map(|(n, v)| (n.to_string(), v.to_string())).collect();
            let info = ObjectInfo { headers, ..Default::default() };
            let upload = Upload { id: UploadId(1), key: "k".into(), created: 0, info };
            let said = said.map(|(name, value)| (crate::algorithm::by_name(name).unwrap(), value.to_string()));
            check_whole(&upload, &found, said, kind.map(ChecksumType::from_static).as_ref(), size)
                .map_err(|e| e.code().as_str().to_string())
        };
        let err = |code: &str| Err(code.to_string());
        assert_eq!((check(&[], None, None, Some(9)), check(&[], None, None, Some(8))), (Ok(()), err("InvalidRequest")));
        let whole = "4waSgw==";
        assert_eq!(check(&[], Some(("CRC32C", whole)), None, None), Ok(()));
        assert_eq!(check(&[], Some(("CRC32C", "AAAAAA==")), None, None), err("BadDigest"));
        assert_eq!(check(&[], Some(("SHA1", "AAAAAAAAAAAAAAAAAAAAAAAAAAA=")), None, None), err("NotImplemented"));
        let begun = [(UPLOAD_ALGORITHM, "CRC32C"), (UPLOAD_TYPE, "COMPOSITE")];
        let composite = joined(&found, "CRC32C", false).unwrap();
        assert_eq!(check(&begun, Some(("CRC32C", &composite)), None, None), Ok(()));
        assert_eq!(check(&begun, Some(("CRC32C", composite.strip_suffix("-2").unwrap())), Some("COMPOSITE"), None), Ok(()));
        assert_eq!(check(&begun, Some(("CRC32C", whole)), None, None), err("BadDigest"));
        assert_eq!(check(&begun, None, Some("FULL_OBJECT"), None), err("InvalidRequest"));
    }
}
