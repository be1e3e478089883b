//! Finds the keys of a range that have changed since a snapshot.
//!
//! Saved rows sort by key, so one seek finds the next key that any snapshot has saved. Older snapshots can have saved any number of keys
//! that do not matter. After a few of those, the search merges the per-snapshot indexes instead, which costs one seek per newer snapshot.

use super::saved;
use crate::state::kv::rows;
use crate::{KvRead, StateError};
use holdfast_objstore_proto::BucketId;
use std::collections::BTreeSet;

const SKIPS_MAX: usize = 64;

pub(super) struct ChangedKeys<'a> {
    kv: &'a dyn KvRead,
    bucket: BucketId,
    since: u64,
    to: &'a [u8],
    skips: usize,
    /// The next key in the index of each snapshot.
    heads: Option<BTreeSet<(Vec<u8>, u64)>>,
}

impl<'a> ChangedKeys<'a> {
    pub fn new(kv: &'a dyn KvRead, bucket: BucketId, since: u64, to: &'a [u8]) -> Self {
        Self { kv, bucket, since, to, skips: 0, heads: None }
    }

    /// The first key from `from` on that may have changed. `from` must not decrease between calls.
    pub fn candidate(&mut self, from: &[u8]) -> Result<Option<Vec<u8>>, StateError> {
        if self.skips < SKIPS_MAX {
            let next = rows(self.kv, &saved::bound(from), &saved::bound(self.to), 1)?.pop();
            return next.map(|(key, _)| saved::original(&key).map(|(key, _)| key)).transpose();
        }
        let mut heads = match self.heads.take() {
            Some(heads) => heads,
            None => super::numbers_since(self.kv, self.bucket, self.since)?.into_iter().map(|number| (Vec::new(), number)).collect(),
        };
        while heads.first().is_some_and(|(key, _)| key.as_slice() < from)
            && let Some((_, number)) = heads.pop_first()
        {
            let next = saved::keys_under(self.kv, number, from, 1)?.pop().filter(|key| key.as_slice() < self.to);
            heads.extend(next.map(|key| (key, number)));
        }
        Ok(self.heads.insert(heads).first().map(|(key, _)| key.clone()))
    }

    /// The last candidate was of no use.
    pub fn skipped(&mut self) {
        self.skips += 1;
    }

    /// The first key from `from` on that has a version under the snapshot or a later one.
    pub fn first(&mut self, from: &[u8]) -> Result<Option<Vec<u8>>, StateError> {
        let mut from = from.to_vec();
        while let Some(key) = self.candidate(&from)? {
            if saved::has_version(self.kv, &key, self.since..u64::MAX)? {
                return Ok(Some(key));
            }
            self.skipped();
            from = key;
            from.push(0);
        }
        Ok(None)
    }
}
