//! Byte-range locks by file and owner, without I/O. An owner's ranges are disjoint, and adjacent ranges differ in mode.

use super::{Conflict, Lock, LockChange, LockClass, LockMode, LockOwner};
use holdfast_objstore_proto::{InodeId, SessionId};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

/// By first byte.
type Ranges = BTreeMap<u64, Lock>;

#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub struct LockTable {
    owners: BTreeMap<(LockOwner, SessionId), Ranges>,
    counts: BTreeMap<SessionId, usize>,
}

fn overlapping(ranges: &Ranges, start: u64, end: u64) -> impl Iterator<Item = Lock> {
    let before = ranges.range(..start).next_back().filter(|(_, held)| held.end >= start);
    before.into_iter().chain(ranges.range(start..=end)).map(|(_, held)| *held)
}

impl LockTable {
    fn owners_of(&self, ino: InodeId, class: LockClass) -> impl Iterator<Item = (&(LockOwner, SessionId), &Ranges)> {
        let key = |id| (LockOwner { ino, class, id }, SessionId(id));
        self.owners.range(key(0)..=key(u64::MAX))
    }

    /// The first conflicting lock of each other owner.
    pub fn conflicts(&self, session: SessionId, lock: Lock) -> impl Iterator<Item = Conflict> {
        let others = self.owners_of(lock.owner.ino, lock.owner.class).filter(move |(key, _)| **key != (lock.owner, session));
        others.filter_map(move |((_, holder), ranges)| {
            let held = overlapping(ranges, lock.start, lock.end).find(|held| held.mode.max(lock.mode) == LockMode::Exclusive)?;
            Some((*holder, held))
        })
    }

    /// Whether the owner holds any byte of `lock` in a stronger mode.
    pub fn exceeds(&self, session: SessionId, lock: Lock) -> bool {
        let ranges = self.owners.get(&(lock.owner, session));
        ranges.is_some_and(|ranges| overlapping(ranges, lock.start, lock.end).any(|held| held.mode > lock.mode))
    }

    /// Whether `lock` lies strictly inside one range of its owner.
    pub fn splits(&self, session: SessionId, lock: Lock) -> bool {
        let before = self.owners.get(&(lock.owner, session)).and_then(|ranges| ranges.range(..lock.start).next_back());
        before.is_some_and(|(_, held)| held.end > lock.end)
    }

    /// Whether the owner holds every byte of `lock` in at least that mode.
    pub fn covers(&self, session: SessionId, lock: Lock) -> bool {
        let held = self.owners.get(&(lock.owner, session)).into_iter().flat_map(|ranges| overlapping(ranges, lock.start, lock.end));
        let bytes = held.filter(|held| held.mode >= lock.mode).map(|held| held.end.min(lock.end) - held.start.max(lock.start) + 1);
        bytes.sum::<u64>() == lock.end - lock.start + 1
    }

    /// The owner's ranges that a change of `lock` can affect.
    pub fn around(&self, session: SessionId, lock: Lock) -> Vec<Lock> {
        let ranges = self.owners.get(&(lock.owner, session));
        ranges.into_iter().flat_map(|ranges| overlapping(ranges, lock.start.saturating_sub(1), lock.end + 1)).collect()
    }

    pub fn count(&self, session: SessionId) -> usize {
        self.counts.get(&session).copied().unwrap_or(0)
    }

    pub fn all(&self) -> impl Iterator<Item = Lock> {
        self.owners.values().flat_map(Ranges::values).copied()
    }

    /// The locks on the inodes in `inodes`, with their holders.
    pub fn held_on(&self, inodes: RangeInclusive<InodeId>) -> impl Iterator<Item = (SessionId, Lock)> {
        let first = (LockOwner { ino: *inodes.start(), class: LockClass::Record, id: 0 }, SessionId(0));
        let owners = self.owners.range(first..).take_while(move |((owner, _), _)| inodes.contains(&owner.ino));
        owners.flat_map(|((_, session), ranges)| ranges.values().map(|lock| (*session, *lock)))
    }

    /// The owners that hold a lock on the file, with their sessions.
    pub fn holders(&self, ino: InodeId) -> impl Iterator<Item = (LockOwner, SessionId)> {
        self.owners.range(LockOwner::all_with_sessions(ino)).map(|(key, _)| *key)
    }

    pub fn total(&self) -> usize {
        self.counts.values().sum()
    }

    /// Does not check for conflicts.
    pub fn apply(&mut self, session: SessionId, change: LockChange) {
        match change {
            LockChange::Raise(_, lock) => self.raise(session, lock),
            LockChange::Lower(lock) => self.combine(session, lock, Ord::min),
            LockChange::Closing(_) => {}
        }
    }

    pub fn raise(&mut self, session: SessionId, lock: Lock) {
        self.combine(session, lock, Ord::max);
    }

    /// Replaces the session's locks on one file. Does not check for conflicts.
    pub fn replace(&mut self, session: SessionId, ino: InodeId, locks: &[Lock]) {
        for (_, ranges) in self.owners.extract_if(LockOwner::all_with_sessions(ino), |(_, holder), _| *holder == session) {
            self.counts.entry(session).and_modify(|count| *count -= ranges.len());
        }
        locks.iter().for_each(|lock| self.raise(session, *lock));
    }

    pub fn end_session(&mut self, session: SessionId) {
        if self.counts.remove(&session).is_some() {
            self.owners.retain(|(_, holder), _| *holder != session);
        }
    }

    /// Gives each byte of `lock` the mode `choose(held, lock.mode)`.
    fn combine(&mut self, session: SessionId, lock: Lock, choose: fn(LockMode, LockMode) -> LockMode) {
        let ranges = self.owners.entry((lock.owner, session)).or_default();
        // Adjacent ranges are included so that they can merge.
        let old: Vec<Lock> = overlapping(ranges, lock.start.saturating_sub(1), lock.end + 1).collect();
        let mut borders: Vec<u64> = old.iter().chain([&lock]).flat_map(|range| [range.start, range.end + 1]).collect();
        borders.sort_unstable();
        borders.dedup();

        let mut new: Vec<Lock> = Vec::new();
        for piece in borders.windows(2) {
            let (start, end) = (piece[0], piece[1] - 1);
            let held = overlapping(ranges, start, start).next().unwrap_or(Lock { mode: LockMode::Unlocked, ..lock });
            let mode = if (lock.start..=lock.end).contains(&start) { choose(held.mode, lock.mode) } else { held.mode };
            match new.last_mut() {
                Some(last) if last.mode == mode => last.end = end,
                _ => new.push(Lock { start, end, mode, ..held }),
            }
        }
        new.retain(|range| range.mode != LockMode::Unlocked);

        let count = self.counts.entry(session).or_default();
        *count = *count + new.len() - old.len();

        for range in old {
            ranges.remove(&range.start);
        }
        ranges.extend(new.into_iter().map(|range| (range.start, range)));
        if ranges.is_empty() {
            self.owners.remove(&(lock.owner, session));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use LockMode::{Exclusive, Shared, Unlocked};

    const OWNER: LockOwner = LockOwner { ino: InodeId(7), class: LockClass::Record, id: 1 };
    const OURS: SessionId = SessionId(1);
    const MODES: [LockMode; 3] = [Unlocked, Shared, Exclusive];

    fn lock(start: usize, end: usize, mode: LockMode) -> Lock {
        Lock { owner: OWNER, start: start as u64, end: end as u64, mode, pid: 0 }
    }

    #[test]
    fn every_change_of_every_four_byte_state_matches_a_model() {
        let spans = (0..4).flat_map(|start| (start..4).map(move |end| (start, end)));
        let cases = spans.flat_map(|span| MODES.map(|mode| (span, mode))).flat_map(|case| (0..162).map(move |state| (case, state)));
        for (((start, end), mode), state) in cases {
            let (mut table, mut bytes) = (LockTable::default(), [1, 3, 9, 27].map(|digit| MODES[state / digit % 3]));
            (0..4).for_each(|at| table.raise(OURS, lock(at, at, bytes[at])));
            let (asked, strongest) = (lock(start, end, mode), *bytes[start..=end].iter().max().unwrap());
            assert_eq!(table.exceeds(OURS, asked), strongest > mode);
            let conflict = strongest == Exclusive || (strongest, mode) == (Shared, Exclusive);
            assert_eq!((table.conflicts(SessionId(2), asked).count(), table.conflicts(OURS, asked).count()), (conflict.into(), 0));

            let choose: fn(LockMode, LockMode) -> LockMode = if state < 81 { Ord::max } else { Ord::min };
            table.combine(OURS, asked, choose);
            bytes[start..=end].iter_mut().for_each(|byte| *byte = choose(*byte, mode));
            let runs =
                [0, 1, 2, 3].chunk_by(|a: &usize, b| bytes[*a] == bytes[*b]).map(|run| lock(run[0], run[run.len() - 1], bytes[run[0]]));
            let expected: Vec<Lock> = runs.filter(|run| run.mode != Unlocked).collect();
            assert_eq!((table.count(OURS), Vec::from_iter(table.all())), (expected.len(), expected));
        }
    }
}
