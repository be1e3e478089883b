//! Signature Version 4 in the query of an STS request.
//!
//! s3s expects `UNSIGNED-PAYLOAD` in such a signature, which is right for S3. For other services, most SDKs sign the hash of an empty body.

use super::chunked::{hmac, signing_key};
use super::query::Query;
use crate::error;
use crate::ingest::hex;
use hyper::http::request::Parts;
use s3s::{S3Result, s3_error};
use sha2::{Digest, Sha256};
use std::collections::BTreeSet;
use subtle::ConstantTimeEq;
use time::PrimitiveDateTime;
use time::format_description::well_known::Iso8601;

const ALGORITHM: &str = "AWS4-HMAC-SHA256";
const SKEW_SECONDS_MAX: i64 = 15 * 60;

/// A signature that has not expired, and is not verified yet.
pub struct Claim<'a> {
    pub access_key: &'a str,
    scope: &'a str,
    date: &'a str,
    signature: &'a str,
    /// The canonical request, up to the hash of its body.
    request: String,
}

impl<'a> Claim<'a> {
    pub fn parse(head: &Parts, query: &'a Query<'_>, now_s: i64) -> S3Result<Self> {
        let malformed = |name: &str| error::custom("IncompleteSignature", 400, format!("The parameter {name} is missing or malformed."));
        let field =
            |name: &str, is_valid: &dyn Fn(&str) -> bool| query.get(name).filter(|value| is_valid(value)).ok_or_else(|| malformed(name));

        field("X-Amz-Algorithm", &|algorithm| algorithm == ALGORITHM)?;
        let signature = field("X-Amz-Signature", &|_| true)?;
        let signed_headers = field("X-Amz-SignedHeaders", &|names| names.split(';').any(|name| name == "host"))?;
        let date = field("X-Amz-Date", &|date| date.is_ascii() && date.len() == "20210307T100000Z".len())?;
        let credential = field("X-Amz-Credential", &|credential| credential.ends_with("/sts/aws4_request"))?;
        let parts = credential.split_once('/').filter(|(_, scope)| scope.starts_with(&date[..8]));
        let (access_key, scope) = parts.ok_or_else(|| malformed("X-Amz-Credential"))?;

        let signed = PrimitiveDateTime::parse(date, &Iso8601::DEFAULT).map_err(|_| malformed("X-Amz-Date"))?;
        let age_s = now_s - signed.assume_utc().unix_timestamp();
        let life_s: i64 = query.get("X-Amz-Expires").and_then(|seconds| seconds.parse().ok()).ok_or_else(|| malformed("X-Amz-Expires"))?;
        if age_s < -SKEW_SECONDS_MAX {
            return Err(s3_error!(RequestTimeTooSkewed, "The request's time is more than 15 minutes from the server's."));
        }
        if age_s > life_s {
            return Err(s3_error!(AccessDenied, "Request has expired"));
        }

        Ok(Claim { access_key, scope, date, signature, request: canonical_request(head, query, signed_headers) })
    }

    pub fn is_signed_with(&self, secret_key: &str) -> bool {
        let key = signing_key(secret_key, self.scope);

        [hex(&Sha256::digest(b"")), "UNSIGNED-PAYLOAD".into()].iter().any(|body| {
            let request = hex(&Sha256::digest(format!("{}{body}", self.request)));
            let expected = hex(&hmac(&key, &format!("{ALGORITHM}\n{}\n{}\n{request}", self.date, self.scope)));
            expected.as_bytes().ct_eq(self.signature.as_bytes()).into()
        })
    }
}

fn canonical_request(head: &Parts, query: &Query<'_>, signed_headers: &str) -> String {
    let signed = query.pairs().filter(|(name, _)| *name != "X-Amz-Signature");
    let mut pairs = Vec::from_iter(signed.map(|(name, value)| (urlencoding::encode(name), urlencoding::encode(value))));
    pairs.sort();
    let parameters = Vec::from_iter(pairs.iter().map(|(name, value)| format!("{name}={value}"))).join("&");

    // The list comes from a stranger. Each header is added once, so the text is no longer than the request.
    let mut headers = String::new();
    for name in BTreeSet::from_iter(signed_headers.to_ascii_lowercase().split(';')) {
        let values = head.headers.get_all(name).iter().map(|value| String::from_utf8_lossy(value.as_bytes()));
        let values = Vec::from_iter(values.map(|value| Vec::from_iter(value.split_ascii_whitespace()).join(" ")));
        headers += &format!("{name}:{}\n", values.join(","));
    }

    format!("{}\n/\n{parameters}\n{headers}\n{signed_headers}\n", head.method)
}
