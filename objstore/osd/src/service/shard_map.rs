//! The sorted map from shards to their places, in parts that can be loaded one after the other.
//!
//! A `BTreeMap` has full nodes only if it is collected at once, which takes a second copy of all entries. Ascending inserts leave it
//! half empty. Startup therefore collects one tree for each piece of the checkpoint. Later changes add no parts.

use super::index::{Entry, Key};
use std::collections::BTreeMap;
use std::ops::{Bound, RangeBounds};

#[derive(Debug)]
pub(super) struct ShardMap {
    /// The least key that each part after the first may have.
    borders: Vec<Key>,
    parts: Vec<BTreeMap<Key, Entry>>,
}

impl Default for ShardMap {
    fn default() -> Self {
        Self { borders: Vec::new(), parts: vec![BTreeMap::new()] }
    }
}

impl PartialEq for ShardMap {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl ShardMap {
    /// Its keys must follow all that the map has had.
    pub fn append(&mut self, part: BTreeMap<Key, Entry>) {
        let Some(first) = part.keys().next().copied() else { return };
        assert!(Some(first) > self.last_key().max(self.borders.last().copied()));
        self.borders.push(first);
        self.parts.push(part);
    }

    pub fn get(&self, key: &Key) -> Option<&Entry> {
        self.parts[self.part_of(key)].get(key)
    }

    pub fn contains_key(&self, key: &Key) -> bool {
        self.get(key).is_some()
    }

    pub fn insert(&mut self, key: Key, entry: Entry) -> Option<Entry> {
        let part = self.part_of(&key);
        self.parts[part].insert(key, entry)
    }

    pub fn remove(&mut self, key: &Key) -> Option<Entry> {
        let part = self.part_of(key);
        self.parts[part].remove(key)
    }

    pub fn retain(&mut self, keeps: impl Fn(&Entry) -> bool) {
        self.parts.iter_mut().for_each(|part| part.retain(|_, entry| keeps(entry)));
    }

    pub fn len(&self) -> usize {
        self.parts.iter().map(BTreeMap::len).sum()
    }

    pub fn last_key(&self) -> Option<Key> {
        self.parts.iter().rev().find_map(|part| part.keys().next_back().copied())
    }

    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&Key, &Entry)> {
        self.parts.iter().flatten()
    }

    pub fn range(&self, keys: impl RangeBounds<Key>) -> impl Iterator<Item = (&Key, &Entry)> {
        let bounds = (keys.start_bound().cloned(), keys.end_bound().cloned());
        let part = |bound: Bound<Key>, otherwise: usize| match bound {
            Bound::Included(key) | Bound::Excluded(key) => self.part_of(&key),
            Bound::Unbounded => otherwise,
        };
        self.parts[part(bounds.0, 0)..=part(bounds.1, self.borders.len())].iter().flat_map(move |part| part.range(bounds))
    }

    fn part_of(&self, key: &Key) -> usize {
        self.borders.partition_point(|border| border <= key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::Position;
    use holdfast_objstore_base::sim::Rng;

    #[test]
    fn a_map_in_parts_behaves_like_one_tree() {
        let key = |n: u64| Key([n as u8; 17]);
        let (mut rng, mut map, mut tree) = (Rng::new(1), ShardMap::default(), BTreeMap::new());
        for round in 0..2000 {
            let entry = Entry { position: Position { life: 1, block: round }, payload_blocks: 1, decoded_blocks: 0 };
            let n = if round < 20 { u64::from(round) * 10 } else { rng.below(220) };
            if round < 20 {
                let part = BTreeMap::from_iter((n..n + 5).map(|n| (key(n), entry)));
                tree.extend(part.clone());
                map.append(part);
            } else if rng.below(4) == 0 {
                assert_eq!(map.insert(key(n), entry), tree.insert(key(n), entry));
            } else {
                assert_eq!(map.remove(&key(n)), tree.remove(&key(n)));
            }
            let (range, after) = (key(n)..=key(n + rng.below(30)), (Bound::Excluded(key(n)), Bound::Unbounded));
            assert!(map.range(range.clone()).eq(tree.range(range)) && map.range(after).eq(tree.range(after)));
            assert_eq!((map.len(), map.last_key()), (tree.len(), tree.keys().next_back().copied()));
            assert_eq!(map.get(&key(n + 1)), tree.get(&key(n + 1)));
        }
        assert!(map.parts.len() > 20 && map.iter().eq(&tree));
    }
}
