//! A remote session's side of the lock protocol, without I/O: its unanswered changes, and the files whose locks it decides itself.
//!
//! A delegated file has no unanswered change, so the session's table is exact for it. Grants arrive in renewals and returns leave in
//! updates, and only one update is in flight. A return therefore precedes the file's later changes, and cannot cross a newer grant.
//! A new leader gets the locks, and no delegation.

use super::{CLOSE_WAIT, Lock, LockChange, LockOutcome, LockOwner, LockTable};
use crate::remote::wire::{BATCH_MAX, LockReport, LockUpdate};
use holdfast_objstore_proto::{InodeId, SessionId};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem::take;
use std::time::Duration;
use tokio::time::Instant;

/// An unused delegation is returned after this time. That frees its place, and other mounts no longer depend on this one's answer.
const IDLE_MAX: Duration = Duration::from_secs(30);

/// The conditions under which a request is decided.
#[derive(Clone, Copy)]
pub struct Moment {
    pub now: Instant,
    pub has_lease: bool,
}

/// Whose table is exact for a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Authority {
    Session,
    /// The leader has yet to confirm the return of the delegation.
    InTransit,
    Leader,
}

/// `Caller` stands for whoever awaits the outcome of a change.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct LockHolder<Caller> {
    session: SessionId,
    unanswered: VecDeque<(LockChange, Caller)>,
    delegated: BTreeMap<InodeId, File>,
    /// The next update returns these.
    returning: BTreeMap<InodeId, File>,
    /// The update in flight returns these.
    returned: BTreeSet<InodeId>,
    /// The recalls since the last update left. They may have overtaken a grant in its renewal.
    recalled: BTreeSet<InodeId>,
    is_all_recalled: bool,
    is_report_due: bool,
}

#[derive(Clone, PartialEq, Eq, Hash)]
struct File {
    used: Instant,
    /// The leader's copy may be outdated.
    has_changed: bool,
    /// The time of each owner's last close.
    closing: BTreeMap<LockOwner, Instant>,
    /// What each owner waits for, and since when.
    waiting: BTreeMap<LockOwner, (Lock, Instant)>,
}

impl File {
    fn report(&self, ino: InodeId, table: &LockTable, now: Instant) -> LockReport {
        LockReport {
            ino,
            held: table.held_on(ino..=ino).map(|(_, lock)| lock).collect(),
            waiting: self.waiting.values().map(|(lock, since)| (*lock, now - *since)).collect(),
            closing: Vec::new(),
            is_returned: false,
        }
    }

    fn last_report(&self, ino: InodeId, table: &LockTable, now: Instant) -> LockReport {
        let closing = self.closing.iter().filter(|(_, closed)| now - **closed < CLOSE_WAIT).map(|(owner, _)| *owner).collect();
        LockReport { closing, is_returned: true, ..self.report(ino, table, now) }
    }
}

impl<Caller> LockHolder<Caller> {
    pub fn new(session: SessionId) -> Self {
        Self {
            session,
            unanswered: VecDeque::new(),
            delegated: BTreeMap::new(),
            returning: BTreeMap::new(),
            returned: BTreeSet::new(),
            recalled: BTreeSet::new(),
            is_all_recalled: false,
            is_report_due: false,
        }
    }

    /// Applies a change of a delegated file. After `None`, pass the change to [`Self::enqueue`].
    pub fn decide(&mut self, table: &mut LockTable, change: LockChange, moment: Moment) -> Option<LockOutcome> {
        let lock = change.lock();
        let file = self.use_delegation(lock, moment)?;
        file.has_changed = true;
        match change {
            LockChange::Raise(..) => {
                if table.conflicts(self.session, lock).next().is_some() {
                    return Some(LockOutcome::Conflict);
                }
            }
            LockChange::Lower(_) => _ = file.closing.remove(&lock.owner),
            LockChange::Closing(owner) => {
                file.closing.retain(|_, closed| moment.now - *closed < CLOSE_WAIT);
                file.closing.insert(owner, moment.now);
            }
        }
        table.apply(self.session, change);
        Some(LockOutcome::Applied)
    }

    pub fn enqueue(&mut self, change: LockChange, caller: Caller) {
        self.unanswered.push_back((change, caller));
    }

    /// Who can answer a test of `lock`.
    pub fn authority(&mut self, lock: Lock, moment: Moment) -> Authority {
        let ino = lock.owner.ino;
        if self.use_delegation(lock, moment).is_some() {
            Authority::Session
        } else if self.returning.contains_key(&ino) || self.returned.contains(&ino) {
            Authority::InTransit
        } else {
            Authority::Leader
        }
    }

    /// A request without a lease, or with an invalid range, ends the delegation and is left to the leader.
    fn use_delegation(&mut self, lock: Lock, moment: Moment) -> Option<&mut File> {
        if !moment.has_lease || !lock.is_valid() {
            self.returning.extend(self.delegated.remove_entry(&lock.owner.ino));
        }
        let file = self.delegated.get_mut(&lock.owner.ino)?;
        file.used = moment.now;
        Some(file)
    }

    pub fn is_delegated(&self, ino: InodeId) -> bool {
        self.delegated.contains_key(&ino)
    }

    /// Notes a waiter for the operator's list.
    pub fn begin_wait(&mut self, lock: Lock, since: Instant) {
        if let Some(file) = self.delegated.get_mut(&lock.owner.ino) {
            file.waiting.insert(lock.owner, (lock, since));
        }
    }

    pub fn end_wait(&mut self, owner: LockOwner) {
        if let Some(file) = self.delegated.get_mut(&owner.ino) {
            file.has_changed |= file.waiting.remove(&owner).is_some();
        }
    }

    /// The session decides nothing more for the file, and the next update returns it.
    pub fn recall(&mut self, ino: InodeId) {
        self.recalled.insert(ino);
        self.returning.extend(self.delegated.remove_entry(&ino));
    }

    pub fn recall_all(&mut self) {
        self.is_all_recalled = true;
        self.returning.append(&mut self.delegated);
    }

    /// The next update refreshes the leader's copies, and returns the idle delegations.
    pub fn request_report(&mut self) {
        self.is_report_due = true;
    }

    /// Whether the next update should leave at once.
    pub fn has_news(&self) -> bool {
        !self.unanswered.is_empty() || !self.returning.is_empty()
    }

    pub fn awaits_returns(&self) -> bool {
        !self.returned.is_empty()
    }

    /// The locks part of the update with this number. The first update to a leader reclaims.
    pub fn update(&mut self, table: &mut LockTable, number: u64, now: Instant) -> (LockUpdate, Vec<LockReport>) {
        let changes = Vec::from_iter(self.unanswered.iter().take(BATCH_MAX).map(|(change, _)| *change));
        let mut reclaimed = Vec::new();
        if number == 1 {
            *self = Self { unanswered: take(&mut self.unanswered), ..Self::new(self.session) };
            // The last leader may have applied these and granted the ranges to others.
            for change in changes.iter().filter(|change| matches!(change, LockChange::Lower(_))) {
                table.apply(self.session, *change);
            }
            reclaimed.extend(table.all());
        }
        self.recalled.clear();
        self.is_all_recalled = false;
        (LockUpdate { reclaimed, changes }, self.take_reports(table, now))
    }

    fn take_reports(&mut self, table: &LockTable, now: Instant) -> Vec<LockReport> {
        let mut reports = Vec::new();
        if take(&mut self.is_report_due) {
            self.returning.extend(self.delegated.extract_if(.., |_, file| now - file.used >= IDLE_MAX));
            for (ino, file) in &mut self.delegated {
                // The leader forgets a waiter that is not repeated.
                if take(&mut file.has_changed) || !file.waiting.is_empty() {
                    reports.push(file.report(*ino, table, now));
                }
            }
        }
        for (ino, file) in take(&mut self.returning) {
            reports.push(file.last_report(ino, table, now));
            self.returned.insert(ino);
        }
        reports
    }

    /// Applies the renewal of the update in flight. Returns the callers that now have an outcome.
    pub fn confirm(
        &mut self,
        table: &mut LockTable,
        outcomes: &[LockOutcome],
        granted: &[InodeId],
        moment: Moment,
    ) -> Vec<(Caller, LockOutcome)> {
        self.returned.clear();
        let mut answers = Vec::new();

        for outcome in outcomes {
            let Some((change, caller)) = self.unanswered.pop_front() else { break };
            if matches!(outcome, LockOutcome::Applied | LockOutcome::Handover) {
                table.apply(self.session, change);
            }
            answers.push((caller, *outcome));
        }

        if granted.is_empty() {
            return answers;
        }

        for ino in granted {
            let files = if self.is_all_recalled || self.recalled.contains(ino) { &mut self.returning } else { &mut self.delegated };
            files.insert(*ino, File { used: moment.now, has_changed: false, closing: BTreeMap::new(), waiting: BTreeMap::new() });
        }

        // None of these has been sent.
        for (change, caller) in take(&mut self.unanswered) {
            match self.decide(table, change, moment) {
                Some(outcome) => answers.push((caller, outcome)),
                None => self.enqueue(change, caller),
            }
        }
        answers
    }
}
