//! The inode numbers in a directory's last listing. Pure: no I/O.
//!
//! They outlast the listing, which a change drops. Only guesses use them, so they may be out of date.

use holdfast_meta_client::PREFETCH_MAX;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{DirEntry, Kind};
use std::collections::{HashMap, VecDeque};

/// An estimate of what an entry needs here.
const ENTRY_BYTES: usize = 48;
/// The entries that one guess examines.
const WINDOW: usize = 2 * PREFETCH_MAX;
/// A program that follows the listing has at most this many misses before its guesses are whole pages.
const ORDERLY_MISSES: usize = 8;
/// Each further miss gets this much more extra credit than the one before.
const EXTRA_STEP: usize = 16;

#[derive(Default)]
pub(super) struct Listed {
    inos: Vec<InodeId>,
    /// Removed entries have no position.
    positions: HashMap<InodeId, usize>,
    /// The subdirectories that listing ahead has not passed yet.
    subdirectories: VecDeque<InodeId>,
    misses: usize,
    extra_credit: usize,
}

impl Listed {
    pub fn bytes(&self) -> usize {
        self.inos.len() * ENTRY_BYTES
    }

    pub fn extend(&mut self, entries: &[DirEntry]) {
        for entry in entries {
            self.positions.insert(entry.ino, self.inos.len());
            self.inos.push(entry.ino);
            self.subdirectories.extend((entry.kind == Kind::Dir).then_some(entry.ino));
        }
    }

    pub fn remove(&mut self, ino: InodeId) {
        self.positions.remove(&ino);
    }

    pub fn contains(&self, ino: InodeId) -> bool {
        self.positions.contains_key(&ino)
    }

    /// The entries from `ino` on, which continue with the first one after the last.
    pub fn window(&self, ino: InodeId) -> Vec<InodeId> {
        let Some(&start) = self.positions.get(&ino) else { return Vec::new() };
        let positions = (start..self.inos.len()).chain(0..start).take(WINDOW);
        positions.filter(|at| self.positions.get(&self.inos[*at]) == Some(at)).map(|at| self.inos[at]).collect()
    }

    /// Notes a miss, and returns extra credit for a program that takes the entries in another order, as `mv * dir` does.
    /// Such a program uses few of its first guesses. In all, the extra credit is one guess for each entry.
    pub fn miss(&mut self) -> usize {
        self.misses += 1;
        let extra = (self.misses.saturating_sub(ORDERLY_MISSES) * EXTRA_STEP).min(PREFETCH_MAX).min(self.inos.len() - self.extra_credit);
        self.extra_credit += extra;
        extra
    }

    pub fn next_subdirectory(&self) -> Option<InodeId> {
        self.subdirectories.front().copied()
    }

    pub fn pass_subdirectory(&mut self) {
        self.subdirectories.pop_front();
    }
}
