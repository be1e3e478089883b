//! The marker object that ties a prefix to one cluster and holds its wrapped data key, and the refusals at startup.

use crate::Config;
use crate::bucket::{Bucket, Failure, PutMode};
use crate::cipher::DataKey;
use crate::format::Format;
use crate::progress::Progress;
use crate::retry::{STALL_MAX, back_off};
use bytes::Bytes;
use holdfast_objstore_base::dump::{hex, unhex};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::Instant;

const PLAIN_FORMAT: u64 = 1;
/// Releases without encryption refuse this format.
const ENCRYPTED_FORMAT: u64 = 2;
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
    #[error("it is encrypted; pass --store-key-file")]
    KeyMissing,
    #[error("--store-key-file is not the key of this store")]
    WrongKey,
    #[error("it was created without encryption, which cannot be added later; remove --store-key-file")]
    NotEncrypted,
    #[error("{0}")]
    Other(String),
}

#[derive(Debug, PartialEq)]
pub(crate) struct Marker {
    pub cluster: u128,
    pub wrapped_key: Option<Vec<u8>>,
}

/// `None` if the prefix is empty.
pub(crate) async fn read(bucket: &Bucket) -> Result<Option<Marker>, Refusal> {
    let (key, prefix) = (bucket.location.marker(), &bucket.location.prefix);
    let marker = brief(bucket, |progress| bucket.get_start(&key, MARKER_BYTES_MAX, progress)).await;
    match &marker {
        Ok(Some(bytes)) => return Marker::decode(&key, bytes).map(Some),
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

/// The format of the objects below a prefix with this marker. An empty prefix gets a new data key.
pub(crate) fn format(marker: Option<&Marker>, config: &Config) -> Result<Format, Refusal> {
    let Some(Marker { cluster, wrapped_key }) = marker else {
        return Ok(config.wrapping_key.as_ref().map_or(Format::Plain, |_| Format::Encrypted(DataKey::generate())));
    };
    match (wrapped_key, &config.wrapping_key) {
        (None, None) => Ok(Format::Plain),
        // Whoever can replace the marker must not be able to turn encryption off.
        (None, Some(_)) => Err(Refusal::NotEncrypted),
        (Some(_), None) => Err(Refusal::KeyMissing),
        (Some(wrapped), Some(key)) => {
            let mut keys = std::iter::once(key).chain(&config.old_wrapping_key);
            keys.find_map(|key| key.open(wrapped, *cluster)).map(Format::Encrypted).ok_or(Refusal::WrongKey)
        }
    }
}

/// Writes the marker, and returns the one that the prefix has afterwards. With `IfAbsent`, that may be another cluster's.
pub(crate) async fn write(bucket: &Bucket, marker: &Marker, mode: PutMode) -> Result<Option<Marker>, Refusal> {
    let (key, bytes) = (&bucket.location.marker(), &marker.encode());
    let put = |progress: Progress| async move {
        match bucket.put(key, vec![bytes.clone()], mode, progress.clone()).await {
            Err(Failure { status: Some(409 | 412), .. }) => Ok(()),
            // The server has no conditional writes.
            Err(Failure { status: Some(400 | 501), .. }) => bucket.put(key, vec![bytes.clone()], PutMode::Always, progress).await,
            result => result,
        }
    };
    brief(bucket, put).await?;
    read(bucket).await
}

impl Marker {
    pub fn new(cluster: u128, format: &Format, config: &Config) -> Marker {
        let data_key = if let Format::Encrypted(key) = format { Some(key) } else { None };
        Marker { cluster, wrapped_key: config.wrapping_key.as_ref().zip(data_key).map(|(key, data_key)| key.wrap(data_key, cluster)) }
    }

    pub fn encode(&self) -> Bytes {
        let mut marker = json!({ "holdfast_store": PLAIN_FORMAT, "cluster": format!("{:032x}", self.cluster) });
        if let Some(wrapped) = &self.wrapped_key {
            marker["holdfast_store"] = ENCRYPTED_FORMAT.into();
            marker["wrapped_key"] = hex(wrapped).into();
        }
        format!("{marker}\n").into()
    }

    pub fn decode(key: &str, bytes: &[u8]) -> Result<Marker, Refusal> {
        let marker: Value = serde_json::from_slice(bytes).unwrap_or_default();
        let cluster = marker["cluster"].as_str().and_then(|id| u128::from_str_radix(id, 16).ok());
        match (marker["holdfast_store"].as_u64(), cluster, marker["wrapped_key"].as_str().and_then(unhex)) {
            (Some(PLAIN_FORMAT), Some(cluster), _) => Ok(Marker { cluster, wrapped_key: None }),
            (Some(ENCRYPTED_FORMAT), Some(cluster), wrapped_key @ Some(_)) => Ok(Marker { cluster, wrapped_key }),
            (Some(format), ..) if format > ENCRYPTED_FORMAT => Err(Refusal::Newer(format)),
            _ => Err(Refusal::Foreign(key.into())),
        }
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
