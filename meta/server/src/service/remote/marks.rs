//! The marks in a stored lease, which tell the next leader what a silent mount cannot have.
//!
//! A read-only mount has only read delegations, so it hides no change and loses no write.
//! A fenced session has expired, and only its loss report is unfinished. Reads may pass its delegations. Without the stored mark,
//! the mount could return to the next leader and commit writes that those reads have missed, and nobody would get an error.

use super::Lease;
use crate::service::core::Core;
use crate::service::sessions::session::Session;
use holdfast_objstore_base::failpoint;
use holdfast_objstore_base::told::Told;
use holdfast_objstore_proto::meta::{Command, LeaseChange, MetaResult};

#[derive(Default)]
pub(super) struct Marks {
    /// Set once [`LeaseChange::AllowWrites`] is committed.
    allows_writes: tokio::sync::OnceCell<()>,
    /// The unanswered loss reports of fenced sessions.
    overdue_reports: Told<usize>,
}

impl Lease {
    pub fn is_read_only(&self) -> bool {
        self.record.scope.is_read_only() && !self.marks.allows_writes.initialized()
    }

    /// Waits until the mount knows of each loss that a call may have read past. An `fsync` could otherwise succeed without the writes.
    pub(super) async fn informed(&self) {
        if self.marks.overdue_reports.get() > 0 {
            self.marks.overdue_reports.until(|count| (*count == 0).then_some(())).await;
        }
    }

    pub fn begin_overdue_report(&self) {
        self.marks.overdue_reports.tell(|count| *count += 1);
    }

    /// A session that has ended without an answer gets no further reply.
    pub fn end_overdue_report(&self, has_answered: bool) {
        self.marks.overdue_reports.tell(|count| *count -= usize::from(has_answered));
    }
}

impl Core {
    /// Lets uncached reads pass the delegations of a session that has ended.
    pub(crate) async fn fence(&self, ended: &Session) {
        // If this fails, so does the commit of the session's end.
        if self.propose_own(Command::ChangeLease { session: ended.id, change: LeaseChange::Fence }).await.is_ok() {
            failpoint::reached("meta.session_fenced");
            self.grants.lock().fence(ended.id);
        }
    }

    /// Clears the session's read-only mark. A remount happens in the kernel, so the first request to write is the only sign of it.
    /// Cancel-safe.
    pub(crate) async fn allow_writes(&self, session: &Session) -> MetaResult<()> {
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
