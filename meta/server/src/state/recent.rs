//! The results of recent point reads of one snapshot of the database.
//!
//! A command reads the same rows when it is admitted and when it is applied, and every S3 request reads its bucket's rows.
//! A row that is absent costs three searches of the tree. They find its neighbours, which prove that all keys in between are absent too.
//! Sparse families, such as read times and extended attributes, therefore need few searches.
//! A snapshot never changes, so no entry becomes stale.

use bytes::Bytes;
use holdfast_meta_core::RowKey;
use holdfast_objstore_base::checksum::crc32c;
use parking_lot::{Mutex, RwLock};
use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, OnceLock, Weak};

const SLOTS: usize = 1024;
/// Of a key and its value. With [`SLOTS`] it bounds the memory to about 600 KiB.
const ROW_BYTES_MAX: usize = 512;

pub(super) type KeptRows = Mutex<HashMap<Box<[u8]>, Option<Bytes>>>;
type Slot = Mutex<Option<(RowKey, Option<Bytes>)>>;

/// The keys of the rows on both sides of an absent one. `None` is an end of the table.
#[derive(Default)]
pub(super) struct Neighbours {
    pub(super) below: Option<RowKey>,
    pub(super) above: Option<RowKey>,
}

impl Neighbours {
    fn enclose(&self, key: &[u8]) -> bool {
        self.below.as_ref().is_none_or(|below| below.as_slice() < key) && self.above.as_ref().is_none_or(|above| key < above.as_slice())
    }
}

pub(super) enum Found {
    Row(Bytes),
    Absent(Neighbours),
}

/// Each key has one slot, and a later key with the same slot replaces it.
#[derive(Default)]
pub(super) struct RecentRows {
    slots: OnceLock<Box<[Slot]>>,
    /// The rows that were preloaded for commands on their way.
    kept: RwLock<Vec<Weak<KeptRows>>>,
    /// Those of the last absent key in each family, which is a key's first byte.
    neighbours: RwLock<BTreeMap<Option<u8>, Neighbours>>,
}

impl RecentRows {
    /// Rows that answer reads for as long as the caller holds them.
    pub(super) fn keep(&self) -> Arc<KeptRows> {
        let (rows, mut kept) = (Arc::default(), self.kept.write());
        kept.retain(|rows| rows.strong_count() > 0);
        kept.push(Arc::downgrade(&rows));
        rows
    }

    /// The remembered result for `key`, or that of `read`. No lock is held during `read`, which may block or unwind.
    pub(super) fn get_or_read<E>(&self, key: &[u8], read: impl FnOnce() -> Result<Found, E>) -> Result<Option<Bytes>, E> {
        let slots = self.slots.get_or_init(|| std::iter::repeat_with(Slot::default).take(SLOTS).collect());
        let slot = &slots[crc32c(key) as usize % SLOTS];
        if let Some((_, value)) = slot.lock().as_ref().filter(|(known, _)| known.as_slice() == key) {
            return Ok(value.clone());
        }
        if let Some(value) = self.kept.read().iter().find_map(|rows| rows.upgrade()?.lock().get(key).cloned()) {
            return Ok(value);
        }
        let family = key.first().copied();
        if self.neighbours.read().get(&family).is_some_and(|neighbours| neighbours.enclose(key)) {
            return Ok(None);
        }

        let value = match read()? {
            Found::Row(value) => Some(value),
            Found::Absent(neighbours) => {
                self.neighbours.write().insert(family, neighbours);
                None
            }
        };
        if key.len() + value.as_ref().map_or(0, Bytes::len) <= ROW_BYTES_MAX {
            *slot.lock() = Some((RowKey::new(key), value.clone()));
        }
        Ok(value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Searches `rows`, and counts it.
    fn search(rows: &BTreeMap<[u8; 4], Bytes>, key: [u8; 4], searches: &mut usize) -> Result<Found, ()> {
        *searches += 1;
        let below = rows.range(..key).next_back().map(|(key, _)| RowKey::new(key));
        let above = rows.range(key..).next().map(|(key, _)| RowKey::new(key));
        Ok(rows.get(&key).cloned().map_or(Found::Absent(Neighbours { below, above }), Found::Row))
    }

    #[test]
    fn keys_that_share_a_slot_keep_their_own_values() {
        let (recent, mut reads) = (RecentRows::default(), 0);
        let numbers = 0..4 * SLOTS as u32;
        let rows = numbers.clone().filter(|n| n % 3 > 0).map(|n| (n.to_be_bytes(), Bytes::from(n.to_string()))).collect();
        for key in numbers.flat_map(|n| [n.to_be_bytes(); 2]) {
            assert_eq!(recent.get_or_read(&key, || search(&rows, key, &mut reads)), Ok(rows.get(&key).cloned()));
        }
        assert_eq!(reads, 4 * SLOTS);
    }

    #[test]
    fn the_absent_keys_between_two_rows_cost_one_search() {
        let (recent, mut reads) = (RecentRows::default(), 0);
        let rows = BTreeMap::from([[1, 0, 0, 100], [2, 0, 0, 50], [2, 0, 0, 200]].map(|key| (key, Bytes::from_static(b"row"))));

        for key in (0..=255).flat_map(|n| [[1, 0, 0, n], [2, 0, 0, n]]) {
            assert_eq!(recent.get_or_read(&key, || search(&rows, key, &mut reads)), Ok(rows.get(&key).cloned()));
        }
        assert_eq!(reads, 3 + 5, "one for each row, and one for each family's runs of absent keys");
    }

    #[test]
    fn errors_and_large_rows_are_not_remembered() {
        let (recent, large) = (RecentRows::default(), Bytes::from(vec![0; ROW_BYTES_MAX]));
        assert_eq!(recent.get_or_read(b"key", || Err(1)), Err(1));
        assert_eq!(recent.get_or_read(b"key", || Ok::<_, ()>(Found::Row(large.clone()))), Ok(Some(large)));
        assert_eq!(recent.get_or_read(b"key", || Err(2)), Err(2));
    }
}
