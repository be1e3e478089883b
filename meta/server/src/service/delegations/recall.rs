//! Taking a grant back from its holder, and waiting for it.
//!
//! What always holds: a recall that was begun ends: answered, or by the eviction of its holder at the deadline. The deadline moves
//! while the holder does something about the inode: a long flush is no reason to lose what it flushes. A recall runs on its
//! own, so one who asked for it may lose interest.
//! What it leaves out: who is recalled when (`meta/core`'s `lease`).

use super::grants::{Blocked, Waiting};
use crate::service::core::Core;
use crate::service::remote::loss_of;
use crate::service::sessions::cause::Cause;
use crate::service::sessions::session::Session;
use futures::FutureExt;
use holdfast_meta_client::remote::wire::{Callback, NO_INODE};
use holdfast_meta_client::{Glimpsed, Recall};
use holdfast_meta_core::lease::Hold;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::failpoint;
use holdfast_objstore_proto::{InodeId, SessionId};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::Instant;

impl Core {
    /// Does what `blocked` says and waits until it is worth asking again.
    pub(crate) async fn unblock(self: &Arc<Self>, blocked: Blocked) {
        // A dropped sender means the service has failed: the caller finds out when it asks again.
        let _ = self.begin(blocked).await;
    }

    /// The same for work that evicts no lingering mount. It also returns once `is_passed` holds, which it asks when a mount begins to linger.
    pub(crate) async fn unblock_unless(self: &Arc<Self>, blocked: Blocked, is_passed: impl Fn() -> bool) {
        self.answer_unless(self.start_callbacks(blocked), is_passed).await;
    }

    async fn answer_unless(&self, answer: impl Future<Output = Option<Glimpsed>>, is_passed: impl Fn() -> bool) -> Option<Glimpsed> {
        let mut answer = std::pin::pin!(answer);
        loop {
            let changed = self.lingering.changed();
            if is_passed() {
                return None;
            }

            tokio::select! {
                biased;
                answer = &mut answer => return answer,
                () = changed => {}
            }
        }
    }

    /// [`Self::begin`] for a read, which may pass a writer that lingers. It evicts one only if the read knew that it was `lingering`.
    /// Otherwise the wait ends when the writer begins to linger, and the read decides again.
    pub(crate) fn begin_for_read(self: &Arc<Self>, blocked: Blocked, lingering: &[SessionId]) -> BoxFuture<'static, Option<Glimpsed>> {
        let ino = blocked.waiting().ino;
        if self.called_writers(ino).iter().any(|writer| lingering.contains(writer)) {
            return self.begin(blocked).boxed();
        }

        let (core, answer) = (self.clone(), self.start_callbacks(blocked));
        let has_begun_to_linger =
            |core: &Core, ino| core.has_lingering() && core.called_writers(ino).into_iter().any(|id| core.lingers(id));
        async move { core.answer_unless(answer, || has_begun_to_linger(&core, ino)).await }.boxed()
    }

    /// Starts the callbacks in `blocked`. The future ends when it is worth asking again, with the answer if it was a glimpse.
    /// While it is awaited, it evicts a lingering writer.
    pub(crate) fn begin(self: &Arc<Self>, blocked: Blocked) -> impl Future<Output = Option<Glimpsed>> + use<> {
        let &Waiting { ino, requester, .. } = blocked.waiting();
        let cause = Cause::new("another client needs what it was changing").by(requester).at(ino);
        let (core, answer) = (self.clone(), self.start_callbacks(blocked));
        async move {
            tokio::select! {
                biased;
                answer = answer => answer,
                never = core.keep_displacing(cause, || core.called_writers(ino)) => match never {},
            }
        }
    }

    fn start_callbacks(self: &Arc<Self>, blocked: Blocked) -> impl Future<Output = Option<Glimpsed>> + use<> {
        let (waiting, glimpse) = match blocked {
            Blocked::Wait(waiting) => (waiting, None),
            Blocked::Recall { ino, holds, name, waiting } => {
                for hold in holds {
                    self.metrics.recalls.inc();
                    self.call_back(ino, hold, Callback::Recall(Recall { ino, stamp: hold.stamp, name: name.clone() }));
                }
                (waiting, None)
            }
            Blocked::Glimpse { ino, hold, wanted, waiting } => {
                let stamp = hold.stamp;
                let callback = wanted.map_or(Callback::Glimpse { ino, stamp }, |wanted| Callback::Peek { ino, stamp, wanted });
                self.metrics.glimpses.inc();
                (waiting, Some((self.call_back(ino, hold, callback), self.clone(), ino, hold)))
            }
        };
        async move {
            waiting.changed.await.ok()?;
            let (answer, core, ino, hold) = glimpse?;
            tokio::select! {
                biased;
                answer = answer => answer.ok()?,
                () = core.until_names_wait(ino, hold) => None,
            }
        }
    }

    fn call_back(self: &Arc<Self>, ino: InodeId, hold: Hold, callback: Callback) -> JoinHandle<Option<Glimpsed>> {
        let core = self.clone();
        let is_narrow = matches!(&callback, Callback::Peek { wanted, .. } if wanted.is_narrow());
        self.runtime.spawn(async move {
            let session = core.sessions.lock().get(&hold.session).cloned();
            let answer = match session {
                Some(session) => core.ask_holder(session, ino, hold.stamp, callback).await?,
                None => Glimpsed::Returned,
            };
            let is_busy = matches!(answer, Glimpsed::Busy { .. }) || is_narrow && matches!(answer, Glimpsed::Writing { .. });
            let mut rows = core.grants.lock();
            rows.change(ino, |row| {
                let answering = row.holds.iter_mut().filter(|known| (known.session, known.stamp) == (hold.session, hold.stamp));
                answering.for_each(|known| known.busy = is_busy);
            });
            rows.answered(ino, hold.session, hold.stamp, answer.keeps());
            Some(answer)
        })
    }

    /// Sends a callback that concerns no delegation. False if the session or this term has ended before the answer.
    pub(crate) async fn ask_mount(self: &Arc<Self>, session: Arc<Session>, callback: impl FnOnce(u64) -> Callback) -> bool {
        let ticket = session.next_ticket();
        tokio::select! {
            biased;
            () = session.ended() => false,
            answer = self.ask_holder(session.clone(), NO_INODE, ticket, callback(ticket)) => answer.is_some(),
        }
    }

    /// Evicts a holder that does not answer. Its delegations end with its session.
    async fn ask_holder(self: &Arc<Self>, session: Arc<Session>, ino: InodeId, stamp: u64, callback: Callback) -> Option<Glimpsed> {
        let _timer = self.metrics.waits.start(crate::metrics::Wait::Recall);
        session.recall_begins(ino, stamp);
        let loss = loss_of(&callback);
        let answer = match callback {
            Callback::Recall(recall) => session.events.recall(recall).map(|()| Glimpsed::Returned).boxed(),
            Callback::Glimpse { .. } => session.events.glimpse(ino, stamp),
            Callback::Peek { wanted, .. } => session.events.peek(ino, stamp, wanted),
            Callback::Hint(_) | Callback::FilesRead(_) => unreachable!("it has no answer to wait for"),
            Callback::CommitAll { .. } | Callback::WritesLost { .. } | Callback::ReportLocks { .. } => deliver(&session, stamp, callback),
        };
        let answer = tokio::select! {
            biased;
            () = self.until_deposed() => return None,
            answer = self.until_it_stands_still(&session, ino, stamp, answer) => answer,
            never = self.stand_in(&session, (ino, stamp), loss) => match never {},
        };
        session.recall_ends(ino, stamp);
        if answer.is_none() {
            failpoint::reached("meta.recall_unanswered");
            tracing::warn!(session = %session.id, client = %session.client, inode = %ino, "a holder did not answer a recall in time");
            let cause = Cause::new("it did not answer a recall in time");
            self.evict_in_background(session, if ino == NO_INODE { cause } else { cause.at(ino) });
        }
        answer
    }

    /// Waits for the holder's answer; `None` when it stood still for too long, or took too long altogether.
    async fn until_it_stands_still(
        &self,
        session: &Session,
        ino: InodeId,
        stamp: u64,
        mut answer: BoxFuture<'static, Glimpsed>,
    ) -> Option<Glimpsed> {
        // A network outage shorter than the lease must not cost a mount its session.
        let timeout = self.config.recall_timeout.max(session.lease.as_ref().map_or(Duration::ZERO, |lease| lease.length()));
        let last = self.config.recall_total.map(|total| Instant::now() + total);
        let mut deadline = Instant::now() + timeout;
        loop {
            let wait = last.map_or(deadline, |last| deadline.min(last));
            if let Ok(answer) = tokio::time::timeout_at(wait, &mut answer).await {
                return Some(answer);
            }
            let moved = session.last_move(ino, stamp).map(|at| at + timeout);
            deadline = moved.filter(|until| last.is_none_or(|last| wait < last) && *until > wait)?;
        }
    }
}

fn deliver(session: &Session, ticket: u64, callback: Callback) -> BoxFuture<'static, Glimpsed> {
    let done = match (&session.lease, callback) {
        (Some(lease), callback) => lease.recalls.push((NO_INODE, ticket), callback).map(drop).boxed(),
        (None, Callback::WritesLost { loss, .. }) => session.events.writes_lost(loss),
        (None, _) => session.events.commit_all(),
    };
    done.map(|()| Glimpsed::Shared).boxed()
}
