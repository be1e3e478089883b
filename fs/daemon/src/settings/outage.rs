//! `--outage-timeout`: the limit on waiting for OSDs, a metadata leader, etcd or the store.
//!
//! A mount has no limit by default, and keeps its dirty data at the limit. `--store-timeout` and `--etcd-timeout` replace the limit
//! for their backend. A mount drops its dirty data at those.

use std::time::Duration;

/// The default for S3 requests. It is below the read timeout of the AWS SDKs, so a client gets the 503 and retries.
const REQUEST_DEFAULT: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// `--outage-timeout`.
    pub timeout: Option<Duration>,
    /// `--store-timeout` is set.
    pub store_drops_data: bool,
}

impl Limits {
    pub fn new(timeout: Option<Duration>, store: &super::StoreOptions) -> Limits {
        Limits { timeout, store_drops_data: store.timeout.is_some() }
    }

    /// The limit for S3 requests and background work, which always have one.
    pub fn for_requests(self) -> Duration {
        self.timeout.unwrap_or(REQUEST_DEFAULT)
    }
}
