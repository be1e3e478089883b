//! Explores every interleaving of delegated locks, for one file and two mounts. Each mount has one program per lock class.
//!
//! [`LockHolder`], [`Delegates`] and [`LockTable`] are the shipped state machines. The model supplies what connects them: updates,
//! recalls that can overtake a renewal, previous holders, and faults. No quiet period applies, so safety does not depend on it.

use super::delegates::{Delegates, Delegation, QUIET};
use holdfast_meta_client::locks::{Lock, LockChange, LockClass, LockHolder, LockMode, LockOutcome, LockOwner, LockTable, Moment};
use holdfast_meta_client::remote::wire::{LockReport, LockUpdate};
use holdfast_objstore_proto::{BucketId, InodeId, SessionId};
use std::collections::HashSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use tokio::time::Instant;

const FILE: InodeId = InodeId(7);
const CLASSES: [LockClass; 2] = [LockClass::Record, LockClass::Flock];

const TWO_HOLDERS: &str = "a lock is granted while another mount holds it";
const UNCOMMITTED: &str = "a lock passes before its previous holder has committed";
const FALSE_CONFLICT: &str = "a request fails for a lock that nobody holds";
const KEPT: &str = "a recalled file stays delegated";
const LOST: &str = "a held lock is lost";

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Bug {
    GrantBesideOtherLocks,
    GrantBeforeCommit,
    DelegateIsNoPreviousHolder,
    TrustTheCopy,
    RefuseWithoutRecall,
    ForgetEarlyRecall,
    ReturnWithoutLocks,
    DecideWithoutLease,
    SkipGracePeriod,
    TakeOverByTheCopy,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Program {
    Idle,
    Asking,
    /// It has the outcome `Grace`.
    Testing,
    AwaitingHandover,
    Holding,
    Releasing,
}

#[derive(Clone, PartialEq, Eq, Hash)]
enum Link {
    Idle,
    Update { locks: LockUpdate, reports: Vec<LockReport>, answers: Option<Delegation> },
    Renewal { outcomes: Vec<LockOutcome>, granted: Vec<InodeId> },
}

#[derive(Clone, PartialEq, Eq, Hash)]
struct Mount {
    /// A caller is the index of its class.
    holder: LockHolder<usize>,
    table: LockTable,
    programs: [Program; 2],
    /// By class: changes under a released lock are uncommitted.
    is_dirty: [bool; 2],
    link: Link,
    /// The recall that the next update answers.
    answers: Option<Delegation>,
    has_lease: bool,
    knows_leader: bool,
    is_evicted: bool,
}

#[derive(Clone, Default, PartialEq, Eq, Hash)]
struct Leader {
    table: LockTable,
    delegates: Delegates,
    /// By mount and class.
    is_previous_holder: [[bool; 2]; 2],
    is_unreclaimed: [bool; 2],
    /// The recall on its way to each mount.
    recalls: [Option<Delegation>; 2],
}

#[derive(Clone, PartialEq, Eq, Hash)]
struct World {
    leader: Leader,
    mounts: [Mount; 2],
    requests_left: u8,
    faults_left: u8,
    /// Time stands still.
    now: Instant,
    bug: Option<Bug>,
    violation: Option<&'static str>,
}

fn session(who: usize) -> SessionId {
    SessionId(who as u64)
}

fn lock(class: usize, mode: LockMode) -> Lock {
    Lock::whole_file(LockOwner { ino: FILE, class: CLASSES[class], id: class as u64 }, mode)
}

impl Mount {
    fn new(who: usize) -> Self {
        Self {
            holder: LockHolder::new(session(who)),
            table: LockTable::default(),
            programs: [Program::Idle; 2],
            is_dirty: [false; 2],
            link: Link::Idle,
            answers: None,
            has_lease: true,
            knows_leader: true,
            is_evicted: false,
        }
    }
}

/// The steps of the mounts.
impl World {
    fn moment(&self, who: usize) -> Moment {
        Moment { now: self.now, has_lease: self.mounts[who].has_lease || self.has(Bug::DecideWithoutLease) }
    }

    fn ask(&mut self, who: usize, class: usize) {
        self.mounts[who].programs[class] = Program::Asking;
        self.change(who, class, LockChange::Raise(BucketId(1), lock(class, LockMode::Exclusive)));
    }

    fn release(&mut self, who: usize, class: usize) {
        self.mounts[who].programs[class] = Program::Releasing;
        self.mounts[who].is_dirty[class] = true;
        self.change(who, class, LockChange::Lower(lock(class, LockMode::Unlocked)));
    }

    fn change(&mut self, who: usize, class: usize, change: LockChange) {
        let moment = self.moment(who);
        let mount = &mut self.mounts[who];
        match mount.holder.decide(&mut mount.table, change, moment) {
            Some(outcome) => self.answer(who, class, outcome),
            None => mount.holder.enqueue(change, class),
        }
    }

    fn answer(&mut self, who: usize, class: usize, outcome: LockOutcome) {
        let next = match (self.mounts[who].programs[class], outcome) {
            (Program::Releasing, _) | (_, LockOutcome::Conflict) => Program::Idle,
            (_, LockOutcome::Grace) => Program::Testing,
            (_, LockOutcome::Handover) => Program::AwaitingHandover,
            (_, LockOutcome::Applied) => Program::Holding,
        };
        self.mounts[who].programs[class] = next;
        if next == Program::Holding && !self.mounts[1 - who].is_evicted {
            self.require(self.mounts[1 - who].programs[class] != Program::Holding, TWO_HOLDERS);
            self.require(!self.mounts[1 - who].is_dirty[class], UNCOMMITTED);
        }
    }

    fn send_update(&mut self, who: usize) {
        let mount = &mut self.mounts[who];
        let number = if std::mem::replace(&mut mount.knows_leader, true) { 2 } else { 1 };
        mount.holder.request_report();
        let (locks, reports) = mount.holder.update(&mut mount.table, number, self.now);
        mount.link = Link::Update { locks, reports, answers: mount.answers.take() };
    }

    fn receive_recall(&mut self, who: usize) {
        if !self.has(Bug::ForgetEarlyRecall) || self.mounts[who].holder.is_delegated(FILE) {
            self.mounts[who].holder.recall(FILE);
        }
        self.mounts[who].answers = self.leader.recalls[who].take();
    }

    fn deliver(&mut self, who: usize) {
        match std::mem::replace(&mut self.mounts[who].link, Link::Idle) {
            Link::Idle => {}
            Link::Update { locks, reports, answers } => {
                self.mounts[who].link = self.renew(who, &locks, &reports);
                self.require(answers.is_none() || answers != self.leader.delegates.get(FILE), KEPT);
            }
            Link::Renewal { outcomes, granted } => {
                let moment = self.moment(who);
                let mount = &mut self.mounts[who];
                for (class, outcome) in mount.holder.confirm(&mut mount.table, &outcomes, &granted, moment) {
                    self.answer(who, class, outcome);
                }
            }
        }
    }
}

/// The steps of the leader.
impl World {
    fn renew(&mut self, who: usize, update: &LockUpdate, reports: &[LockReport]) -> Link {
        for report in reports {
            self.require(self.leader.delegates.delegate_of(FILE) == Some(session(who)), "a report has no delegation");
            let held: &[Lock] = if self.has(Bug::ReturnWithoutLocks) { &[] } else { &report.held };
            self.leader.table.replace(session(who), FILE, held);
            if report.is_returned {
                self.leader.delegates.end(FILE, self.now);
                if !self.has(Bug::DelegateIsNoPreviousHolder) {
                    self.leader.is_previous_holder[who] = [true; 2];
                }
            }
        }
        update.reclaimed.iter().for_each(|lock| self.reclaim(who, *lock));
        let outcomes = Vec::from_iter(update.changes.iter().map(|change| self.apply(who, *change)));
        self.leader.is_unreclaimed[who] = false;
        let has_locked = update.changes.iter().zip(&outcomes).any(|pair| matches!(pair, (LockChange::Raise(..), LockOutcome::Applied)));
        let mut granted = Vec::new();
        if has_locked && self.may_grant(who) {
            self.leader.delegates.grant(session(who), FILE);
            granted.push(FILE);
        }
        Link::Renewal { outcomes, granted }
    }

    fn may_grant(&self, who: usize) -> bool {
        let empty = LockTable::default();
        let table = if self.has(Bug::GrantBesideOtherLocks) { &empty } else { &self.leader.table };
        let has_committed = self.leader.is_previous_holder[1 - who] == [false; 2] || self.has(Bug::GrantBeforeCommit);
        has_committed && self.leader.delegates.may_grant(table, session(who), FILE, self.now + QUIET)
    }

    fn reclaim(&mut self, who: usize, lock: Lock) {
        let is_free = self.admits(who) && self.leader.table.conflicts(session(who), lock).next().is_none();
        self.require(is_free, LOST);
        self.leader.table.raise(session(who), lock);
    }

    fn admits(&mut self, who: usize) -> bool {
        self.leader.delegates.admit(session(who), FILE, self.now) || self.has(Bug::TrustTheCopy)
    }

    fn is_in_grace(&self) -> bool {
        self.leader.is_unreclaimed.contains(&true) && !self.has(Bug::SkipGracePeriod)
    }

    fn apply(&mut self, who: usize, change: LockChange) -> LockOutcome {
        let class = change.lock().owner.id as usize;
        let LockChange::Raise(_, lock) = change else {
            self.leader.is_previous_holder[who][class] |= self.leader.table.exceeds(session(who), change.lock());
            self.leader.table.apply(session(who), change);
            return LockOutcome::Applied;
        };
        let needs_recall = !self.admits(who);
        if self.is_in_grace() || needs_recall && !self.has(Bug::RefuseWithoutRecall) {
            return LockOutcome::Grace;
        }
        if needs_recall || self.leader.table.conflicts(session(who), lock).next().is_some() {
            self.require(self.mounts[1 - who].programs[class] != Program::Idle, FALSE_CONFLICT);
            return LockOutcome::Conflict;
        }
        self.leader.table.raise(session(who), lock);
        if self.leader.is_previous_holder[1 - who][class] { LockOutcome::Handover } else { LockOutcome::Applied }
    }

    fn test(&mut self, who: usize, class: usize) {
        if self.admits(who) {
            self.ask(who, class);
        } else if let Some(delegation) = self.leader.delegates.begin_recall(FILE) {
            self.leader.recalls[1 - who] = Some(delegation);
        }
    }

    fn commit(&mut self, who: usize) {
        self.mounts[who].is_dirty = [false; 2];
        self.leader.is_previous_holder[who] = [false; 2];
    }

    /// The other mount has heard of the loss by now.
    fn end_session(&mut self, who: usize) {
        self.mounts[1 - who].holder.recall_all();
        self.leader.table.end_session(session(who));
        self.leader.delegates.end_session(session(who));
        self.leader.is_previous_holder[who] = [false; 2];
        self.leader.is_unreclaimed[who] = false;
        self.leader.recalls[who] = None;
    }
}

/// The faults.
impl World {
    /// A renewal of the old leader can still arrive, and a delegate goes on until it finds the new one.
    fn fail_over(&mut self) {
        let is_live = [0, 1].map(|who| !self.mounts[who].is_evicted);
        self.leader = Leader { is_previous_holder: is_live.map(|is| [is; 2]), is_unreclaimed: is_live, ..Leader::default() };
        for mount in &mut self.mounts {
            mount.knows_leader = false;
            mount.answers = None;
            if matches!(mount.link, Link::Update { .. }) {
                mount.link = Link::Idle;
            }
        }
    }

    /// The mount's programs go on, because it does not hear of this.
    fn evict(&mut self, who: usize) {
        self.end_session(who);
        self.mounts[who].is_evicted = true;
        self.mounts[who].link = Link::Idle;
    }

    /// The next process takes over the locks in the ledger.
    fn restart(&mut self, who: usize) {
        let is_delegate = self.leader.delegates.delegate_of(FILE) == Some(session(who)) && !self.has(Bug::TakeOverByTheCopy);
        let mut heir = Mount::new(who);
        for class in 0..2 {
            if self.mounts[who].programs[class] == Program::Holding {
                let held = lock(class, LockMode::Exclusive);
                self.require(is_delegate || self.leader.is_unreclaimed[who] || self.leader.table.covers(session(who), held), LOST);
                heir.programs[class] = Program::Holding;
                heir.table.raise(session(who), held);
            }
        }
        self.end_session(who);
        heir.table.all().for_each(|held| self.reclaim(who, held));
        self.mounts[who] = heir;
    }
}

/// The search.
impl World {
    fn has(&self, bug: Bug) -> bool {
        self.bug == Some(bug)
    }

    fn require(&mut self, holds: bool, violation: &'static str) {
        if !holds {
            self.violation.get_or_insert(violation);
        }
    }

    fn after(&self, step: impl FnOnce(&mut World)) -> World {
        let mut next = self.clone();
        step(&mut next);
        next.leader.delegates.prune(self.now + QUIET);
        next
    }

    fn start_request(&self, who: usize, class: usize) -> World {
        World { requests_left: self.requests_left - 1, ..self.after(|w| w.ask(who, class)) }
    }

    fn step_of_program(&self, who: usize, class: usize) -> Option<World> {
        let is_served = !self.mounts[who].is_evicted && !self.is_in_grace();
        match self.mounts[who].programs[class] {
            Program::Idle if self.requests_left > 0 => Some(self.start_request(who, class)),
            Program::Holding => Some(self.after(|w| w.release(who, class))),
            Program::Testing if is_served => Some(self.after(|w| w.test(who, class))),
            Program::AwaitingHandover if is_served && !self.leader.is_previous_holder[1 - who][class] => {
                Some(self.after(|w| w.answer(who, class, LockOutcome::Applied)))
            }
            _ => None,
        }
    }

    fn steps_of_session(&self, who: usize, all: &mut Vec<World>) {
        let mount = &self.mounts[who];
        let has_news = mount.holder.has_news() || mount.answers.is_some() || mount.holder.is_delegated(FILE);
        if !mount.knows_leader || mount.link == Link::Idle && has_news {
            all.push(self.after(|w| w.send_update(who)));
        }
        if mount.link != Link::Idle {
            all.push(self.after(|w| w.deliver(who)));
        }
        if self.leader.recalls[who].is_some() {
            all.push(self.after(|w| w.receive_recall(who)));
        }
        if self.leader.is_previous_holder[who] != [false; 2] && !self.is_in_grace() {
            all.push(self.after(|w| w.commit(who)));
        }
        if !mount.has_lease {
            all.push(self.after(|w| w.mounts[who].has_lease = true));
            all.push(self.after(|w| w.evict(who)));
        }
    }

    fn successors(&self) -> Vec<World> {
        let mut all = Vec::new();
        let mut faults = Vec::new();
        for who in 0..2 {
            all.extend((0..2).filter_map(|class| self.step_of_program(who, class)));
            if !self.mounts[who].is_evicted {
                self.steps_of_session(who, &mut all);
                if self.faults_left > 0 {
                    faults.push(self.after(|w| w.mounts[who].has_lease = false));
                    faults.push(self.after(|w| w.restart(who)));
                }
            }
        }
        if self.faults_left > 0 {
            faults.push(self.after(World::fail_over));
        }
        all.extend(faults.into_iter().map(|next| World { faults_left: self.faults_left - 1, ..next }));
        all
    }
}

/// Returns the number of reachable states, or the first violation that is `wanted`.
fn explore(requests: u8, faults: u8, bug: Option<Bug>, wanted: impl Fn(&str) -> bool) -> Result<usize, &'static str> {
    let mounts = [0, 1].map(Mount::new);
    let start = World {
        leader: Leader::default(),
        mounts,
        requests_left: requests,
        faults_left: faults,
        now: Instant::now(),
        bug,
        violation: None,
    };
    // The mounts and the classes are symmetric, so the first request is fixed.
    let mut open = vec![start.start_request(0, 0)];

    // A state takes kilobytes, so only its hash is kept.
    let mut seen = HashSet::new();
    let hasher = BuildHasherDefault::<DefaultHasher>::default();

    while let Some(world) = open.pop() {
        match world.violation {
            Some(violation) if wanted(violation) => return Err(violation),
            Some(_) => {}
            None => open.extend(world.successors().into_iter().filter(|next| seen.insert(hasher.hash_one(next)))),
        }
    }
    Ok(seen.len())
}

fn assert_safe(requests: u8, faults: u8) {
    let states = explore(requests, faults, None, |_| true).expect("the protocol is safe");
    println!("{requests} requests and {faults} faults: {states} states");
    assert!(states > 1000);
}

fn assert_caught(bug: Bug, requests: u8, faults: u8, violation: &'static str) {
    assert_eq!(explore(requests, faults, Some(bug), |found| found == violation), Err(violation), "{bug:?}");
}

#[test]
fn every_interleaving_of_two_delegated_locks_is_safe() {
    assert_safe(2, 1);
}

#[test]
#[ignore = "full: three requests, or two faults"]
fn every_interleaving_of_delegated_locks_is_safe() {
    assert_safe(2, 2);
    assert_safe(3, 1);
}

#[test]
fn broken_variants_of_delegated_locks_are_caught() {
    assert_caught(Bug::DelegateIsNoPreviousHolder, 2, 0, UNCOMMITTED);
    assert_caught(Bug::RefuseWithoutRecall, 2, 0, FALSE_CONFLICT);
    assert_caught(Bug::ForgetEarlyRecall, 2, 0, KEPT);
    assert_caught(Bug::ReturnWithoutLocks, 2, 0, TWO_HOLDERS);
    assert_caught(Bug::SkipGracePeriod, 2, 1, TWO_HOLDERS);
}

#[test]
#[ignore = "full: longer searches"]
fn further_broken_variants_of_delegated_locks_are_caught() {
    assert_caught(Bug::TakeOverByTheCopy, 2, 1, LOST);
    assert_caught(Bug::GrantBesideOtherLocks, 3, 0, TWO_HOLDERS);
    assert_caught(Bug::GrantBeforeCommit, 3, 0, UNCOMMITTED);
    assert_caught(Bug::TrustTheCopy, 3, 0, TWO_HOLDERS);
    assert_caught(Bug::DecideWithoutLease, 3, 1, TWO_HOLDERS);
}
