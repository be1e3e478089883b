//! The marker object that ties a prefix to one cluster, and the refusals at startup.

use crate::bucket::{Bucket, Failure, PutMode};
use crate::progress::Progress;
use crate::retry::{STALL_MAX, back_off};
use bytes::Bytes;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::Instant;

const FORMAT: u64 = 1;
pub(crate) const MARKER_BYTES_MAX: u32 = 4096;
/// Startup retries throttling and network errors for this long.
const RETRY_MAX: Duration = Duration::from_secs(2);

/// Why a store cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum Refusal {
    #[error("the server is unreachable: {0}")]
    Unreachable(String),
    #[error("the credentials are missing or were rejected: {0}")]
    Credentials(String),
    #[error("the bucket does not exist; create it first")]
    NoBucket,
    #[error("the bucket is in the region {0}; set AWS_REGION")]
    Region(String),
    #[error("the prefix holds foreign data ({0:?}); choose an empty prefix")]
    Foreign(String),
    #[error("the prefix was written by a newer Holdfast (format {0}); upgrade")]
    Newer(u64),
    #[error("{0}")]
    Other(String),
}

/// The cluster that owns the prefix. `None` if the prefix is empty.
pub(crate) async fn owner(bucket: &Bucket) -> Result<Option<u128>, Refusal> {
    let (key, prefix) = (bucket.location.marker(), &bucket.location.prefix);
    let marker = brief(bucket, |progress| bucket.get_start(&key, MARKER_BYTES_MAX, progress)).await;
    match &marker {
        Ok(Some(bytes)) => return decode_marker(&key, bytes).map(Some),
        // Under a policy that is limited to the prefix, S3 can report a missing key as denied.
        Ok(None) | Err(Refusal::Credentials(_)) => {}
        Err(_) => return marker.map(|_| None),
    }
    let mut token = None;
    loop {
        let (keys, next) = brief(bucket, |progress| bucket.list(prefix, None, token.clone(), progress)).await?;
        // Consoles create a folder as an object with the prefix as its key.
        if let Some(other) = keys.into_iter().find(|key| key != prefix) {
            return marker.and(Err(Refusal::Foreign(other)));
        }
        let Some(next) = next else { return Ok(None) };
        token = Some(next);
    }
}

/// Writes the marker unless another cluster was faster. Returns the owner.
pub(crate) async fn claim(bucket: &Bucket, cluster: u128) -> Result<Option<u128>, Refusal> {
    let (key, marker) = (&bucket.location.marker(), &encode_marker(cluster));
    let put = |progress: Progress| async move {
        match bucket.put(key, vec![marker.clone()], PutMode::IfAbsent, progress.clone()).await {
            Err(Failure { status: Some(409 | 412), .. }) => Ok(()),
            // The server has no conditional writes.
            Err(Failure { status: Some(400 | 501), .. }) => bucket.put(key, vec![marker.clone()], PutMode::Always, progress).await,
            result => result,
        }
    };
    brief(bucket, put).await?;
    owner(bucket).await
}

pub(crate) fn encode_marker(cluster: u128) -> Bytes {
    format!("{}\n", json!({ "holdfast_store": FORMAT, "cluster": format!("{cluster:032x}") })).into()
}

pub(crate) fn decode_marker(key: &str, bytes: &[u8]) -> Result<u128, Refusal> {
    let marker: Value = serde_json::from_slice(bytes).unwrap_or_default();
    match (marker["holdfast_store"].as_u64(), marker["cluster"].as_str().and_then(|id| u128::from_str_radix(id, 16).ok())) {
        (Some(FORMAT), Some(cluster)) => Ok(cluster),
        (Some(format), _) if format > FORMAT => Err(Refusal::Newer(format)),
        _ => Err(Refusal::Foreign(key.into())),
    }
}

/// Runs a request with few retries.
pub(crate) async fn brief<T, F: Future<Output = Result<T, Failure>>>(
    bucket: &Bucket,
    request: impl Fn(Progress) -> F,
) -> Result<T, Refusal> {
    let (started, mut failed) = (Instant::now(), 0);
    loop {
        let progress = Progress::start();
        match progress.watch(STALL_MAX, request(progress.clone())).await.inspect_err(|failure| bucket.connection.recover(failure)) {
            Err(Failure { status: None | Some(429 | 500..), .. }) if started.elapsed() < RETRY_MAX => back_off(failed).await,
            result => return result.map_err(|failure| explain(bucket, failure)),
        }
        failed += 1;
    }
}

fn explain(bucket: &Bucket, failure: Failure) -> Refusal {
    let used = bucket.connection.client().config().region().map(ToString::to_string);
    match (failure.status, &failure.region) {
        _ if failure.is("NoSuchBucket") => Refusal::NoBucket,
        (Some(301 | 307 | 400), Some(region)) if failure.region != used => Refusal::Region(region.clone()),
        (Some(401 | 403), _) => Refusal::Credentials(failure.message),
        (None, _) if failure.message.contains("credential") => Refusal::Credentials(failure.message),
        (None, _) => Refusal::Unreachable(failure.message),
        _ => Refusal::Other(failure.message),
    }
}
