//! `/_readyz`, for load balancers. No bucket name has an underscore. On a bucket's own host name the path is an ordinary key.

use super::authenticate::HostBucket;
use crate::door::Inner;
use hyper::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Method, Response, StatusCode};
use s3s::{Body, S3ErrorCode};
use std::sync::atomic::Ordering;
use std::time::Duration;

const PATH: &str = "/_readyz";
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);

pub fn is_check(head: &Parts) -> bool {
    head.uri.path() == PATH && matches!(head.method, Method::GET | Method::HEAD) && head.extensions.get::<HostBucket>().is_none()
}

/// The gateway is ready if the metadata answers the lookup with which every request begins.
pub async fn answer(door: &Inner) -> Response<Body> {
    let lookup = async { door.bucket(&*door.session().await?, PATH).await };
    let is_ready = !door.closing.load(Ordering::Acquire)
        && matches!(tokio::time::timeout(LEADER_TIMEOUT, lookup).await, Ok(Err(e)) if *e.code() == S3ErrorCode::NoSuchBucket);
    let (status, text) = if is_ready { (StatusCode::OK, "ok\n") } else { (StatusCode::SERVICE_UNAVAILABLE, "not ready\n") };
    let mut response = Response::new(Body::from(text.to_string()));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain"));
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}
