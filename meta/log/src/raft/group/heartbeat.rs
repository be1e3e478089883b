//! The leader's timer: renewing the lease and ending the term.
//!
//! Failure limits count ticks, not time. A process that was paused therefore hears from its peers before it draws conclusions.

use super::Local;
use super::wire::{NUMBER_MAX, Reply, Request};
use crate::raft::types::{id, term_of};
use bytes::Bytes;
use holdfast_objstore_proto::cluster::Term;
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

pub(super) const INTERVAL: Duration = Duration::from_millis(100);
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(1);
/// A leader resigns after this many intervals without a lease.
const UNCONFIRMED_TICKS_MAX: u32 = 30;
/// How long a handover waits for pending proposals, and how often it checks them.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);
const DRAIN_POLL: Duration = Duration::from_millis(5);

impl Local {
    pub(super) async fn send_heartbeats(self: Arc<Self>) {
        let (mut unconfirmed_ticks, mut stepped_down) = (0, Term::default());

        loop {
            let changed = self.peers.leadership.changed();
            // Read before the view: the view learns of a victory first.
            let raft_term = self.raft_term();
            let (term, confirmed) = self.peers.update(|view, now| {
                view.ticks_without_progress = view.ticks_without_progress.saturating_add(1);
                (view.lead.as_ref().map(|lead| lead.term), view.has_lease(now))
            });

            unconfirmed_ticks = if term.is_some() && !confirmed { unconfirmed_ticks + 1 } else { 0 };
            if unconfirmed_ticks > UNCONFIRMED_TICKS_MAX {
                drop(self.resign(None, "a majority of the voters does not answer"));
            } else if let Some(term) = term {
                for node in self.others() {
                    tokio::spawn(self.clone().send_heartbeat(node, term));
                }
                if let Some(why) = self.reason_to_hand_over() {
                    tokio::spawn(self.clone().hand_over(why));
                }
            } else if let Some(ended) = raft_term.filter(|ended| *ended > stepped_down) {
                stepped_down = ended;
                tokio::spawn(self.clone().step_down(ended));
            }

            let _ = timeout(INTERVAL, changed).await;
        }
    }

    fn others(&self) -> Vec<u64> {
        self.peers.read(|view, _| view.members().nodes().map(|(id, _)| *id).filter(|id| *id != self.peers.node).collect())
    }

    async fn send_heartbeat(self: Arc<Self>, node: u64, term: Term) {
        let sent_ns = self.peers.read(|_, now| now);
        match self.peers.call(node, term, Request::Heartbeat, Bytes::new(), CALL_TIMEOUT).await {
            Ok(Reply::Promised(condition)) => self.peers.update(|view, _| view.acknowledged(term, node, sent_ns, condition)),
            Ok(Reply::Higher(higher)) => {
                if self.peers.read(|view, _| higher > view.highest) {
                    drop(self.resign(None, "another node has begun a later term"));
                }
                self.peers.update(|view, _| view.observe(higher));
            }
            Ok(_) => {}
            Err(error) => tracing::trace!(node, %error, "a Raft heartbeat failed"),
        }
    }

    /// The term that openraft believes it leads.
    fn raft_term(&self) -> Option<Term> {
        let metrics = self.log.raft.server_metrics();
        let m = metrics.borrow_watched();
        (m.state == ServerState::Leader && m.vote.committed && m.vote.leader_id.node_id == m.id).then(|| term_of(m.vote.leader_id))
    }

    /// Makes openraft a follower, by showing it a later term.
    async fn step_down(self: Arc<Self>, ended: Term) {
        let highest = self.peers.read(|view, _| view.highest);
        // No node has id 0, so this term sorts below that of any successor and cannot depose it.
        let later = if highest > ended { highest } else { Term { number: ended.number + 1, leader: 0 } };
        if later.leader != self.peers.node {
            let _ = self.submit_vote(later, Some(id(NUMBER_MAX, 0, NUMBER_MAX))).await;
        }
    }

    fn reason_to_hand_over(&self) -> Option<&'static str> {
        self.peers.read(|view, now| {
            view.lead.as_ref().filter(|lead| !lead.closing)?;
            if !view.eligible {
                return Some("this node is no longer a voter");
            }
            (!view.own_condition().is_healthy() && view.has_healthy_quorum(now)).then_some("this node's metadata disk is full or stalled")
        })
    }

    /// The best other voter to lead next, and the last index that it has stored.
    pub(super) fn successor(&self) -> Option<(u64, Option<u64>)> {
        let voters = self.members().into_iter().filter(|m| m.voter && m.caught_up && m.node.0 != self.peers.node);
        voters.max_by_key(|m| (!m.tight, m.matched)).map(|m| (m.node.0, m.matched))
    }

    /// Lets pending proposals finish, then ends the term.
    pub(super) async fn hand_over(self: Arc<Self>, why: &'static str) {
        if self.peers.update(|view, _| view.lead.as_mut().map(|lead| lead.closing = true)).is_none() {
            return;
        }
        let drained = async {
            loop {
                sleep(DRAIN_POLL).await;
                let last = self.last_id().map(|id| id.index);
                let is_applied = !self.has_waiting_proposals() && self.applied_index() == last;
                if is_applied && self.successor().is_none_or(|(_, matched)| matched == last) {
                    return;
                }
            }
        };
        let _ = timeout(DRAIN_TIMEOUT, drained).await;
        self.resign(self.successor().map(|(node, _)| node), why).await;
    }

    /// Ends the term at once and releases the followers from their promises. The result only waits for their replies.
    pub(super) fn resign(&self, successor: Option<u64>, why: &str) -> impl Future<Output = ()> + use<> {
        let ended = self.peers.update(|view, now| {
            let term = view.lead.take()?.term;
            view.release(term, successor, now);
            Some(term)
        });
        let mut releases = Vec::new();
        if let Some(term) = ended {
            tracing::info!(term = term.number, successor, "resigning as the metadata leader: {why}");
            releases.extend(self.others().into_iter().map(|to| self.peers.control(to, term, Request::Release { successor }, CALL_TIMEOUT)));
        }
        async {
            futures::future::join_all(releases).await;
        }
    }
}
