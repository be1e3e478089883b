//! A cache of the inode rows of directories.
//!
//! Every lookup reads its directory's row, which shares a page with the rows of files. In redb's cache it would take 4 KiB, and displace
//! interior pages, which have no priority there. Here it takes a twentieth of that.
//!
//! An entry always equals the current row. It is added under the state's lock, and removed by the change that outdates it.

use bytes::Bytes;
use holdfast_meta_core::read::{inode_of_key, is_directory_row};
use holdfast_objstore_proto::InodeId;
use parking_lot::RwLock;
use std::collections::BTreeMap;

/// An estimate for a row with its share of the map.
const ENTRY_BYTES: usize = 192;

#[derive(Default)]
pub(super) struct Directories {
    capacity: usize,
    entries: RwLock<Entries>,
}

#[derive(Default)]
struct Entries {
    rows: BTreeMap<InodeId, Bytes>,
    /// Eviction cycles through the inode numbers, so a hit needs no write.
    last_evicted: InodeId,
}

impl Directories {
    pub(super) fn new(bytes: usize) -> Self {
        Self { capacity: bytes / ENTRY_BYTES, entries: RwLock::default() }
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<Bytes> {
        let ino = inode_of_key(key)?;
        self.entries.read().rows.get(&ino).cloned()
    }

    /// Keeps a current row if it is a directory's.
    pub(super) fn offer(&self, key: &[u8], value: &Bytes) {
        if let Some(ino) = inode_of_key(key)
            && is_directory_row(value)
        {
            self.insert(ino, value.clone());
        }
    }

    pub(super) fn remove(&mut self, key: &[u8]) {
        if let Some(ino) = inode_of_key(key) {
            self.entries.get_mut().rows.remove(&ino);
        }
    }

    fn insert(&self, ino: InodeId, value: Bytes) {
        let mut entries = self.entries.write();
        let Entries { rows, last_evicted } = &mut *entries;
        if rows.len() >= self.capacity {
            let after = InodeId(last_evicted.0.wrapping_add(1));
            let Some((&victim, _)) = rows.range(after..).next().or(rows.first_key_value()) else { return };
            rows.remove(&victim);
            *last_evicted = victim;
        }
        rows.insert(ino, value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_cache_replaces_its_entries_in_turn() {
        for (capacity, expected) in [(0, Vec::<u64>::new()), (3, vec![2, 3, 4])] {
            let cache = Directories::new(capacity * ENTRY_BYTES);
            for number in [7, 8, 9, 1, 2, 3, 4] {
                cache.insert(InodeId(number), Bytes::new());
            }
            let kept: Vec<u64> = cache.entries.read().rows.keys().map(|ino| ino.0).collect();
            assert_eq!(kept, expected);
        }
    }
}
