//! Explores every interleaving of the protocol of shares for one inode with two parts, two mounts and a gateway.
//!
//! The leader's [`Row`] and the holder's [`Lease`] are the shipped state machines. A part is a byte or a name, and its contents are a
//! version number. A name can be created once, and the first can then be removed. Messages arrive in any order, and the leader fails over once.

use crate::delegations::lease::{Granted, Lease};
use holdfast_meta_client::{Claim, Grant};
use holdfast_meta_core::lease::{Answer, Ask, Asker, Hold, Part, Row, Using};
use holdfast_objstore_proto::meta::Name;
use holdfast_objstore_proto::{InodeId, SessionId};
use std::collections::HashSet;

const GATEWAY: usize = 2;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Bug {
    ClaimIgnoresOwner,
    AheadIgnoresOwner,
    CommandIgnoresOwner,
    PeekWithoutCommit,
    ReturnWithoutCommit,
    ForgetEarlyRecall,
    SkipReclaim,
    CacheBesideShares,
    FreeNameBeforeCommit,
    ClaimBesideWholeChange,
    RemoveWithoutClaim,
}

#[derive(Clone, Copy)]
struct Rules {
    names: bool,
    bug: Option<Bug>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Message {
    Claim(usize),
    Claimed {
        stamp: u64,
        parts: [bool; 2],
    },
    ClaimRemoval,
    ClaimedRemoval(u64),
    /// A write or create without a claim, of the first part.
    Command,
    /// A truncation or rmdir, and its commit.
    ChangeAll,
    ApplyAll,
    /// `floor` is the newest version of the first part when the read began.
    Read {
        floor: u8,
    },
    Peek {
        stamp: u64,
        floor: u8,
    },
    Peeked {
        stamp: u64,
        floor: u8,
    },
    /// The gateway wants a read delegation.
    Look,
    Recall(u64),
    Yield(u64),
    Returned(u64),
}

#[derive(Clone, Default, PartialEq, Eq, Hash)]
struct Mount {
    lease: Lease,
    claimed: [bool; 2],
    dirty: [Option<u8>; 2],
    may_remove: bool,
}

#[derive(Clone, Default, PartialEq, Eq, Hash)]
struct World {
    row: Row,
    stamp: u64,
    committed: [u8; 2],
    newest: [u8; 2],
    mounts: [Mount; 2],
    messages: Vec<(usize, Message)>,
    requests: u8,
    has_failed_over: bool,
    fault: Option<&'static str>,
}

fn name(part: usize) -> Name {
    Name::from(["a", "b"][part])
}

/// The version of a name that was created and removed.
const REMOVED: u8 = 2;

fn inode(who: usize) -> InodeId {
    InodeId(who as u64)
}

impl World {
    fn require(&mut self, holds: bool, fault: &'static str) {
        self.fault = self.fault.or((!holds).then_some(fault));
    }

    /// Starts the recalls of an answer. Returns whether the request has to wait.
    fn waits(&mut self, answer: &Answer, request: (usize, Message)) -> bool {
        if let Answer::Recall(holds) = answer {
            self.messages.extend(holds.iter().map(|hold| (hold.session.0 as usize, Message::Recall(hold.stamp))));
        }
        let waits = matches!(answer, Answer::Recall(_) | Answer::Wait);
        self.messages.extend(waits.then_some(request));
        waits
    }

    fn change(&mut self, part: usize, rules: Rules) -> u8 {
        self.newest[part] += 1;
        self.require(!rules.names || self.newest[part] == 1, "a name has two creators");
        self.newest[part]
    }

    fn commit(&mut self, who: usize, rules: Rules) {
        for part in 0..2 {
            let Some(version) = self.mounts[who].dirty[part].take() else { continue };
            let session = SessionId(who as u64);
            let is_admitted = if rules.names { self.row.admit_name(session, &name(part)) } else { self.row.admit_write(session, 0) };
            self.require(is_admitted && version > self.committed[part], "a commit is refused or out of order");
            self.committed[part] = version;
            self.row.end_names(session, [(&name(part), version != REMOVED)].into_iter());
        }
    }

    fn claim(&mut self, who: usize, part: usize, rules: Rules) {
        let (session, at) = (SessionId(who as u64), part as u64);
        let claim = match rules.names {
            true if self.committed[part] > 0 => return,
            // A new create has a new inode, so it is no repetition of the claim.
            true if self.row.claimed_inode(session, &name(part)).is_some() => return,
            true => Claim::Name { name: name(part), ino: inode(who), is_dir: false, next: None },
            false => Claim::Bytes { range: at..at + 1, ahead: 1 },
        };

        self.stamp += 1;
        let answer = match self.row.claim(session, &claim, Some(self.stamp), 0) {
            Answer::Through | Answer::Recall(_) if rules.bug == Some(Bug::ClaimIgnoresOwner) => Answer::Granted { stamp: self.stamp },
            answer => answer,
        };
        let Answer::Granted { stamp } = answer else {
            self.stamp -= 1;
            self.waits(&answer, (who, Message::Claim(part)));
            return;
        };

        if rules.bug == Some(Bug::FreeNameBeforeCommit) {
            self.row.end_names(session, [(&name(part), true)].into_iter());
        }
        let range = self.row.claimed_range(session, at).unwrap_or(at..at + 1);
        let parts = [range.contains(&0), range.contains(&1) || rules.bug == Some(Bug::AheadIgnoresOwner)];
        self.messages.push((who, Message::Claimed { stamp, parts }));
    }

    fn claim_removal(&mut self, who: usize) {
        let session = SessionId(who as u64);
        if self.row.claimed_inode(session, &name(0)).is_none() && self.committed[0] != 1 {
            return;
        }
        let answer = self.row.claim(session, &Claim::Removal { name: name(0), ino: inode(who) }, Some(self.stamp + 1), 0);
        if let Answer::Granted { stamp } = answer {
            self.stamp = self.stamp.max(stamp);
            self.messages.push((who, Message::ClaimedRemoval(stamp)));
        }
        self.waits(&answer, (who, Message::ClaimRemoval));
    }

    fn remove(&mut self, who: usize) {
        self.newest[0] = REMOVED;
        self.mounts[who].dirty[0] = Some(REMOVED);
        self.mounts[who].may_remove = false;
    }

    fn serve(&mut self, message: Message, rules: Rules) {
        let (first_name, request) = (name(0), (GATEWAY, message));
        let part = if rules.names { Part::Name(&first_name) } else { Part::Bytes(&(0..1)) };
        let gateway = Asker { session: SessionId(GATEWAY as u64), caching: false };

        match message {
            Message::Command => {
                let answer = if rules.bug == Some(Bug::CommandIgnoresOwner) { Answer::Through } else { self.row.vacate(part) };
                let exists = rules.names && self.committed[0] > 0;
                if self.waits(&answer, request) {
                    return;
                }
                if exists {
                    self.require(self.committed[0] == self.newest[0], "a command missed a removal");
                } else {
                    self.committed[0] = self.change(0, rules);
                }
            }
            Message::ChangeAll => {
                let answer = self.row.ask(gateway, Ask::Change, None);
                if !self.waits(&answer, request) {
                    self.row.proposed_whole += u32::from(rules.bug != Some(Bug::ClaimBesideWholeChange));
                    self.messages.push((GATEWAY, Message::ApplyAll));
                }
            }
            Message::ApplyAll => {
                self.row.proposed_whole = self.row.proposed_whole.saturating_sub(1);
                self.require(self.committed == self.newest, "a change of the whole inode overtook a buffered one");
            }
            Message::Look => {
                let answer = self.row.ask(gateway, if rules.bug == Some(Bug::CacheBesideShares) { Ask::Delegate } else { Ask::Look }, None);
                if !self.waits(&answer, request) {
                    self.require(self.committed == self.newest, "stale cache");
                }
            }
            Message::Read { floor } => match self.row.owners(part).first().map(|owner| self.row.peek(*owner)) {
                None => self.require(self.committed[0] >= floor, "stale read"),
                Some(Answer::Glimpse(hold)) => self.messages.push((hold.session.0 as usize, Message::Peek { stamp: hold.stamp, floor })),
                Some(answer) => _ = self.waits(&answer, request),
            },
            _ => unreachable!("the gateway holds nothing"),
        }
    }

    fn deliver(&mut self, who: usize, message: Message, rules: Rules) {
        let Some(mount) = self.mounts.get_mut(who) else { return self.serve(message, rules) };
        let next = match message {
            Message::Claim(part) => return self.claim(who, part, rules),
            Message::ClaimRemoval => return self.claim_removal(who),
            Message::ClaimedRemoval(stamp) => {
                mount.may_remove = mount.lease.grant_share(Grant::Excl { stamp }) != Granted::No;
                return;
            }
            Message::Claimed { stamp, parts } => {
                if mount.lease.grant_share(Grant::Excl { stamp }) != Granted::No {
                    mount.claimed = [0, 1].map(|part| mount.claimed[part] || parts[part]);
                }
                return;
            }
            Message::Peek { stamp, floor } if mount.lease.usable_share() == Some(stamp) => {
                if rules.bug != Some(Bug::PeekWithoutCommit) {
                    self.commit(who, rules);
                }
                Message::Peeked { stamp, floor }
            }
            Message::Peek { stamp, floor } => {
                self.messages.push((GATEWAY, Message::Read { floor }));
                Message::Recall(stamp)
            }
            Message::Peeked { stamp, floor } => {
                self.row.answered(SessionId(who as u64), stamp, Some(Using::Write));
                return self.require(self.committed[0] >= floor, "stale read");
            }
            Message::Recall(stamp) if mount.lease.recall_share(stamp).is_some() => Message::Yield(stamp),
            Message::Recall(stamp) => {
                if rules.bug != Some(Bug::ForgetEarlyRecall) {
                    mount.lease.recall(stamp);
                }
                Message::Returned(stamp)
            }
            Message::Yield(stamp) => {
                if mount.lease.share() == Some(stamp) {
                    mount.lease.end_share();
                    mount.claimed = [false; 2];
                    mount.may_remove = false;
                    if rules.bug != Some(Bug::ReturnWithoutCommit) {
                        self.commit(who, rules);
                    }
                }
                Message::Returned(stamp)
            }
            Message::Returned(stamp) => return self.row.answered(SessionId(who as u64), stamp, None),
            _ => unreachable!("only the gateway sends it"),
        };

        self.messages.push((who, next));
    }

    fn fail_over(&mut self, rules: Rules) {
        (self.row, self.has_failed_over) = (Row::default(), true);
        for (who, mount) in self.mounts.iter().enumerate().filter(|_| rules.bug != Some(Bug::SkipReclaim)) {
            assert!(mount.lease.share().is_none_or(|stamp| self.row.insert(Hold::new(SessionId(who as u64), Using::Share, stamp))));
        }
        self.messages.retain_mut(|sent| {
            if let Message::Peek { floor, .. } | Message::Peeked { floor, .. } = sent.1 {
                *sent = (GATEWAY, Message::Read { floor });
            }
            !matches!(
                sent.1,
                Message::Claimed { .. } | Message::ClaimedRemoval(_) | Message::Recall(_) | Message::Returned(_) | Message::ApplyAll
            )
        });
    }

    fn after(&self, step: impl FnOnce(&mut World)) -> World {
        let mut next = self.clone();
        step(&mut next);
        next.messages.sort_unstable();
        next
    }

    fn successors(&self, requests_max: u8, rules: Rules) -> Result<Vec<World>, &'static str> {
        let deliver = |n| {
            self.after(|w| {
                let (who, message) = w.messages.remove(n);
                w.deliver(who, message, rules);
            })
        };

        let mut all: Vec<_> = (0..self.messages.len()).map(deliver).collect();
        if !all.is_empty() && all.iter().all(|next| next == self) {
            return Err("deadlock");
        }

        let claims = [(0, 0), (1, 0), (1, 1)].map(|(who, part)| (who, Message::Claim(part)));
        let others =
            [Message::Command, Message::ChangeAll, Message::Look, Message::Read { floor: self.newest[0] }].map(|sent| (GATEWAY, sent));
        for request in claims.into_iter().chain(others).filter(|_| self.requests < requests_max) {
            all.push(self.after(|w| {
                w.requests += 1;
                w.messages.push(request);
            }));
        }

        for (who, mount) in self.mounts.iter().enumerate() {
            // A mount knows of its own create, and of one that is committed.
            let sees_name = rules.names && self.newest[0] == 1 && (self.committed[0] == 1 || mount.dirty[0].is_some());
            if sees_name && self.requests < requests_max {
                all.push(self.after(|w| {
                    w.requests += 1;
                    w.messages.push((who, Message::ClaimRemoval));
                }));
            }
            let Some(stamp) = mount.lease.usable_share() else { continue };

            if sees_name && (mount.may_remove || rules.bug == Some(Bug::RemoveWithoutClaim)) {
                all.push(self.after(|w| w.remove(who)));
            }
            for part in (0..2).filter(|part| mount.claimed[*part]) {
                all.push(self.after(|w| (w.mounts[who].dirty[part], w.mounts[who].claimed[part]) = (Some(w.change(part, rules)), false)));
            }
            all.push(self.after(|w| w.commit(who, rules)));
            all.push(self.after(|w| w.deliver(who, Message::Recall(stamp), rules)));
        }

        all.extend((!self.has_failed_over).then(|| self.after(|w| w.fail_over(rules))));
        Ok(all)
    }
}

/// Returns the number of reachable states.
fn explore(requests_max: u8, rules: Rules) -> Result<usize, &'static str> {
    let (mut seen, mut open) = (HashSet::new(), vec![World::default()]);
    while let Some(world) = open.pop() {
        world.fault.map_or(Ok(()), Err)?;
        open.extend(world.successors(requests_max, rules)?.into_iter().filter(|next| seen.insert(next.clone())));
    }
    Ok(seen.len())
}

fn assert_coherent(requests: u8, states_min: usize) {
    for names in [false, true] {
        let states = explore(requests, Rules { names, bug: None }).expect("the protocol is coherent");
        assert!(states > states_min, "{states} states");
    }
}

#[test]
fn every_interleaving_of_two_requests_is_coherent() {
    assert_coherent(2, 500);
}

#[test]
#[ignore = "full: half a minute"]
fn every_interleaving_of_three_requests_is_coherent() {
    assert_coherent(3, 5_000);
}

#[test]
fn each_broken_rule_of_shares_is_caught() {
    use Bug::*;
    let common = [
        ClaimIgnoresOwner,
        CommandIgnoresOwner,
        PeekWithoutCommit,
        ReturnWithoutCommit,
        ForgetEarlyRecall,
        SkipReclaim,
        CacheBesideShares,
        ClaimBesideWholeChange,
    ];
    for (names, special) in [(false, &[AheadIgnoresOwner][..]), (true, &[FreeNameBeforeCommit, RemoveWithoutClaim])] {
        for bug in common.into_iter().chain(special.iter().copied()) {
            assert!(explore(2, Rules { names, bug: Some(bug) }).is_err(), "{bug:?}, names: {names}");
        }
    }
}
