//! The lease of a remote mount. Grants are only valid until it ends, so nothing may be cached or acknowledged beyond that time.
//!
//! While the lease is lapsed, operations wait and dirty data stays. The next leader either renews the lease or reports an eviction.

use crate::delegations::Delegations;
use crate::handle::Handle;
use crate::types::Result;
use holdfast_objstore_client as objects;
use holdfast_objstore_proto::meta::Kind;
use std::time::Duration;

impl Delegations {
    /// Waits until the lease is renewed or a new session is open. Cancel-safe.
    pub async fn wait_for_lease(&self) -> crate::types::Result<()> {
        self.session().await.map(drop)
    }

    /// Waits until grants may be used. If the session was evicted meanwhile, they are gone on return.
    pub(crate) async fn await_lease(&self) -> Result<()> {
        if self.tables.leased {
            self.session().await?;
        }
        Ok(())
    }

    /// The same, and also waits while a heartbeat is overdue. A mount that may be cut off promises no more than it must.
    pub(crate) async fn await_contact(&self) -> Result<()> {
        if self.tables.leased {
            let s = self.tables.current_session();
            if let Some(answered) = s.meta.overdue_heartbeat() {
                answered.await;
            }
        }
        self.await_lease().await
    }

    /// The owner of a mount that stops after a loss uses the lease as a fence.
    pub(crate) fn may_linger(&self) -> bool {
        !self.tables.config.stops_after_eviction && !self.losses.is_stopped()
    }

    /// Like [`Self::await_lease`] for a write, which also fails if an eviction has dropped data of its file.
    pub(crate) async fn await_write_lease(&self, handle: Option<&Handle>) -> Result<()> {
        self.await_lease().await?;
        handle.filter(|_| self.tables.leased).map_or(Ok(()), Handle::check)
    }

    /// Whether to repeat a failed request to the OSDs. If the leader is unreachable too, this waits for the end of the outage.
    pub(crate) async fn outlasted_outage(&self, error: &objects::Error) -> bool {
        let meta = self.tables.current_session().meta.clone();
        let in_outage = matches!(error, objects::Error::Unavailable { .. }) && meta.lease_left() == Some(Duration::ZERO);
        in_outage && meta.lease_renewed().await.is_ok()
    }

    /// Names and attributes time out by themselves, and read(2) checks the attributes. Only mapped pages must be invalidated.
    pub(crate) fn lease_lapsed(&self) {
        let mut open: Vec<_> =
            self.tables.handles.iter().map(|handle| handle.inode.clone()).filter(|inode| inode.kind == Kind::File).collect();
        open.sort_unstable_by_key(|inode| inode.ino);
        open.dedup_by_key(|inode| inode.ino);
        open.iter().for_each(|inode| drop(self.kernel.uncache_after(inode, 0..u64::MAX)));
    }
}
