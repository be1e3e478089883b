//! Keeps the queue's order when a file is written again before its entry is committed.
//!
//! An entry publishes whatever data its file has when the batch is built. A new write would thus overtake the entries between that entry
//! and itself. It either ties those entries to the same batch, or waits for the commit. An append need not wait once the entry has a [`Seal`].

use holdfast_objstore_proto::InodeId;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

/// The state of a file at a moment when all of its data had landed. A sealed entry publishes nothing newer.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Seal {
    /// The count of the file's landings.
    pub landed: u64,
    pub attr_changes: u64,
    pub size: u64,
}

/// Entries are named by their numbers. The queue's bound also bounds these lists.
#[derive(Default)]
pub(super) struct Rewrites {
    /// The uncommitted entries that publish a file's data. A file's sealed entries precede its others.
    publishing: BTreeMap<(InodeId, u64), Option<Seal>>,
    /// The last entry of the batches that are being committed.
    committing: u64,
    /// The last entry of each uncommitted batch.
    batch_ends: VecDeque<u64>,
    /// The entries up to here are in batches.
    taken: u64,
    /// No batch may end with one of these waiting entries.
    tied: Range<u64>,
    last: u64,
    /// The newest entries concern only this file's contents, and follow this entry.
    tail: Option<(InodeId, u64)>,
}

impl Rewrites {
    /// `only` is the entry's file, if nothing but its contents changes.
    pub fn add(&mut self, number: u64, published: Option<InodeId>, only: Option<InodeId>) {
        self.publishing.extend(published.map(|file| ((file, number), None)));
        if self.tail.map(|(inode, _)| inode) != only {
            self.tail = only.map(|inode| (inode, self.last));
        }
        self.last = number;
    }

    /// Returns the entry whose commit a write to `file` must await. The write comes after the entries up to `position`.
    pub fn admit(&mut self, file: InodeId, position: u64, is_append: bool, batch_entries_max: u64) -> Option<u64> {
        let mut entries = self.publishing.range((file, 0)..=(file, u64::MAX));
        let (&(_, first), seal) = entries.find(|(_, seal)| !is_append || seal.is_none())?;
        if seal.is_some() {
            return Some(first);
        }
        let overtaken = match self.tail {
            Some((inode, before)) if inode == file => before.min(position),
            _ => position,
        };
        if first >= overtaken {
            return None;
        }
        if let Some(end) = self.batch_ends.iter().find(|end| **end >= first) {
            return (*end < overtaken).then_some(first);
        }
        if overtaken > self.taken + batch_entries_max {
            return Some(first);
        }
        self.tied = if self.tied.is_empty() { first..overtaken } else { self.tied.start.min(first)..self.tied.end.max(overtaken) };
        None
    }

    /// Begins a batch that reaches at least to `wanted`. Returns its last entry.
    pub fn take(&mut self, wanted: u64) -> u64 {
        self.taken = if wanted >= self.tied.start { wanted.max(std::mem::take(&mut self.tied).end) } else { wanted };
        self.batch_ends.push_back(self.taken);
        self.taken
    }

    /// Seals the file's entries that are in batches.
    pub fn seal(&mut self, file: InodeId, seal: Seal) {
        for (_, sealed) in self.publishing.range_mut((file, 0)..=(file, self.taken)) {
            sealed.get_or_insert(seal);
        }
    }

    pub fn sealed_entries(&self) -> usize {
        self.publishing.values().flatten().count()
    }

    pub fn begin_commit(&mut self, last: u64) {
        self.committing = last;
    }

    /// The seal of the file's last entry in the running commit.
    pub fn seal_of(&self, file: InodeId) -> Option<Seal> {
        *self.publishing.range((file, 0)..=(file, self.committing)).next_back()?.1
    }

    pub fn committed(&mut self, last: u64) {
        self.publishing.retain(|(_, number), _| *number > last);
        self.batch_ends.retain(|end| *end > last);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_objstore_base::rng::Rng;

    const BATCH: u64 = 6;

    #[test]
    fn no_batch_publishes_a_write_without_the_entries_before_it() {
        let mut rng = Rng::new(1);
        let mut rewrites = Rewrites::default();
        // The file of each entry.
        let mut entries = Vec::new();
        // For each file, the last entry of another file before its latest write.
        let mut needed = [0; 8];
        let mut committed = 0;
        let mut waits = 0;

        for _ in 0..20_000 {
            let file = rng.below(8);
            let last = entries.len() as u64;
            let is_append = rng.coin();
            match rng.below(11) {
                0..3 => {
                    entries.push(file);
                    rewrites.add(last + 1, Some(InodeId(file)), Some(InodeId(file)));
                }
                3 if rewrites.taken < last => {
                    let before = rewrites.taken;
                    assert!(rewrites.take(last.min(before + 1 + rng.below(BATCH))) <= last.min(before + BATCH));
                }
                4..6 => {
                    let Some(&end) = rewrites.batch_ends.get(rng.below(2) as usize) else { continue };
                    rewrites.begin_commit(end);
                    for (index, file) in entries.iter().enumerate().take(end as usize).skip(committed) {
                        let seal = rewrites.seal_of(InodeId(*file));
                        assert!(seal.map_or(needed[*file as usize], |seal| seal.landed) <= end);
                        assert!(seal.is_none_or(|seal| seal.size > index as u64), "the seal is older than the entry");
                    }
                    rewrites.committed(end);
                    committed = end as usize;
                }
                // The seal's fields record what its data needs, and when it was made.
                6 => rewrites.seal(InodeId(file), Seal { landed: needed[file as usize], attr_changes: 0, size: last }),
                _ => match rewrites.admit(InodeId(file), last, is_append, BATCH) {
                    None => needed[file as usize] = entries.iter().rposition(|other| *other != file).map_or(0, |index| index as u64 + 1),
                    Some(awaited) => {
                        assert!(awaited > committed as u64 && entries[awaited as usize - 1] == file);
                        waits += 1;
                    }
                },
            }
        }

        assert!(waits > 100 && committed > 1000, "{waits} waits, {committed} entries");
    }

    #[test]
    fn a_file_never_waits_behind_its_own_entries() {
        let mut rewrites = Rewrites::default();
        for number in 1..100 {
            rewrites.add(number, Some(InodeId(1)), Some(InodeId(1)));
            rewrites.take(number);
            assert_eq!(rewrites.admit(InodeId(1), number, false, BATCH), None);
        }
    }
}
