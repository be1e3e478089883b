//! The part of a file's committed extent map that the mount knows.
//!
//! Each cached chunk is one sorted array of spans, which covers the whole chunk. A span is an extent, a hole, or unknown.
//! Spans name their stripe by its slot in a table of the file, so a stripe's record is held once.

mod background;
pub(crate) mod eviction;
mod guesses;
mod loads;
mod moves;
mod stripes;

use crate::data::extent::{ExtentTree, Place};
use crate::data::inline::{Inlined, Keeper};
use crate::data::map::eviction::{CachedMaps, Usage};
use crate::data::map::loads::Loads;
use crate::data::map::moves::Watch;
use crate::data::map::stripes::{HOLE, Slot, Stripes, UNKNOWN};
use holdfast_meta_client::MapPart;
use holdfast_objstore_proto::meta::CHUNK_BYTES;
use smallvec::SmallVec;
use std::cell::Cell;
use std::collections::{BTreeSet, HashMap};
use std::ops::Range;
use std::sync::Weak;
use std::sync::atomic::AtomicU32;

const CHUNK: u32 = CHUNK_BYTES as u32;

/// It ends where the next one starts.
#[derive(Debug, Clone, Copy)]
struct Span {
    start: u32,
    slot: Slot,
    stripe_offset: u32,
}

impl Span {
    fn starting_at(self, start: u32) -> Span {
        Span { start, stripe_offset: self.stripe_offset + (start - self.start), ..self }
    }

    fn continues(self, before: Span) -> bool {
        self.slot == before.slot
            && (matches!(self.slot, HOLE | UNKNOWN) || before.starting_at(self.start).stripe_offset == self.stripe_offset)
    }
}

struct Chunk {
    spans: Vec<Span>,
    /// Ties it to its entry in the order of eviction.
    ticket: u64,
    /// Hits less misses since its last turn in that order.
    net_hits: Cell<i16>,
    /// The leader has seen a sequential reader ask for these spans.
    is_reported: bool,
}

impl Chunk {
    fn count_hits(&self, hits: i16) {
        self.net_hits.set(self.net_hits.get().saturating_add(hits));
    }

    /// The positions of the spans that overlap a range, which is not empty.
    fn positions(&self, range: &Range<u32>) -> Range<usize> {
        let first = self.spans.partition_point(|span| span.start <= range.start) - 1;
        first..first + self.spans[first..].iter().take_while(|span| span.start < range.end).count()
    }

    fn end_of(&self, position: usize) -> u32 {
        self.spans.get(position + 1).map_or(CHUNK, |next| next.start)
    }

    fn set(&mut self, new: Span, end: u32, stripes: &mut Stripes) {
        let Range { start: first, end: behind } = self.positions(&(new.start..end));
        // The neighbours are replaced too, because they may merge with the new span.
        let replaced = first.saturating_sub(1)..self.spans.len().min(behind + 1);
        let before = self.spans[replaced.start..=first].iter().copied().filter(|span| span.start < new.start);
        let rest = (end < self.end_of(behind - 1)).then(|| self.spans[behind - 1].starting_at(end));
        let mut spans: SmallVec<Span, 6> = before.chain([new]).chain(rest).chain(self.spans.get(behind).copied()).collect();
        spans.dedup_by(|span, before| span.continues(*before));
        spans.iter().for_each(|span| stripes.refer(span.slot));
        let len = self.spans.len() + spans.len() - replaced.len();
        if len > self.spans.capacity() {
            self.spans.reserve_exact(len + len / 4 - self.spans.len());
        }
        self.spans.splice(replaced, spans).for_each(|span| stripes.release(span.slot));
        if len < self.spans.capacity() / 4 {
            self.spans.shrink_to_fit();
        }
    }
}

struct Known {
    chunks: HashMap<u32, Chunk>,
    stripes: Stripes,
    /// The capacity of all chunks.
    spans: usize,
    /// Includes every chunk that has inline bytes.
    inline: BTreeSet<u32>,
    usage: Usage,
    /// The steps that the task which loads the rest of the map may still take. The task owns the counter.
    credit: Weak<AtomicU32>,
    watch: Watch,
}

impl Known {
    /// Does nothing where no chunk is cached.
    fn set_all(&mut self, range: Range<u64>, slot: Slot) {
        by_chunk(range).for_each(|(index, part)| self.set(index, Span { start: part.start, slot, stripe_offset: 0 }, part.end));
    }

    fn set(&mut self, index: u32, span: Span, end: u32) {
        let Some(chunk) = self.chunks.get_mut(&index) else { return };
        self.spans -= chunk.spans.capacity();
        chunk.set(span, end, &mut self.stripes);
        self.spans += chunk.spans.capacity();
        chunk.is_reported = false;
        self.watch.note_spans(chunk.spans.len());
    }

    fn lay(&mut self, offset: u64, place: Place, keeper: &Keeper) {
        for (index, part) in by_chunk(offset..offset + u64::from(place.len)) {
            if self.chunks.contains_key(&index) {
                self.inline.extend(place.inline.as_ref().map(|_| index));
                let stripe_offset = place.stripe_offset + (chunk_range(index).start + u64::from(part.start) - offset) as u32;
                let slot = self.stripes.slot_for(&place, keeper);
                self.set(index, Span { start: part.start, slot, stripe_offset }, part.end);
            }
        }
    }

    fn remove(&mut self, index: u32) {
        let Some(chunk) = self.chunks.remove(&index) else { return };
        self.inline.remove(&index);
        self.spans -= chunk.spans.capacity();
        chunk.spans.iter().for_each(|span| self.stripes.release(span.slot));
        if self.chunks.len() < self.chunks.capacity() / 4 {
            self.chunks.shrink_to_fit();
        }
    }

    /// Gives unused memory back, and reports the rest.
    fn settle(&mut self) {
        if let Some(new_slots) = self.stripes.compact(self.spans) {
            for span in self.chunks.values_mut().flat_map(|chunk| &mut chunk.spans) {
                span.slot = new_slots.get(span.slot as usize).copied().unwrap_or(span.slot);
            }
        }
        let tables = size_of::<Self>() + self.chunks.capacity() * size_of::<(u32, Chunk)>() + self.stripes.memory_bytes();
        self.usage.set(self.chunks.len(), tables + self.spans * size_of::<Span>());
    }
}

#[derive(Default)]
pub struct MapCache {
    known: Option<Box<Known>>,
    loads: Loads,
    /// Raised by whatever makes a map read under way stale.
    pub epoch: u64,
}

impl MapCache {
    fn change(&mut self, change: impl FnOnce(&mut Known)) {
        let Some(known) = &mut self.known else { return };
        change(known);
        if known.chunks.is_empty() { self.known = None } else { known.settle() }
    }

    fn chunk(&self, index: u32) -> Option<&Chunk> {
        self.known.as_ref()?.chunks.get(&index)
    }

    pub fn forget(&mut self) {
        self.epoch += 1;
        self.known = None;
    }

    /// Also voids the requests in flight, which may have seen the range before its change.
    pub fn forget_range(&mut self, range: Range<u64>) {
        self.epoch += 1;
        self.change(|known| {
            let chunks = chunks_of(&range);
            let candidates =
                if chunks.len() < known.chunks.len() { Vec::from_iter(chunks) } else { known.chunks.keys().copied().collect() };
            for chunk in candidates.into_iter().map(chunk_range) {
                known.set_all(chunk.start.max(range.start)..chunk.end.min(range.end), UNKNOWN);
            }
        });
    }

    pub fn forget_chunk(&mut self, index: u32) {
        self.change(|known| known.remove(index));
    }

    /// `published` has the extents that may be newer than `part`. `enqueue` gives each new chunk its ticket.
    fn load(&mut self, part: MapPart, published: &ExtentTree, maps: &CachedMaps, keeper: &Keeper, mut enqueue: impl FnMut(u32) -> u64) {
        let (chunks, stripes, inline, credit, watch) = Default::default();
        self.known.get_or_insert_with(|| Box::new(Known { chunks, stripes, spans: 0, inline, usage: maps.usage(), credit, watch }));

        self.change(|known| {
            for index in chunks_of(&part.range) {
                known.chunks.entry(index).or_insert_with(|| {
                    known.spans += 1;
                    Chunk {
                        spans: vec![Span { start: 0, slot: UNKNOWN, stripe_offset: 0 }],
                        ticket: enqueue(index),
                        net_hits: 0.into(),
                        is_reported: false,
                    }
                });
            }
            known.set_all(part.range.clone(), HOLE);
            for e in part.extents {
                let place =
                    Place { len: e.len, stripe: e.stripe, stripe_offset: e.stripe_offset, inline: e.inline.map(Inlined::sent), born: 0 };
                known.lay(e.offset, place, keeper);
            }
            for (offset, place) in published.overlaps(part.range) {
                known.lay(offset, place, keeper);
            }
        });
    }

    /// Returns the previous value, which is false for a chunk that is not cached.
    pub fn set_reported(&mut self, index: u32, is_reported: bool) -> bool {
        let chunk = self.known.as_mut().and_then(|known| known.chunks.get_mut(&index));
        chunk.is_some_and(|chunk| std::mem::replace(&mut chunk.is_reported, is_reported))
    }

    /// A read has not found its part of a cached chunk. That read looks again, and then counts as a hit.
    fn count_miss(&self, index: u32) {
        self.chunk(index).into_iter().for_each(|chunk| chunk.count_hits(-2));
    }

    fn cached_chunks(&self) -> usize {
        self.known.as_ref().map_or(0, |known| known.chunks.len())
    }

    fn has_inline(&self) -> bool {
        self.known.as_ref().is_some_and(|known| !known.inline.is_empty())
    }

    /// Forgets the extents whose bytes are kept with the map, and nothing else.
    fn forget_inline(&mut self) {
        self.change(|known| {
            for index in std::mem::take(&mut known.inline) {
                let chunk = &known.chunks[&index];
                let inline = chunk.spans.iter().enumerate().filter(|(_, span)| known.stripes.is_inline(span.slot));
                for (start, end) in Vec::from_iter(inline.map(|(at, span)| (span.start, chunk.end_of(at)))) {
                    known.set(index, Span { start, slot: UNKNOWN, stripe_offset: 0 }, end);
                }
            }
        });
    }

    /// Records a published extent, if its chunk is cached or being loaded.
    pub fn lay(&mut self, offset: u64, place: Place, keeper: &Keeper) {
        self.loads.note_published(offset, &place);
        self.change(|known| known.lay(offset, place, keeper));
    }

    pub fn truncate(&mut self, size: u64) {
        self.epoch += 1;
        self.change(|known| {
            for chunk in Vec::from_iter(known.chunks.keys().map(|index| chunk_range(*index))) {
                known.set_all(chunk.start.max(size)..chunk.end, HOLE);
            }
        });
    }

    pub fn knows(&self, range: Range<u64>) -> bool {
        by_chunk(range).all(|(index, part)| {
            self.chunk(index).is_some_and(|chunk| chunk.spans[chunk.positions(&part)].iter().all(|span| span.slot != UNKNOWN))
        })
    }

    /// The known extents within `range`, clipped to it, in order.
    pub fn overlaps(&self, range: Range<u64>) -> impl Iterator<Item = (u64, Place)> {
        by_chunk(range).filter_map(|(index, part)| Some((index, part, self.chunk(index)?))).flat_map(move |(index, part, chunk)| {
            chunk.count_hits(1);
            chunk.positions(&part).filter_map(move |at| {
                let span = chunk.spans[at].starting_at(chunk.spans[at].start.max(part.start));
                let place =
                    self.known.as_ref()?.stripes.place(span.slot, span.stripe_offset, chunk.end_of(at).min(part.end) - span.start)?;
                Some((chunk_range(index).start + u64::from(span.start), place))
            })
        })
    }
}

/// The chunks of a range, each with its part of it.
fn by_chunk(range: Range<u64>) -> impl Iterator<Item = (u32, Range<u32>)> {
    let chunks = if range.is_empty() { 0..0 } else { chunks_of(&range) };
    chunks.map(move |index| {
        let chunk = chunk_range(index);
        (index, range.start.saturating_sub(chunk.start) as u32..(range.end.min(chunk.end) - chunk.start) as u32)
    })
}

pub fn chunk_range(chunk: u32) -> Range<u64> {
    chunk as u64 * CHUNK_BYTES..(chunk as u64 + 1) * CHUNK_BYTES
}

/// The chunks that hold `range`.
pub fn chunks_of(range: &Range<u64>) -> Range<u32> {
    (range.start / CHUNK_BYTES) as u32..range.end.div_ceil(CHUNK_BYTES) as u32
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_objstore_base::rng::Rng;
    use holdfast_objstore_proto::{StripeId, StripeMeta};

    fn place(counter: u64, stripe_offset: u32, len: u64, is_inline: bool) -> Place {
        let stripe = StripeMeta::bare(StripeId { counter, ..StripeId::default() }, CHUNK).into();
        Place { len: len as u32, stripe, stripe_offset, inline: is_inline.then(|| Inlined::sent("x".into())), born: 0 }
    }

    fn load_hole(map: &mut MapCache, maps: &CachedMaps, range: Range<u64>) {
        map.load(MapPart { file_size: 0, range, extents: Vec::new() }, &ExtentTree::default(), maps, &Keeper::default(), |_| 0);
    }

    #[test]
    fn it_agrees_with_a_model_of_single_bytes_around_a_chunk_border() {
        const BASE: u64 = CHUNK_BYTES - 100;
        let (maps, keeper, mut map, mut rng) = (CachedMaps::default(), Keeper::default(), MapCache::default(), Rng::new(1));
        // Unknown, a hole, or a stripe's byte.
        let mut model: [Option<Option<(u64, u32)>>; 200] = [None; 200];

        for _ in 0..5000 {
            let start = rng.below(200);
            let end = (start + 1 + rng.below(20) * rng.below(2)).min(200);
            let is_cached = [0, 1].map(|index| map.chunk(index).is_some());
            let cached = |bytes: Range<u64>| bytes.map(|byte| byte as usize).filter(move |byte| is_cached[byte / 100]);

            match rng.below(100) {
                0 => {
                    map.forget_chunk(start as u32 / 100);
                    model[start as usize / 100 * 100..][..100].fill(None);
                }
                1 => {
                    map.truncate(BASE + start);
                    cached(start..200).for_each(|byte| model[byte] = Some(None));
                }
                2 => {
                    map.forget_inline();
                    model.iter_mut().filter(|byte| matches!(byte, Some(Some((..10, _))))).for_each(|byte| *byte = None);
                    assert_eq!(keeper.bytes(), 0);
                }
                3..5 => {
                    map.forget_range(BASE + start..BASE + end);
                    model[start as usize..end as usize].fill(None);
                }
                5..15 => {
                    load_hole(&mut map, &maps, BASE + start..BASE + end);
                    model[start as usize..end as usize].fill(Some(None));
                }
                _ => {
                    let (stripe, shift) = (rng.below(40), rng.below(2) as u32);
                    map.lay(BASE + start, place(stripe, start as u32 + shift, end - start, stripe < 10), &keeper);
                    cached(start..end).for_each(|byte| model[byte] = Some(Some((stripe, byte as u32 + shift))));
                }
            }

            for (at, expected) in (BASE..).zip(model) {
                let found = map.overlaps(at..at + 1).next().map(|(_, place)| (place.stripe.id.counter, place.stripe_offset));
                assert_eq!(map.knows(at..at + 1).then_some(found), expected);
            }
        }

        map.forget();
        assert_eq!((maps.bytes(), keeper.bytes()), (0, 0));
    }

    #[test]
    fn a_late_reply_does_not_hide_what_was_published_meanwhile() {
        const BORDER: u64 = CHUNK_BYTES;
        let (maps, keeper, mut map) = (CachedMaps::default(), Keeper::default(), MapCache::default());
        load_hole(&mut map, &maps, chunk_range(1));
        let load = map.loads.begin(&(0..10));
        for (stripe, offset, len) in [(1, 100, 20), (2, 90, 20), (3, BORDER - 10, 20), (4, BORDER, 10)] {
            map.lay(offset, place(stripe, 0, len, false), &keeper);
        }
        let published = map.loads.end(load);
        map.load(MapPart { file_size: 0, range: chunk_range(0), extents: Vec::new() }, &published, &maps, &keeper, |_| 0);
        let found = Vec::from_iter(map.overlaps(0..2 * BORDER).map(|(at, p)| (p.stripe.id.counter, at, p.len, p.stripe_offset)));
        assert_eq!(found, [(2, 90, 20, 0), (1, 110, 10, 10), (3, BORDER - 10, 10, 0), (4, BORDER, 10, 0)]);
    }

    #[test]
    fn an_extent_of_batched_random_writes_takes_under_24_bytes_and_frees_them() {
        let (maps, keeper, mut map, mut rng) = (CachedMaps::default(), Keeper::default(), MapCache::default(), Rng::new(2));
        let size = 64 * CHUNK_BYTES;
        load_hole(&mut map, &maps, 0..size);
        let rewrite = |map: &mut MapCache| (0..64).for_each(|n| map.lay(n * CHUNK_BYTES, place(n, 0, CHUNK_BYTES, false), &keeper));
        rewrite(&mut map);
        let fresh = maps.bytes();
        for n in 0..16_000 {
            map.lay(rng.below(size / 4096) * 4096, place(100 + n / 22, n as u32 % 22 * 4096, 4096, false), &keeper);
        }
        assert!(maps.bytes() < 24 * map.overlaps(0..size).count(), "{}", maps.bytes());
        rewrite(&mut map);
        assert!(maps.bytes() < 2 * fresh, "{} after {fresh}", maps.bytes());
    }
}
