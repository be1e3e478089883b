//! The marks in a stored lease, which tell the next leader what a silent mount cannot have.
//!
//! A read-only mount has only read delegations, so it hides no change and loses no write.

use super::Lease;
use crate::service::core::Core;
use crate::service::session::Session;
use holdfast_meta_core::format_level;
use holdfast_objstore_base::failpoint;
use holdfast_objstore_base::level::Feature;
use holdfast_objstore_proto::meta::{Command, LeaseChange, MetaResult};

#[derive(Default)]
pub(super) struct Marks {
    /// Set once [`LeaseChange::AllowWrites`] is committed.
    allows_writes: tokio::sync::OnceCell<()>,
}

impl Lease {
    pub fn is_read_only(&self) -> bool {
        self.record.scope.is_read_only() && !self.marks.allows_writes.initialized()
    }
}

impl Core {
    pub(in crate::service) fn has_lease_marks(&self) -> bool {
        self.view_applied(|kv| format_level(kv).map(Ok)).is_ok_and(|level| level.has(Feature::LeaseMarks))
    }

    /// Clears the session's read-only mark. A remount happens in the kernel, so the first request to write is the only sign of it.
    /// Cancel-safe.
    pub(in crate::service) async fn allow_writes(&self, session: &Session) -> MetaResult<()> {
        let Some(lease) = session.lease.as_ref().filter(|lease| lease.is_read_only()) else { return Ok(()) };
        if session.scope().is_some_and(|scope| scope.read_only) {
            // Its token refuses the request.
            return Ok(());
        }

        let commit = || async {
            failpoint::reached("meta.writes_allowed");
            self.propose_own(Command::ChangeLease { session: session.id, change: LeaseChange::AllowWrites }).await.map(drop)
        };
        lease.marks.allows_writes.get_or_try_init(commit).await.copied()
    }
}
