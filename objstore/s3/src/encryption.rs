//! SSE-S3. Holdfast encrypts nothing itself, so it reports `AES256` exactly while the operator declares the disks encrypted.
//!
//! The answer is then the same for every bucket and object, as on AWS, and nothing is stored with them.

use crate::access::Access;
use crate::service::Timed;
use hyper::HeaderMap;
use hyper::header::HeaderValue;
use s3s::{S3Result, s3_error};

pub const HEADER: &str = "x-amz-server-side-encryption";
pub const ALGORITHM: &str = "AES256";

/// Checks the request's header. Returns the value for the response.
pub fn negotiate(operation: Timed, access: &Access, headers: &HeaderMap) -> S3Result<Option<HeaderValue>> {
    let is_read = matches!(operation, Timed::get_object | Timed::head_object);
    let is_write = matches!(
        operation,
        Timed::put_object
            | Timed::copy_object
            | Timed::create_multipart_upload
            | Timed::upload_part
            | Timed::upload_part_copy
            | Timed::complete_multipart_upload
    );
    for value in headers.get_all(HEADER) {
        check_algorithm(access, value.to_str().unwrap_or(""))?;
        if !is_write {
            return Err(s3_error!(InvalidArgument, "{HEADER} is valid only in a request that writes an object."));
        }
    }
    Ok((access.rules().is_encrypted && (is_read || is_write)).then(|| HeaderValue::from_static(ALGORITHM)))
}

pub fn check_algorithm(access: &Access, algorithm: &str) -> S3Result<()> {
    if algorithm.starts_with("aws:") {
        return Err(s3_error!(NotImplemented, "SSE-KMS is not supported. Use {ALGORITHM}."));
    }
    if !access.rules().is_encrypted {
        return Err(s3_error!(
            NotImplemented,
            "Server-side encryption needs encrypted disks. Put the data on LUKS, fscrypt or encrypted volumes, and then run \
             `holdfast cluster set --disks-encrypted`."
        ));
    }
    if algorithm == ALGORITHM { Ok(()) } else { Err(s3_error!(InvalidArgument, "The only encryption algorithm is {ALGORITHM}.")) }
}
