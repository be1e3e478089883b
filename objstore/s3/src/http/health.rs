//! `/_readyz`, for load balancers. No bucket name has an underscore. On a bucket's own host name the path is an ordinary key.
//!
//! MinIO's paths answer too, for `mc ready` and existing probes. A signed request for one of them reaches the bucket `minio`.

use super::authenticate::HostBucket;
use crate::door::Inner;
use hyper::header::{AUTHORIZATION, CACHE_CONTROL, CONTENT_TYPE, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Method, Response, StatusCode};
use s3s::{Body, S3ErrorCode};
use std::sync::atomic::Ordering;
use std::time::Duration;

const PATH: &str = "/_readyz";
const MINIO_LIVE: &str = "/minio/health/live";
const MINIO_PATHS: [&str; 4] = [MINIO_LIVE, "/minio/health/ready", "/minio/health/cluster", "/minio/health/cluster/read"];
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);

pub fn is_check(head: &Parts) -> bool {
    // A query is a signature, or asks whether the node may be stopped. Readiness does not answer that.
    let is_minio =
        MINIO_PATHS.contains(&head.uri.path()) && head.uri.query().is_none_or(str::is_empty) && !head.headers.contains_key(AUTHORIZATION);
    (head.uri.path() == PATH || is_minio)
        && matches!(head.method, Method::GET | Method::HEAD)
        && head.extensions.get::<HostBucket>().is_none()
}

/// The gateway is ready if the metadata answers the lookup with which every request begins.
pub async fn answer(door: &Inner, head: &Parts) -> Response<Body> {
    let lookup = async { door.bucket(&*door.session().await?, PATH).await };
    let is_ready = head.uri.path() == MINIO_LIVE
        || !door.closing.load(Ordering::Acquire)
            && matches!(tokio::time::timeout(LEADER_TIMEOUT, lookup).await, Ok(Err(e)) if *e.code() == S3ErrorCode::NoSuchBucket);
    let (status, text) = if is_ready { (StatusCode::OK, "ok\n") } else { (StatusCode::SERVICE_UNAVAILABLE, "not ready\n") };
    let mut response = Response::new(Body::from(text.to_string()));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain"));
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}
