//! The end of a session: in order, or against its will.
//!
//! What always holds: what a session held is given to others only after its end is committed, so nothing it sends later can
//! change anything; its open orphans become free.
//! What it leaves out: deciding that a session is dead (a recall's deadline or an expired lease does).

use super::cause::Cause;
use super::session::Session;
use crate::service::core::Core;
use crate::service::effects::Effect;
use holdfast_meta_client::dismissals::Dismissals;
use holdfast_meta_core::read;
use holdfast_objstore_base::detach::Detach;
use holdfast_objstore_base::failpoint;
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_proto::meta::{Command, MetaError, MetaResult, Request};
use std::sync::Arc;

impl Core {
    /// Ends a session against its will: it learns of it at once, others get what it held when that is committed.
    pub(crate) fn evict_in_background(self: &Arc<Self>, session: Arc<Session>, cause: Cause) {
        if self.check_term().is_ok() && session.end() {
            let core = self.clone();
            self.runtime.spawn(async move { core.evict(&session, cause).await });
        }
    }

    pub(crate) async fn evict(self: &Arc<Self>, session: &Arc<Session>, cause: Cause) {
        failpoint::reached("meta.evicted");
        self.log_eviction(session, cause);
        self.metrics.evictions.inc();
        session.writes.report(session.events.files_being_written());
        session.events.evicted();
        // A remote mount may use its grants until its lease ends. The wait precedes the commit, so that a new leader would repeat it.
        if let Some(lease) = session.lease.as_ref().filter(|_| session.caching) {
            tokio::select! {
                biased;
                () = self.until_deposed() => return,
                () = lease.expired() => {}
            }
        }
        self.report_possible_loss(session).await;
        self.commit_end(session).await;
    }

    /// Keeps the closed files of a remote mount from returning by themselves. Call it before an operator's eviction.
    pub(crate) async fn record_dismissal(&self, session: &Session) -> MetaResult<()> {
        let bucket = session.lease.as_ref().and_then(|lease| lease.bucket());
        let Some(bucket) = bucket.filter(|_| self.config.level.allows(FormatLevel::V10)) else { return Ok(()) };
        let Some(bucket) = self.view_applied(|kv| read::bucket_by_id(kv, bucket).map(Ok))? else { return Ok(()) };

        let _one_at_a_time = self.dismissing.lock().await;
        let earlier = Dismissals::of(&self.view_applied(|kv| read::xattrs(kv, bucket.root))?);
        self.propose_own(Command::SetXattr(earlier.adding(bucket.root, session.id))).await.map(drop)
    }

    /// Ends a session that says it has dropped uncommitted writes. Cancel-safe.
    pub(crate) async fn abandon(self: &Arc<Self>, session: Arc<Session>) {
        if !session.end() {
            return;
        }
        let core = self.clone();
        let end = async move {
            session.writes.report(session.events.files_being_written());
            core.report_possible_loss(&session).await;
            core.commit_end(&session).await;
        };
        Detach::begin(&self.runtime, end).await;
    }

    async fn commit_end(&self, session: &Arc<Session>) {
        match self.propose_own(Command::Evict { session: session.id }).await {
            Ok(_) => self.forget(session),
            Err(e) => self.end_failed(session, &e),
        }
    }

    /// Ends a session as it asks. Everything it published stays; the rest is garbage.
    pub(crate) async fn close(self: &Arc<Self>, session: &Arc<Session>) {
        if !session.end() {
            return;
        }
        if session.lease.is_some() {
            // The sequence numbers belong to the client.
            return self.commit_end(session).await;
        }
        let number = session.next_number().await;
        let request = Request {
            session: session.id,
            epoch: session.epoch,
            seq: number.seq,
            acked: number.acked,
            command: Command::CloseSession,
            callers: None,
        };
        match self.propose(&request).await {
            Ok(_) | Err(MetaError::Evicted) => self.forget(session),
            Err(e) => self.end_failed(session, &e),
        }
    }

    pub(crate) fn forget(&self, session: &Arc<Session>) {
        self.grants.lock().end_session(session.id);
        self.effects.orphans.look_at(self.opens.end_session(session.id));
        self.locks.end_session(session.id);
        self.handovers.end_session(session.id);
        self.losses.remove_mount(session.id, session.cache_scope());
        // Its ranges are retired.
        self.effects.publish(Effect::RangesClosed);
        self.effects.publish(Effect::StripesRetired);
        self.sessions.lock().remove(&session.id);
        if let Some(lease) = &session.lease {
            lease.recalls.clear();
            self.credits.lock().release(session.id);
            self.grace.settle(session.id);
            self.lingering.tell(|sessions| sessions.remove(&session.id));
        }
    }

    /// The end could not be committed: nobody may be given what the session held. The log has failed, or leads no more.
    pub(crate) fn end_failed(&self, session: &Arc<Session>, e: &MetaError) {
        if self.term.is_some() {
            // The next service ends the session.
            return self.depose();
        }
        failpoint::reached("meta.end_failed");
        tracing::error!(session = %session.id, error = %e, "the end of a session could not be committed");
        self.state.fail(&holdfast_meta_core::StateError::new(format!("the end of {} could not be committed: {e}", session.id)));
        self.grants.lock().wake_all();
    }
}
