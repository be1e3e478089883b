//! XML and JSON request bodies. Parsing one takes many times its size in memory, so three steps come first: the sender is authorized,
//! the body is read within the limits of its kind, and its checksums are verified.

use super::address;
use super::query::Query;
use crate::access::need::{Kind, Need};
use crate::door::Inner;
use crate::policy::Action;
use crate::service::Timed;
use crate::{access, access_log, algorithm, sums};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::{Stream, TryStreamExt};
use holdfast_objstore_base::budget::{Budget, Charge};
use holdfast_objstore_base::latency::Operation;
use hyper::HeaderMap;
use hyper::header::CONTENT_LENGTH;
use hyper::http::request::Parts;
use s3s::path::{ParseS3PathError, S3Path};
use s3s::{S3Error, S3ErrorCode, S3Result, s3_error};

/// The body of one operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Document {
    pub operation: Timed,
    pub action: Action,
    pub limits: Limits,
}

/// Each limit fits the largest valid body of its kind, with escapes and indentation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    bytes_max: u64,
    /// The parser allocates a few hundred bytes for an element, even for an empty one.
    elements_max: usize,
}

impl Limits {
    /// The largest are 50 tags and 64 KiB of CORS rules.
    pub const SETTING: Limits = Limits { bytes_max: 256 << 10, elements_max: 4096 };
    /// The policy's parser counts the bytes again without white space.
    pub const POLICY: Limits = Limits { bytes_max: 1 << 20, elements_max: usize::MAX };
    pub const LIFECYCLE: Limits = Limits { bytes_max: 1 << 20, elements_max: 24_000 };
    /// 1,000 keys of 1,024 bytes, each byte escaped as six.
    pub const KEYS: Limits = Limits { bytes_max: 8 << 20, elements_max: 8000 };
    /// 10,000 parts, each with its number, its ETag and checksums.
    pub const PARTS: Limits = Limits { bytes_max: 8 << 20, elements_max: 80_001 };

    fn too_large(self) -> S3Error {
        s3_error!(MaxMessageLengthExceeded, "The body of this request has at most {} bytes.", self.bytes_max)
    }

    fn check_elements(self, document: &[u8]) -> S3Result<()> {
        let mut elements = memchr::memchr_iter(b'<', document).filter(|at| !matches!(document.get(at + 1), Some(b'/' | b'?')));
        match elements.nth(self.elements_max) {
            Some(_) => Err(s3_error!(MalformedXML, "The body of this request has at most {} elements.", self.elements_max)),
            None => Ok(()),
        }
    }
}

impl Document {
    /// Refuses a sender whom no body would authorize. The operation checks again, with the values in the body.
    pub async fn authorize(self, door: &Inner, head: &Parts, query: &Query<'_>) -> S3Result<()> {
        let target = address::parse_target(head).map_err(|e| match e {
            ParseS3PathError::InvalidPath => S3ErrorCode::InvalidURI,
            ParseS3PathError::InvalidBucketName => S3ErrorCode::InvalidBucketName,
            ParseS3PathError::KeyTooLong => S3ErrorCode::KeyTooLongError,
        })?;
        let kind = match (self.action, query.get("uploadId")) {
            (_, Some(upload)) => Kind::Part { upload, completes: true },
            (Action::CreateBucket, _) => Kind::Service,
            (Action::DeleteObject, _) => Kind::Batch,
            (Action::PutBucketAcl, _) => Kind::Unread,
            _ if target.as_object().is_some() => Kind::Unread,
            _ => Kind::Plain,
        };
        let need = match &target {
            S3Path::Root => return Err(S3ErrorCode::InvalidURI.into()),
            S3Path::Bucket { bucket } => Need::bucket(self.action, bucket, kind),
            S3Path::Object { bucket, key } => Need::object(self.action, bucket, key, query.get("versionId"), kind),
        };
        access_log::note(&head.extensions, Some(Timed::NAMES[self.operation.index()]));
        let access = access::authorize(door, &head.extensions, &head.headers, need).await;
        access.map(drop).inspect_err(|_| door.metrics.begin(self.operation).finish(true))
    }
}

/// Checks the declared length and waits for memory. A small body never waits.
pub async fn reserve(limits: Limits, headers: &HeaderMap, budget: &Budget) -> S3Result<Option<Charge>> {
    match headers.get(CONTENT_LENGTH).and_then(|value| value.to_str().ok()?.parse().ok()).unwrap_or(limits.bytes_max) {
        length if length > limits.bytes_max => Err(limits.too_large()),
        length if length <= crate::transfers::BASE_BYTES => Ok(None),
        length => Ok(Some(budget.charge(length).await)),
    }
}

/// `has_own_checksum`: an `x-amz-checksum-*` header describes this body, and not an object.
pub async fn read(
    limits: Limits,
    headers: &HeaderMap,
    payload: impl Stream<Item = S3Result<Bytes>>,
    has_own_checksum: bool,
) -> S3Result<Vec<u8>> {
    let mut payload = std::pin::pin!(payload);
    let mut document = Vec::new();
    while let Some(data) = payload.try_next().await? {
        if (document.len() + data.len()) as u64 > limits.bytes_max {
            return Err(limits.too_large());
        }
        document.extend_from_slice(&data);
    }

    let mut claims = if has_own_checksum { sums::said(headers)? } else { Vec::new() };
    let md5 = headers.get("content-md5").map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned());
    claims.extend(algorithm::by_name("MD5").zip(md5));

    for (algorithm, claimed) in claims {
        let mut sum = (algorithm.begin)();
        sum.update(&document);
        if STANDARD.encode(sum.end()) != claimed {
            return Err(sums::mismatch(algorithm.name));
        }
    }

    limits.check_elements(&document)?;
    Ok(document)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_document_must_match_its_checksums() {
        for (name, value, own, matches) in [
            ("x-amz-checksum-crc32c", "4waSgw==", true, true),
            ("x-amz-checksum-crc32c", "AAAAAA==", true, false),
            ("x-amz-checksum-crc32c", "!", true, false),
            ("x-amz-checksum-crc32c", "AAAAAA==", false, true),
            ("content-md5", "JfnnlDI7RTiF9RgfG2JNCw==", false, true),
            ("content-md5", "1B2M2Y8AsgTpgAmY7PhCfg==", false, false),
        ] {
            let headers = HeaderMap::from_iter([(name.parse().unwrap(), value.parse().unwrap())]);
            let payload = futures::stream::iter([Ok("1234".into()), Ok("56789".into())]);
            assert_eq!(read(Limits::SETTING, &headers, payload, own).await.is_ok(), matches, "{name}: {value}");
        }
    }
}
