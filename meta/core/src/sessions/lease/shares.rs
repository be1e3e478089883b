//! Shares: several sessions change one inode, each in the bytes or under the names that it has claimed.
//!
//! A row with a share has no other kind of hold. No two claims overlap. A share that was reclaimed after a failover has unknown
//! claims, so it conflicts with everything. A share is foreign to every request, also to those of its own session.
//! `docs/design/coherence.md` describes the protocol.

use super::names::ClaimedNames;
use super::waiting::Waiting;
use super::{Answer, Ask, ByteRanges, Hold, Row, Using};
use holdfast_objstore_proto::meta::{Attr, Name, TimeNs};
use holdfast_objstore_proto::{InodeId, SessionId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

/// A share with this many ranges or uncommitted names is recalled. It exceeds a mount's queue of changes.
const PARTS_MAX: usize = 8192;
/// A share that has been the only one for this long is recalled, so that its session can get the whole inode.
const ALONE_NS: u64 = 1_000_000_000;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Claim {
    /// Also asks for up to `ahead` bytes behind the range, as far as they are free.
    Bytes { range: Range<u64>, ahead: u64 },
    /// The session is about to give this unused name to the new inode `ino`. Release 0.4.0 sends `next`, which is ignored.
    Name { name: Name, ino: InodeId, is_dir: bool, next: Option<Name> },
    /// The session is about to remove this name of `ino`, which is no directory. Needs format level 6.
    Removal { name: Name, ino: InodeId },
    /// The same for a rename to an unused name.
    Rename { from: Name, to: Name, ino: InodeId },
}

impl Claim {
    pub fn names(&self) -> impl Iterator<Item = &Name> {
        let names = match self {
            Self::Bytes { .. } => [None, None],
            Self::Name { name, .. } | Self::Removal { name, .. } => [Some(name), None],
            Self::Rename { from, to, .. } => [Some(from), Some(to)],
        };
        names.into_iter().flatten()
    }
}

/// What a request needs of a shared inode.
#[derive(Debug, Clone, Copy)]
pub enum Part<'a> {
    All,
    Bytes(&'a Range<u64>),
    Name(&'a Name),
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Shares {
    claims: BTreeMap<SessionId, Claims>,
    /// All shares are being recalled, so none may begin or grow.
    is_closing: bool,
    /// The boot time at which a claim last met a second share.
    contended_ns: u64,
    /// A directory's mtime once all claimed names are committed.
    changed: TimeNs,
    /// A report replaces the claims of its session. The holder of a write delegation can have one too.
    pub(super) waiting: BTreeMap<SessionId, Waiting>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
struct Claims {
    bytes: ByteRanges,
    /// Of the latest write that went to the log.
    number: u64,
    names: ClaimedNames,
}

impl Claims {
    fn count(&self) -> usize {
        self.bytes.count() + self.names.count()
    }

    fn meet(&self, part: Part<'_>) -> bool {
        match part {
            Part::All => true,
            Part::Bytes(range) => self.bytes.overlaps(range),
            Part::Name(name) => self.names.inode(name).is_some(),
        }
    }
}

impl Row {
    pub fn is_shared(&self) -> bool {
        self.holds.first().is_some_and(|hold| hold.using == Using::Share)
    }

    fn claims(&self, session: SessionId) -> Option<&Claims> {
        self.shares.as_ref()?.claims.get(&session)
    }

    fn all_claims(&self) -> impl Iterator<Item = (&SessionId, &Claims)> {
        self.shares.iter().flat_map(|shares| &shares.claims)
    }

    pub(super) fn shares_mut(&mut self) -> &mut Shares {
        Arc::make_mut(self.shares.get_or_insert_default())
    }

    fn is_closing(&self) -> bool {
        self.shares.as_ref().is_some_and(|shares| shares.is_closing)
    }

    pub(super) fn parts(&self) -> usize {
        let waiting = self.all_waiting().map(|waiting| waiting.report.names.len());
        self.all_claims().map(|(_, claims)| claims.count()).chain(waiting).sum()
    }

    /// Whether the session's hold keeps other sessions from the name.
    pub(super) fn excludes_others(&self, session: SessionId, name: &Name) -> bool {
        self.claims(session).is_none_or(|claims| claims.meet(Part::Name(name)))
    }

    pub fn has_unknown_claims(&self) -> bool {
        self.is_shared() && self.holds.iter().any(|hold| self.claims(hold.session).is_none())
    }

    /// The holds that may have uncommitted changes of `part`.
    pub fn owners(&self, part: Part<'_>) -> Vec<Hold> {
        let writers = self.holds.iter().filter(|hold| hold.using != Using::Read);
        writers.filter(|hold| self.claims(hold.session).is_none_or(|claims| claims.meet(part))).copied().collect()
    }

    pub(super) fn recall(&mut self, holds: &[Hold]) -> Answer {
        let mut called = Vec::new();
        for hold in self.holds.iter_mut().filter(|hold| !hold.called && holds.contains(hold)) {
            hold.called = true;
            called.push(*hold);
        }
        if called.is_empty() { Answer::Wait } else { Answer::Recall(called) }
    }

    /// `Through` once no share has a claim on `part`.
    pub fn vacate(&mut self, part: Part<'_>) -> Answer {
        let owners = self.owners(part);
        if owners.is_empty() {
            return Answer::Through;
        }
        if matches!(part, Part::All) && self.is_shared() {
            self.shares_mut().is_closing = true;
        }
        self.recall(&owners)
    }

    /// Starts a callback that lets the holder keep its hold, unless that could starve a recall.
    pub fn peek(&mut self, hold: Hold) -> Answer {
        let may_keep = self.pending == 0 && !hold.lagging && !self.is_closing() && !self.has_unknown_claims();
        match self.recall(&[hold]) {
            Answer::Recall(holds) if may_keep => Answer::Glimpse(holds[0]),
            other => other,
        }
    }

    /// Decides a claim and records the result. `new_stamp` is `None` while no claim may be granted.
    /// The caller has checked that a new name is unused, that an old one leads to its inode, and that no command in the log uses either.
    pub fn claim(&mut self, session: SessionId, claim: &Claim, new_stamp: Option<u64>, now_ns: u64) -> Answer {
        let own = self.hold(session).copied();
        if own.is_some_and(|own| own.using != Using::Share) || self.has_waiting_names() {
            return Answer::Through;
        }
        if self.has_unknown_claims() {
            return self.vacate(Part::All);
        }

        let is_refused = match (self.claims(session), &self.shares) {
            (Some(claims), Some(shares)) => {
                claims.count() >= PARTS_MAX || self.holds.len() == 1 && now_ns >= shares.contended_ns + ALONE_NS
            }
            _ => self.pending + self.proposed_whole + self.traversals > 0,
        };
        let Some(new_stamp) = new_stamp.filter(|_| !is_refused && !self.is_closing()) else {
            // The answer to a callback may wait for this claim.
            return own.filter(|own| !own.called).map_or(Answer::Through, |own| self.recall(&[own]));
        };

        if !self.is_shared() && !self.holds.is_empty() {
            return self.call_others(session, Ask::Change);
        }
        if let Some(conflict) = self.conflict(session, claim) {
            return conflict;
        }

        if own.is_none() {
            self.holds.push(Hold::new(session, Using::Share, new_stamp));
        }
        if own.is_none() || self.holds.len() > 1 {
            self.shares_mut().contended_ns = now_ns;
        }
        self.record(session, claim);
        debug_assert!(self.is_sole_owner(session, claim), "two shares have claimed the same bytes or name");
        Answer::Granted { stamp: own.map_or(new_stamp, |own| own.stamp) }
    }

    fn is_sole_owner(&self, session: SessionId, claim: &Claim) -> bool {
        let range = match claim {
            Claim::Bytes { range: asked, .. } => self.claimed_range(session, asked.start).or(Some(asked.clone())),
            _ => None,
        };
        let mut parts = claim.names().map(Part::Name).chain(range.as_ref().map(Part::Bytes));
        parts.all(|part| self.all_claims().all(|(owner, claims)| *owner == session || !claims.meet(part)))
    }

    fn conflict(&mut self, session: SessionId, claim: &Claim) -> Option<Answer> {
        if let Claim::Bytes { range, .. } = claim {
            let mut rivals = self.owners(Part::Bytes(range));
            rivals.retain(|rival| rival.session != session);
            return (!rivals.is_empty()).then(|| self.recall(&rivals));
        }
        let is_free = self.is_sole_owner(session, claim) && self.claims(session).is_none_or(|claims| claims.names.accepts(claim));
        if is_free { None } else { Some(Answer::Through) }
    }

    fn record(&mut self, session: SessionId, claim: &Claim) {
        let Claim::Bytes { range, ahead } = claim else {
            return self.shares_mut().claims.entry(session).or_default().names.record(claim);
        };
        let others = self.all_claims().filter(|(owner, _)| **owner != session);
        let end = others.filter_map(|(_, claims)| claims.bytes.next_start(range.end)).fold(range.end.saturating_add(*ahead), u64::min);
        self.shares_mut().claims.entry(session).or_default().bytes.insert(range.start..end);
    }

    /// The inode for which the session has claimed a name.
    pub fn claimed_inode(&self, session: SessionId, name: &Name) -> Option<InodeId> {
        self.claims(session)?.names.inode(name)
    }

    pub fn claimed_range(&self, session: SessionId, offset: u64) -> Option<Range<u64>> {
        self.claims(session)?.bytes.reaching(offset)
    }

    /// The number of the latest write of a share that may be committed.
    pub fn write_number(&self, session: SessionId) -> Option<u64> {
        self.claims(session).map(|claims| claims.number)
    }

    fn has_share(&self, session: SessionId) -> bool {
        self.hold(session).is_some_and(|hold| hold.using == Using::Share)
    }

    /// False if the session may not commit buffered writes.
    pub fn admit_write(&mut self, session: SessionId, number: u64) -> bool {
        if self.has_share(session)
            && let Some(claims) = self.shares_mut().claims.get_mut(&session)
        {
            claims.number = claims.number.max(number);
        }
        self.has_share(session)
    }

    /// False if the session may not commit a queued change of this name.
    pub fn admit_name(&mut self, session: SessionId, name: &Name) -> bool {
        let is_waiting = self.waiting_names_of(session).is_some_and(|report| report.names.contains_key(name));
        self.has_share(session)
            && self.shares_mut().claims.get_mut(&session).is_none_or(|claims| claims.names.begin_commit(name) || is_waiting)
    }

    /// Notes which claimed names the committed directory has. `change` is its count of changes.
    pub fn settle_names<E>(&mut self, change: u64, mut exists: impl FnMut(&Name) -> Result<bool, E>) -> Result<(), E> {
        let mut all = self.shares.iter_mut().flat_map(|shares| Arc::make_mut(shares).claims.values_mut());
        all.try_for_each(|claims| claims.names.settle(change, &mut exists))
    }

    /// Ends the claims whose last change a batch has `applied`. Call [`Self::settle_names`] first.
    pub fn end_names<'a>(&mut self, session: SessionId, applied: impl Iterator<Item = (&'a Name, bool)>) {
        if let Some(claims) = self.shares.as_mut().and_then(|shares| Arc::make_mut(shares).claims.get_mut(&session)) {
            claims.names.end_commit(applied);
        }
    }

    /// The directory's times after a granted claim of a name. They differ from all earlier ones.
    pub fn advance_time(&mut self, committed: &Attr, now: TimeNs) -> TimeNs {
        let shares = self.shares_mut();
        shares.changed = now.max(shares.changed.max(committed.ctime).saturating_add(1));
        shares.changed
    }

    /// A directory's attributes with the claimed and the waiting names. Call [`Self::settle_names`] or
    /// [`Self::count_waiting_names`] on the same state first.
    pub fn with_claimed_names(&self, mut dir: Attr) -> Attr {
        self.all_waiting().for_each(|waiting| waiting.apply_to(&mut dir));
        for (_, claims) in self.all_claims().filter(|(session, _)| self.waiting_names_of(**session).is_none()) {
            dir.size = dir.size.saturating_add_signed(claims.names.size);
            dir.nlink = dir.nlink.saturating_add_signed(claims.names.links);
        }
        if let Some(shares) = self.shares.as_ref().filter(|shares| shares.changed > dir.ctime) {
            (dir.mtime, dir.ctime) = (shares.changed, shares.changed);
        }
        dir
    }

    /// Removes a session's hold with its claims.
    pub fn remove(&mut self, session: SessionId) {
        self.holds.retain(|hold| hold.session != session);
        if self.is_shared() {
            self.shares_mut().claims.remove(&session);
            self.shares_mut().waiting.remove(&session);
        } else {
            self.shares = None;
        }
    }
}
