//! The table of delegations. [`Row`] decides each request; the table adds stamps, limits and the hold-down.
//!
//! An inode has one writer, any number of readers, or any number of shares.
//! Nobody is granted an inode while a change of it is under way.
//! The stamps of an inode grow, and one stamp names one unbroken hold. A session never waits for a callback to itself.
//! The caller supplies the time, runs the callbacks and wakes the requests that wait.

mod names;
mod ranges;
mod row;
mod shares;
mod waiting;

pub use ranges::ByteRanges;
pub use row::{Answer, Ask, Asker, Hold, Row, Using};
pub use shares::{Claim, Part, Shares};
pub use waiting::{NameChanges, WAITING_NAMES_MAX, WaitingNames};

use holdfast_objstore_proto::cluster::TokenId;
use holdfast_objstore_proto::meta::{Change, MetaError, MetaResult, SnapshotTag, Step};
use holdfast_objstore_proto::{InodeId, SessionId};
use std::collections::{BTreeMap, HashMap, HashSet};

/// The stamp of the delegation on an inode that a batch creates. It is fixed, because the mount uses it before the batch is sent.
pub const CREATOR_STAMP: u64 = 1;

/// Bounds of a table.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// Holds at once; beyond it everybody reads and writes through.
    pub grants_max: usize,
    /// Holds that need no grant are refused beyond this many. Each scoped token is counted alone, and all other sessions together.
    pub reclaims_max: usize,
    /// An inode recalled this often …
    pub hold_down_recalls: u32,
    /// … within this many nanoseconds …
    pub hold_down_window_ns: u64,
    /// … is granted to nobody for this long.
    pub hold_down_ns: u64,
}

impl Limits {
    /// Grants at once, however much memory there is.
    pub const GRANTS_MAX: usize = 1 << 22;
    /// Memory one hold takes, about: its row, its entry in the session's index, and its share of both tables at their fullest.
    pub const GRANT_BYTES: usize = 2 * (size_of::<(InodeId, Row)>() + size_of::<InodeId>());
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            grants_max: 1 << 18,
            // An earlier leader may have had more memory, and queued creates can exceed the limit on grants.
            reclaims_max: 2 * Self::GRANTS_MAX,
            hold_down_recalls: 3,
            hold_down_window_ns: 1_000_000_000,
            hold_down_ns: 1_000_000_000,
        }
    }
}

/// Recalls of one inode in the current window.
#[derive(Debug, Clone, Copy)]
struct Past {
    since_ns: u64,
    recalls: u32,
    down_until_ns: u64,
}

/// Inodes with a recent recall that are remembered at most; older ones go first.
const PAST_MAX: usize = 4096;
/// Shares tolerate this many times more recalls, because each writer can meet its neighbours once.
const SHARE_RECALLS_FACTOR: u32 = 4;

/// All rows.
pub struct Table {
    rows: HashMap<InodeId, Row>,
    /// The flag tells recalls of shares from the others.
    past: HashMap<(InodeId, bool), Past>,
    /// The claimed ranges and names of all rows.
    parts: usize,
    held: HashMap<SessionId, HashSet<InodeId>>,
    held_all: usize,
    /// The table has been crowded, and has not been half empty since.
    was_crowded: bool,
    /// The rows that have shares.
    shared: HashSet<InodeId>,
    /// The sessions of scoped tokens. Their reclaims may be false.
    tokens: HashMap<SessionId, TokenId>,
    /// Holds per scoped token, and under `None` those of all other sessions.
    held_by_token: BTreeMap<Option<TokenId>, usize>,
    stamp: u64,
    limits: Limits,
}

impl Table {
    pub fn new(limits: Limits) -> Self {
        let (rows, past, held, tokens, held_by_token) = Default::default();
        Self {
            rows,
            past,
            parts: 0,
            held,
            held_all: 0,
            was_crowded: false,
            shared: HashSet::new(),
            tokens,
            held_by_token,
            stamp: CREATOR_STAMP,
            limits,
        }
    }

    /// Records that a session belongs to a scoped token. Call it before the session holds anything.
    pub fn add_scoped(&mut self, session: SessionId, token: TokenId) {
        self.tokens.insert(session, token);
    }

    /// Whether a hold of at least `using` proves to `asker` that no conflicting hold is still to be reclaimed.
    /// A scoped session's hold proves that only to itself.
    pub fn is_settled(&self, ino: InodeId, using: Using, asker: Option<SessionId>) -> bool {
        let is_trusted = |session| Some(session) == asker || !self.tokens.contains_key(&session);
        self.rows
            .get(&ino)
            .is_some_and(|row| !row.is_shared() && row.holds.iter().any(|hold| hold.using >= using && is_trusted(hold.session)))
    }

    pub fn row(&self, ino: InodeId) -> Row {
        self.rows.get(&ino).cloned().unwrap_or_default()
    }

    /// The inodes whose rows `wanted` accepts, in order. It visits the whole table.
    pub fn inodes(&self, wanted: impl Fn(InodeId, &Row) -> bool) -> Vec<InodeId> {
        let mut inos: Vec<InodeId> = self.rows.iter().filter(|(ino, row)| wanted(**ino, row)).map(|(ino, _)| *ino).collect();
        inos.sort_unstable();
        inos
    }

    /// Holds of all sessions.
    pub fn held(&self) -> usize {
        self.held_all
    }

    pub fn held_by(&self, session: SessionId) -> usize {
        self.held.get(&session).map_or(0, HashSet::len)
    }

    /// Whether the session has a write delegation or a share. It visits all that the session holds.
    pub fn has_writes_of(&self, session: SessionId) -> bool {
        let mut holds = self.held.get(&session).into_iter().flatten().filter_map(|ino| self.rows.get(ino)?.hold(session));
        holds.any(|hold| hold.using != Using::Read)
    }

    /// Whether another session holds the inode in a way that a read must know of.
    pub fn hides(&self, ino: InodeId, from: SessionId) -> bool {
        self.rows.get(&ino).is_some_and(|row| row.hides(from))
    }

    /// See [`Row::holds_to_hint`].
    pub fn holds_to_hint(&self, ino: InodeId, session: SessionId, wanted: Using) -> impl Iterator<Item = Hold> + use<> {
        self.rows.get(&ino).map(|row| row.holds_to_hint(session, wanted)).unwrap_or_default().into_iter()
    }

    /// The sessions that may have cached the inode's attributes.
    pub fn holders(&self, ino: InodeId) -> impl Iterator<Item = SessionId> {
        self.rows.get(&ino).into_iter().flat_map(Row::holders)
    }

    pub fn has_waiting_names(&self, dir: InodeId) -> bool {
        self.rows.get(&dir).is_some_and(Row::has_waiting_names)
    }

    /// Whether the table can take a report of this many names. Reports may exceed the limit on grants, but only by a fixed amount.
    pub fn has_room_for_names(&self, count: usize) -> bool {
        count <= WAITING_NAMES_MAX && self.parts + count <= self.limits.grants_max + 2 * WAITING_NAMES_MAX
    }

    /// Whether mounts should return delegations that they do not use.
    pub fn is_crowded(&self) -> bool {
        self.held_all > self.limits.grants_max / 4 * 3
    }

    /// The same for idle mounts. A busy mount reacts to a crowded table at once, and ends that state before they hear of it.
    pub fn is_crowded_for_idle(&self) -> bool {
        self.was_crowded
    }

    pub fn is_full(&self) -> bool {
        self.held_all >= self.limits.grants_max
    }

    /// Decides and carries out. `now_ns` is boot time.
    pub fn ask(&mut self, ino: InodeId, asker: Asker, ask: Ask, now_ns: u64) -> Answer {
        // The list of snapshots changes without a recall.
        let is_list = matches!(SnapshotTag::of_inode(ino), Some((SnapshotTag::LIST, _)));
        // Lookups and listings leave the last eighth to open files and writers. A walk of a large tree must not make creates synchronous.
        let reserve = if matches!(ask, Ask::Look | Ask::Glimpse) { self.limits.grants_max / 8 } else { 0 };
        let has_room = self.held_all + reserve < self.limits.grants_max;
        let new_stamp = (!is_list && has_room && !self.held_down((ino, false), now_ns)).then_some(self.stamp + 1);
        self.decide(ino, asker.session, now_ns, |row| row.ask(asker, ask, new_stamp))
    }

    /// See [`Row::claim`].
    pub fn claim(&mut self, ino: InodeId, session: SessionId, claim: &Claim, now_ns: u64) -> Answer {
        let has_room = self.held_all + self.parts < self.limits.grants_max;
        let new_stamp = (has_room && !self.held_down((ino, true), now_ns)).then_some(self.stamp + 1);
        self.decide(ino, session, now_ns, |row| row.claim(session, claim, new_stamp, now_ns))
    }

    /// Runs a decision of the row about a request of `session`.
    pub fn decide(&mut self, ino: InodeId, session: SessionId, now_ns: u64, decision: impl FnOnce(&mut Row) -> Answer) -> Answer {
        let answer = self.change_hold(ino, session, decision);
        match &answer {
            Answer::Granted { stamp } => self.stamp = self.stamp.max(*stamp),
            Answer::Recall(holds) => self.note_recall((ino, holds[0].using == Using::Share), now_ns),
            _ => {}
        }
        answer
    }

    /// The inodes that have shares, or were recalled so often that they are held down, with the sessions that hold them.
    pub fn contended(&self, now_ns: u64) -> BTreeMap<InodeId, Vec<SessionId>> {
        let held_down = self.past.keys().filter(|key| self.held_down(**key, now_ns)).map(|(ino, _)| ino);
        let holders = |ino: &InodeId| self.row(*ino).holds.iter().map(|hold| hold.session).collect();
        self.shared.iter().chain(held_down).map(|ino| (*ino, holders(ino))).collect()
    }

    /// Checks that `session` is the writer of what a batch changes, and makes it the writer of the new inodes.
    pub fn admit_batch(&mut self, session: SessionId, steps: &[Step]) -> MetaResult<()> {
        for step in steps {
            let subject = step.change.subject();
            let is_writer = |ino| self.rows.get(&ino).and_then(Row::writer) == Some(session);
            let is_permitted = match &step.change {
                Change::Move { to_dir, .. } => is_writer(subject) && is_writer(*to_dir),
                change if change.dir_time().is_none() => is_writer(subject),
                change => self.change(subject, |row| change.claimed_names().all(|(name, _)| row.admit_name(session, name))),
            };
            if !is_permitted {
                return Err(MetaError::Invalid(format!("a batch changes {subject} without a write delegation")));
            }
            if let Some(ino) = step.change.created() {
                // After a failover the session has already reclaimed it.
                self.reclaim(ino, Hold::new(session, Using::Write, CREATOR_STAMP));
            }
        }
        Ok(())
    }

    /// Restores a hold that an earlier leader granted. False if it conflicts or is implausible.
    pub fn reclaim(&mut self, ino: InodeId, hold: Hold) -> bool {
        let token = self.tokens.get(&hold.session).copied();
        self.held_by_token.get(&token).is_none_or(|held| *held < self.limits.reclaims_max)
            && self.skip_stamps(hold.stamp)
            && self.change_hold(ino, hold.session, |row| row.insert(hold))
    }

    /// Makes later stamps greater than one of an earlier leader. False if no leader can have counted that far.
    pub fn skip_stamps(&mut self, stamp: u64) -> bool {
        let plausible = stamp < 1 << 62;
        if plausible {
            self.stamp = self.stamp.max(stamp);
        }
        plausible
    }

    /// Sets [`Hold::lagging`]. A writer needs no mark, unless it may be about to become a reader.
    pub fn mark_lagging(&mut self, ino: InodeId, session: SessionId) {
        for hold in self.rows.get_mut(&ino).into_iter().flat_map(|row| &mut row.holds) {
            hold.lagging |= hold.session == session && (hold.using == Using::Read || hold.using == Using::Write && hold.called);
        }
    }

    /// See [`Row::answered`].
    pub fn answered(&mut self, ino: InodeId, session: SessionId, stamp: u64, keeps: Option<Using>) {
        self.change_hold(ino, session, |row| row.answered(session, stamp, keeps));
    }

    /// The holder gives it back.
    pub fn release(&mut self, ino: InodeId, session: SessionId) {
        self.change_hold(ino, session, |row| row.remove(session));
    }

    /// The session is over. Returns what it held, in order.
    pub fn end_session(&mut self, session: SessionId) -> Vec<InodeId> {
        let mut inos: Vec<InodeId> = self.held.get(&session).into_iter().flatten().copied().collect();
        inos.sort_unstable();
        inos.iter().for_each(|ino| self.release(*ino, session));
        self.tokens.remove(&session);
        inos
    }

    /// Changes a row in a way that may add or remove the hold of `session`.
    fn change_hold<T>(&mut self, ino: InodeId, session: SessionId, change: impl FnOnce(&mut Row) -> T) -> T {
        let (before, result, after) = self.change(ino, |row| (row.holds.len(), change(row), row.holds.len()));
        if before != after {
            self.held_all = self.held_all + after - before;
            self.was_crowded = self.is_crowded() || self.was_crowded && self.held_all > self.limits.grants_max / 2;
            let token = self.tokens.get(&session).copied();
            let of_token = self.held_by_token.entry(token).or_default();
            *of_token = *of_token + after - before;
            if *of_token == 0 {
                self.held_by_token.remove(&token);
            }
            let held = self.held.entry(session).or_default();
            if after > before {
                held.insert(ino);
            } else if held.remove(&ino) && held.is_empty() {
                self.held.remove(&session);
            }
        }
        result
    }

    /// No new write delegation is granted on these directories until `end_traversal`.
    pub fn begin_traversal(&mut self, dirs: &[InodeId]) {
        dirs.iter().for_each(|dir| self.change(*dir, |row| row.traversals += 1));
    }

    pub fn end_traversal(&mut self, dirs: &[InodeId]) {
        dirs.iter().for_each(|dir| self.change(*dir, |row| row.traversals -= 1));
    }

    /// A change of these inodes begins: until it is applied or given up, nobody new is granted them.
    pub fn change_waits(&mut self, inos: &[InodeId]) {
        for ino in inos {
            self.change(*ino, |r| r.pending += 1);
        }
    }

    /// It no longer waits for anybody: it is in the log's hands.
    pub fn change_proposed(&mut self, inos: &[InodeId]) {
        for ino in inos {
            self.change(*ino, |r| {
                r.pending -= 1;
                r.proposed += 1;
            });
        }
    }

    /// A waiting change is given up, or looked at afresh.
    pub fn change_given_up(&mut self, inos: &[InodeId]) {
        for ino in inos {
            self.change(*ino, |r| r.pending -= 1);
        }
    }

    /// A proposed change is applied, or will never be.
    pub fn change_applied(&mut self, inos: &[InodeId]) {
        for ino in inos {
            self.change(*ino, |r| r.proposed -= 1);
        }
    }

    /// Changes a row and forgets it when it says nothing. Only the table itself may add or remove holds.
    pub fn change<T>(&mut self, ino: InodeId, change: impl FnOnce(&mut Row) -> T) -> T {
        let row = self.rows.entry(ino).or_default();
        let (parts, was_shared) = (row.parts(), row.is_shared());
        let result = change(row);
        self.parts = self.parts + row.parts() - parts;
        match (was_shared, row.is_shared()) {
            (false, true) => _ = self.shared.insert(ino),
            (true, false) => _ = self.shared.remove(&ino),
            _ => {}
        }
        if *row == Row::default() {
            self.rows.remove(&ino);
        }
        result
    }

    /// Forgets the inode's recent recalls, so that it can be granted again.
    pub fn end_hold_down(&mut self, ino: InodeId) {
        self.past.remove(&(ino, false));
    }

    fn held_down(&self, key: (InodeId, bool), now_ns: u64) -> bool {
        self.past.get(&key).is_some_and(|p| now_ns < p.down_until_ns)
    }

    fn note_recall(&mut self, key @ (_, of_shares): (InodeId, bool), now_ns: u64) {
        let limits = self.limits;
        if self.past.len() >= PAST_MAX && !self.past.contains_key(&key) {
            let live = |p: &Past| now_ns < p.down_until_ns.max(p.since_ns + limits.hold_down_window_ns);
            self.past.retain(|_, p| live(p));
            if self.past.len() >= PAST_MAX {
                // Everything is in dispute at once: without a memory of this one it is merely recalled more often.
                return;
            }
        }
        let past = self.past.entry(key).or_insert(Past { since_ns: now_ns, recalls: 0, down_until_ns: 0 });
        if now_ns.saturating_sub(past.since_ns) >= limits.hold_down_window_ns {
            *past = Past { since_ns: now_ns, recalls: 0, down_until_ns: past.down_until_ns };
        }
        past.recalls += 1;
        if past.recalls >= limits.hold_down_recalls.saturating_mul(if of_shares { SHARE_RECALLS_FACTOR } else { 1 }) {
            past.down_until_ns = now_ns + limits.hold_down_ns;
            past.recalls = 0;
            past.since_ns = now_ns;
        }
    }
}

#[cfg(test)]
mod tests;
