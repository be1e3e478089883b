//! Browser uploads: a POST of a form with a signed policy. A form that meets its policy runs as a PutObject with the signer's rights.
//! A form without a policy runs as an anonymous PutObject.

pub mod multipart;
pub mod policy;
mod reply;

use super::authenticate::{PolicySignature, SESSION_TOKEN, is_form_upload};
use super::query::Query;
use super::{Frontend, address, headers, payload, response};
use crate::access::facts::Signing;
use crate::info::KEPT;
use crate::ops::list::shown;
use crate::tags::{OBJECT_TAGS_MAX, Tags};
use bytes::Bytes;
use futures::Stream;
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HeaderName, HeaderValue};
use hyper::http::request::Parts;
use hyper::{HeaderMap, Method, Request, Response};
use multipart::{Fields, Reader};
use s3s::dto::Tagging;
use s3s::{Body, S3Result, s3_error};
use std::ops::RangeInclusive;
use std::time::Duration;

/// The fields carry the signature, so they get as much time as the headers of another request.
const FIELDS_TIMEOUT: Duration = Duration::from_secs(30);
const SIGNATURE_FIELDS: [&str; 5] = ["x-amz-algorithm", "x-amz-credential", "x-amz-date", "x-amz-signature", SESSION_TOKEN];

/// The bucket, if the request is a form upload.
pub fn bucket(head: &Parts, query: &Query<'_>) -> Option<String> {
    let is_form = head.method == Method::POST && is_form_upload(&head.headers) && query.operation_parameters().next().is_none();
    is_form.then(|| address::target(head))??.as_bucket().map(str::to_string)
}

pub async fn upload(frontend: &Frontend, mut head: Parts, body: Incoming, bucket: String) -> S3Result<Response<Body>> {
    let address::Url(url) = address::Url::of(&head);
    // The policy covers no HTTP header, so none of them reaches the operation.
    let sent = std::mem::take(&mut head.headers);
    let text = |name| sent.get(name).and_then(|value| value.to_str().ok()).unwrap_or("");
    let mut reader = Reader::new(text(CONTENT_TYPE), Box::pin(payload::verified(&mut head, body, "")?))?;
    let late = |_| s3_error!(RequestTimeout, "The fields of the form did not arrive within {} seconds.", FIELDS_TIMEOUT.as_secs());
    let (mut fields, filename) = tokio::time::timeout(FIELDS_TIMEOUT, reader.fields()).await.map_err(late)??;

    let policy = match signature(&fields)? {
        Some((signature, policy)) => {
            let is_version_2 = matches!(signature, PolicySignature::V2 { .. });
            head.extensions.insert(Signing { auth_type: "POST", is_version_2, date: fields.get("x-amz-date").cloned() });
            let session_token = fields.get(SESSION_TOKEN).map(String::as_str);
            head.extensions.insert(frontend.authenticator.verify_policy(signature, policy, session_token).await?);
            crate::access_log::note(&head.extensions, None);
            Some(policy::parse(policy)?)
        }
        None if frontend.admits_anonymous_writes(&head).await? => None,
        None => return Err(s3_error!(AccessDenied, "A form upload needs a signed policy.")),
    };
    let key = key(&fields, &filename)?;
    let encoded_key = shown(key.as_bytes(), true);
    fields.insert("key".into(), key);
    if fields.insert("bucket".into(), bucket.clone()).is_some_and(|named| named != bucket) {
        return Err(s3_error!(AccessDenied, "The form names another bucket than its URL."));
    }
    if policy.is_none() {
        // Nobody has signed the target, so any site could use the gateway to redirect.
        fields.retain(|name, _| name != "success_action_redirect" && name != "redirect");
    }
    let sizes = policy.map_or(Ok(0..=u64::MAX), |policy| policy::check(&policy, &fields, time::OffsetDateTime::now_utc()))?;

    let location = format!("{}/{encoded_key}", url.trim_end_matches('/'));
    head.method = Method::PUT;
    head.extensions.insert(crate::events::FromForm);
    head.uri = format!("/{bucket}/{encoded_key}").try_into().map_err(|_| s3_error!(InvalidURI))?;
    head.headers = object_headers(&fields)?;
    headers::normalize(&mut head);
    let put = response::call(&frontend.operations, Request::from_parts(head, payload::into_body(file(reader, sizes)))).await?;
    if put.status().is_success() { reply::finish(put, &fields, &location) } else { Ok(put) }
}

/// The signature and the policy that it signs.
fn signature(fields: &Fields) -> S3Result<Option<(PolicySignature<'_>, &str)>> {
    let names = ["policy", "x-amz-algorithm", "x-amz-credential", "x-amz-signature", "awsaccesskeyid", "signature"];
    match names.map(|name| fields.get(name).map(String::as_str)) {
        [Some(policy), Some("AWS4-HMAC-SHA256"), Some(credential), Some(signature), None, None] => {
            Ok(Some((PolicySignature::V4 { credential, signature }, policy)))
        }
        [Some(policy), None, None, None, Some(access_key), Some(signature)] => {
            Ok(Some((PolicySignature::V2 { access_key, signature }, policy)))
        }
        [None, None, None, None, None, None] => Ok(None),
        _ => Err(s3_error!(
            InvalidArgument,
            "Before its file, a form needs policy and either x-amz-algorithm (AWS4-HMAC-SHA256), x-amz-credential and x-amz-signature, \
             or AWSAccessKeyId and signature."
        )),
    }
}

fn key(fields: &Fields, filename: &str) -> S3Result<String> {
    let pattern = fields.get("key").map_or("", String::as_str);
    let too_long = || s3_error!(KeyTooLongError);
    if !s3s::path::check_key(pattern) {
        return Err(too_long());
    }
    match pattern.replace("${filename}", filename) {
        key if key.is_empty() => Err(s3_error!(InvalidArgument, "A form needs a field named key before its file.")),
        key if !s3s::path::check_key(&key) => Err(too_long()),
        key => Ok(key),
    }
}

/// The headers of the PutObject that the form stands for.
pub fn object_headers(fields: &Fields) -> S3Result<HeaderMap> {
    let mut headers = HeaderMap::new();
    for (field, value) in fields {
        let (name, value) = match field.as_str() {
            // A browser also sends the fields that were left blank.
            name if value.is_empty() && !name.starts_with("x-amz-meta-") => continue,
            "acl" | "x-amz-acl" => ("x-amz-acl", value.clone()),
            "tagging" => ("x-amz-tagging", parse_tagging(value)?.header()),
            name @ ("content-md5" | "x-amz-storage-class" | "x-amz-tagging" | crate::encryption::HEADER) => (name, value.clone()),
            name if KEPT.contains(&name) || name.starts_with("x-amz-meta-") || name.starts_with("x-amz-checksum-") => (name, value.clone()),
            name if name.starts_with("x-amz-") && !SIGNATURE_FIELDS.contains(&name) => {
                return Err(s3_error!(NotImplemented, "The form field {name} is not supported."));
            }
            _ => continue,
        };
        let (Ok(name), Ok(value)) = (HeaderName::try_from(name), HeaderValue::try_from(value)) else {
            return Err(s3_error!(InvalidArgument, "The form field {field} is not valid as a header."));
        };
        if !matches!(headers.try_insert(name, value), Ok(None)) {
            return Err(s3_error!(InvalidArgument, "The form field {field} repeats another field."));
        }
    }
    Ok(headers)
}

fn parse_tagging(xml: &str) -> S3Result<Tags> {
    Tags::from_set(crate::xml::parse::<Tagging>(xml.as_bytes())?.tag_set, OBJECT_TAGS_MAX)
}

/// The file's bytes. The stream ends in an error unless their number is in `sizes`.
fn file<S>(reader: Reader<S>, sizes: RangeInclusive<u64>) -> impl Stream<Item = S3Result<Bytes>>
where
    S: Stream<Item = S3Result<Bytes>> + Unpin,
{
    let (min, max) = sizes.into_inner();
    futures::stream::try_unfold((reader, 0), move |(mut reader, size)| async move {
        let data = reader.file_data().await?;
        let size = size + data.as_ref().map_or(0, |data| data.len() as u64);
        match data {
            _ if size > max => Err(s3_error!(EntityTooLarge, "The policy allows a file of at most {max} bytes.")),
            None if size < min => Err(s3_error!(EntityTooSmall, "The policy needs a file of at least {min} bytes.")),
            data => Ok(data.map(|data| (data, (reader, size)))),
        }
    })
}
