//! Explores every interleaving of a pause: one mount, one inode, another client, a failover, snapshots, a drain and a lack of space.
//!
//! The leader's [`Row`] and the holder's [`Lease`] are the shipped state machines. The model supplies the phases of a session, the
//! stored mark, and messages that arrive late or never. The mount's lease lapses before the leader counts it as expired.
//! A commit is one step, so the model holds for Raft and for etcd.

use crate::delegations::lease::{Granted, Lease};
use holdfast_meta_client::{Grant, Use};
use holdfast_meta_core::lease::{Answer, Ask, Asker, Hold, Row, Using};
use holdfast_objstore_proto::SessionId;
use std::collections::{HashSet, VecDeque};

const MOUNT: Asker = Asker { session: SessionId(1), caching: true };
const OTHER: Asker = Asker { session: SessionId(2), caching: false };
const PAUSES_MAX: u8 = 2;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Bug {
    /// The late write: another client passes a lingering writer, whose change arrives afterwards.
    RevokeWriter,
    RevokeBeforeMark,
    GuessRevokesBeforeMark,
    UnmarkBeforeNews,
    AcceptNewsOfEarlierPause,
    ReplyWhileLingering,
    ReclaimDespiteMark,
    /// The returning mount does not confirm the stripe of its pending change.
    TrustStripes,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
enum Phase {
    #[default]
    Present,
    Marking,
    Lingering,
    Returning,
    Unmarking,
    Evicted,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Message {
    Request {
        write: bool,
    },
    /// The leader has decided, and has yet to send the reply.
    Decided {
        write: bool,
        stamp: u64,
        version: u8,
    },
    Reply {
        write: bool,
        stamp: u64,
        version: u8,
    },
    Recall(u64),
    Returned(u64),
    News {
        pause: u8,
        revoked: Option<u64>,
    },
    Resumes(u8),
}

#[derive(Clone, Default, PartialEq, Eq, Hash)]
struct World {
    // The leader.
    row: Row,
    stamp: u64,
    phase: Phase,
    pause: u8,
    revoked: Option<u64>,
    // The stored state.
    committed: u8,
    is_marked: bool,
    /// A drain has removed the OSDs that had the stripe of the pending change.
    has_lost_stripe: bool,
    // The mount.
    lease: Lease,
    is_lapsed: bool,
    cached: u8,
    is_dirty: bool,
    // The history.
    messages: Vec<Message>,
    requests: u8,
    others: u8,
    has_written: bool,
    has_failed_over: bool,
    /// The other client has seen or changed the inode while the mount had a pending change.
    has_passed_pending_change: bool,
    has_late_write: bool,
    has_unreadable_commit: bool,
}

impl World {
    fn commit(&mut self) {
        if std::mem::take(&mut self.is_dirty) {
            self.has_late_write |= self.has_passed_pending_change;
            self.has_unreadable_commit |= self.has_lost_stripe;
            self.committed = self.cached;
        }
    }

    fn evict(&mut self) {
        // The mount learns of it before it gets another renewal, and drops everything.
        *self = World {
            phase: Phase::Evicted,
            committed: self.committed,
            is_lapsed: true,
            has_late_write: self.has_late_write,
            has_unreadable_commit: self.has_unreadable_commit,
            ..World::default()
        };
    }

    /// One attempt of the other client.
    fn intrude(&mut self, ask: Ask, bug: Option<Bug>) {
        match self.row.ask(OTHER, ask, None) {
            Answer::Recall(holds) => self.messages.extend(holds.iter().map(|hold| Message::Recall(hold.stamp))),
            Answer::Wait | Answer::Glimpse(_) => {}
            Answer::Through | Answer::Granted { .. } => {
                self.others += 1;
                self.has_passed_pending_change |= self.is_dirty;
                self.committed += u8::from(ask == Ask::Change);
                return;
            }
        }

        let may_revoke = self.phase == Phase::Lingering || self.phase == Phase::Marking && bug == Some(Bug::RevokeBeforeMark);
        let Some(hold) = self.row.hold(MOUNT.session).copied().filter(|_| may_revoke) else { return };
        if hold.using == Using::Read {
            self.revoked = Some(hold.stamp);
        } else if bug != Some(Bug::RevokeWriter) {
            return self.evict();
        }
        self.row.answered(MOUNT.session, hold.stamp, None);
    }

    /// A scheduled snapshot has called the writer before it began to linger. It leaves that callback open, and takes the committed state.
    fn call_for_schedule(&mut self) {
        if let Answer::Recall(holds) = self.row.ask(OTHER, Ask::Look, None) {
            self.messages.extend(holds.iter().map(|hold| Message::Recall(hold.stamp)));
        }
    }

    /// A guess of the other client. It revokes without a callback, and evicts nobody.
    fn guess(&mut self, bug: Option<Bug>) {
        let may_revoke = self.phase == Phase::Lingering || self.phase == Phase::Marking && bug == Some(Bug::GuessRevokesBeforeMark);
        let is_idle_reader = |hold: &Hold| hold.using == Using::Read && !hold.called;
        if let Some(hold) = self.row.hold(MOUNT.session).copied().filter(|hold| may_revoke && is_idle_reader(hold)) {
            self.revoked = Some(hold.stamp);
            self.row.answered(MOUNT.session, hold.stamp, None);
        }
    }

    fn heartbeat(&mut self, resumes: u8, bug: Option<Bug>) {
        let is_informed = resumes == self.pause || resumes > 0 && bug == Some(Bug::AcceptNewsOfEarlierPause);
        match self.phase {
            Phase::Present => self.is_lapsed = false,
            Phase::Returning if is_informed => self.phase = Phase::Unmarking,
            Phase::Lingering | Phase::Returning => {
                self.phase = Phase::Returning;
                self.is_marked &= bug != Some(Bug::UnmarkBeforeNews);
                self.messages.push(Message::News { pause: self.pause, revoked: self.revoked });
            }
            Phase::Marking | Phase::Unmarking | Phase::Evicted => {}
        }
    }

    fn deliver(&mut self, message: Message, bug: Option<Bug>) {
        let may_reply = self.phase == Phase::Present || bug == Some(Bug::ReplyWhileLingering);
        let next = match message {
            // A call that was admitted before the pause can be decided at any time.
            Message::Request { write } => {
                let ask = Ask::Acquire(if write { Using::Write } else { Using::Read });
                let Answer::Granted { stamp } = self.row.ask(MOUNT, ask, Some(self.stamp + 1)) else { return };
                self.stamp = self.stamp.max(stamp);
                Message::Decided { write, stamp, version: self.committed }
            }
            Message::Decided { write, stamp, version } if may_reply => Message::Reply { write, stamp, version },
            Message::Decided { .. } => message,
            Message::Reply { write, stamp, version } => {
                if self.lease.grant(Grant::Excl { stamp }, if write { Use::Write } else { Use::Read }) == Granted::New {
                    self.cached = version;
                }
                return;
            }
            // A commit is a call, which waits until the session is present.
            Message::Recall(_) if self.is_dirty && self.phase != Phase::Present => message,
            Message::Recall(stamp) => {
                if self.lease.recall(stamp) {
                    self.commit();
                    self.lease.yielded();
                }
                Message::Returned(stamp)
            }
            Message::Returned(stamp) if self.phase == Phase::Present => return self.row.answered(MOUNT.session, stamp, None),
            Message::Returned(_) => message,
            Message::News { .. } if self.has_lost_stripe && bug != Some(Bug::TrustStripes) => return self.evict(),
            Message::News { pause, revoked } => {
                revoked.into_iter().for_each(|stamp| _ = self.lease.revoke(stamp));
                Message::Resumes(pause)
            }
            Message::Resumes(pause) => return self.heartbeat(pause, bug),
        };
        self.messages.push(next);
    }

    fn fail_over(&mut self, bug: Option<Bug>) {
        self.has_failed_over = true;
        if self.is_marked && bug != Some(Bug::ReclaimDespiteMark) {
            return self.evict();
        }

        (self.row, self.phase, self.revoked, self.is_marked) = (Row::default(), Phase::Present, None, false);
        self.messages.retain(|message| matches!(message, Message::Request { .. }));
        if let Some(held) = self.lease.held {
            self.row.insert(Hold::new(MOUNT.session, if held.write { Using::Write } else { Using::Read }, held.stamp));
        }
    }

    fn advance_phase(&mut self) {
        match self.phase {
            Phase::Present => self.phase = Phase::Marking,
            Phase::Marking => (self.phase, self.is_marked, self.pause) = (Phase::Lingering, true, self.pause + 1),
            Phase::Returning => (self.phase, self.pause) = (Phase::Lingering, self.pause + 1),
            Phase::Unmarking => (self.phase, self.is_marked, self.revoked) = (Phase::Present, false, None),
            Phase::Lingering | Phase::Evicted => {}
        }
    }

    fn successors(&self, requests_max: u8, bug: Option<Bug>) -> Vec<World> {
        let mut all = Vec::new();
        let mut add = |is_possible: bool, step: &dyn Fn(&mut World)| {
            if is_possible && self.phase != Phase::Evicted {
                let mut next = self.clone();
                step(&mut next);
                next.messages.sort_unstable();
                next.messages.dedup();
                all.push(next);
            }
        };

        for (at, message) in self.messages.iter().enumerate() {
            add(true, &|w| {
                w.messages.remove(at);
                w.deliver(*message, bug);
            });
            // Only heartbeats and their replies are lost. The other messages are repeated until they arrive.
            add(matches!(message, Message::News { .. } | Message::Resumes(_)), &|w| _ = w.messages.remove(at));
        }
        for write in [false, true] {
            add(self.requests < requests_max && !self.is_lapsed, &|w| {
                w.requests += 1;
                w.messages.push(Message::Request { write });
            });
            add(self.others < requests_max, &|w| w.intrude(if write { Ask::Change } else { Ask::Look }, bug));
        }
        add(!self.has_written && !self.is_lapsed && self.lease.may_queue(), &|w| {
            (w.has_written, w.is_dirty, w.cached) = (true, true, w.cached + 10)
        });
        add(self.is_dirty && self.phase == Phase::Present, &World::commit);
        add(self.others < requests_max, &|w| w.guess(bug));
        add(true, &|w| w.is_lapsed = true);
        add(true, &|w| w.heartbeat(0, bug));

        let is_committing = matches!(self.phase, Phase::Marking | Phase::Unmarking);
        add(is_committing || self.is_lapsed && self.pause < PAUSES_MAX, &World::advance_phase);
        add(!self.has_failed_over, &|w| w.fail_over(bug));

        let lingers = self.phase == Phase::Lingering;
        add(self.phase == Phase::Marking, &World::call_for_schedule);
        // A removal takes longer than any message.
        let has_news_under_way = self.messages.iter().any(|message| matches!(message, Message::News { .. } | Message::Resumes(_)));
        add(lingers && self.is_dirty && !has_news_under_way, &|w| w.has_lost_stripe = true);
        // A snapshot by hand, or a writer on a full cluster.
        add(lingers, &World::evict);
        all
    }

    fn check(&self) -> Result<(), &'static str> {
        if self.has_late_write {
            return Err("late write");
        }
        if self.has_unreadable_commit {
            return Err("unreadable commit");
        }
        let serves_cache = !self.is_lapsed && self.lease.is_held() && !self.is_dirty;
        if serves_cache && self.cached != self.committed { Err("stale cache") } else { Ok(()) }
    }
}

/// The mount and the other client each send up to `requests_max` requests. Short histories come first, so a finding ends the search early.
/// With `wanted`, the search goes on past other findings.
fn explore(requests_max: u8, bug: Option<Bug>, wanted: Option<&str>) -> Result<HashSet<World>, &'static str> {
    let (mut seen, mut open) = (HashSet::new(), VecDeque::from([World::default()]));
    while let Some(world) = open.pop_front() {
        if let Some(finding) = world.check().err().filter(|finding| wanted.is_none_or(|wanted| wanted == *finding)) {
            return Err(finding);
        }
        open.extend(world.successors(requests_max, bug).into_iter().filter(|next| seen.insert(next.clone())));
    }
    Ok(seen)
}

fn check_coherence(requests_max: u8) {
    let states = explore(requests_max, None, None).expect("the protocol is coherent");
    let has_resumed = |world: &&World| world.pause == PAUSES_MAX && !world.is_lapsed;

    assert!(states.iter().filter(has_resumed).any(|world| world.is_dirty), "a pending change outlives two pauses");
    assert!(states.iter().filter(has_resumed).any(|world| world.committed == requests_max && world.lease.is_held()));
}

#[test]
fn every_interleaving_of_a_pause_and_one_request_each_is_coherent() {
    check_coherence(1);
}

#[test]
#[ignore = "full: half a minute"]
fn every_interleaving_of_a_pause_and_two_requests_each_is_coherent() {
    check_coherence(2);
}

#[test]
fn each_broken_variant_of_lingering_is_caught() {
    for (bug, finding) in [
        (Bug::RevokeWriter, "late write"),
        (Bug::RevokeBeforeMark, "stale cache"),
        (Bug::UnmarkBeforeNews, "stale cache"),
        (Bug::AcceptNewsOfEarlierPause, "stale cache"),
        (Bug::ReplyWhileLingering, "stale cache"),
        (Bug::ReclaimDespiteMark, "stale cache"),
        (Bug::TrustStripes, "unreadable commit"),
        (Bug::GuessRevokesBeforeMark, "stale cache"),
    ] {
        assert!((1..=2).any(|requests_max| explore(requests_max, Some(bug), Some(finding)).is_err()), "{bug:?}");
    }
}
