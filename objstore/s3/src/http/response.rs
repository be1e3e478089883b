//! Corrections and additions that apply to every response.

use crate::{characters, messages};
use hyper::header::{CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, HeaderValue};
use hyper::{Request, Response, StatusCode};
use s3s::service::S3Service;
use s3s::{Body, S3Error, S3ErrorCode, S3Result, s3_error};

/// A response extension for ListObjectVersions. s3s writes all delete markers before all versions, but clients rely on one order.
#[derive(Clone)]
pub struct VersionOrder {
    pub is_marker: Vec<bool>,
}

impl VersionOrder {
    /// Keys are escaped, so the tags occur nowhere else.
    fn restore(&self, xml: &str) -> Option<String> {
        let (mut rest, mut lists) = (xml.to_string(), Vec::new());
        for (open, close) in [("<Version>", "</Version>"), ("<DeleteMarker>", "</DeleteMarker>")] {
            let range = xml.find(open)?..xml.rfind(close)? + close.len();
            rest = rest.replacen(&xml[range.clone()], "", 1);
            lists.push(xml[range].split_inclusive(close));
        }
        let merged: Option<String> = self.is_marker.iter().map(|is_marker| lists[usize::from(*is_marker)].next()).collect();
        rest.insert_str(rest.rfind("</ListVersionsResult>")?, &merged?);
        Some(rest)
    }
}

/// s3s fails only if it cannot write its own error. That happens when the error quotes a control character.
pub async fn call(service: &S3Service, request: Request<Body>) -> S3Result<Response<Body>> {
    let uri = request.uri().clone();
    Box::pin(service.call(request)).await.map_err(|error| {
        let parameters = form_urlencoded::parse(uri.query().unwrap_or("").as_bytes());
        let names = Vec::from_iter(parameters.filter(|(_, value)| value.contains(char::is_control)).map(|(name, _)| name));
        if names.is_empty() {
            tracing::warn!("an S3 response could not be written: {error:?}");
            return S3ErrorCode::InternalError.into();
        }
        s3_error!(InvalidArgument, "The query is not valid. It has a control character in {:.200}.", names.join(", "))
    })
}

pub fn from_error(error: S3Error) -> Response<Body> {
    characters::legible_error(error).to_http_response().unwrap_or_else(|_| {
        let mut response = Response::new(Body::empty());
        *response.status_mut() = StatusCode::INTERNAL_SERVER_ERROR;
        response
    })
}

/// Appends an element to the XML of an error response. `text` must need no escaping.
pub fn add_error_field(response: &mut Response<Body>, name: &str, text: &str) {
    let Some(xml) = response.body().bytes() else { return };
    let Some(open) = xml.strip_suffix(b"</Error>") else { return };
    *response.body_mut() = [open, format!("<{name}>{text}</{name}></Error>").as_bytes()].concat().into();
    response.headers_mut().remove(CONTENT_LENGTH);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/xml"));
}

/// Every plain refusal behind an unlisted proxy gets this sentence, so that it tells nothing about a bucket or its policy.
pub fn name_the_proxy(response: &mut Response<Body>) {
    const PLAIN: &str = "<Message>Access Denied</Message>";
    const NAMING: &str = "<Message>Access Denied. The request came through a proxy that s3-trusted-proxy does not list, \
                          so the conditions of a policy must hold for both the proxy and its client.</Message>";

    if response.status() == StatusCode::FORBIDDEN
        && let Some(xml) = response.body().bytes()
    {
        *response.body_mut() = String::from_utf8_lossy(&xml).replacen(PLAIN, NAMING, 1).into();
        response.headers_mut().remove(CONTENT_LENGTH);
    }
}

pub fn finish(response: Response<Body>, request_id: u64) -> Response<Body> {
    let mut response = characters::carried(messages::complete(response));
    let (status, id) = (response.status(), format!("{request_id:016X}"));

    if status == StatusCode::OK && response.headers().contains_key(CONTENT_RANGE) {
        // s3s sets this status for GET but not for HEAD.
        *response.status_mut() = StatusCode::PARTIAL_CONTENT;
    }
    if let (Some(order), Some(xml)) = (response.extensions().get::<VersionOrder>(), response.body().bytes())
        && order.is_marker.contains(&true)
        && let Some(ordered) = order.restore(&String::from_utf8_lossy(&xml))
    {
        *response.body_mut() = ordered.into();
    }

    if status.is_client_error() || status.is_server_error() {
        add_error_field(&mut response, "RequestId", &id);
    }
    if status == StatusCode::INTERNAL_SERVER_ERROR {
        tracing::warn!("S3 request {id} failed with an internal error");
    }

    response.headers_mut().insert("x-amz-request-id", HeaderValue::from_str(&id).expect("hex digits are a valid header value"));
    response
}
