//! The keys of the rows that were saved between two snapshots, in key order.

use crate::tracking::snapshot::{self, Snapshot, saved};
use crate::{KvRead, StateError};
use std::collections::{BTreeMap, BTreeSet};

pub(super) struct Index<'a> {
    kv: &'a dyn KvRead,
    numbers: Vec<u64>,
    merges: BTreeMap<u8, Merge>,
}

/// The state of one family: the last key that was asked for, and the next key under each snapshot.
#[derive(Default)]
struct Merge {
    asked: Vec<u8>,
    heads: BTreeSet<(Vec<u8>, u64)>,
}

impl<'a> Index<'a> {
    pub fn between(kv: &'a dyn KvRead, one: &Snapshot, other: &Snapshot) -> Result<Self, StateError> {
        let mut numbers = snapshot::numbers_since(kv, one.bucket, one.number.min(other.number))?;
        numbers.retain(|number| *number < one.number.max(other.number));
        Ok(Self { kv, numbers, merges: BTreeMap::new() })
    }

    /// The first key from `from` on that starts with `prefix`. Going backwards costs one seek per snapshot.
    pub fn first(&mut self, prefix: &[u8], from: &[u8]) -> Result<Option<Vec<u8>>, StateError> {
        let Merge { asked, heads } = self.merges.entry(prefix[0]).or_default();
        if asked.is_empty() || from < asked.as_slice() {
            *heads = self.numbers.iter().map(|number| (Vec::new(), *number)).collect();
        }
        *asked = from.to_vec();
        while heads.first().is_some_and(|(key, _)| key.as_slice() < from)
            && let Some((_, number)) = heads.pop_first()
        {
            heads.extend(saved::keys_under(self.kv, number, from, 1)?.pop().map(|key| (key, number)));
        }
        Ok(heads.first().map(|(key, _)| key.clone()).filter(|key| key.starts_with(prefix)))
    }
}
