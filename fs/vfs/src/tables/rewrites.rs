//! Keeps the queue's order when a file is written again before its entry is committed.
//!
//! An entry publishes whatever data its file has when the batch is built. A new write would thus overtake the entries between that entry
//! and itself. It either ties those entries to the same batch, or waits for the commit.

use holdfast_objstore_proto::InodeId;
use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;

/// Entries are named by their numbers. The queue's bound also bounds these lists.
#[derive(Default)]
pub(super) struct Rewrites {
    /// The uncommitted entries that publish a file's data.
    publishing: BTreeSet<(InodeId, u64)>,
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
        self.publishing.extend(published.map(|file| (file, number)));
        if self.tail.map(|(inode, _)| inode) != only {
            self.tail = only.map(|inode| (inode, self.last));
        }
        self.last = number;
    }

    /// Returns the entry whose commit a write to `file` must await. The write comes after the entries up to `position`.
    pub fn admit(&mut self, file: InodeId, position: u64, batch_entries_max: u64) -> Option<u64> {
        let overtaken = match self.tail {
            Some((inode, before)) if inode == file => before.min(position),
            _ => position,
        };
        let &(_, first) = self.publishing.range((file, 0)..(file, overtaken)).next()?;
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

    pub fn committed(&mut self, last: u64) {
        self.publishing.retain(|(_, number)| *number > last);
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
            match rng.below(10) {
                0..3 => {
                    entries.push(file);
                    rewrites.add(last + 1, Some(InodeId(file)), Some(InodeId(file)));
                }
                3 if rewrites.taken < last => {
                    let before = rewrites.taken;
                    assert!(rewrites.take(last.min(before + 1 + rng.below(BATCH))) <= last.min(before + BATCH));
                }
                4..6 => {
                    let Some(&end) = rewrites.batch_ends.front() else { continue };
                    assert!(entries[committed..end as usize].iter().all(|file| needed[*file as usize] <= end));
                    rewrites.committed(end);
                    committed = end as usize;
                }
                _ => match rewrites.admit(InodeId(file), last, BATCH) {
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
            assert_eq!(rewrites.admit(InodeId(1), number, BATCH), None);
        }
    }
}
