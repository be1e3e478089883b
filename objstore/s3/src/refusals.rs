//! What requests ask for and this door does not do: refused before anything is done, never ignored.
//!
//! What always holds: every operation passes here first, with all of its headers.
//! What it leaves out: what only some operations know how to refuse; checksums (`sums`).

use crate::acl::Acl;
use crate::info::OWNER;
use crate::lock;
use hyper::{HeaderMap, Method};
use s3s::{S3Error, S3ErrorCode, S3Result, s3_error};

/// Headers of features that are not there.
const UNSUPPORTED: [&str; 2] = ["x-amz-website-redirect-location", "x-amz-write-offset-bytes"];
/// How the headers of whole families of them begin.
const UNSUPPORTED_FAMILIES: [&str; 7] = [
    "x-amz-rename-source",
    "x-amz-server-side-encryption-",
    "x-amz-copy-source-server-side-encryption",
    "x-amz-object-lock-",
    "x-amz-bucket-object-lock-",
    "x-amz-grant-",
    "x-amz-if-match-",
];
/// Conditions on what a request changes.
const CONDITIONS: [&str; 4] = ["if-match", "if-none-match", "if-modified-since", "if-unmodified-since"];
/// s3s takes these for absent if they are empty. The write would then replace what it should keep, or with other bytes.
const NEVER_EMPTY: [&str; 7] = [
    "if-match",
    "if-none-match",
    "x-amz-copy-source-if-match",
    "x-amz-copy-source-if-none-match",
    "x-amz-copy-source-if-modified-since",
    "x-amz-copy-source-if-unmodified-since",
    "x-amz-copy-source-range",
];

/// The conditions that an operation which changes something looks at.
fn looked_at(operation: &str) -> &'static [&'static str] {
    match operation {
        "put_object" | "copy_object" | "complete_multipart_upload" => &["if-match", "if-none-match"],
        "delete_object" => &["if-match"],
        _ => &[],
    }
}

fn turns_feature_off(name: &str, value: &[u8]) -> bool {
    match name {
        "x-amz-tagging" => value.is_empty(),
        "x-amz-bucket-object-lock-enabled" | "x-amz-server-side-encryption-bucket-key-enabled" => value.eq_ignore_ascii_case(b"false"),
        _ => false,
    }
}

/// Whether it is an object lock header that the operation reads.
fn is_lock_header(operation: &str, name: &str) -> bool {
    match operation {
        "put_object" | "copy_object" | "create_multipart_upload" => {
            [lock::MODE_HEADER, lock::UNTIL_HEADER, lock::HOLD_HEADER].contains(&name)
        }
        "create_bucket" => name == "x-amz-bucket-object-lock-enabled",
        _ => false,
    }
}

/// Whether a Content-Range value has the form `bytes 0-(n-1)/n`.
fn is_whole_object(range: &[u8]) -> bool {
    let bounds = str::from_utf8(range).ok().and_then(|range| range.strip_prefix("bytes 0-")?.split_once('/'));
    bounds.is_some_and(|(last, size)| matches!((last.parse::<u64>(), size.parse::<u64>()), (Ok(last), Ok(size @ 1..)) if last == size - 1))
}

fn not_implemented(why: String) -> S3Error {
    S3Error::with_message(S3ErrorCode::NotImplemented, why)
}

/// Refuses a request for `operation` that asks for more than it would get.
pub fn check(operation: &str, method: &Method, headers: &HeaderMap) -> S3Result<()> {
    for (name, value) in headers.iter().map(|(name, value)| (name.as_str(), value.as_bytes())) {
        if turns_feature_off(name, value) || is_lock_header(operation, name) {
            continue;
        }
        if !method.is_safe() && value.is_empty() && NEVER_EMPTY.contains(&name) {
            return Err(s3_error!(InvalidArgument, "The header {name} cannot be empty."));
        }
        if name == "x-amz-copy-source" && value.ends_with(b"?versionId=") {
            return Err(s3_error!(InvalidArgument, "The versionId in {name} cannot be empty."));
        }
        // Ignoring one of these would replace the object with other bytes than the client meant.
        if matches!((operation, name), ("put_object" | "copy_object" | "upload_part", "x-amz-copy-source-range"))
            || name == "x-amz-tagging" && !matches!(operation, "put_object" | "copy_object" | "create_multipart_upload")
            || (operation, name) == ("put_object", "content-range") && !is_whole_object(value)
        {
            return Err(not_implemented(format!("this request does not take {name}")));
        }
        if UNSUPPORTED.contains(&name) || UNSUPPORTED_FAMILIES.iter().any(|family| name.starts_with(family)) {
            return Err(not_implemented(format!("{name} is not supported")));
        }
        // A read that takes no conditions answers as if they held, which is always right.
        if !method.is_safe() && CONDITIONS.contains(&name) && !looked_at(operation).contains(&name) {
            return Err(not_implemented(format!("this request does not take the condition {name}")));
        }
    }
    if headers.contains_key("x-amz-trailer") && !matches!(operation, "put_object" | "upload_part") {
        return Err(not_implemented("x-amz-trailer is supported for objects and parts only".into()));
    }
    let text = |name: &str| headers.get(name).map(|v| v.to_str().unwrap_or(""));
    // Reduced redundancy permits less protection, and the bucket's code gives at least that.
    if text("x-amz-storage-class").is_some_and(|class| !matches!(class, "STANDARD" | "REDUCED_REDUNDANCY")) {
        return Err(S3ErrorCode::InvalidStorageClass.into());
    }
    Acl::requested(headers)?;
    for name in ["x-amz-expected-bucket-owner", "x-amz-source-expected-bucket-owner"] {
        if text(name).is_some_and(|owner| owner != OWNER) {
            return Err(S3Error::with_message(S3ErrorCode::AccessDenied, format!("{name}: the owner of every bucket is {OWNER}")));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_would_be_ignored_is_refused() {
        let ask = |operation, method, name: &'static str, value: &'static str| {
            let headers = HeaderMap::from_iter([(name.parse::<hyper::header::HeaderName>().unwrap(), value.parse().unwrap())]);
            check(operation, &method, &headers).map_err(|e| e.code().as_str().to_string())
        };
        let refused = Err("NotImplemented".to_string());
        for name in ["x-amz-grant-read", "x-amz-server-side-encryption-customer-key", "x-amz-tagging"] {
            assert_eq!(ask("upload_part_copy", Method::PUT, name, "x"), refused, "{name}");
        }
        assert_eq!(ask("delete_objects", Method::POST, "x-amz-trailer", "x-amz-checksum-crc32"), refused);
        assert_eq!(ask("put_object", Method::PUT, "x-amz-tagging-directive", "COPY"), Ok(()));
        assert_eq!(ask("delete_object", Method::DELETE, "if-match", "\"a\""), Ok(()));
        assert_eq!(ask("delete_object", Method::DELETE, "if-none-match", "*"), refused);
        assert_eq!(ask("put_object", Method::PUT, "if-unmodified-since", "x"), refused);
        assert_eq!(ask("upload_part", Method::PUT, "if-none-match", "*"), refused);
        assert_eq!(ask("list_objects_v2", Method::GET, "if-none-match", "\"a\""), Ok(()));
        assert_eq!(ask("get_object", Method::GET, "x-amz-expected-bucket-owner", "somebody"), Err("AccessDenied".into()));
        assert_eq!(ask("get_object", Method::GET, "x-amz-expected-bucket-owner", OWNER), Ok(()));
        assert_eq!(ask("put_object", Method::PUT, "x-amz-storage-class", "GLACIER"), Err("InvalidStorageClass".into()));
        assert_eq!(ask("put_object", Method::PUT, "x-amz-storage-class", "REDUCED_REDUNDANCY"), Ok(()));
    }
}
