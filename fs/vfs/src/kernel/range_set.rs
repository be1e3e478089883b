//! A set of byte ranges with a bounded size. When it is full, it grows to a superset.

use smallvec::SmallVec;
use std::ops::Range;

/// 16 KiB for each file. A superset costs only needless invalidations.
const RANGES_MAX: usize = 1024;

/// The ranges ascend, and no two touch.
#[derive(Debug, Default)]
pub(super) struct RangeSet(SmallVec<Range<u64>, 1>);

pub(super) fn overlap(a: &Range<u64>, b: &Range<u64>) -> Option<Range<u64>> {
    Some(a.start.max(b.start)..a.end.min(b.end)).filter(|both| !both.is_empty())
}

pub(super) fn hull(a: Range<u64>, b: Range<u64>) -> Range<u64> {
    a.start.min(b.start)..a.end.max(b.end)
}

impl RangeSet {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn ranges(&self) -> &[Range<u64>] {
        &self.0
    }

    pub fn clear(&mut self) {
        self.0.clear();
    }

    pub fn insert(&mut self, range: Range<u64>) {
        if range.is_empty() {
            return;
        }
        let first = self.0.partition_point(|own| own.end < range.start);
        let end = self.0.partition_point(|own| own.start <= range.end);
        let merged = self.0.drain(first..end).fold(range, hull);
        self.0.insert(first, merged);
        self.bound();
    }

    /// The positions of the ranges that overlap `range`.
    fn overlapping(&self, range: &Range<u64>) -> Range<usize> {
        self.0.partition_point(|own| own.end <= range.start)..self.0.partition_point(|own| own.start < range.end)
    }

    /// The smallest range that has all bytes of the set within `range`.
    pub fn hull_within(&self, range: &Range<u64>) -> Option<Range<u64>> {
        let found = self.0.get(self.overlapping(range))?;
        overlap(&(found.first()?.start..found.last()?.end), range)
    }

    /// What remains of `range` without the ranges of the set that have at least `len_min` bytes.
    pub fn gaps_within(&self, range: &Range<u64>, len_min: u64) -> Vec<Range<u64>> {
        let mut gaps = Vec::new();
        let mut start = range.start;
        for own in self.0.get(self.overlapping(range)).unwrap_or_default().iter().filter(|own| own.end - own.start >= len_min) {
            gaps.push(start..own.start);
            start = own.end;
        }

        gaps.push(start..range.end);
        gaps.retain(|gap| !gap.is_empty());
        gaps
    }

    /// Removes `range`, and returns [`Self::hull_within`] it.
    pub fn take(&mut self, range: &Range<u64>) -> Option<Range<u64>> {
        let taken = self.hull_within(range)?;
        let positions = self.overlapping(range);
        let all = self.0[positions.clone()].iter().cloned().reduce(hull)?;
        let rest = [all.start..taken.start, taken.end..all.end];
        self.0.splice(positions, rest.into_iter().filter(|part| !part.is_empty()));
        self.bound();
        Some(taken)
    }

    /// Closes the smaller half of the gaps.
    fn bound(&mut self) {
        if self.0.len() <= RANGES_MAX {
            return;
        }
        let mut gaps = Vec::from_iter(self.0.windows(2).map(|pair| pair[1].start - pair[0].end));
        let median = *gaps.select_nth_unstable(RANGES_MAX / 2).1;
        self.0.dedup_by(|next, kept| {
            let is_close = next.start - kept.end <= median;
            if is_close {
                kept.end = next.end;
            }
            is_close
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_objstore_base::rng::Rng;

    #[test]
    fn the_set_agrees_with_a_list_of_its_bytes() {
        let mut rng = Rng::new(1);
        let mut set = RangeSet::default();
        let mut bytes = [false; 120];
        for _ in 0..5000 {
            let start = rng.below(100);
            let range = start..start + rng.below(20);
            let present = || range.clone().filter(|at| bytes[*at as usize]);
            let expected = present().min().zip(present().max()).map(|(first, last)| first..last + 1);
            assert_eq!(set.hull_within(&range), expected);
            let inserts = rng.coin();
            if inserts {
                set.insert(range.clone());
            } else {
                assert_eq!(set.take(&range), expected);
            }
            bytes[range.start as usize..range.end as usize].fill(inserts);
        }
    }

    #[test]
    fn a_full_set_keeps_every_byte() {
        let mut set = RangeSet::default();
        let ranges = || (0..5000u64).map(|n| 2 * n * n..2 * n * n + 1);
        ranges().for_each(|range| set.insert(range));
        assert!(set.0.len() <= RANGES_MAX);
        assert!(ranges().all(|range| set.hull_within(&range) == Some(range)));
    }
}
