//! The length of the leader's lease. etcd grants at least one and a half of its election timeouts, whatever is requested.

use crate::Etcd;
use crate::client::{REQUEST_TIMEOUT, Result};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

const REQUESTED_SECONDS: u32 = 3;
/// Covers etcd's delay in revoking an expired lease.
const TAKEOVER_MARGIN: Duration = Duration::from_secs(4);

impl Etcd {
    pub(crate) async fn grant_lease(self: &Arc<Self>) -> Result<i64> {
        let granted = self.call(REQUEST_TIMEOUT, |client| async move { client.lease_client().grant(REQUESTED_SECONDS.into(), None).await });
        let granted = granted.await?;
        self.note_lease(granted.ttl());
        Ok(granted.id())
    }

    /// Learns the length of another process's lease.
    pub(crate) async fn examine_lease(self: &Arc<Self>, lease: i64) -> Result<()> {
        let found = self.call(REQUEST_TIMEOUT, move |client| async move { client.lease_client().time_to_live(lease, None).await });
        self.note_lease(found.await?.granted_ttl());
        Ok(())
    }

    /// A lease that survives this long is being renewed. etcd restarts and extends all leases when it changes its own leader.
    pub(crate) fn takeover_wait(&self) -> Duration {
        2 * Duration::from_secs(self.lease_seconds.load(Ordering::Relaxed).max(REQUESTED_SECONDS).into()) + TAKEOVER_MARGIN
    }

    fn note_lease(&self, seconds: i64) {
        self.lease_seconds.fetch_max(seconds.try_into().unwrap_or(0), Ordering::Relaxed);
    }
}
