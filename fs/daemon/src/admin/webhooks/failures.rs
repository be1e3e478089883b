//! What a failed post means: whom it blames, when to try again, and what the operator can do.

use crate::https::connection_failure;
use holdfast_meta_server::{Blame, PostError};
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::real::RealClock;
use hyper::header::RETRY_AFTER;
use hyper::{HeaderMap, StatusCode};
use std::error::Error;
use std::time::{Duration, UNIX_EPOCH};

/// A mistaken value must not hold the events until they are trimmed.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(3600);

pub fn failure(reason: impl Into<String>) -> PostError {
    PostError { reason: reason.into(), ..PostError::default() }
}

pub fn of_response(status: StatusCode, headers: &HeaderMap) -> PostError {
    let hint = if status.is_redirection() { ", and redirects are not followed" } else { "" };
    let blame = match status.as_u16() {
        413 | 422 => Blame::Message,
        400 => Blame::Unclear,
        _ => Blame::Receiver,
    };
    PostError { reason: format!("it answered with HTTP {}{hint}", status.as_u16()), blame, retry_after: retry_after(headers) }
}

/// The header has a number of seconds or a date.
fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let text = headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    let pause = match text.parse() {
        Ok(seconds) => Duration::from_secs(seconds),
        Err(_) => httpdate::parse_http_date(text).ok()?.duration_since(UNIX_EPOCH + Duration::from_nanos(RealClock.wall_ns())).ok()?,
    };
    Some(pause.min(RETRY_AFTER_MAX))
}

pub fn of_connection(error: &dyn Error) -> PostError {
    failure(connection_failure(error, "receiver", "the trust store of every metadata node"))
}

/// Whether other roots of trust may help.
pub fn is_about_certificates(error: &PostError) -> bool {
    error.reason.contains("certificate")
}
