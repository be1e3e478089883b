//! A set of bytes of a file.

use std::collections::BTreeMap;
use std::ops::Range;

/// Ends by start. No two ranges touch.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct ByteRanges(BTreeMap<u64, u64>);

impl ByteRanges {
    pub fn count(&self) -> usize {
        self.0.len()
    }

    pub fn insert(&mut self, mut range: Range<u64>) {
        while let Some((&start, &end)) = self.0.range(..=range.end).next_back().filter(|(_, end)| **end >= range.start) {
            self.0.remove(&start);
            range = range.start.min(start)..range.end.max(end);
        }
        self.0.insert(range.start, range.end);
    }

    /// The range that contains `offset` or ends there.
    pub fn reaching(&self, offset: u64) -> Option<Range<u64>> {
        self.0.range(..=offset).next_back().map(|(start, end)| *start..*end).filter(|range| range.end >= offset)
    }

    pub fn contains(&self, range: &Range<u64>) -> bool {
        self.reaching(range.start).is_some_and(|found| found.end >= range.end)
    }

    pub fn overlaps(&self, range: &Range<u64>) -> bool {
        self.0.range(..range.end).next_back().is_some_and(|(_, end)| *end > range.start)
    }

    pub fn next_start(&self, from: u64) -> Option<u64> {
        self.0.range(from..).next().map(|(start, _)| *start)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_three_insertions_agree_with_a_bitmap() {
        let all = Vec::from_iter((0..6).flat_map(|start| (start + 1..=6).map(move |end| start..end)));
        let bits = |range: &Range<u64>| (1u32 << range.end) - (1 << range.start);
        for case in 0..all.len().pow(3) {
            let (mut set, mut bitmap) = (ByteRanges::default(), 0);
            for range in (0..3).map(|digit| &all[case / all.len().pow(digit) % all.len()]) {
                set.insert(range.clone());
                bitmap |= bits(range);
            }
            for range in &all {
                assert_eq!((set.contains(range), set.overlaps(range)), (bits(range) & !bitmap == 0, bits(range) & bitmap != 0));
            }
        }
    }
}
