//! XML request bodies. They are read whole, within a size limit, and checked against their checksums before s3s parses them.

use crate::{algorithm, sums};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::{Stream, TryStreamExt};
use holdfast_objstore_base::budget::{Budget, Charge};
use hyper::HeaderMap;
use hyper::header::CONTENT_LENGTH;
use s3s::{S3Error, S3Result, s3_error};

/// Fits the largest valid request: a multi-delete of 1,000 keys of 1,024 bytes, each byte escaped as six.
const BYTES_MAX: u64 = 8 << 20;

fn too_large() -> S3Error {
    s3_error!(MaxMessageLengthExceeded, "An XML request body has at most {BYTES_MAX} bytes.")
}

/// Checks the declared length and waits for memory. A small body never waits.
pub async fn reserve(headers: &HeaderMap, budget: &Budget) -> S3Result<Option<Charge>> {
    match headers.get(CONTENT_LENGTH).and_then(|value| value.to_str().ok()?.parse().ok()).unwrap_or(BYTES_MAX) {
        length if length > BYTES_MAX => Err(too_large()),
        length if length <= crate::transfers::BASE_BYTES => Ok(None),
        length => Ok(Some(budget.charge(length).await)),
    }
}

/// `has_own_checksum`: an `x-amz-checksum-*` header describes this body, and not an object.
pub async fn read(headers: &HeaderMap, payload: impl Stream<Item = S3Result<Bytes>>, has_own_checksum: bool) -> S3Result<Vec<u8>> {
    let mut payload = std::pin::pin!(payload);
    let mut document = Vec::new();
    while let Some(data) = payload.try_next().await? {
        if (document.len() + data.len()) as u64 > BYTES_MAX {
            return Err(too_large());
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
            assert_eq!(read(&headers, payload, own).await.is_ok(), matches, "{name}: {value}");
        }
    }
}
