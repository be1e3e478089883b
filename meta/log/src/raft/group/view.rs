//! One member's promises, read lease and election timing. No I/O; times are `Clock::boot_ns`, which counts a suspend.
//!
//! A member that acknowledges a heartbeat promises not to vote for [`PROMISE_NS`] after receiving it. The leader relies on that for
//! the shorter [`LEASE_NS`] after sending it. While a quorum is bound, no other leader can be elected. A restarted member has
//! forgotten its promise, so it makes a new one at startup.

use super::rejoin::Rejoin;
use super::wire::{Condition, Reply};
use crate::Leadership;
use crate::raft::types::{Membership, generation};
use holdfast_objstore_proto::cluster::{NodeId, Term};
use std::collections::BTreeMap;

const PROMISE_NS: u64 = 900_000_000;
/// The difference from the promise allows for clocks whose rates differ by a tenth.
const LEASE_NS: u64 = 800_000_000;
/// The time that an election gets before the next begins. It doubles after each failure, so that slow disks can store the votes.
const ELECTION_NS: u64 = 500_000_000;
const ELECTION_DOUBLINGS_MAX: u32 = 4;
/// Heartbeat intervals without progress after which local storage counts as stalled.
const STALLED_TICKS: u32 = 100;

#[derive(Default)]
pub struct View {
    node: u64,
    /// The greatest term in any vote or heartbeat.
    pub highest: Term,
    /// The greatest term whose leader has resigned.
    released: Term,
    startup_promise_ns: u64,
    promise: Option<(Term, u64)>,
    /// Votes that were admitted and may not have reached `highest` yet.
    voting: u32,
    failed_elections: u32,
    next_election_ns: u64,
    /// The last leader asked this member to succeed it.
    pub nominated: bool,
    /// This member votes in the newest or in the committed membership.
    pub eligible: bool,
    members: Membership,
    /// Addresses that members gave for themselves. They apply until the membership gets a new address for the member.
    announced: BTreeMap<u64, String>,
    pub lead: Option<Lead>,
    pub tight: bool,
    pub ticks_without_progress: u32,
    pub superseded: bool,
    /// Set until a member that has lost its log may vote.
    pub rejoin: Option<Rejoin>,
    /// The term of the last heartbeat, while the member awaits its barrier.
    pub heard_from: Option<Term>,
    pub stopping: bool,
    pub stopped: Option<String>,
}

/// A term that this member has won.
#[derive(Default)]
pub struct Lead {
    pub term: Term,
    /// The term's first entry is applied.
    pub ready: bool,
    /// A handover has begun.
    pub closing: bool,
    /// The term has appended a membership. From then on openraft's metrics can only repeat or lag behind `View::members`.
    changed_members: bool,
    /// For each member, when its newest acknowledged heartbeat was sent.
    reports: BTreeMap<u64, (u64, Condition)>,
}

impl View {
    pub fn new(node: u64, address: String, vote: Term, members: Membership, now: u64) -> Self {
        let led_alone = vote.leader == node && members.voter_ids().eq([node]);
        let startup_promise_ns = if led_alone { 0 } else { now + PROMISE_NS };
        Self { node, highest: vote, startup_promise_ns, members, announced: BTreeMap::from([(node, address)]), ..Self::default() }
    }

    pub fn members(&self) -> &Membership {
        &self.members
    }

    /// Takes the membership from openraft's metrics.
    pub fn members_reported(&mut self, members: &Membership) {
        if !self.lead.as_ref().is_some_and(|lead| lead.changed_members) {
            self.set_members(members);
        }
    }

    /// A leader's lease must depend on a new membership before any other member can receive it.
    pub fn members_appended(&mut self, members: &Membership) {
        if let Some(lead) = &mut self.lead {
            lead.changed_members = true;
            self.set_members(members);
        }
    }

    fn set_members(&mut self, members: &Membership) {
        self.announced.retain(|id, _| *id == self.node || self.members.get_node(id).is_none_or(|old| Some(old) == members.get_node(id)));
        self.members = members.clone();
    }

    pub fn address(&self, node: u64) -> Option<&String> {
        self.announced.get(&node).or_else(|| self.members.get_node(&node).map(|n| &n.addr))
    }

    pub fn set_address(&mut self, node: u64, address: String) {
        if node != self.node {
            self.announced.insert(node, address);
        }
    }

    pub fn is_quorum(&self, agrees: impl Fn(u64) -> bool) -> bool {
        let configs = self.members.get_joint_config();
        !configs.is_empty() && configs.iter().all(|voters| 2 * voters.iter().filter(|id| agrees(**id)).count() > voters.len())
    }

    pub fn leading(&self) -> Option<Term> {
        self.lead.as_ref().filter(|lead| lead.ready && self.stopped.is_none()).map(|lead| lead.term)
    }

    pub fn accepts_proposals(&self, term: Term) -> bool {
        self.leading() == Some(term) && self.lead.as_ref().is_some_and(|lead| !lead.closing)
    }

    pub fn leadership(&self, now: u64) -> Leadership {
        let promised = self.promise.filter(|(_, until)| now < *until).map(|(term, _)| term);
        let term = self.lead.as_ref().map(|lead| lead.term).or(promised);
        let leader = term.and_then(|term| Some((NodeId(term.leader), self.address(term.leader)?.clone())));
        Leadership { leading: self.leading(), leader, stopped: self.stopped.clone() }
    }

    pub fn own_condition(&self) -> Condition {
        // A leader neither promotes a stalled member nor hands over to it.
        Condition { tight: self.tight, stalled: self.ticks_without_progress >= STALLED_TICKS || self.rejoin.is_some() }
    }

    /// On a leader, the condition of a member that is bound by a promise.
    pub fn condition(&self, node: u64, now: u64) -> Option<Condition> {
        let lead = self.lead.as_ref()?;
        if node == self.node {
            return Some(self.own_condition());
        }
        lead.reports.get(&node).filter(|(sent, _)| now < sent + LEASE_NS).map(|(_, condition)| *condition)
    }

    pub fn has_lease(&self, now: u64) -> bool {
        self.is_quorum(|id| self.condition(id, now).is_some())
    }

    pub fn has_healthy_quorum(&self, now: u64) -> bool {
        self.is_quorum(|id| self.condition(id, now).is_some_and(Condition::is_healthy))
    }

    /// Whether commits depend on a voter that is out of space.
    pub fn quorum_is_tight(&self, now: u64) -> bool {
        self.has_lease(now) && !self.is_quorum(|id| self.condition(id, now).is_some_and(|c| !c.tight))
    }

    pub fn acknowledged(&mut self, term: Term, node: u64, sent_ns: u64, condition: Condition) {
        if let Some(lead) = self.lead.as_mut().filter(|lead| lead.term == term)
            && lead.reports.get(&node).is_none_or(|(newest, _)| *newest <= sent_ns)
        {
            lead.reports.insert(node, (sent_ns, condition));
        }
    }

    pub fn observe(&mut self, term: Term) {
        if term > self.highest {
            (self.highest, self.lead) = (term, None);
        }
    }

    /// openraft is about to store a vote. `won`: a quorum has granted it.
    pub fn vote_changed(&mut self, term: Term, won: bool) {
        self.observe(term);
        if won && term.leader == self.node && term == self.highest && !self.superseded {
            self.lead = Some(Lead { term, ..Lead::default() });
            self.election_ended();
        }
    }

    fn election_ended(&mut self) {
        (self.failed_elections, self.next_election_ns, self.nominated) = (0, 0, false);
    }

    /// Whether to serve a request. Members on different sides of a forced recovery must not even learn each other's terms.
    pub fn admit(&mut self, from: u64, address: String, term: Term, is_heartbeat: bool) -> bool {
        let is_empty = self.highest.number == 0;
        if !is_empty && is_heartbeat && generation(term) > generation(self.highest) {
            (self.superseded, self.lead) = (true, None);
        }
        let admitted = !self.superseded && (is_empty || generation(term) == generation(self.highest));
        if admitted {
            self.announced.insert(from, address);
        }
        admitted
    }

    /// Whether the leader of `term` may send entries and images.
    pub fn follows(&self, term: Term) -> bool {
        match self.rejoin {
            None => true,
            Some(Rejoin::AwaitingBarrier) => false,
            Some(Rejoin::CatchingUp(first)) => term >= first,
        }
    }

    pub fn heartbeat(&mut self, term: Term, now: u64) -> Reply {
        if self.rejoin == Some(Rejoin::AwaitingBarrier) {
            self.heard_from = Some(term);
            return Reply::No;
        }
        if term < self.highest {
            return Reply::Higher(self.highest);
        }
        if term <= self.released {
            return Reply::No;
        }
        self.observe(term);
        self.promise = Some((term, now + PROMISE_NS));
        self.election_ended();
        if self.voting > 0 { Reply::No } else { Reply::Promised(self.own_condition()) }
    }

    /// The leader of `term` has given up its lease.
    pub fn release(&mut self, term: Term, successor: Option<u64>, now: u64) {
        if term <= self.released || self.promise.is_some_and(|(promised, _)| promised > term) {
            return;
        }
        (self.released, self.promise) = (term, None);
        self.nominated = successor == Some(self.node);
        if successor.is_some() && !self.nominated {
            self.next_election_ns = now + ELECTION_NS;
        }
    }

    pub fn may_vote(&self, now: u64) -> bool {
        self.rejoin.is_none() && self.lead.is_none() && now >= self.startup_promise_ns && self.promise.is_none_or(|(_, until)| now >= until)
    }

    pub fn may_campaign(&self, now: u64) -> bool {
        self.eligible && !self.superseded && !self.stopping && self.voting == 0 && now >= self.next_election_ns && self.may_vote(now)
    }

    /// If this returns true, `end_vote` must follow.
    pub fn begin_vote(&mut self, now: u64) -> bool {
        let allowed = self.may_vote(now);
        self.voting += u32::from(allowed);
        allowed
    }

    pub fn end_vote(&mut self, granted: Option<Term>, now: u64) {
        self.voting -= 1;
        let Some(term) = granted else { return };
        self.observe(term);
        if self.may_vote(now) {
            self.next_election_ns = now + (ELECTION_NS << self.failed_elections);
            self.failed_elections = (self.failed_elections + 1).min(ELECTION_DOUBLINGS_MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TERM: Term = Term { number: 5, leader: 1 };

    fn members(configs: &[&[u64]]) -> Membership {
        Membership::new_with_defaults(configs.iter().map(|voters| voters.iter().copied().collect()).collect(), [])
    }

    fn follower() -> View {
        View::new(2, String::new(), TERM, members(&[&[1, 2, 3]]), 0)
    }

    #[test]
    fn a_restarted_follower_keeps_any_promise_it_may_have_made() {
        let mut view = follower();
        view.release(TERM, Some(2), 1);
        assert!(!view.may_vote(PROMISE_NS - 1) && view.may_vote(PROMISE_NS));
    }

    #[test]
    fn a_rejoining_member_joins_no_quorum_before_its_barrier_and_follows_no_earlier_leader() {
        let mut view = View { rejoin: Some(Rejoin::AwaitingBarrier), ..follower() };
        assert_eq!((view.heartbeat(TERM, 0), view.follows(TERM), view.may_vote(u64::MAX)), (Reply::No, false, false));
        view.rejoin = Some(Rejoin::CatchingUp(TERM));
        assert!(view.follows(TERM) && !view.follows(Term { number: 4, leader: 3 }) && !view.may_vote(u64::MAX));
    }

    #[test]
    fn a_vote_and_a_promise_exclude_each_other() {
        let (mut view, next) = (follower(), Term { number: 6, leader: 3 });
        assert!(matches!(view.heartbeat(TERM, PROMISE_NS), Reply::Promised(_)));
        view.release(Term { number: 4, leader: 3 }, None, PROMISE_NS);
        assert!(!view.begin_vote(2 * PROMISE_NS - 1) && view.begin_vote(2 * PROMISE_NS));
        assert_eq!(view.heartbeat(TERM, 2 * PROMISE_NS), Reply::No);
        view.end_vote(Some(next), 2 * PROMISE_NS);
        assert_eq!(view.heartbeat(TERM, 2 * PROMISE_NS), Reply::Higher(next));
    }

    #[test]
    fn a_lease_needs_a_quorum_of_every_appended_configuration() {
        let mut view = View::new(1, String::new(), TERM, members(&[&[1]]), 0);
        view.vote_changed(TERM, true);
        assert!(view.has_lease(u64::MAX));
        view.members_appended(&members(&[&[1], &[1, 2, 3]]));
        view.members_reported(&members(&[&[1]]));
        view.acknowledged(Term { number: 4, leader: 1 }, 2, 10, Condition::default());
        assert!(!view.has_lease(10));
        view.acknowledged(TERM, 2, 10, Condition::default());
        assert!(view.has_lease(LEASE_NS + 9) && !view.has_lease(LEASE_NS + 10));
    }
}
