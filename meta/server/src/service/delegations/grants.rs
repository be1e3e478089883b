//! The grant table of the running service: `meta/core`'s rows, who waits for them, and the names being changed.
//!
//! What always holds: whoever is told to wait is woken when the row it waits for changes. Locks here are taken below the
//! state's read lock, never above it.
//! What it leaves out: running recalls (`recall`).

use crate::metrics::Metrics;
use holdfast_meta_client::{Grant, Wanted};
use holdfast_meta_core::Traversal;
use holdfast_meta_core::lease::{Answer, Ask, Asker, Claim, Hold, Limits, NameChanges, Part, Row, Table, Using, WaitingNames};
use holdfast_objstore_proto::cluster::TokenId;
use holdfast_objstore_proto::meta::{MetaResult, Name, Step};
use holdfast_objstore_proto::{BucketId, InodeId, SessionId};
use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use tokio::sync::oneshot;

/// A request that waits for a row.
pub(crate) struct Waiting {
    pub ino: InodeId,
    pub requester: SessionId,
    /// Completes, with or without an error, when the row has changed.
    pub changed: oneshot::Receiver<()>,
}

/// Why a use cannot go on yet.
pub(crate) enum Blocked {
    /// Start these recalls, then wait.
    Recall {
        ino: InodeId,
        holds: Vec<Hold>,
        name: Option<Name>,
        waiting: Waiting,
    },
    Glimpse {
        ino: InodeId,
        hold: Hold,
        /// Set for a peek.
        wanted: Option<Wanted>,
        waiting: Waiting,
    },
    Wait(Waiting),
}

impl Blocked {
    pub fn waiting(&self) -> &Waiting {
        let (Self::Recall { waiting, .. } | Self::Glimpse { waiting, .. } | Self::Wait(waiting)) = self;
        waiting
    }
}

/// What a change touches: inodes in ascending order, and the names it goes by.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Plan {
    /// Inodes whose data, attributes or names change.
    pub changes: BTreeSet<InodeId>,
    /// Names that change, by directory.
    pub names: BTreeSet<(InodeId, Name)>,
    /// Inodes whose committed data or attributes the change depends on.
    pub reads: BTreeSet<InodeId>,
    /// The path of a command that names a key.
    pub path: Traversal,
    /// Those of `changes` that change in more than `names` or `bytes`. They can have no shares meanwhile.
    pub whole: BTreeSet<InodeId>,
    /// What a positioned write changes of its file.
    pub bytes: Option<std::ops::Range<u64>>,
}

impl Plan {
    /// The name that changes in a directory, when it is one.
    fn only_name(&self, dir: InodeId) -> Option<Name> {
        let mut names = self.names.range((dir, Name::new())..).take_while(|(d, _)| *d == dir);
        let first = names.next()?;
        names.next().is_none().then(|| first.1.clone())
    }
}

/// A change that is ready to be proposed: its inodes and names are marked until it is given back.
pub(crate) struct Marked {
    /// In ascending order.
    pub inos: Vec<InodeId>,
    names: Vec<(InodeId, Name)>,
    whole: BTreeSet<InodeId>,
}

pub(crate) struct Rows {
    table: Table,
    waiters: HashMap<InodeId, Vec<oneshot::Sender<()>>>,
    /// Names with a change in the log: a second change of one waits, so that what a change touches is known before it is proposed.
    names: HashSet<(InodeId, Name)>,
    /// The service has failed or is deposed: nobody waits any more.
    stopped: bool,
    /// The buckets that get no write delegations, once for each snapshot that is being taken.
    pub frozen: Vec<BucketId>,
    /// Snapshots that keep mounts from queueing changes.
    pub queue_stops: usize,
    metrics: Metrics,
}

pub(crate) struct Grants(Mutex<Rows>);

impl Grants {
    pub(crate) fn new(limits: Limits, metrics: Metrics) -> Self {
        Self(Mutex::new(Rows {
            table: Table::new(limits),
            waiters: HashMap::new(),
            names: HashSet::new(),
            stopped: false,
            frozen: Vec::new(),
            queue_stops: 0,
            metrics,
        }))
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Rows> {
        self.0.lock()
    }
}

impl Rows {
    pub(crate) fn held(&self) -> usize {
        self.table.held()
    }

    pub(crate) fn held_by(&self, session: SessionId) -> usize {
        self.table.held_by(session)
    }

    fn count(&self) {
        self.metrics.grants_held.set(self.table.held() as i64);
    }

    pub(crate) fn wait(&mut self, ino: InodeId, requester: SessionId) -> Waiting {
        let (wake, changed) = oneshot::channel();
        let waiting = Waiting { ino, requester, changed };
        if self.stopped {
            return waiting;
        }
        let all = self.waiters.entry(ino).or_default();
        all.retain(|w| !w.is_closed());
        all.push(wake);
        waiting
    }

    fn wake(&mut self, ino: InodeId) {
        for w in self.waiters.remove(&ino).into_iter().flatten() {
            // One that no longer waits does not mind.
            let _ = w.send(());
        }
    }

    /// Wakes everybody: the service has failed and they should look.
    pub(crate) fn wake_all(&mut self) {
        self.stopped = true;
        // Sorted, so that a simulation repeats exactly.
        drop(BTreeMap::from_iter(self.waiters.drain()));
    }

    /// Asks for one inode.
    pub(crate) fn ask(&mut self, ino: InodeId, asker: Asker, ask: Ask, now_ns: u64) -> Result<Grant, Blocked> {
        self.ask_for(ino, asker, ask, None, now_ns)
    }

    fn ask_for(&mut self, ino: InodeId, asker: Asker, ask: Ask, name: Option<Name>, now_ns: u64) -> Result<Grant, Blocked> {
        self.carry_out(ino, asker.session, name, |table| table.ask(ino, asker, ask, now_ns))
    }

    pub(crate) fn claim(&mut self, ino: InodeId, session: SessionId, claim: &Claim, now_ns: u64) -> Result<Grant, Blocked> {
        if claim.names().any(|name| self.names.contains(&(ino, name.clone()))) {
            return Ok(Grant::Through);
        }
        self.carry_out(ino, session, None, |table| table.claim(ino, session, claim, now_ns))
    }

    /// For a decision that grants nothing.
    pub(crate) fn decide(
        &mut self,
        ino: InodeId,
        session: SessionId,
        now_ns: u64,
        decision: impl FnOnce(&mut Row) -> Answer,
    ) -> Option<Blocked> {
        self.carry_out(ino, session, None, |table| table.decide(ino, session, now_ns, decision)).err()
    }

    pub(crate) fn accept_waiting_names(&mut self, session: SessionId, report: WaitingNames) -> bool {
        let (dir, count) = (report.dir, report.names.len());
        let known = self.table.row(dir).waiting_names_of(session).map(|earlier| earlier.names.len());
        let is_accepted = (known.is_some() || self.table.has_room_for_names(count))
            && self.table.change(dir, |row| row.accept_waiting_names(session, report.into()));

        if is_accepted && known != Some(count) {
            self.wake(dir);
        }
        is_accepted
    }

    /// See [`Row::pass_waiting_names`]. The holder of a write delegation never waits for itself.
    pub(crate) fn pass_waiting_names(
        &mut self,
        dir: InodeId,
        session: SessionId,
        now_ns: u64,
        meets: impl Fn(&NameChanges) -> bool,
    ) -> Option<Blocked> {
        self.hides(dir, session).then(|| self.decide(dir, session, now_ns, |row| row.pass_waiting_names(meets)))?
    }

    /// For a change that adds and removes no hold.
    pub(crate) fn change<T>(&mut self, ino: InodeId, change: impl FnOnce(&mut Row) -> T) -> T {
        self.table.change(ino, change)
    }

    fn carry_out(
        &mut self,
        ino: InodeId,
        requester: SessionId,
        name: Option<Name>,
        decide: impl FnOnce(&mut Table) -> Answer,
    ) -> Result<Grant, Blocked> {
        let before = self.table.held();
        match decide(&mut self.table) {
            Answer::Granted { stamp } => {
                if self.table.held() > before {
                    self.metrics.grants.inc();
                    self.count();
                }
                Ok(Grant::Excl { stamp })
            }
            Answer::Through => Ok(Grant::Through),
            Answer::Glimpse(hold) => Err(Blocked::Glimpse { ino, hold, wanted: None, waiting: self.wait(ino, requester) }),
            Answer::Recall(holds) => Err(Blocked::Recall { ino, holds, name, waiting: self.wait(ino, requester) }),
            Answer::Wait => Err(Blocked::Wait(self.wait(ino, requester))),
        }
    }

    pub(crate) fn end_hold_down(&mut self, ino: InodeId) {
        self.table.end_hold_down(ino);
    }

    /// A use that reads committed state and is granted nothing.
    pub(crate) fn look_through(&mut self, ino: InodeId, session: SessionId, now_ns: u64) -> Result<(), Blocked> {
        self.ask(ino, Asker { session, caching: false }, Ask::Look, now_ns).map(drop)
    }

    pub(crate) fn hides(&self, ino: InodeId, from: SessionId) -> bool {
        self.table.hides(ino, from)
    }

    /// Marks a change as ready, or says what it waits for; meanwhile `pending` (what it marked before) keeps its inodes from
    /// being granted anew.
    pub(crate) fn admit(&mut self, plan: &Plan, session: SessionId, pending: &mut Vec<InodeId>, now_ns: u64) -> Result<Marked, Blocked> {
        self.give_up(pending);
        let asker = Asker { session, caching: false };
        let blocked = self.blocked(plan, asker, now_ns);
        let inos: Vec<InodeId> = plan.changes.iter().copied().collect();
        self.table.change_waits(&inos);
        if let Some(b) = blocked {
            *pending = inos;
            return Err(b);
        }
        self.table.change_proposed(&inos);
        let names: Vec<_> = plan.names.iter().cloned().collect();
        self.names.extend(names.iter().cloned());
        plan.whole.iter().for_each(|ino| self.table.change(*ino, |row| row.proposed_whole += 1));
        Ok(Marked { inos, names, whole: plan.whole.clone() })
    }

    /// The first thing that keeps the change from going on, in ascending inode order.
    fn blocked(&mut self, plan: &Plan, asker: Asker, now_ns: u64) -> Option<Blocked> {
        for ino in &plan.changes {
            if !plan.whole.contains(ino) && self.table.has_waiting_names(*ino) {
                let meets = |waiting: &NameChanges| plan.names.iter().any(|(dir, name)| dir == ino && waiting.contains_key(name));
                if let Some(blocked) = self.pass_waiting_names(*ino, asker.session, now_ns, meets) {
                    return Some(blocked);
                }
            } else if !plan.whole.contains(ino) && self.table.row(*ino).is_shared() {
                let names = plan.names.iter().filter(|(dir, _)| dir == ino).map(|(_, name)| Part::Name(name));
                let mut parts = names.chain(plan.bytes.as_ref().map(Part::Bytes));
                if let Some(blocked) = parts.find_map(|part| self.decide(*ino, asker.session, now_ns, |row| row.vacate(part))) {
                    return Some(blocked);
                }
            } else if let Err(b) = self.ask_for(*ino, asker, Ask::Change, plan.only_name(*ino), now_ns) {
                return Some(b);
            }
        }
        for ino in &plan.reads {
            let blocked = match self.table.has_waiting_names(*ino) {
                true => self.pass_waiting_names(*ino, asker.session, now_ns, |_| false),
                false => self.ask(*ino, asker, Ask::Look, now_ns).err(),
            };
            if blocked.is_some() {
                return blocked;
            }
        }
        for dir in &plan.path.dirs {
            let blocked = match self.table.has_waiting_names(*dir) {
                true => self.pass_waiting_names(*dir, asker.session, now_ns, |waiting| plan.path.meets(*dir, waiting)),
                false => self.ask(*dir, asker, Ask::Glimpse, now_ns).err(),
            };
            if blocked.is_some() {
                return blocked;
            }
        }
        // Last, since it is short: the other change is in the log.
        let busy = plan.names.iter().chain(&plan.path.names).find(|n| self.names.contains(*n)).map(|(dir, _)| *dir)?;
        Some(Blocked::Wait(self.wait(busy, asker.session)))
    }

    /// A change that waited is given up or looked at afresh. Those who found its inodes pending went on without a grant: nobody waits.
    pub(crate) fn give_up(&mut self, pending: &mut Vec<InodeId>) {
        self.table.change_given_up(pending);
        pending.clear();
    }

    /// A change is applied (or the log has failed).
    pub(crate) fn applied(&mut self, marked: &Marked) {
        self.table.change_applied(&marked.inos);
        marked.whole.iter().for_each(|ino| self.table.change(*ino, |row| row.proposed_whole -= 1));
        for n in &marked.names {
            self.names.remove(n);
        }
        if self.waiters.is_empty() {
            return;
        }
        for ino in &marked.inos {
            self.wake(*ino);
        }
    }

    /// The holder has answered a callback, or has returned this delegation by itself.
    pub(crate) fn answered(&mut self, ino: InodeId, session: SessionId, stamp: u64, keeps: Option<Using>) {
        self.table.answered(ino, session, stamp, keeps);
        self.count();
        self.wake(ino);
    }

    pub(crate) fn downgrade(&mut self, ino: InodeId, session: SessionId, stamp: u64) {
        self.table.change(ino, |row| row.downgrade(session, stamp));
        self.wake(ino);
    }

    /// Applies [`Row::fence`] wherever the session is in the way of reads.
    pub(crate) fn fence(&mut self, session: SessionId) {
        for ino in self.table.inodes(|_, row| row.hold(session).is_some_and(|hold| hold.using == Using::Write || hold.lagging)) {
            self.table.change(ino, |row| row.fence(session));
            self.wake(ino);
        }
    }

    pub(crate) fn table(&self) -> &Table {
        &self.table
    }

    pub(crate) fn admit_batch(&mut self, session: SessionId, steps: &[Step]) -> MetaResult<()> {
        let before = self.table.held();
        let admitted = self.table.admit_batch(session, steps);
        self.metrics.grants.inc_by((self.table.held() - before) as u64);
        self.count();
        admitted
    }

    /// Replaces the directories that a command keeps from being delegated.
    pub(crate) fn set_traversal(&mut self, current: &mut Vec<InodeId>, dirs: Vec<InodeId>) {
        self.table.begin_traversal(&dirs);
        self.table.end_traversal(&std::mem::replace(current, dirs));
    }

    pub(crate) fn reclaim(&mut self, ino: InodeId, hold: Hold) -> bool {
        let valid = self.table.reclaim(ino, hold);
        self.count();
        valid
    }

    pub(crate) fn add_scoped(&mut self, session: SessionId, token: TokenId) {
        self.table.add_scoped(session, token);
    }

    pub(crate) fn skip_stamps(&mut self, stamp: u64) -> bool {
        self.table.skip_stamps(stamp)
    }

    pub(crate) fn mark_lagging(&mut self, inos: &[InodeId], session: SessionId) {
        inos.iter().for_each(|ino| self.table.mark_lagging(*ino, session));
    }

    pub(crate) fn release(&mut self, inos: &[InodeId], session: SessionId) {
        for ino in inos {
            self.table.release(*ino, session);
            self.wake(*ino);
        }
        self.count();
    }

    pub(crate) fn end_session(&mut self, session: SessionId) {
        for ino in self.table.end_session(session) {
            self.wake(ino);
        }
        self.count();
    }
}
