//! Bounded pages of a file's extent map, for a reader that loads the map in the background.
//!
//! A stripe of random writes has blocks in many chunks. The reader names the stripes whose records it has, so a run of pages sends each once.

use super::{Extent, MappedExtent};
use crate::{InodeId, StripeId, StripeMeta, StripeRange};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct MapQuery {
    pub ino: InodeId,
    /// The page covers its start, and may end early.
    pub range: Range<u64>,
    pub extents_max: usize,
    /// The stripes whose records the reader has, in order.
    pub known: Vec<StripeRange>,
}

impl MapQuery {
    /// The leader answers no other request while it reads a page.
    pub const EXTENTS_MAX: usize = 2048;
    pub const CHUNKS_MAX: u64 = 128;
    pub const KNOWN_RANGES_MAX: usize = 4096;

    pub fn knows(&self, stripe: StripeId) -> bool {
        self.known[..self.known.partition_point(|range| range.first <= stripe)].last().is_some_and(|range| range.contains(stripe))
    }
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct MapPage {
    /// Bytes without an extent are holes, from the start of the query up to here.
    pub end: u64,
    /// In file order. The first and the last may reach beyond the page.
    pub extents: Vec<Extent>,
    /// For the stripes that the query did not name. A bare record stands for inline data, which a page does not carry.
    pub records: Vec<Arc<StripeMeta>>,
}

/// The chunks of one file whose data background work has copied to other stripes. It is only a hint.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MovedChunks {
    /// Where the next question continues.
    pub next: u64,
    /// In order, each once.
    pub chunks: Vec<u32>,
}

/// The stripe records that a run of pages has brought.
#[derive(Debug, Default)]
pub struct PageRecords(BTreeMap<StripeId, Arc<StripeMeta>>);

impl PageRecords {
    /// Bounds the work of each query.
    const COUNT_MAX: usize = 32_768;

    /// For [`MapQuery::known`]. One writer's stripes have consecutive ids, so the ranges are few.
    pub fn ranges(&mut self) -> Vec<StripeRange> {
        if self.0.len() > Self::COUNT_MAX {
            self.0.clear();
        }

        let mut ranges: Vec<StripeRange> = Vec::new();
        for &id in self.0.keys() {
            let is_full = ranges.len() == MapQuery::KNOWN_RANGES_MAX;
            match ranges.last_mut() {
                Some(last) if StripeRange { count: last.count + 1, ..*last }.contains(id) => last.count += 1,
                _ if is_full => break,
                _ => ranges.push(StripeRange { first: id, count: 1 }),
            }
        }
        ranges
    }

    /// The ranges that `page` describes, each with its extents. They leave out inline data. `None` if the page is no answer for `asked`.
    pub fn resolve(&mut self, asked: &Range<u64>, page: MapPage) -> Option<Vec<(Range<u64>, Vec<MappedExtent>)>> {
        if page.end <= asked.start || page.end > asked.end {
            return None;
        }
        self.0.extend(page.records.into_iter().map(|record| (record.id, record)));

        let (mut parts, mut extents) = (Vec::new(), Vec::with_capacity(page.extents.len()));
        let (mut part_start, mut previous_end) = (asked.start, 0);
        for extent in page.extents {
            let stripe = self.0.get(&extent.stripe)?;
            let extent_end = extent.offset.checked_add(extent.len.into())?;
            if extent.offset < previous_end || extent.stripe_offset.checked_add(extent.len)? > stripe.len {
                return None;
            }
            previous_end = extent_end;

            let (start, end) = (extent.offset.max(asked.start), extent_end.min(page.end));
            if start >= end {
                continue;
            }
            if stripe.is_bare() {
                parts.push((part_start..start, std::mem::take(&mut extents)));
                part_start = end;
            } else {
                let stripe_offset = extent.stripe_offset + (start - extent.offset) as u32;
                extents.push(MappedExtent {
                    offset: start,
                    len: (end - start) as u32,
                    stripe: stripe.clone(),
                    stripe_offset,
                    inline: None,
                });
            }
        }

        parts.push((part_start..page.end, extents));
        parts.retain(|(range, _)| !range.is_empty());
        Some(parts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::OsdId;

    fn id(counter: u64) -> StripeId {
        StripeId { counter, ..StripeId::default() }
    }

    fn stored(counter: u64) -> Arc<StripeMeta> {
        Arc::new(StripeMeta { osds: [OsdId(1)].into_iter().collect(), ..StripeMeta::bare(id(counter), 100) })
    }

    fn extent(offset: u64, len: u32, stripe: u64) -> Extent {
        Extent { offset, len, stripe: id(stripe), stripe_offset: 5 }
    }

    #[test]
    fn a_page_describes_neither_inline_data_nor_bytes_outside_its_range() {
        let records = vec![stored(1), StripeMeta::bare(id(2), 100).into()];
        let page = MapPage { end: 70, extents: vec![extent(0, 20, 1), extent(30, 10, 2), extent(60, 20, 1)], records };
        let parts = PageRecords::default().resolve(&(10..90), page).unwrap();

        let found = Vec::from_iter(parts.iter().map(|(range, map)| (range.clone(), map[0].offset, map[0].len, map[0].stripe_offset)));
        assert_eq!(found, [(10..30, 10, 10, 15), (40..70, 60, 10, 5)]);
    }

    #[test]
    fn a_page_that_does_not_fit_its_query_is_refused() {
        let resolve = |end, extents| PageRecords::default().resolve(&(10..90), MapPage { end, extents, records: vec![stored(1)] });
        assert!(resolve(90, vec![extent(10, 80, 1)]).is_some());
        assert!(resolve(10, Vec::new()).is_none() && resolve(91, Vec::new()).is_none());
        assert!(resolve(90, vec![extent(10, 5, 2)]).is_none(), "no record");
        assert!(resolve(90, vec![extent(10, 96, 1)]).is_none(), "beyond the stripe");
        assert!(resolve(90, vec![extent(10, 5, 1), extent(14, 5, 1)]).is_none(), "an overlap");
    }

    #[test]
    fn a_query_names_exactly_the_records_that_have_arrived() {
        let (mut records, arrived) = (PageRecords::default(), [3, 4, 5, 7, 20, 21]);
        records.resolve(&(0..1), MapPage { end: 1, extents: Vec::new(), records: arrived.map(stored).into() }).unwrap();

        let query = MapQuery { ino: InodeId(1), range: 0..1, extents_max: 1, known: records.ranges() };
        assert_eq!(query.known.len(), 3);
        assert_eq!(Vec::from_iter((0..30).filter(|counter| query.knows(id(*counter)))), arrived);
    }
}
