//! Answers CORS preflight requests and adds CORS headers to other responses. CORS rules never grant access.

use super::{address, sts};
use crate::door::Inner;
use crate::settings::Setting;
use crate::{cors, error};
use hyper::header::{self, HeaderName, HeaderValue};
use hyper::http::request::Parts;
use hyper::{HeaderMap, Method, Response};
use s3s::{Body, S3ErrorCode, S3Result, s3_error};

/// Names in Access-Control-Request-Headers. Each is compared with every allowed header.
const REQUESTED_HEADERS_MAX: usize = 256;

fn text(head: &Parts, name: HeaderName) -> Option<&str> {
    head.headers.get(name)?.to_str().ok()
}

/// The CORS headers for the response, or `None` if no rule of the bucket allows the request.
pub async fn response_headers(door: &Inner, head: &Parts) -> S3Result<Option<HeaderMap>> {
    let (Some(origin), Some(target)) = (text(head, header::ORIGIN), address::target(head)) else { return Ok(None) };
    let method = text(head, header::ACCESS_CONTROL_REQUEST_METHOD).unwrap_or(head.method.as_str());
    let lists = head.headers.get_all(header::ACCESS_CONTROL_REQUEST_HEADERS).iter().filter_map(|list| list.to_str().ok());
    let requested: Vec<&str> =
        lists.flat_map(|list| list.split(',')).map(str::trim).filter(|name| !name.is_empty()).take(REQUESTED_HEADERS_MAX + 1).collect();
    if requested.len() > REQUESTED_HEADERS_MAX {
        return Ok(None);
    }
    if sts::is_call_with(method, head) {
        return Ok(Some(for_sts(method, &requested)));
    }

    let Some(bucket) = target.get_bucket_name() else { return Ok(None) };
    let rules = match Setting::Cors.of_bucket(door, bucket).await {
        Ok(Some(xml)) => cors::parse(&xml)?.cors_rules,
        Err(e) if *e.code() != S3ErrorCode::NoSuchBucket => return Err(e),
        _ => return Ok(None),
    };
    let Some(rule) = cors::matching(&rules, origin, method, &requested) else { return Ok(None) };
    let any_origin = rule.allowed_origins.iter().any(|pattern| pattern == "*");
    let values = [
        (header::ACCESS_CONTROL_ALLOW_ORIGIN, if any_origin { "*" } else { origin }.to_string()),
        (header::ACCESS_CONTROL_ALLOW_CREDENTIALS, if any_origin { "" } else { "true" }.to_string()),
        (header::ACCESS_CONTROL_ALLOW_METHODS, rule.allowed_methods.join(", ")),
        (header::ACCESS_CONTROL_ALLOW_HEADERS, requested.join(", ")),
        (header::ACCESS_CONTROL_EXPOSE_HEADERS, rule.expose_headers.as_deref().unwrap_or_default().join(", ")),
        (header::ACCESS_CONTROL_MAX_AGE, rule.max_age_seconds.map_or(String::new(), |seconds| seconds.to_string())),
    ];
    Ok(Some(header_map(values)))
}

/// Every origin may call STS. A call carries its own credential, so a page gains nothing from its visitor's browser.
fn for_sts(method: &str, requested: &[&str]) -> HeaderMap {
    header_map([
        (header::ACCESS_CONTROL_ALLOW_ORIGIN, "*".into()),
        (header::ACCESS_CONTROL_ALLOW_METHODS, method.into()),
        (header::ACCESS_CONTROL_ALLOW_HEADERS, requested.join(", ")),
        (header::ACCESS_CONTROL_EXPOSE_HEADERS, "date, x-amz-request-id".into()),
    ])
}

fn header_map(values: impl IntoIterator<Item = (HeaderName, String)>) -> HeaderMap {
    let present = values.into_iter().filter(|(_, value)| !value.is_empty());
    present.filter_map(|(name, value)| Some((name, HeaderValue::try_from(value).ok()?))).collect()
}

/// A missing bucket gets the same refusal as a bucket without a matching rule.
pub async fn preflight(door: &Inner, head: &Parts) -> S3Result<Response<Body>> {
    if !head.headers.contains_key(header::ORIGIN) || !head.headers.contains_key(header::ACCESS_CONTROL_REQUEST_METHOD) {
        return Err(s3_error!(InvalidRequest, "An OPTIONS request needs the headers Origin and Access-Control-Request-Method."));
    }
    let refusal = || error::custom("AccessForbidden", 403, "No CORS rule of the bucket allows this origin, method and headers.".into());
    let mut response = Response::new(Body::empty());
    *response.headers_mut() = response_headers(door, head).await?.ok_or_else(refusal)?;
    Ok(response)
}

/// The Vary header of a cacheable response. Without it, a browser would reuse a response to an `<img>` for a script's request.
pub fn vary(method: &Method) -> Option<HeaderValue> {
    match *method {
        Method::OPTIONS => Some(HeaderValue::from_static("Origin, Access-Control-Request-Headers, Access-Control-Request-Method")),
        Method::GET | Method::HEAD => Some(HeaderValue::from_static("Origin")),
        _ => None,
    }
}
