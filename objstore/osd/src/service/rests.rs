//! Measures the unused ends of segments, and plans where the copies of a round of cleaning will lie. Pure: no I/O.
//!
//! A record never spans two segments, so a segment ends with an unused rest. Copying in the old order would only move those rests.
//! Records of one awkward size leave the same rest in any order, so the free space must not include it.

use crate::log::Location;
use crate::log::format::DATA_START;
use holdfast_objstore_base::units::BLOCK;

/// How far shards have filled one segment. A deletion changes nothing here, so it frees all of its bytes.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Fill {
    /// From the first record of the segment to the end of its last shard.
    bytes: u64,
    largest: u64,
}

impl Fill {
    pub fn add(&mut self, at: &Location) {
        let start = u64::from(at.position.block.saturating_sub(DATA_START)) * BLOCK as u64;
        self.bytes = self.bytes.max(start + at.stored_bytes());
        self.largest = self.largest.max(at.stored_bytes());
    }

    /// What would stay unused even if more of its largest shard had followed. A segment can be sealed long before it is full.
    fn rest(&self, room: u64) -> u64 {
        room.saturating_sub(self.bytes).checked_rem(self.largest).unwrap_or(0)
    }
}

/// The rests of the sealed segments that have shards.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Rests {
    segments: u64,
    bytes: u64,
}

impl Rests {
    pub fn of<'a>(fills: impl Iterator<Item = &'a Fill>, room: u64) -> Rests {
        fills.fold(Rests::default(), |sum, fill| Rests { segments: sum.segments + 1, bytes: sum.bytes + fill.rest(room) })
    }

    /// The rests of so many further segments, if their shards are like the stored ones.
    /// It looks no further ahead than it has measured, so that the first few segments do not decide the free space of a large device.
    pub fn ahead(&self, segments: u64) -> u64 {
        (u128::from(self.bytes) * u128::from(segments.min(self.segments)) / u128::from(self.segments.max(1))) as u64
    }

    /// The rests of so many segments, which include the measured ones.
    pub fn within(&self, segments: u64) -> u64 {
        self.ahead(segments) + self.ahead(segments.saturating_sub(self.segments))
    }
}

/// The end of the log after some records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct End {
    /// The segments that the records have begun.
    pub opened: u32,
    /// The free bytes of the last segment.
    pub rest: u64,
}

impl End {
    /// `room` is the payload of a segment.
    pub fn after(mut self, sizes: impl Iterator<Item = u64>, room: u64) -> End {
        for bytes in sizes {
            if bytes > self.rest {
                self = End { opened: self.opened + 1, rest: room };
            }
            self.rest = self.rest.saturating_sub(bytes);
        }
        self
    }
}

/// Keeps the order, except that later records go first if they fit into the rest that the next one would leave.
/// `rest` is that of the active segment.
pub(super) fn fill_rests<T>(mut records: Vec<T>, size: impl Fn(&T) -> u64, mut rest: u64, room: u64) -> Vec<T> {
    let mut ordered = Vec::with_capacity(records.len());

    while !records.is_empty() {
        ordered.extend(records.extract_if(.., |record| {
            let left = rest.checked_sub(size(record).min(room));
            rest = left.unwrap_or(rest);
            left.is_some()
        }));
        rest = room;
    }
    ordered
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROOM: u64 = 12;

    #[test]
    fn small_records_fill_the_rests_that_large_ones_leave() {
        let sizes = vec![4, 4, 1, 4, 4, 1, 4, 4, 3, 3];
        let start = End { opened: 0, rest: 1 };
        assert_eq!(start.after(sizes.iter().copied(), ROOM), End { opened: 4, rest: 9 });

        let ordered = fill_rests(sizes, |bytes| *bytes, start.rest, ROOM);
        assert_eq!(ordered, [1, 4, 4, 4, 4, 1, 4, 3, 4, 3]);
        assert_eq!(start.after(ordered.into_iter(), ROOM), End { opened: 3, rest: 5 });
    }

    #[test]
    fn a_segment_that_was_sealed_early_has_the_rest_of_a_full_one() {
        let rest = |bytes| Fill { bytes, largest: 5 }.rest(ROOM);
        assert_eq!([rest(5), rest(10), rest(11), Fill::default().rest(ROOM)], [2, 2, 1, 0]);
    }

    #[test]
    fn a_few_segments_predict_only_as_many_more() {
        let rests = Rests { segments: 3, bytes: 30 };
        assert_eq!([2, 3, 5, 1000].map(|segments| rests.within(segments)), [20, 30, 50, 60]);
        assert_eq!(Rests::default().within(1000), 0);
    }

    #[test]
    fn records_of_one_size_keep_their_order() {
        let records = Vec::from_iter(0..10);
        assert_eq!(fill_rests(records.clone(), |_| 5, 7, ROOM), records);
    }
}
