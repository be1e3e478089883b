//! Explores every interleaving of the delegation protocol for one inode and two mounts.
//!
//! The leader's [`Row`] and the holder's [`Lease`] are the shipped state machines. The model supplies what connects them:
//! messages that arrive in any order, a version number for the contents, and a failover. Leases never expire here.

use crate::delegations::lease::{Granted, Lease};
use holdfast_meta_client::{Grant, Use};
use holdfast_meta_core::lease::{Answer, Ask, Asker, Hold, Row, Using};
use holdfast_objstore_proto::SessionId;
use std::collections::HashSet;

const GATEWAY: usize = 2;
const ASKS: [Ask; 5] = [Ask::Look, Ask::Glimpse, Ask::Acquire(Using::Write), Ask::Delegate, Ask::Change];

#[derive(Debug, Clone, Copy, PartialEq)]
enum Bug {
    ShareWithoutCommit,
    ShareDuringUpgrade,
    ForgetEarlyRecall,
    SkipReclaimOfReaders,
    /// A cached map shows a hole under any delegation, but zeroing it still changes the size and the times.
    ZeroUnderReadDelegation,
    DowngradeWithoutCommit,
    DowngradeDuringUpgrade,
    UpgradeBeforeConfirmation,
    WriteWithReadOnlyMark,
    ChangePastReadOnlyMount,
    GuessPastWriter,
    HintEndsHold,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Message {
    /// `floor` is the newest version when the call began.
    Request {
        ask: usize,
        floor: u8,
    },
    Reply {
        write: bool,
        stamp: Option<u64>,
        version: u8,
    },
    Recall(u64),
    Glimpse(u64),
    /// A guessed request for the write delegation.
    Guess,
    /// A guessed request for a read delegation: a description, or an entry of a listing.
    GuessRead,
    /// It may arrive at any later time. A dead, lingering or older mount is one that has not acted on it yet.
    Hint {
        stamp: u64,
        keeps_read: bool,
    },
    /// The holder finishes a callback.
    Yield(u64),
    EndGlimpse(u64),
    /// The holder finishes a downgrade of its own, and its notice reaches the leader.
    EndDowngrade(u64),
    Downgrade(u64),
    /// A read-only mount reports its delegation to the new leader, later than the others.
    Reclaim,
    Answer(u64, Option<Using>),
    Apply,
}

#[derive(Clone, Default, PartialEq, Eq, Hash)]
struct Mount {
    lease: Lease,
    cached: u8,
    dirty: bool,
    /// Its stored lease has lost the read-only mark, with which every mount starts.
    may_write: bool,
}

#[derive(Clone, Default, PartialEq, Eq, Hash)]
struct World {
    row: Row,
    stamp: u64,
    committed: u8,
    /// The version of the last completed change, committed or queued.
    newest: u8,
    mounts: [Mount; 2],
    messages: Vec<(usize, Message)>,
    requests: u8,
    has_queued: bool,
    has_downgraded: bool,
    has_failed_over: bool,
    has_refused_reclaim: bool,
    stale_read: bool,
}

fn is_write(ask: usize) -> bool {
    matches!(ASKS[ask], Ask::Acquire(_) | Ask::Delegate)
}

impl World {
    fn serve(&mut self, who: usize, ask: usize, floor: u8) {
        let answer = self.row.ask(Asker { session: SessionId(who as u64), caching: who != GATEWAY }, ASKS[ask], Some(self.stamp + 1));
        let stamp = if let Answer::Granted { stamp } = answer { Some(stamp) } else { None };
        match answer {
            Answer::Through if ASKS[ask] == Ask::Change => {
                self.row.proposed += 1;
                return self.messages.push((who, Message::Apply));
            }
            Answer::Granted { .. } | Answer::Through => {
                self.stamp = self.stamp.max(stamp.unwrap_or(0));
                self.stale_read |= self.committed < floor && !self.mounts.get(who).is_some_and(|mount| mount.dirty);
                let reply = Message::Reply { write: is_write(ask), stamp, version: self.committed };
                return self.messages.extend((who != GATEWAY).then_some((who, reply)));
            }
            Answer::Recall(holds) => self.messages.extend(holds.iter().map(|hold| (hold.session.0 as usize, Message::Recall(hold.stamp)))),
            Answer::Glimpse(hold) => self.messages.push((hold.session.0 as usize, Message::Glimpse(hold.stamp))),
            Answer::Wait => {}
        }
        self.messages.push((who, Message::Request { ask, floor }));
    }

    /// A guess calls nobody back, and leaves every other hold as it is.
    fn serve_read_guess(&mut self, who: usize, bug: Option<Bug>) -> Message {
        let session = SessionId(who as u64);
        self.send_hints(who, Using::Read, bug);
        if self.row.hides(session) {
            let stamp = (bug == Some(Bug::GuessPastWriter)).then_some(self.stamp + 1);
            return Message::Reply { write: false, stamp, version: self.committed };
        }

        let stamp = match self.row.ask(Asker { session, caching: true }, Ask::Look, Some(self.stamp + 1)) {
            Answer::Granted { stamp } => Some(stamp),
            Answer::Through => None,
            blocked => panic!("a guess got {blocked:?}"),
        };
        self.stamp = self.stamp.max(stamp.unwrap_or(0));
        Message::Reply { write: false, stamp, version: self.committed }
    }

    fn send_hints(&mut self, who: usize, wanted: Using, bug: Option<Bug>) {
        for hold in self.row.holds_to_hint(SessionId(who as u64), wanted) {
            self.messages.push((hold.session.0 as usize, Message::Hint { stamp: hold.stamp, keeps_read: wanted == Using::Read }));
            if bug == Some(Bug::HintEndsHold) {
                self.row.answered(hold.session, hold.stamp, None);
            }
        }
    }

    fn commit(&mut self, who: usize) {
        if std::mem::take(&mut self.mounts[who].dirty) {
            self.committed = self.mounts[who].cached;
        }
    }

    fn deliver(&mut self, who: usize, message: Message, bug: Option<Bug>) {
        let is_upgrade = matches!(message, Message::Guess) || matches!(message, Message::Request { ask, .. } if is_write(ask));
        let is_downgrading = self.messages.iter().any(|other| other.0 == who && matches!(other.1, Message::Downgrade(_)));
        if is_upgrade && is_downgrading && bug != Some(Bug::UpgradeBeforeConfirmation) || self.waits_for_reclaim(who, message, bug) {
            return self.messages.push((who, message));
        }
        if is_upgrade && bug != Some(Bug::WriteWithReadOnlyMark) {
            self.mounts[who].may_write = true;
        }

        let mount = &mut self.mounts[who.min(1)];
        let next = match message {
            Message::EndDowngrade(stamp) => {
                let may_go_on = if bug == Some(Bug::DowngradeDuringUpgrade) { Lease::end_glimpse } else { Lease::end_downgrade };
                if !may_go_on(&mut mount.lease, stamp) || mount.dirty && bug != Some(Bug::DowngradeWithoutCommit) {
                    return;
                }
                mount.lease.downgrade();
                Message::Downgrade(stamp)
            }
            Message::Reclaim => return self.reclaim(who, bug),
            Message::Downgrade(stamp) => return self.row.downgrade(SessionId(who as u64), stamp),
            Message::Request { ask, floor } => return self.serve(who, ask, floor),
            Message::GuessRead => self.serve_read_guess(who, bug),
            Message::Hint { stamp, keeps_read } => {
                let lease = &mut mount.lease;
                let is_at_rest = !mount.dirty && !lease.is_acquiring() && !lease.is_glimpsed();
                if !is_at_rest || lease.current() != (Grant::Excl { stamp }) || keeps_read && !lease.may_buffer() {
                    return;
                }
                if keeps_read {
                    lease.downgrade();
                    Message::Downgrade(stamp)
                } else {
                    Message::Yield(lease.begin_return().expect("the delegation is current"))
                }
            }
            Message::Guess => {
                self.send_hints(who, Using::Write, bug);
                let stamp = self.row.upgrade_if_alone(SessionId(who as u64));
                Message::Reply { write: true, stamp, version: self.committed }
            }
            Message::Answer(stamp, keeps) => return self.row.answered(SessionId(who as u64), stamp, keeps),
            Message::Apply => {
                self.row.proposed -= 1;
                self.newest += 1;
                self.committed = self.newest;
                return;
            }
            Message::Reply { write, stamp, version } => {
                let grant = stamp.map_or(Grant::Through, |stamp| Grant::Excl { stamp });
                if mount.lease.grant(grant, if write { Use::Write } else { Use::Read }) == Granted::New {
                    mount.cached = version;
                }
                if write && bug != Some(Bug::ShareDuringUpgrade) {
                    mount.lease.end_acquire();
                }
                return;
            }
            Message::Glimpse(stamp) if mount.lease.begin_glimpse(stamp) => Message::EndGlimpse(stamp),
            Message::EndGlimpse(stamp) if mount.lease.end_glimpse(stamp) => {
                mount.lease.downgrade();
                if bug != Some(Bug::ShareWithoutCommit) {
                    self.commit(who);
                }
                Message::Answer(stamp, Some(Using::Read))
            }
            Message::Recall(stamp) if bug == Some(Bug::ForgetEarlyRecall) && !mount.lease.is_held() => Message::Answer(stamp, None),
            Message::Recall(stamp) | Message::Glimpse(stamp) | Message::EndGlimpse(stamp) => {
                if mount.lease.recall(stamp) {
                    Message::Yield(stamp)
                } else {
                    Message::Answer(stamp, None)
                }
            }
            Message::Yield(stamp) => {
                if mount.lease.is_recalling(stamp) {
                    mount.lease.yielded();
                    self.commit(who);
                }
                Message::Answer(stamp, None)
            }
        };
        self.messages.push((who, next));
    }

    /// The grace period: only reads pass a read-only mount that has not reclaimed, and its own calls wait.
    fn waits_for_reclaim(&self, who: usize, message: Message, bug: Option<Bug>) -> bool {
        let is_read = match message {
            Message::Request { ask, .. } => matches!(ASKS[ask], Ask::Look | Ask::Glimpse),
            Message::Guess | Message::GuessRead => false,
            _ => return false,
        };
        let passes = is_read || bug == Some(Bug::ChangePastReadOnlyMount);
        self.messages.iter().any(|(late, message)| *message == Message::Reclaim && (*late == who || !passes))
    }

    fn reclaim(&mut self, who: usize, bug: Option<Bug>) {
        if let Some(held) = self.mounts[who].lease.held.filter(|held| held.write || bug != Some(Bug::SkipReclaimOfReaders)) {
            let hold = Hold::new(SessionId(who as u64), if held.write { Using::Write } else { Using::Read }, held.stamp);
            self.has_refused_reclaim |= !self.row.insert(hold);
        }
    }

    /// The new leader learns the holds from the mounts. Requests are resent, and the old leader's messages grant nothing.
    fn fail_over(&mut self, bug: Option<Bug>) {
        (self.row, self.has_failed_over) = (Row::default(), true);
        for (who, mount) in self.mounts.iter_mut().enumerate() {
            mount.lease.glimpsed = self.messages.iter().any(|own| own.0 == who && matches!(own.1, Message::EndDowngrade(_)));
        }
        self.messages.retain_mut(|(_, message)| {
            if let Message::Reply { stamp, .. } = message {
                *stamp = None;
            }
            matches!(
                message,
                Message::Request { .. }
                    | Message::Guess
                    | Message::GuessRead
                    | Message::Hint { .. }
                    | Message::Reply { .. }
                    | Message::Yield(_)
                    | Message::EndDowngrade(_)
            )
        });

        for who in 0..self.mounts.len() {
            if self.mounts[who].may_write || !self.mounts[who].lease.is_held() {
                self.reclaim(who, bug);
            } else {
                self.messages.push((who, Message::Reclaim));
            }
        }
    }

    fn after(&self, step: impl FnOnce(&mut World)) -> World {
        let mut next = self.clone();
        step(&mut next);
        next.messages.sort_unstable();
        next
    }

    fn successors(&self, requests_max: u8, bug: Option<Bug>) -> Result<Vec<World>, &'static str> {
        let deliver = |n| {
            self.after(|w| {
                let (who, message) = w.messages.remove(n);
                w.deliver(who, message, bug);
            })
        };
        let mut all: Vec<_> = (0..self.messages.len()).map(deliver).collect();
        if !all.is_empty() && all.iter().all(|next| next == self) {
            return Err("deadlock");
        }

        // The mounts are symmetric, so the second never makes the first request.
        let of_mounts = (0..=usize::from(self.requests > 0)).flat_map(|who| (0..4).map(move |ask| (who, ask)));
        for (who, ask) in of_mounts.chain([(GATEWAY, 1), (GATEWAY, 4)]).filter(|_| self.requests < requests_max) {
            all.push(self.after(|w| {
                w.requests += 1;
                w.messages.push((who, Message::Request { ask, floor: w.newest }));
                if is_write(ask) && bug != Some(Bug::ShareDuringUpgrade) {
                    w.mounts[who].lease.begin_acquire();
                }
            }));
        }

        for (who, mount) in self.mounts.iter().enumerate() {
            if mount.lease.may_cache() && !mount.lease.may_buffer() && self.requests < requests_max {
                all.push(self.after(|w| {
                    w.requests += 1;
                    w.messages.push((who, Message::Guess));
                    if bug != Some(Bug::ShareDuringUpgrade) {
                        w.mounts[who].lease.begin_acquire();
                    }
                }));
            }
            if !mount.lease.is_held() && self.requests < requests_max && (who == 0 || self.requests > 0) {
                all.push(self.after(|w| {
                    w.requests += 1;
                    w.messages.push((who, Message::GuessRead));
                }));
            }
            // A queued change, or the zeroing of a range that the cached version shows as a hole.
            let may_change = if bug == Some(Bug::ZeroUnderReadDelegation) { mount.lease.may_cache() } else { mount.lease.may_queue() };
            if may_change && !self.has_queued {
                all.push(self.after(|w| {
                    w.newest += 1;
                    (w.has_queued, w.mounts[who].dirty, w.mounts[who].cached) = (true, true, w.newest);
                }));
            }

            if mount.lease.may_queue() && !mount.lease.is_acquiring() && !self.has_downgraded {
                all.push(self.after(|w| {
                    w.has_downgraded = true;
                    w.messages.extend(w.mounts[who].lease.begin_downgrade().map(|stamp| (who, Message::EndDowngrade(stamp))));
                }));
            }

            if mount.lease.may_cache() && !mount.lease.is_acquiring() {
                all.push(self.after(|w| w.messages.extend(w.mounts[who].lease.begin_return().map(|stamp| (who, Message::Yield(stamp))))));
            }
        }

        all.extend((!self.has_failed_over).then(|| self.after(|w| w.fail_over(bug))));
        Ok(all)
    }

    fn check(&self) -> Result<(), &'static str> {
        for (who, mount) in self.mounts.iter().enumerate() {
            if mount.lease.may_buffer() && (self.mounts[1 - who].lease.is_held() || self.row.writer() != Some(SessionId(who as u64))) {
                return Err("the writer is not exclusive");
            }
            if mount.lease.is_held() && mount.cached != self.newest {
                return Err("stale cache");
            }
        }
        if self.has_refused_reclaim {
            return Err("conflicting reclaims");
        }
        if self.stale_read { Err("stale read") } else { Ok(()) }
    }
}

/// Returns the number of reachable states.
fn explore(requests_max: u8, bug: Option<Bug>) -> Result<usize, &'static str> {
    let (mut seen, mut open) = (HashSet::new(), vec![World::default()]);
    while let Some(world) = open.pop() {
        world.check()?;
        open.extend(world.successors(requests_max, bug)?.into_iter().filter(|next| seen.insert(next.clone())));
    }
    Ok(seen.len())
}

#[test]
fn every_interleaving_of_two_requests_for_delegations_is_coherent() {
    let states = explore(2, None).expect("the protocol is coherent");
    assert!(states > 100, "{states} states");
}

#[test]
#[ignore = "full: three requests"]
fn every_interleaving_of_delegations_is_coherent() {
    let states = explore(3, None).expect("the protocol is coherent");
    println!("{states} states");
    assert!(states > 10_000);
}

#[test]
fn each_broken_variant_of_the_protocol_is_caught() {
    for (bug, requests) in [
        (Bug::ShareWithoutCommit, 2),
        (Bug::ShareDuringUpgrade, 3),
        (Bug::ForgetEarlyRecall, 2),
        (Bug::SkipReclaimOfReaders, 2),
        (Bug::ZeroUnderReadDelegation, 2),
        (Bug::DowngradeWithoutCommit, 2),
        (Bug::DowngradeDuringUpgrade, 2),
        (Bug::UpgradeBeforeConfirmation, 2),
        (Bug::WriteWithReadOnlyMark, 2),
        (Bug::ChangePastReadOnlyMount, 2),
        (Bug::GuessPastWriter, 2),
        (Bug::HintEndsHold, 2),
    ] {
        assert!(explore(requests, Some(bug)).is_err(), "{bug:?}");
    }
}
