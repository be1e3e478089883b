//! Sequential reads of files that small writes have fragmented.
//!
//! The reader never waits for compaction. It reads the fragments of a request in parallel, and tells the service that they have a reader.

use crate::data::Reader;
use crate::data::read::Source;
use crate::handle::Handle;
use holdfast_objstore_proto::StripeMeta;
use holdfast_objstore_proto::gather::StripeSlice;
use holdfast_objstore_proto::meta::CHUNK_BYTES;
use std::ops::Range;
use std::sync::Arc;

/// The read cache fetches whole units of this size.
const UNIT_BYTES: u32 = 64 << 10;

pub(super) fn stripe_ranges(sources: &[Source]) -> impl Iterator<Item = (&Arc<StripeMeta>, Range<u32>)> {
    sources.iter().filter_map(|source| if let Source::Stripe(stripe, range) = source { Some((stripe, range.clone())) } else { None })
}

/// Whether the pieces are smaller than a unit on average. The service decides whether that is worth a copy.
pub(super) fn is_fragmented(sources: &[Source]) -> bool {
    let (count, bytes) = stripe_ranges(sources).fold((0, 0), |(count, bytes), (_, range)| (count + 1, bytes + range.len()));
    count > 2 && bytes / count <= UNIT_BYTES as usize
}

/// The ranges to read ahead in whole units, and the fragments to read at their own size. Among fragments, the former are the stretches of
/// one stripe that are mostly wanted. Fetching a whole unit for every other fragment would multiply the device's traffic.
pub(super) fn worth_prefetching(sources: &[Source]) -> [Vec<StripeSlice<'_>>; 2] {
    if !is_fragmented(sources) {
        return [stripe_ranges(sources).collect(), Vec::new()];
    }
    let mut ranges: Vec<_> = stripe_ranges(sources).enumerate().collect();
    ranges.sort_by_key(|(_, (stripe, range))| (stripe.id, range.start));
    // Each with its first position in the file, and its wanted bytes.
    let mut stretches: Vec<(usize, usize, &Arc<StripeMeta>, Range<u32>)> = Vec::new();
    for (position, (stripe, range)) in ranges {
        match stretches.last_mut() {
            Some((_, wanted, of, stretch)) if of.id == stripe.id && range.start <= stretch.end + UNIT_BYTES => {
                (*wanted, stretch.end) = (*wanted + range.len(), stretch.end.max(range.end));
            }
            _ => stretches.push((position, range.len(), stripe, range)),
        }
    }
    stretches.sort_by_key(|(position, ..)| *position);
    let (dense, sparse) = stretches.into_iter().partition(|(_, wanted, _, stretch)| *wanted >= stretch.len().max(UNIT_BYTES as usize) / 2);
    [dense, sparse].map(|stretches: Vec<_>| stretches.into_iter().map(|(_, _, stripe, stretch)| (stripe, stretch)).collect())
}

impl Reader {
    /// The service compacts the fragmented chunks that a map read of several chunks returns. A reader whose map is cached makes one for that.
    pub(super) fn report_fragments(&self, handle: &Handle, offset: u64) {
        let chunk = (offset / CHUNK_BYTES) as u32;
        if !handle.readahead.lock().is_new_report(chunk) {
            return;
        }
        {
            // A report serves one scan, because the leader may lose it.
            let map = &mut handle.inode.state.lock().data.map;
            if map.set_reported(chunk, false) {
                return;
            }
            map.set_reported(chunk.saturating_add(1), true);
        }

        let (meta, ino) = (self.tables.current_session().meta.clone(), handle.inode.ino);
        self.tables.runtime.spawn(async move { drop(meta.extents(ino, chunk..chunk.saturating_add(2)).await) });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_objstore_proto::StripeId;

    #[test]
    fn among_fragments_only_the_mostly_wanted_stripe_is_read_in_units() {
        let stripe = |counter| Arc::new(StripeMeta::bare(StripeId { counter, ..StripeId::default() }, 4 << 20));
        let piece = |counter, block: u32, blocks: u32| Source::Stripe(stripe(counter), block << 12..(block + blocks) << 12);
        let overwritten: Vec<_> = (0..32).flat_map(|n| [piece(1, n * 8, 7), piece(100 + u64::from(n), 0, 1)]).collect();
        let asked =
            |sources: &[Source]| Vec::from_iter(worth_prefetching(sources)[0].iter().map(|(of, range)| (of.id.counter, range.clone())));
        assert_eq!(Vec::from_iter(worth_prefetching(&overwritten)[1].iter().map(|(_, range)| range.len())), [4096; 32]);
        assert_eq!(asked(&overwritten), [(1, 0..255 << 12)]);
        assert_eq!(asked(&[piece(5, 0, 1)]), [(5, 0..4096)], "a small file is no fragment");
    }
}
