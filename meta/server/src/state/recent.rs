//! The results of recent point reads of one snapshot of the database.
//!
//! A command reads the same rows when it is admitted and when it is applied, and every S3 request reads its bucket's rows.
//! A row that is absent costs three searches of the tree. A snapshot never changes, so no entry becomes stale.

use bytes::Bytes;
use holdfast_meta_core::RowKey;
use holdfast_objstore_base::checksum::crc32c;
use parking_lot::{Mutex, RwLock};
use std::collections::HashMap;
use std::sync::{Arc, OnceLock, Weak};

const SLOTS: usize = 1024;
/// Of a key and its value. With [`SLOTS`] it bounds the memory to about 600 KiB.
const ROW_BYTES_MAX: usize = 512;

pub(super) type KeptRows = Mutex<HashMap<Box<[u8]>, Option<Bytes>>>;
type Slot = Mutex<Option<(RowKey, Option<Bytes>)>>;

/// Each key has one slot, and a later key with the same slot replaces it.
#[derive(Default)]
pub(super) struct RecentRows {
    slots: OnceLock<Box<[Slot]>>,
    /// The rows that were preloaded for commands on their way.
    kept: RwLock<Vec<Weak<KeptRows>>>,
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
    pub(super) fn get_or_read<E>(&self, key: &[u8], read: impl FnOnce() -> Result<Option<Bytes>, E>) -> Result<Option<Bytes>, E> {
        let slots = self.slots.get_or_init(|| std::iter::repeat_with(Slot::default).take(SLOTS).collect());
        let slot = &slots[crc32c(key) as usize % SLOTS];
        if let Some((_, value)) = slot.lock().as_ref().filter(|(known, _)| known.as_slice() == key) {
            return Ok(value.clone());
        }
        if let Some(value) = self.kept.read().iter().find_map(|rows| rows.upgrade()?.lock().get(key).cloned()) {
            return Ok(value);
        }
        let value = read()?;
        if key.len() + value.as_ref().map_or(0, Bytes::len) <= ROW_BYTES_MAX {
            *slot.lock() = Some((RowKey::new(key), value.clone()));
        }
        Ok(value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_that_share_a_slot_keep_their_own_values() {
        let (recent, mut reads) = (RecentRows::default(), 0);
        for n in (0..4 * SLOTS as u32).flat_map(|n| [n, n]) {
            let value = (n % 3 > 0).then(|| Bytes::from(n.to_string()));
            let found = recent.get_or_read(&n.to_be_bytes(), || {
                reads += 1;
                Ok::<_, ()>(value.clone())
            });
            assert_eq!(found, Ok(value));
        }
        assert_eq!(reads, 4 * SLOTS);
    }

    #[test]
    fn errors_and_large_rows_are_not_remembered() {
        let (recent, large) = (RecentRows::default(), Some(Bytes::from(vec![0; ROW_BYTES_MAX])));
        assert_eq!(recent.get_or_read(b"key", || Err(1)), Err(1));
        assert_eq!(recent.get_or_read(b"key", || Ok::<_, ()>(large.clone())), Ok(large));
        assert_eq!(recent.get_or_read(b"key", || Err(2)), Err(2));
    }
}
