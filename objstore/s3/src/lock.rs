//! Object lock in requests and responses. The metadata service enforces it.

use holdfast_objstore_proto::meta::{LOCK_HEADER, ObjectLock, Retention, RetentionMode};
use hyper::HeaderMap;
use s3s::dto::{Timestamp, TimestampFormat};
use s3s::{S3Error, S3Result, s3_error};
use time::OffsetDateTime;

pub const MODE_HEADER: &str = "x-amz-object-lock-mode";
pub const UNTIL_HEADER: &str = "x-amz-object-lock-retain-until-date";
pub const HOLD_HEADER: &str = "x-amz-object-lock-legal-hold";
const NS_PER_MS: i128 = 1_000_000;

pub fn mode(text: &str) -> Option<RetentionMode> {
    [RetentionMode::Governance, RetentionMode::Compliance].into_iter().find(|mode| mode_text(*mode) == text)
}

pub fn mode_text(mode: RetentionMode) -> &'static str {
    match mode {
        RetentionMode::Governance => "GOVERNANCE",
        RetentionMode::Compliance => "COMPLIANCE",
    }
}

pub fn hold(text: &str) -> Option<bool> {
    [true, false].into_iter().find(|is_on| hold_text(*is_on) == text)
}

pub fn hold_text(is_on: bool) -> &'static str {
    if is_on { "ON" } else { "OFF" }
}

pub fn retention(mode: RetentionMode, until: Timestamp) -> Retention {
    Retention { mode, until_ms: (OffsetDateTime::from(until).unix_timestamp_nanos() / NS_PER_MS) as i64 }
}

pub fn until(retention: &Retention) -> Timestamp {
    // An offset can move a date past the year 9999.
    let last = time::PrimitiveDateTime::MAX.assume_utc();
    OffsetDateTime::from_unix_timestamp_nanos(i128::from(retention.until_ms) * NS_PER_MS).unwrap_or(last).into()
}

/// The lock that the headers of a write ask for.
pub fn parse_headers(headers: &HeaderMap) -> S3Result<ObjectLock> {
    let text = |name: &str| headers.get(name).map(|value| value.to_str().unwrap_or(""));
    let retention = match (text(MODE_HEADER), text(UNTIL_HEADER)) {
        (None, None) => None,
        (Some(name), Some(date)) => Some(retention(
            mode(name).ok_or_else(|| s3_error!(InvalidArgument, "{MODE_HEADER} is GOVERNANCE or COMPLIANCE."))?,
            Timestamp::parse(TimestampFormat::DateTime, date)
                .map_err(|_| s3_error!(InvalidArgument, "{UNTIL_HEADER} is a date such as 2030-01-01T00:00:00Z."))?,
        )),
        _ => return Err(s3_error!(InvalidArgument, "{MODE_HEADER} and {UNTIL_HEADER} must be given together.")),
    };
    let legal_hold = text(HOLD_HEADER).map(|text| hold(text).ok_or_else(|| s3_error!(InvalidArgument, "{HOLD_HEADER} is ON or OFF.")));
    Ok(ObjectLock { retention, legal_hold: legal_hold.transpose()? })
}

/// The entry of a new object's record that asks the commit for a lock.
pub fn for_new_object(headers: &HeaderMap) -> S3Result<Option<(String, String)>> {
    let mut lock = parse_headers(headers)?;
    if is_from_mc(headers) {
        lock.retention.take_if(|retention| i128::from(retention.until_ms) * NS_PER_MS <= OffsetDateTime::now_utc().unix_timestamp_nanos());
    }
    match lock {
        lock if lock == ObjectLock::default() => Ok(None),
        lock => Ok(Some((LOCK_HEADER.into(), serde_json::to_string(&lock).map_err(S3Error::internal_error)?))),
    }
}

/// MinIO's client computes a new retention from a period. A date in the past is therefore no mistake, but that of an object which it copies.
fn is_from_mc(headers: &HeaderMap) -> bool {
    let agent = headers.get(hyper::header::USER_AGENT).and_then(|value| value.to_str().ok()).unwrap_or("");
    // The last product is the name of the program's file, which distributions change.
    let program = agent.rsplit(' ').next().unwrap_or("");
    agent.contains(" minio-go/") && ["mc/", "mc.exe/", "mcli/", "minio-client/"].iter().any(|name| program.starts_with(name))
}
