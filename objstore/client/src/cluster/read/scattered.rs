//! Read-ahead of a fragmented file from remote OSDs.
//!
//! The short fragments of one OSD share a message. A stripe that was overwritten in places is read from its device in one piece, but its
//! dead blocks do not cross the network. Whatever such a message does not bring is fetched like any other run, with decoding and hedging.

use super::cache::{Fetched, Room, UNIT, within};
use super::prefetch::{Ending, fetch_run};
use crate::cluster::Cluster;
use crate::cluster::health::hedges::ReadHedge;
use crate::cluster::slot::Slot;
use crate::remote::{RANGE_SHARDS_MAX, RANGE_SPAN_BYTES_MAX};
use bytes::Bytes;
use futures::future::join_all;
use holdfast_objstore_base::failpoint;
use holdfast_objstore_base::units::BLOCK;
use holdfast_objstore_proto::gather::StripeSlice;
use holdfast_objstore_proto::shard::{ShardKey, ShardRanges, ShardRead};
use holdfast_objstore_proto::{OsdId, StripeMeta};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use tokio::runtime::Handle;
use tokio::time::Instant;

/// Gaps of less than one part of this many are sent along, because leaving them out costs the node a copy.
const GAP_PARTS: usize = 8;

/// Wanted ranges of one shard that its device reads together.
struct Stretch<'a> {
    /// Of the first slice, in file order.
    position: usize,
    stripe: &'a Arc<StripeMeta>,
    /// In the stripe's data.
    ranges: Vec<Range<u32>>,
}

/// One cache entry that a message is to fill.
struct Item {
    ending: Ending,
    stripe: Arc<StripeMeta>,
    shard: u8,
    run: Range<u32>,
    ranges: Vec<Range<u32>>,
    room: Room,
}

impl Item {
    fn request(&self) -> ShardRanges {
        let base = self.run.start - self.run.start % self.stripe.shard_bytes();
        let ranges = self.ranges.iter().map(|range| range.start - base..range.end - base).collect();
        ShardRanges { key: ShardKey { stripe: self.stripe.id, shard: self.shard }, ranges }
    }
}

/// The stretches in file order. None crosses the border of a shard.
///
/// A gap that is live data from elsewhere in the file could not be read ahead later, while the stretch is cached. Only long stretches that
/// follow the file's order therefore have gaps.
fn stretches<'a>(slices: &[StripeSlice<'a>]) -> Vec<Stretch<'a>> {
    let mut parts = Vec::with_capacity(slices.len());
    for (position, (stripe, range)) in slices.iter().enumerate().filter(|(_, (stripe, _))| !stripe.is_bare()) {
        let (shard_bytes, mut at) = (stripe.shard_bytes(), range.start);
        while at < range.end {
            let end = range.end.min((at / shard_bytes + 1) * shard_bytes);
            parts.push((position, *stripe, at..end));
            at = end;
        }
    }
    parts.sort_by_key(|(position, stripe, range)| (stripe.id, range.start, *position));

    let mut found = Vec::new();
    for group in parts.chunk_by(|(before, a, left), (after, b, right)| {
        let is_same_shard = a.id == b.id && left.start / a.shard_bytes() == right.start / a.shard_bytes();
        is_same_shard && before < after && (left.end..=left.end + UNIT).contains(&right.start)
    }) {
        // Shorter gaps save too little, and would make the list of ranges long.
        let mut joined: Vec<(usize, Range<u32>)> = Vec::new();
        for (position, _, range) in group {
            match joined.last_mut() {
                Some((_, last)) if range.start - last.end < BLOCK as u32 => last.end = range.end,
                _ => joined.push((*position, range.clone())),
            }
        }

        let is_long = joined.iter().map(|(_, range)| range.len()).sum::<usize>() >= UNIT as usize / 2;
        for together in joined.chunks(if is_long { joined.len() } else { 1 }) {
            let ranges = together.iter().map(|(_, range)| range.clone()).collect();
            found.push(Stretch { position: together[0].0, stripe: group[0].1, ranges });
        }
    }
    found.sort_by_key(|stretch| stretch.position);
    found
}

impl Cluster {
    /// [`crate::Objects::prefetch_exactly`]. A disk cache keeps whole ranges, and a local OSD needs no message.
    pub(crate) fn begin_scattered(&self, slices: &[StripeSlice<'_>]) -> bool {
        let is_useful = self.is_networked() && self.disk_cache().is_none();
        let Some(me) = self.me.upgrade().filter(|_| is_useful && Handle::try_current().is_ok()) else { return false };

        let mut short: BTreeMap<OsdId, (Arc<Slot>, Vec<Item>)> = BTreeMap::new();
        for Stretch { stripe, ranges, .. } in stretches(slices) {
            let span = ranges[0].start..ranges[ranges.len() - 1].end;
            let (begun, refused) = self.cache.begin_for(stripe.id, span, Some(&ranges), RANGE_SPAN_BYTES_MAX, self.config.prefetches_max);
            self.metrics.prefetches.inc_by(begun.len() as u64);
            self.metrics.prefetches_refused.inc_by(refused);

            for (fetch, run, room) in begun {
                let (ending, ranges) = (Ending::new(&me, stripe.id, fetch), Vec::from_iter(within(&ranges, &run)));
                let gap_bytes = run.len() - ranges.iter().map(|range| range.len()).sum::<usize>();
                let is_short = run.len() < UNIT as usize;
                let source = self.sound_source(stripe, run.start).filter(|_| is_short || gap_bytes * GAP_PARTS >= run.len());
                let Some((shard, slot)) = source else {
                    self.spawn_fetch(run.len(), fetch_run(ending, stripe.clone(), run, room));
                    continue;
                };

                let item = Item { ending, stripe: stripe.clone(), shard, run, ranges, room };
                if is_short {
                    short.entry(slot.osd).or_insert_with(|| (slot, Vec::new())).1.push(item);
                } else {
                    me.ask_for_items(&slot, vec![item]);
                }
            }
        }

        short.into_values().for_each(|(slot, items)| me.ask_for_items(&slot, items));
        true
    }

    /// The shard that has the stripe's byte at `offset`, unless something is known against it.
    fn sound_source(&self, stripe: &StripeMeta, offset: u32) -> Option<(u8, Arc<Slot>)> {
        let shard = match stripe.code.k {
            1 => self.preference(stripe, super::first_copy(stripe))[0],
            _ => (offset / stripe.shard_bytes()) as u8,
        };
        let slot = self.slot(*stripe.osds.get(usize::from(shard))?)?;
        let is_doubtful = slot.failure().is_some() || slot.hangs() || slot.impairment().is_some() || slot.may_lack_shards();
        (stripe.missing >> shard & 1 == 0 && !is_doubtful).then_some((shard, slot))
    }

    /// Starts as few messages as hold the items.
    fn ask_for_items(self: &Arc<Self>, slot: &Arc<Slot>, mut items: Vec<Item>) {
        while !items.is_empty() {
            let (mut count, mut bytes) = (0usize, 0usize);
            while count < items.len().min(RANGE_SHARDS_MAX) && bytes + items[count].run.len() <= RANGE_SPAN_BYTES_MAX as usize {
                bytes += items[count].run.len();
                count += 1;
            }
            let message = items.drain(..count.max(1)).collect();
            self.spawn_fetch(bytes, self.clone().fetch_items(slot.clone(), message));
        }
    }

    async fn fetch_items(self: Arc<Self>, slot: Arc<Slot>, items: Vec<Item>) {
        let (first, wanted) = (items[0].stripe.clone(), Vec::from_iter(items.iter().map(Item::request)));
        let is_shared = items.len() > 1;
        let mut reads = self.get_ranges(&slot, &first, wanted).await.into_iter();

        let mut others = Vec::new();
        for Item { mut ending, stripe, run, ranges, room, .. } in items {
            match reads.next().flatten().filter(|read| read.head.digest == stripe.digest) {
                Some(read) => {
                    failpoint::reached("client.ranges_read");
                    // An entry that stays must not keep the memory of the whole message.
                    let data = if is_shared { Bytes::copy_from_slice(&read.data) } else { read.data };
                    ending.succeed(Fetched::with_gaps(run, ranges, data, room));
                }
                None => {
                    failpoint::reached("client.ranges_missed");
                    others.push(fetch_run(ending, stripe, run, room));
                }
            }
        }
        join_all(others).await;
    }

    /// `first` is the stripe of the first shard. The result is empty if the OSD is so late that other shards should be read.
    async fn get_ranges(&self, slot: &Slot, first: &StripeMeta, wanted: Vec<ShardRanges>) -> Vec<Option<ShardRead>> {
        let (bytes, shard) = (wanted.iter().map(ShardRanges::bytes).sum::<usize>() as u32, wanted[0].key.shard);
        self.metrics.gets.inc();
        self.metrics.get_bytes.inc_by(bytes.into());

        let begun = Instant::now();
        slot.read_lags.of(bytes).note_waiting(begun);
        let mut hedge = ReadHedge::new(self, first, bytes, self.read_hedge(first));
        let reads = tokio::select! {
            biased;
            reads = slot.service.get_ranges(wanted) => reads,
            () = hedge.due(1 << shard) => {
                slot.read_was_overtaken();
                return Vec::new();
            }
        };

        slot.demand.record(begun, bytes as usize);
        self.read_hedges.earn(bytes);
        slot.read_lags.of(bytes).note_answer(begun, begun.elapsed());
        slot.read_was_answered();
        reads
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_objstore_proto::{Code, StripeId};

    const KIB: u32 = 1024;

    /// The stretches of slices of one stripe with shards of 256 KiB. All numbers are in KiB.
    fn stretches_of(slices: &[(u32, u32)]) -> Vec<Vec<(u32, u32)>> {
        let (code, osds) = (Code::new(4, 2), (0..6).map(OsdId).collect());
        let stripe = Arc::new(StripeMeta { code, osds, ..StripeMeta::bare(StripeId::default(), 1024 * KIB) });
        let slices = Vec::from_iter(slices.iter().map(|(start, end)| (&stripe, start * KIB..end * KIB)));
        stretches(&slices).iter().map(|stretch| stretch.ranges.iter().map(|range| (range.start / KIB, range.end / KIB)).collect()).collect()
    }

    #[test]
    fn only_long_stretches_in_file_order_have_gaps() {
        assert_eq!(stretches_of(&[(0, 20), (24, 30), (31, 60), (200, 204)]), [vec![(0, 20), (24, 60)], vec![(200, 204)]]);
        assert_eq!(stretches_of(&[(0, 4), (8, 12)]), [[(0, 4)], [(8, 12)]]);
        assert_eq!(stretches_of(&[(44, 84), (0, 40)]), [[(44, 84)], [(0, 40)]]);
        assert_eq!(stretches_of(&[(200, 300)]), [[(200, 256)], [(256, 300)]]);
        assert_eq!(stretches_of(&[(0, 40), (0, 40)]), [[(0, 40)], [(0, 40)]], "a copy within the file");
    }
}
