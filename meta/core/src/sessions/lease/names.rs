//! The names that one share has claimed in a directory, and how far the committed directory lags behind them.
//!
//! A claimed name changes at most twice: it appears, and it goes. It is never given out again while it is claimed, so a late copy of a
//! request cannot undo a later one. The claim ends when its last change is committed.

use super::Claim;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::Name;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Entry {
    ino: InodeId,
    is_dir: bool,
    /// Whether the name exists after the claimed changes.
    is_present: bool,
    /// Whether it exists in the committed directory.
    is_committed: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(super) struct ClaimedNames {
    entries: BTreeMap<Name, Entry>,
    /// What the claimed changes add to the committed size and link count.
    pub size: i64,
    pub links: i32,
    /// The names of the batch that is in the log.
    committing: BTreeSet<Name>,
    /// The change count of the directory when those names were last looked up.
    settled_at: u64,
}

impl ClaimedNames {
    pub fn count(&self) -> usize {
        self.entries.len()
    }

    pub fn inode(&self, name: &Name) -> Option<InodeId> {
        self.entries.get(name).map(|entry| entry.ino)
    }

    fn set(&mut self, name: &Name, new: Option<Entry>) {
        let old = match (self.entries.get_mut(name), new) {
            (Some(entry), Some(new)) => Some(std::mem::replace(entry, new)),
            (None, Some(new)) => self.entries.insert(Name::copy_from_slice(name), new),
            (_, None) => self.entries.remove(name),
        };
        for (entry, sign) in [(old, -1), (new, 1)] {
            let Some(entry) = entry else { continue };
            let lag = sign * (i32::from(entry.is_present) - i32::from(entry.is_committed));
            self.size += i64::from(lag);
            self.links += lag * i32::from(entry.is_dir);
        }
    }

    /// Whether the name is claimed for `ino` and in that state. `None` if it is not claimed.
    fn is(&self, name: &Name, ino: InodeId, is_present: bool) -> Option<bool> {
        self.entries.get(name).map(|entry| entry.ino == ino && entry.is_present == is_present)
    }

    /// Whether the claim continues the earlier ones of this share, or repeats one.
    pub fn accepts(&self, claim: &Claim) -> bool {
        let is_removable = |name, ino| self.entries.get(name).is_none_or(|entry: &Entry| entry.ino == ino && !entry.is_dir);
        match claim {
            Claim::Bytes { .. } => true,
            Claim::Name { name, ino, .. } => self.is(name, *ino, true) != Some(false),
            Claim::Removal { name, ino } => is_removable(name, *ino),
            Claim::Rename { from, to, ino } => match self.is(to, *ino, true) {
                None => from != to && is_removable(from, *ino) && self.is(from, *ino, true) != Some(false),
                Some(is_present) => is_present && self.is(from, *ino, false) == Some(true),
            },
        }
    }

    /// Records an accepted claim.
    pub fn record(&mut self, claim: &Claim) {
        match claim {
            Claim::Bytes { .. } => {}
            Claim::Name { name, ino, is_dir, .. } => self.change(name, *ino, *is_dir, true),
            Claim::Removal { name, ino } => self.change(name, *ino, false, false),
            Claim::Rename { from, to, ino } => {
                self.change(from, *ino, false, false);
                self.change(to, *ino, false, true);
            }
        }
    }

    fn change(&mut self, name: &Name, ino: InodeId, is_dir: bool, is_present: bool) {
        let is_committed = self.entries.get(name).map_or(!is_present, |entry| entry.is_committed);
        self.set(name, Some(Entry { ino, is_dir, is_present, is_committed }));
    }

    /// False if the name is not claimed.
    pub fn begin_commit(&mut self, name: &Name) -> bool {
        let Some((name, _)) = self.entries.get_key_value(name) else { return false };
        self.committing.insert(name.clone());
        true
    }

    /// Notes how far the batch in the log is applied. `change` is the committed directory's count of changes.
    pub fn settle<E>(&mut self, change: u64, exists: &mut impl FnMut(&Name) -> Result<bool, E>) -> Result<(), E> {
        if self.settled_at == change {
            return Ok(());
        }
        for name in Vec::from_iter(self.committing.iter().cloned()) {
            let is_committed = exists(&name)?;
            self.set(&name, self.entries.get(&name).map(|entry| Entry { is_committed, ..*entry }));
        }
        self.settled_at = change;
        Ok(())
    }

    /// The batch has ended, and is settled. `applied` has the names that it has changed, each with whether that change left it present.
    pub fn end_commit<'a>(&mut self, applied: impl Iterator<Item = (&'a Name, bool)>) {
        for (name, is_present) in applied {
            if self.entries.get(name).is_some_and(|entry| entry.is_present == is_present) {
                self.set(name, None);
            }
        }
        self.committing.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_objstore_base::rng::Rng;

    type Directory = BTreeMap<Name, InodeId>;

    fn apply(dir: &mut Directory, claim: &Claim) -> Vec<(Name, bool)> {
        let changes = match claim.clone() {
            Claim::Name { name, ino, .. } => vec![(name, Some(ino))],
            Claim::Removal { name, .. } => vec![(name, None)],
            Claim::Rename { from, to, ino } => vec![(from, None), (to, Some(ino))],
            Claim::Bytes { .. } => Vec::new(),
        };
        for (name, ino) in &changes {
            let old = match ino {
                Some(ino) => dir.insert(name.clone(), *ino),
                None => dir.remove(name),
            };
            assert_eq!(old.is_some(), ino.is_none(), "{claim:?}");
        }
        changes.into_iter().map(|(name, ino)| (name, ino.is_some())).collect()
    }

    /// A mount changes five names, and repeats uncommitted claims. Its batches may end early.
    #[test]
    fn the_size_shows_every_claimed_change_and_the_claims_end_with_their_commit() {
        for seed in 0..200 {
            let mut rng = Rng::new(seed);
            let mut claims = ClaimedNames::default();
            let mut committed = Directory::new();
            let mut newest = Directory::new();
            let mut queue: Vec<Claim> = Vec::new();
            let mut change = 0;

            for step in 0..60 {
                let [name, to] = [(); 2].map(|()| Name::from(rng.below(5).to_string()));
                let claim = match newest.get(&name).copied() {
                    None => Claim::Name { name, ino: InodeId(step), is_dir: false, next: None },
                    Some(ino) if newest.contains_key(&to) => Claim::Removal { name, ino },
                    Some(ino) => Claim::Rename { from: name, to, ino },
                };
                if claims.accepts(&claim) {
                    claims.record(&claim);
                    apply(&mut newest, &claim);
                    queue.push(claim);
                }
                if let Some(late) = queue.get(rng.below(4) as usize).filter(|late| claims.accepts(late)) {
                    claims.record(late);
                }

                if rng.below(4) == 0 || step == 59 {
                    assert!(queue.iter().flat_map(Claim::names).all(|name| claims.begin_commit(name)));
                    let count = if step == 59 { queue.len() } else { rng.below(queue.len() as u64 + 1) as usize };
                    let applied = Vec::from_iter(queue.drain(..count).flat_map(|claim| apply(&mut committed, &claim)));
                    change += count as u64;
                    claims.settle(change, &mut |name| Ok::<_, ()>(committed.contains_key(name))).unwrap();
                    assert_eq!(committed.len() as i64 + claims.size, newest.len() as i64, "seed {seed}");
                    claims.end_commit(applied.iter().map(|(name, is_present)| (name, *is_present)));
                }
                assert_eq!(committed.len() as i64 + claims.size, newest.len() as i64, "seed {seed}");
            }

            assert_eq!(claims.count(), 0, "seed {seed}");
        }
    }
}
