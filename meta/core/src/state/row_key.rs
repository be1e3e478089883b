//! A key for in-memory row maps that compares as its bytes do, without following a pointer.
//!
//! Applying a Publish of random writes is mostly key comparison. Extent map and stripe keys fit inline and compare as three integers.

use std::cmp::Ordering;

const INLINE_BYTES: usize = 24;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RowKey {
    /// The first bytes, padded with zeroes.
    prefix: [u8; INLINE_BYTES],
    storage: Storage,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Storage {
    /// The key is this many bytes of the prefix.
    Inline(u8),
    Heap(Box<[u8]>),
}

impl RowKey {
    #[inline]
    pub fn new(key: &[u8]) -> RowKey {
        let mut prefix = [0; INLINE_BYTES];
        let inline = key.len().min(INLINE_BYTES);
        prefix[..inline].copy_from_slice(&key[..inline]);
        RowKey { prefix, storage: if inline == key.len() { Storage::Inline(inline as u8) } else { Storage::Heap(key.into()) } }
    }

    #[inline]
    pub fn as_slice(&self) -> &[u8] {
        match &self.storage {
            Storage::Inline(len) => &self.prefix[..usize::from(*len)],
            Storage::Heap(key) => key,
        }
    }
}

impl std::ops::Deref for RowKey {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        self.as_slice()
    }
}

impl Ord for RowKey {
    #[inline]
    fn cmp(&self, other: &RowKey) -> Ordering {
        for (ours, theirs) in self.prefix.as_chunks().0.iter().zip(other.prefix.as_chunks().0) {
            let (ours, theirs) = (u64::from_be_bytes(*ours), u64::from_be_bytes(*theirs));
            if ours != theirs {
                return ours.cmp(&theirs);
            }
        }
        self.as_slice().cmp(other.as_slice())
    }
}

impl PartialOrd for RowKey {
    #[inline]
    fn partial_cmp(&self, other: &RowKey) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_compare_as_their_bytes() {
        let mut keys = vec![Vec::new()];
        for len in 0..INLINE_BYTES + 3 {
            for (fill, last) in [(0, 0), (0, 1), (1, 0), (1, 255), (255, 255)] {
                keys.push([vec![fill; len], vec![last]].concat());
            }
        }
        for a in &keys {
            assert_eq!(RowKey::new(a).as_slice(), a);
            for b in &keys {
                assert_eq!(RowKey::new(a).cmp(&RowKey::new(b)), a.cmp(b), "{a:?} against {b:?}");
            }
        }
    }
}
