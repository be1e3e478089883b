//! `umount` returns before the mount has closed its session. A call that needs an unmounted bucket waits briefly before it refuses.

use holdfast_meta_client::MetaError;
use holdfast_meta_server::{ClientStatus, Service};
use holdfast_objstore_proto::meta::MetaResult;
use std::time::Duration;

const POLL: Duration = Duration::from_millis(100);
const POLLS_MAX: u32 = 30;

/// Repeats `attempt` while it fails with `BucketInUse`.
pub(crate) async fn retry<F: Future<Output = MetaResult<()>>>(mut attempt: impl FnMut() -> F) -> MetaResult<()> {
    for _ in 0..POLLS_MAX {
        match attempt().await {
            Err(MetaError::BucketInUse) => tokio::time::sleep(POLL).await,
            other => return other,
        }
    }
    attempt().await
}

/// Call this before any check whose result could expire. The service itself refuses a bucket that is still mounted.
pub(super) async fn wait(service: &Service, bucket: &str) {
    let _ = check(service, bucket).await;
}

/// Fails with `BucketInUse` if the bucket stays mounted.
pub(super) async fn check(service: &Service, bucket: &str) -> MetaResult<()> {
    // The service evicts a lingering mount when it makes the change.
    let is_live = |client: &&ClientStatus| !client.session.is_lingering;
    let is_mounted =
        || service.clients().iter().filter(is_live).any(|client| client.bucket.as_ref().is_some_and(|mounted| mounted == bucket));
    retry(|| std::future::ready(if is_mounted() { Err(MetaError::BucketInUse) } else { Ok(()) })).await
}
