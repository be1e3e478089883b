//! A session's background task: it renews the lease, delivers notices, receives recalls and follows the leader.
//!
//! A lapsed lease does not end the session. Unless the cluster sets a deadline, a client survives an outage of any length.

use super::discovery::Discovery;
use super::route::Leader;
use super::session::{Link, RESEND_PAUSE, RESEND_PAUSE_MAX, SLOW_REPLY_MAX, Session, TIMEOUT_MIN};
use super::wire::{
    Callback, LONG_POLL_WAIT, LeaseRequest, NO_INODE, Notice, POLL_WAIT, PeerNews, Polled, Presence, Renewal, Tenure, Update, WriteUpdate,
};
use crate::losses::ContactAges;
use crate::retry::overlapping;
use crate::{Glimpsed, MetaError, MetaResult, Recall};
use futures::FutureExt;
use futures::future::BoxFuture;
use holdfast_objstore_base::told::Told;
use holdfast_objstore_proto::InodeId;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The longest time between heartbeats. It bounds how late an idle session notices a new leader.
const INTERVAL_MAX: Duration = Duration::from_secs(1);
/// The other nodes are probed while a heartbeat is unanswered for longer than this, or for twice the usual time.
const SUSPECT_AFTER: Duration = Duration::from_millis(300);
/// The shortest time between two lists of the files being written. Locks and notices can cause thousands of heartbeats a second.
const FILES_INTERVAL_MIN: Duration = Duration::from_millis(500);

/// [`Renewal::newest_recall`] of one leader.
type NewestRecall = Told<Option<u64>>;

impl Session {
    pub async fn run(self: Arc<Self>, discovery: Discovery, leader: Leader) {
        tokio::select! {
            biased;
            () = self.ended() => {}
            () = self.report_lapses() => {}
            reason = self.track_leaders(&discovery, leader) => tracing::debug!(session = %self.opened.session, %reason, "session ended"),
        }
        self.space.tell(|space| space.has_ended = true);
        self.end();
    }

    pub fn lease(&self) -> Duration {
        Duration::from_millis(self.opened.lease_ms.into())
    }

    pub fn heartbeat_interval(&self) -> Duration {
        (self.lease() / 6).min(INTERVAL_MAX)
    }

    /// Returns when a lapse outlasts the cluster's outage deadline.
    async fn report_lapses(&self) {
        loop {
            self.lease_renewed().await;
            // Timers stand still while the machine is suspended, but the lease does not.
            while !self.lease_left().is_zero() {
                tokio::time::sleep(self.lease_left().min(INTERVAL_MAX)).await;
            }
            tracing::warn!(session = %self.opened.session, "the lease has lapsed; waiting for a metadata leader");
            self.events.lease_lapsed();
            if let Some(seconds) = self.opened.outage_deadline_s
                && tokio::time::timeout(Duration::from_secs(seconds.into()), self.lease_renewed()).await.is_err()
            {
                return;
            }
        }
    }

    async fn track_leaders(self: &Arc<Self>, discovery: &Discovery, mut leader: Leader) -> MetaError {
        while leader.tenure.incarnation == self.opened.tenure.incarnation {
            self.set_link(Link::Reclaiming);
            {
                let state = &mut *self.state.lock();
                state.tenure = leader.tenure;
                state.round_trip = Duration::ZERO;
                state.holdings.reclaim(&state.commands.changing());
            }

            let newest_recall = NewestRecall::default();
            let next = tokio::select! {
                biased;
                next = self.send_updates(discovery, &leader, &newest_recall) => next,
                never = self.receive_recalls(&leader, &newest_recall) => match never {},
                never = discovery.prefer_direct(&leader) => match never {},
                never = self.send_reports(&leader) => match never {},
            };

            match next {
                Ok(next) => leader = next,
                Err(error) => return error,
            }
            tracing::info!(session = %self.opened.session, node = leader.tenure.term.leader, "following a new metadata leader");
        }
        MetaError::Evicted
    }

    /// Returns the leader's successor.
    async fn send_updates(&self, discovery: &Discovery, leader: &Leader, newest_recall: &NewestRecall) -> MetaResult<Leader> {
        let mut number = 0;
        let mut files_due = Instant::now();
        loop {
            number += 1;
            let space = self.space.get();
            let reserved_bytes = self.reserved_bytes();
            let awaits_space = self.events.awaits_space();
            let presence = Presence { may_linger: self.events.may_linger(), resumes: 0 };
            let mut files = None;
            if Instant::now() >= files_due {
                files = self.events.files_being_written();
                files_due = Instant::now() + FILES_INTERVAL_MIN;
                self.locks.holder.lock().request_report();
            }

            let (locks, delegated) = self.lock_update(number);
            let update = {
                let mut state = self.state.lock();
                let writes = WriteUpdate { files, received: std::mem::take(&mut state.received_losses) };
                Update {
                    number,
                    notices: state.holdings.take_notices(),
                    reserved_bytes,
                    locks,
                    writes,
                    delegated_locks: delegated,
                    is_refused: space.asked > space.answered,
                    awaits_space,
                    presence,
                    inline_wanted: state.inline_allowance.take_wanted(),
                }
            };

            let suspect_after = self.slow_round_trip().max(SUSPECT_AFTER);
            let successor = async {
                tokio::time::sleep(suspect_after).await;
                discovery.find(Some(leader)).await
            };
            let newest = tokio::select! {
                biased;
                sent = self.send_update(leader, update, space.asked) => sent?,
                next = successor => return next,
            };

            newest_recall.tell(|known| *known = newest);
            if leader.is_relayed() {
                *discovery.relayed_at.lock() = Some(Instant::now());
            }
            // The answer to an old heartbeat does not end the wait of the programs.
            if !self.is_heartbeat_overdue() {
                let _ = tokio::time::timeout(self.heartbeat_interval(), self.beat.notified()).await;
            }
        }
    }

    /// A reply that takes longer is late, even for this leader's present load. Most of a lease remains for finding another leader.
    fn slow_round_trip(&self) -> Duration {
        (2 * self.state.lock().round_trip).min(self.lease() / 3)
    }

    fn reserved_bytes(&self) -> u64 {
        self.space.get().terms.credit.own_bytes.max(self.events.buffered_bytes())
    }

    /// Sends the update until the leader answers. Also returns the boot time at which the answered copy was sent.
    async fn exchange(&self, leader: &Leader, update: &Update) -> MetaResult<(u64, Renewal)> {
        let request = LeaseRequest::Update(self.key(leader), update.clone());
        let interval = TIMEOUT_MIN.min(self.lease() / 2).max(self.slow_round_trip());
        let attempt = || async { (self.clock.boot_ns(), leader.ask::<Renewal>(&request, SLOW_REPLY_MAX.min(self.lease())).await) };

        let mut backoff = self.backoff(2 * RESEND_PAUSE, RESEND_PAUSE_MAX.min(self.lease() / 12));
        loop {
            match overlapping(interval, attempt).await {
                (_, Err(MetaError::NotLeader)) => tokio::time::sleep(backoff.pause()).await,
                (sent_ns, renewal) => return Ok((sent_ns, renewal?)),
            }
        }
    }

    /// Returns [`Renewal::newest_recall`].
    async fn send_update(&self, leader: &Leader, mut update: Update, asked: u64) -> MetaResult<Option<u64>> {
        let (sent_ns, mut renewal) = loop {
            let (sent_ns, mut renewal) = self.exchange(leader, &update).await?;
            let Some(missed) = renewal.missed.take() else { break (sent_ns, renewal) };
            let pause = missed.pause;
            if self.catch_up(leader, missed, &renewal.contacts).await? {
                update.presence.resumes = pause;
            }
        };

        {
            let round_trip = &mut self.state.lock().round_trip;
            *round_trip = Duration::from_nanos(self.clock.boot_ns().saturating_sub(sent_ns)).min(SLOW_REPLY_MAX).max(*round_trip / 2);
        }
        self.notify(|holdings| holdings.confirm(&update.notices, &renewal.stale));
        self.state.lock().limits = renewal.limits;
        self.state.lock().inline_allowance.renew(renewal.inline_allowance, update.inline_wanted > 0);
        if renewal.has_lost_mount {
            self.state.lock().heard_of_lost_mount = Some(Instant::now());
        }
        self.space.tell(|space| space.renewed(asked, &renewal));
        if self.reserved_bytes() < update.reserved_bytes / 4 * 3 {
            // Other writers may be waiting for the credit that this session has just lost.
            self.beat.notify_one();
        }
        self.learn_about_peers(std::mem::take(&mut renewal.peers), &renewal.contacts);
        if update.number > 1 && self.lease_left() < self.lease() / 2 && !self.is_leader_slow() {
            self.reconnected.notify_waiters();
        }
        // The leader counts from its receipt, which is later.
        self.lease_end_ns.tell(|end| *end = sent_ns + self.lease().as_nanos() as u64);
        self.confirm_locks(&renewal);
        if update.notices.iter().any(|notice| matches!(notice, Notice::Reclaimed { .. })) {
            self.set_link(Link::Ready(leader.clone()));
        }
        Ok(renewal.newest_recall)
    }

    fn learn_about_peers(&self, news: PeerNews, contacts: &ContactAges) {
        self.state.lock().has_peers = news.has_peers;
        for loss in news.lost {
            self.runtime.spawn(self.events.writes_lost(contacts.add_to(loss)));
        }
        if !news.received.is_empty() {
            self.events.losses_received(&news.received);
        }
    }

    /// A long poll gives way to a short one when a heartbeat shows a recall that it has not brought.
    async fn poll(&self, leader: &Leader, after: u64, is_long: bool, newest_recall: &NewestRecall) -> MetaResult<Polled> {
        let request = |is_long| LeaseRequest::Poll { key: self.key(leader), after, is_long };
        let margin = POLL_WAIT + self.slow_round_trip();

        if is_long && newest_recall.get().is_some() {
            let long = request(true);
            tokio::select! {
                biased;
                polled = leader.ask::<Polled>(&long, LONG_POLL_WAIT + margin) => return polled,
                _ = newest_recall.until(|newest| newest.filter(|newest| *newest > after)) => {}
            }
        }

        leader.ask::<Polled>(&request(false), POLL_WAIT + margin).await
    }

    async fn receive_recalls(self: &Arc<Self>, leader: &Leader, newest_recall: &NewestRecall) -> Infallible {
        if self.deadline.is_some() {
            // A gateway holds no grants.
            std::future::pending::<()>().await;
        }

        let mut after = 0;
        let (mut backoff, mut was_empty) = (None, false);
        loop {
            let Ok(polled) = self.poll(leader, after, std::mem::take(&mut was_empty), newest_recall).await else {
                self.beat.notify_one();
                tokio::time::sleep(backoff.get_or_insert_with(|| self.backoff(2 * RESEND_PAUSE, RESEND_PAUSE_MAX)).pause()).await;
                continue;
            };

            (backoff, was_empty) = (None, polled.recalls.is_empty());
            for (number, callback) in polled.recalls {
                after = number;
                match callback {
                    Callback::Recall(recall) => self.answer_recall(recall),
                    Callback::Glimpse { ino, stamp } => self.answer_glimpse(leader.tenure, ino, stamp, self.events.glimpse(ino, stamp)),
                    Callback::Peek { ino, stamp, wanted } => {
                        self.answer_glimpse(leader.tenure, ino, stamp, self.events.peek(ino, stamp, wanted))
                    }
                    Callback::Hint(hint) => self.events.hint(hint),
                    Callback::FilesRead(times) => self.events.files_read(times),
                    Callback::CommitAll { ticket } => self.answer_ticket(leader.tenure, ticket, self.events.commit_all()),
                    Callback::WritesLost { ticket, loss } => {
                        // Only the leader can fence a file, and it needs to see the attached programs for that.
                        self.locks.holder.lock().recall_all();
                        self.answer_ticket(leader.tenure, ticket, self.events.writes_lost(polled.contacts.add_to(loss)));
                    }
                    Callback::ReportLocks { ticket, recalled } => self.report_locks(ticket, recalled),
                }
            }
        }
    }

    fn answer_recall(self: &Arc<Self>, recall: Recall) {
        let (ino, stamp) = (recall.ino, recall.stamp);
        if self.notify(|holdings| holdings.begin_recall(ino, stamp)) {
            let (session, yielded) = (self.clone(), self.events.recall(recall));
            self.runtime.spawn(async move {
                yielded.await;
                session.notify(|holdings| holdings.end_recall(ino, stamp));
            });
        }
    }

    fn answer_ticket(self: &Arc<Self>, tenure: Tenure, ticket: u64, done: BoxFuture<'static, ()>) {
        self.answer_glimpse(tenure, NO_INODE, ticket, done.map(|()| Glimpsed::Shared).boxed());
    }

    fn answer_glimpse(self: &Arc<Self>, tenure: Tenure, ino: InodeId, stamp: u64, answer: BoxFuture<'static, Glimpsed>) {
        let session = self.clone();
        self.runtime.spawn(async move {
            let answer = answer.await;
            let mut state = session.state.lock();
            if answer == Glimpsed::Returned {
                state.holdings.end_recall(ino, stamp);
            } else if state.tenure == tenure {
                // A later leader would take it for the answer to a later glimpse.
                state.holdings.end_glimpse(ino, stamp, answer);
            }
            session.beat.notify_one();
        });
    }
}
