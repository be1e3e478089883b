//! The index: which shards are held and where, how much of each segment is alive, and which dead segments must stay.
//!
//! What always holds. Applying a record again, or an older one after a newer, changes nothing: a later position wins. So a
//! snapshot taken in pieces while records arrive, and the records since its mark, give the same index.
//!
//! **Dead segments that must stay.** A record that takes a shard away (a delete, or a later copy of the same shard) *pins*
//! its own segment for as long as a recovery could still meet what it takes away without meeting it: until the segments of
//! its targets are retired, or until both checkpoint slots stand behind it. Only then may its segment be retired.
//!
//! Memory: 29 bytes of key and place in a B-tree filled to about two thirds: some 45 bytes a shard.

use super::compression::table;
use super::rests::Fill;
use super::shard_map::ShardMap;
use crate::log::format::head::head_blocks;
use crate::log::{Location, Position};
use crate::service::record::{SHARD_META_BYTES, compressed_shard_bytes};
use holdfast_objstore_base::units::BLOCK;
use holdfast_objstore_proto::cluster::Term;
use holdfast_objstore_proto::scan::{HeldSpan, first_of, key_hash};
use holdfast_objstore_proto::shard::ShardKey;
use holdfast_objstore_proto::{StripeId, StripeRange};
use std::collections::{BTreeMap, BTreeSet};

/// The memory that the index takes per shard.
pub(super) const BYTES_PER_SHARD: u64 = 45;

/// A shard's key in 17 bytes whose order is the key's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Key(pub [u8; 17]);

impl Key {
    pub fn stripe(&self) -> StripeId {
        StripeId::from_bytes(*self.0.first_chunk().expect("seventeen bytes"))
    }

    /// The first key of its group of 1,024 consecutive stripe ids.
    pub fn group(mut self) -> Key {
        self.0[14] &= !3;
        self.0[15..].fill(0);
        self
    }

    /// The keys of all shards of a stripe.
    pub fn all_of(stripe: StripeId) -> std::ops::RangeInclusive<Key> {
        Key::from(ShardKey { stripe, shard: 0 })..=Key::from(ShardKey { stripe, shard: u8::MAX })
    }
}

impl From<ShardKey> for Key {
    fn from(k: ShardKey) -> Self {
        let mut b = [0; 17];
        b[..16].copy_from_slice(&k.stripe.to_bytes());
        b[16] = k.shard;
        Self(b)
    }
}

impl From<Key> for ShardKey {
    fn from(k: Key) -> Self {
        Self { stripe: k.stripe(), shard: k.0[16] }
    }
}

/// Where a shard is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Entry {
    pub position: Position,
    pub payload_blocks: u16,
    /// The blocks of a compressed shard before its compression, or 0. The length of its header follows from them.
    pub decoded_blocks: u16,
}

const _: () = assert!(std::mem::size_of::<Key>() == 17 && std::mem::size_of::<Entry>() == 12);

impl Entry {
    /// `None`: no shard has such a location and `meta`.
    pub fn new(at: &Location, meta: &[u8]) -> Option<Self> {
        Self::at(at, Self::decoded_blocks_of(meta)?)
    }

    pub fn at(at: &Location, decoded_blocks: u16) -> Option<Self> {
        let blocks = at.payload_bytes / BLOCK as u32;
        let entry = Self { position: at.position, payload_blocks: u16::try_from(blocks).ok()?, decoded_blocks };
        (entry.location() == *at).then_some(entry)
    }

    pub fn decoded_blocks_of(meta: &[u8]) -> Option<u16> {
        u16::try_from(compressed_shard_bytes(meta).ok()?.unwrap_or(0) / BLOCK as u32).ok()
    }

    pub fn is_compressed(&self) -> bool {
        self.decoded_blocks > 0
    }

    /// The length of the shard as its readers see it.
    pub fn shard_bytes(&self) -> u32 {
        u32::from(if self.is_compressed() { self.decoded_blocks } else { self.payload_blocks }) * BLOCK as u32
    }

    fn saved_bytes(&self) -> u64 {
        if !self.is_compressed() {
            return 0;
        }
        let plain = Entry { payload_blocks: self.decoded_blocks, decoded_blocks: 0, ..*self };
        plain.location().stored_bytes().saturating_sub(self.location().stored_bytes())
    }

    /// Its part of [`HeldSpan::bytes`].
    fn span_bytes(&self) -> u64 {
        u64::from(self.shard_bytes()) + BLOCK as u64
    }

    pub fn location(&self) -> Location {
        let payload_bytes = self.payload_blocks as u32 * BLOCK as u32;
        let meta_bytes = if self.is_compressed() { table::meta_bytes(self.shard_bytes() as usize) } else { SHARD_META_BYTES };
        Location { position: self.position, head_blocks: head_blocks(meta_bytes, payload_bytes), payload_bytes }
    }
}

/// What is known of one segment, by life.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Life {
    pub live_bytes: u64,
    /// Lives that hold what records here take away.
    pub targets: BTreeSet<u32>,
    /// The last record here that something depends on.
    pub last: Option<Position>,
    /// A fence lies here: it has no targets to wait for.
    pub fence: bool,
}

impl Life {
    /// Whether records here are still needed, when both checkpoint slots stand behind `covered`.
    pub fn pinned(&self, covered: Option<Position>) -> bool {
        (self.fence || !self.targets.is_empty()) && self.last.is_none_or(|last| covered.is_none_or(|c| c <= last))
    }
}

#[derive(Debug, Default)]
pub(super) struct Index {
    pub shards: ShardMap,
    pub lives: BTreeMap<u32, Life>,
    pub live_bytes: u64,
    /// What the live shards would take beyond `live_bytes` without compression.
    pub saved_bytes: u64,
    /// Refused ranges, by first id.
    pub fences: BTreeMap<StripeId, u64>,
    /// The newest leader term. The default means that none was recorded.
    pub term: Term,
    /// For each segment, the key groups that may have shards in it. Cleaning searches only these.
    pub groups: BTreeMap<u32, BTreeSet<Key>>,
    /// For each segment that has had shards since startup.
    pub fills: BTreeMap<u32, Fill>,
    /// The digests of the spans that have shards, by first id.
    pub spans: BTreeMap<StripeId, HeldSpan>,
}

fn add_to_span(spans: &mut BTreeMap<StripeId, HeldSpan>, key: Key, entry: Entry) {
    let first = first_of(key.stripe());
    let span = spans.entry(first).or_insert(HeldSpan { first, digest: 0, bytes: 0 });
    span.digest = span.digest.wrapping_add(key_hash(key.into()));
    span.bytes += entry.span_bytes();
}

fn remove_from_span(spans: &mut BTreeMap<StripeId, HeldSpan>, key: Key, entry: Entry) {
    let first = first_of(key.stripe());
    let Some(span) = spans.get_mut(&first) else { return };
    span.digest = span.digest.wrapping_sub(key_hash(key.into()));
    span.bytes -= entry.span_bytes();
    if span.bytes == 0 {
        spans.remove(&first);
    }
}

impl Index {
    /// A shard was recorded. Answers whether it is the one that counts now.
    pub fn insert(&mut self, key: Key, entry: Entry) -> bool {
        if self.shards.get(&key).is_some_and(|old| old.position >= entry.position) {
            return false;
        }
        let bytes = entry.location().stored_bytes();
        self.lives.entry(entry.position.life).or_default().live_bytes += bytes;
        self.live_bytes += bytes;
        self.saved_bytes += entry.saved_bytes();
        self.groups.entry(entry.position.life).or_default().insert(key.group());
        self.fills.entry(entry.position.life).or_default().add(&entry.location());
        add_to_span(&mut self.spans, key, entry);
        if let Some(old) = self.shards.insert(key, entry) {
            self.took_away(entry.position, key, old);
        }
        true
    }

    /// A delete was recorded at `at`: forgets what came before it.
    pub fn delete(&mut self, stripe: StripeId, at: Position) {
        let dead: Vec<(Key, Entry)> =
            self.shards.range(Key::all_of(stripe)).filter(|(_, e)| e.position < at).map(|(k, e)| (*k, *e)).collect();
        for (key, entry) in dead {
            self.shards.remove(&key);
            self.took_away(at, key, entry);
        }
    }

    /// A drop of one shard was recorded at `at`: forgets it, if it came before.
    pub fn drop_shard(&mut self, key: Key, at: Position) {
        if self.shards.get(&key).is_some_and(|e| e.position < at)
            && let Some(entry) = self.shards.remove(&key)
        {
            self.took_away(at, key, entry);
        }
    }

    fn took_away(&mut self, by: Position, key: Key, entry: Entry) {
        remove_from_span(&mut self.spans, key, entry);
        let bytes = entry.location().stored_bytes();
        self.live_bytes -= bytes;
        self.saved_bytes -= entry.saved_bytes();
        if let Some(life) = self.lives.get_mut(&entry.position.life) {
            life.live_bytes -= bytes;
        }
        if entry.position.life != by.life {
            let life = self.lives.entry(by.life).or_default();
            life.targets.insert(entry.position.life);
            life.last = life.last.max(Some(by));
        }
    }

    /// A fence was recorded at `at`.
    pub fn fence(&mut self, range: StripeRange, at: Position) {
        self.pin(at);
        self.add_fence(range);
    }

    /// A leader term was recorded at `at`.
    pub fn raise_term(&mut self, term: Term, at: Position) {
        self.pin(at);
        self.term = self.term.max(term);
    }

    /// Keeps the record at `at` until both checkpoints cover it.
    fn pin(&mut self, at: Position) {
        let life = self.lives.entry(at.life).or_default();
        life.fence = true;
        life.last = life.last.max(Some(at));
    }

    pub fn add_fence(&mut self, range: StripeRange) {
        // Ranges are granted in order and retired about so: most join the one before.
        let (mut first, mut end) = (range.first, range.first.counter.saturating_add(range.count));
        let same = |s: &StripeId| (s.incarnation, s.group) == (range.first.incarnation, range.first.group);
        let touching: Vec<(StripeId, u64)> = self
            .fences
            .range(..=StripeId { counter: end, ..range.first })
            .rev()
            .take_while(|(s, n)| same(s) && s.counter.saturating_add(**n) >= range.first.counter)
            .map(|(s, n)| (*s, *n))
            .collect();
        for (s, n) in touching {
            self.fences.remove(&s);
            first = first.min(s);
            end = end.max(s.counter.saturating_add(n));
        }
        self.fences.insert(first, end - first.counter);
    }

    pub fn fenced(&self, stripe: StripeId) -> bool {
        let before = self.fences.range(..=stripe).next_back();
        before.is_some_and(|(first, count)| StripeRange { first: *first, count: *count }.contains(stripe))
    }

    /// Whether every id of the range is refused.
    pub fn all_fenced(&self, range: StripeRange) -> bool {
        let before = self.fences.range(..=range.first).next_back();
        before.is_some_and(|(first, count)| {
            let fence = StripeRange { first: *first, count: *count };
            let last = StripeId { counter: range.first.counter.saturating_add(range.count.saturating_sub(1)), ..range.first };
            fence.contains(range.first) && fence.contains(last)
        })
    }

    /// A segment was retired: nothing waits for it any more.
    pub fn retired(&mut self, life: u32) {
        self.lives.remove(&life);
        self.groups.remove(&life);
        self.fills.remove(&life);
        for l in self.lives.values_mut() {
            l.targets.remove(&life);
        }
    }

    /// Whether nothing in the segment of this life is needed.
    pub fn dead(&self, life: u32, covered: Option<Position>) -> bool {
        self.lives.get(&life).is_none_or(|l| l.live_bytes == 0 && !l.pinned(covered))
    }

    /// After a recovery: keeps what lies in segments in service, and counts it.
    ///
    /// No segment has had the life `next_life` or a later one. Shards there show that the index is wrong, not that they are gone.
    pub fn settle(&mut self, in_service: &BTreeSet<u32>, next_life: u32) -> Result<(), String> {
        if let Some((life, _)) = self.lives.iter().find(|(life, l)| **life >= next_life && l.live_bytes > 0) {
            return Err(format!("its index has shards in segment {life}, but the log has reached only segment {next_life}"));
        }

        if self.lives.iter().any(|(life, l)| l.live_bytes > 0 && !in_service.contains(life)) {
            self.shards.retain(|e| in_service.contains(&e.position.life));
            self.recount();
        }
        self.groups.retain(|life, _| in_service.contains(life));
        self.fills.retain(|life, _| in_service.contains(life));
        self.lives.retain(|life, _| in_service.contains(life));
        for life in self.lives.values_mut() {
            life.targets.retain(|t| in_service.contains(t));
        }
        Ok(())
    }

    /// Adds the next shards of a checkpoint.
    pub fn load(&mut self, shards: BTreeMap<Key, Entry>) {
        if shards.keys().next().copied() > self.shards.last_key() {
            self.count(shards.iter());
            self.shards.append(shards);
        } else {
            shards.into_iter().for_each(|(key, entry)| _ = self.insert(key, entry));
        }
    }

    /// Counts live bytes anew.
    pub fn recount(&mut self) {
        self.live_bytes = 0;
        self.saved_bytes = 0;
        self.lives.values_mut().for_each(|l| l.live_bytes = 0);
        self.groups.clear();
        self.spans.clear();
        let shards = std::mem::take(&mut self.shards);
        self.count(shards.iter());
        self.shards = shards;
    }

    fn count<'a>(&mut self, shards: impl Iterator<Item = (&'a Key, &'a Entry)>) {
        let mut previous = None;
        for (key, entry) in shards {
            add_to_span(&mut self.spans, *key, *entry);
            let (life, group) = (entry.position.life, key.group());
            if previous.replace((life, group)) != Some((life, group)) {
                self.groups.entry(life).or_default().insert(group);
            }
            let at = entry.location();
            self.fills.entry(life).or_default().add(&at);
            let bytes = at.stored_bytes();
            self.live_bytes += bytes;
            self.saved_bytes += entry.saved_bytes();
            self.lives.entry(entry.position.life).or_default().live_bytes += bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stripe(counter: u64) -> StripeId {
        StripeId { incarnation: 1, group: 0, counter }
    }
    fn key(counter: u64) -> Key {
        ShardKey { stripe: stripe(counter), shard: 2 }.into()
    }
    fn entry(life: u32, block: u32) -> Entry {
        Entry { position: Position { life, block }, payload_blocks: 1, decoded_blocks: 0 }
    }
    fn at(life: u32, block: u32) -> Position {
        Position { life, block }
    }

    #[test]
    fn a_segment_lists_only_the_key_groups_of_its_shards() {
        let mut i = Index::default();
        for n in 0..5000 {
            i.insert(key(n), entry(n as u32 / 1000, 2 + n as u32));
        }
        let groups = i.groups.clone();
        assert_eq!(groups[&2].iter().map(|k| k.stripe().counter).collect::<Vec<_>>(), [1024, 2048]);
        i.recount();
        assert_eq!(i.groups, groups);
        i.retired(2);
        assert!(!i.groups.contains_key(&2));
    }

    #[test]
    fn span_digests_depend_only_on_the_shards_that_are_held() {
        let (mut i, mut fresh) = (Index::default(), Index::default());
        for n in [1, 2, 3, 5000] {
            i.insert(key(n), entry(1, 2 + n as u32));
        }
        i.insert(key(1), entry(2, 2));
        i.delete(stripe(2), at(3, 2));
        i.drop_shard(key(5000), at(3, 3));
        fresh.insert(key(3), entry(7, 2));
        fresh.insert(key(1), entry(7, 4));
        assert_eq!((&i.spans, i.spans.len()), (&fresh.spans, 1));
        // The segment that holds stripe 3 is lost.
        i.settle(&BTreeSet::from([2, 3]), 4).unwrap();
        assert_eq!(i.spans[&stripe(0)], HeldSpan { first: stripe(0), digest: key_hash(key(1).into()), bytes: 8192 });
    }

    #[test]
    fn shards_in_a_segment_that_never_existed_are_an_error_and_are_not_dropped() {
        for life in [4, 1 << 31 | 2] {
            let mut i = Index::default();
            i.insert(key(1), entry(life, 2));
            assert!(i.settle(&BTreeSet::from([2, 3]), 4).is_err_and(|why| why.contains(&life.to_string())));
            assert_eq!(i.shards.len(), 1);
        }
    }

    #[test]
    fn a_delete_pins_its_segment_until_its_targets_are_retired() {
        let mut i = Index::default();
        i.insert(key(1), entry(1, 2));
        i.insert(key(2), entry(2, 2));
        i.delete(stripe(1), at(3, 9));
        assert!(i.dead(1, None) && !i.dead(2, None) && !i.dead(3, None));
        i.retired(1);
        assert!(i.dead(3, None));
    }

    #[test]
    fn a_delete_behind_both_checkpoints_pins_nothing() {
        let mut i = Index::default();
        i.insert(key(1), entry(1, 2));
        i.insert(key(9), entry(1, 4));
        i.delete(stripe(1), at(3, 9));
        assert!(!i.dead(3, Some(at(3, 9))), "the checkpoint stands before it");
        assert!(i.dead(3, Some(at(3, 10))));
        assert!(!i.dead(1, Some(at(3, 10))), "the other shard lives");
    }

    #[test]
    fn a_later_copy_pins_its_segment_while_the_older_one_is_there() {
        let mut i = Index::default();
        i.insert(key(1), entry(1, 2));
        i.insert(key(5), entry(1, 4));
        i.insert(key(1), entry(2, 2));
        i.delete(stripe(1), at(3, 2));
        assert!(!i.dead(2, None), "else a recovery would find the copy in life 1 and no delete");
        i.delete(stripe(5), at(3, 3));
        i.retired(1);
        assert!(i.dead(2, None) && !i.dead(3, None));
    }

    #[test]
    fn older_records_applied_after_newer_ones_change_nothing() {
        let mut i = Index::default();
        assert!(i.insert(key(1), entry(2, 8)));
        assert!(!i.insert(key(1), entry(2, 8)) && !i.insert(key(1), entry(1, 8)));
        i.delete(stripe(1), at(2, 4));
        assert_eq!((i.shards.len(), i.live_bytes), (1, 8192));
    }

    #[test]
    fn fences_that_touch_are_one_and_refuse_what_they_hold() {
        let mut i = Index::default();
        for (first, count) in [(10, 5), (30, 5), (15, 5), (19, 11)] {
            i.add_fence(StripeRange { first: stripe(first), count });
        }
        assert_eq!(i.fences.len(), 1);
        assert!(i.fenced(stripe(10)) && i.fenced(stripe(34)) && !i.fenced(stripe(35)) && !i.fenced(stripe(9)));
        assert!(!i.fenced(StripeId { group: 1, ..stripe(20) }));
    }
}
