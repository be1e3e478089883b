//! Signature Version 2, in the Authorization header and in presigned URLs.
//!
//! s3s never sees such a request, because it compares these signatures in variable time and does not check their date.

use super::query::Query;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hmac::{Hmac, KeyInit, Mac};
use hyper::HeaderMap;
use hyper::header::{AUTHORIZATION, DATE};
use hyper::http::request::Parts;
use s3s::{S3Result, s3_error};
use sha1::Sha1;
use subtle::ConstantTimeEq;
use time::OffsetDateTime;

const SKEW_SECONDS_MAX: u64 = 15 * 60;

/// The parameters that a signature covers, in sorted order. Every parameter that selects a write must be among them.
const SIGNED_PARAMETERS: &str = "accelerate acl analytics cors defaultObjectAcl delete inventory lifecycle location logging metrics \
    notification object-lock partNumber policy replication requestPayment response-cache-control response-content-disposition \
    response-content-encoding response-content-language response-content-type response-expires restore select select-type storageClass \
    tagging torrent uploadId uploads versionId versioning versions website";

pub fn is_used(headers: &HeaderMap, query: &Query<'_>) -> bool {
    query.is_presigned_v2() || headers.get_all(AUTHORIZATION).iter().any(|value| value.as_bytes().starts_with(b"AWS "))
}

/// Compares in constant time.
pub fn signs(secret_key: &str, text: &[u8], signature: &str) -> bool {
    let mac = Hmac::<Sha1>::new_from_slice(secret_key.as_bytes()).expect("HMAC takes a key of any length");
    STANDARD.encode(mac.chain_update(text).finalize().into_bytes()).as_bytes().ct_eq(signature.as_bytes()).into()
}

/// A signature that has not expired, and has yet to be verified.
pub struct Claim<'a> {
    pub access_key: &'a str,
    signature: &'a str,
    /// The string to sign, in every spelling that clients use.
    texts: Vec<Vec<u8>>,
}

impl<'a> Claim<'a> {
    /// `now` is in seconds since 1970.
    pub fn parse(head: &'a Parts, query: &'a Query<'_>, now: i64) -> S3Result<Self> {
        let (access_key, signature, date) =
            if query.is_presigned_v2() { url_fields(query, now)? } else { header_fields(&head.headers, now)? };
        // The options in the query are signed as if they were headers.
        let mut headers = head.headers.clone();
        query.copy_options(&head.method, &mut headers)?;
        let value = |name: &str| headers.get_all(name).iter().map(|value| value.as_bytes().trim_ascii()).collect::<Vec<_>>().join(&b',');
        let mut lines = vec![head.method.as_str().into(), value("content-md5"), value("content-type"), date.into()];
        let mut names: Vec<&str> = headers.keys().map(|name| name.as_str()).filter(|name| name.starts_with("x-amz-")).collect();
        names.sort_unstable();
        lines.extend(names.into_iter().map(|name| [name.as_bytes(), b":", &value(name)].concat()));
        let lines = lines.join(&b'\n');
        let texts = resources(head, query).iter().map(|resource| [&lines[..], b"\n", resource.as_bytes()].concat()).collect();
        Ok(Self { access_key, signature, texts })
    }

    pub fn is_signed_with(&self, secret_key: &str) -> bool {
        self.texts.iter().any(|text| signs(secret_key, text, self.signature))
    }
}

/// The access key, the signature and the date line of the string to sign.
type Fields<'a> = (&'a str, &'a str, &'a str);

fn url_fields<'a>(query: &'a Query<'_>, now: i64) -> S3Result<Fields<'a>> {
    let [Some(access_key), Some(signature), Some(expires)] = ["AWSAccessKeyId", "Signature", "Expires"].map(|name| query.get(name)) else {
        return Err(s3_error!(AccessDenied, "A presigned URL needs AWSAccessKeyId, Expires and Signature."));
    };
    if !expires.parse::<i64>().is_ok_and(|expires| now < expires) {
        return Err(s3_error!(AccessDenied, "Request has expired"));
    }
    Ok((access_key, signature, expires))
}

fn header_fields(headers: &HeaderMap, now: i64) -> S3Result<Fields<'_>> {
    let fields = headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok()?.strip_prefix("AWS ")?.rsplit_once(':'));
    let (access_key, signature) =
        fields.ok_or_else(|| s3_error!(InvalidArgument, "A version 2 Authorization header is `AWS key:signature`."))?;
    let amz_date = headers.get("x-amz-date");
    let line = headers.get(DATE).filter(|_| amz_date.is_none()).and_then(|value| value.to_str().ok()).unwrap_or("");
    match amz_date.or(headers.get(DATE)).and_then(super::dates::parse).map(OffsetDateTime::unix_timestamp) {
        Some(sent) if sent.abs_diff(now) <= SKEW_SECONDS_MAX => Ok((access_key, signature, line)),
        Some(0..) => Err(s3_error!(RequestTimeTooSkewed, "The request's time is more than 15 minutes from the server's.")),
        _ => Err(s3_error!(AccessDenied, "Signature version 2 needs a valid Date or x-amz-date header.")),
    }
}

fn resources(head: &Parts, query: &Query<'_>) -> Vec<String> {
    let path = super::address::path(head);
    let mut parameters = String::new();
    for (name, value) in SIGNED_PARAMETERS.split(' ').filter_map(|name| Some((name, query.get(name)?))) {
        let separator = if parameters.is_empty() { "?" } else { "&" };
        parameters.extend([separator, name, if value.is_empty() { "" } else { "=" }, value]);
    }
    // botocore sends `/bucket` and signs `/bucket/`.
    let is_bucket = path.len() > 1 && path.rfind('/') == Some(0) && !path.contains('%');
    [format!("{path}{parameters}")].into_iter().chain(is_bucket.then(|| format!("{path}/{parameters}"))).collect()
}
