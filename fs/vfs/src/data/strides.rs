//! Finds readers that step through a file backward, or forward with long gaps. Pure: no I/O.

use std::ops::Range;

/// Equal steps in a row that make a pattern.
const REPEATS_MIN: u32 = 3;
/// The read cache fetches units of 64 KiB. A shorter read with gaps would fetch several times what it needs.
const GAPPED_BYTES_MIN: u64 = 32 << 10;
/// Each read with gaps may need a request for its map.
const GAPPED_DEPTH_MAX: u64 = 16;
const WINDOW_MIN: u64 = 256 << 10;
const WINDOW_MAX: u64 = 8 << 20;

#[derive(Debug, Default)]
pub struct Strides {
    last: Range<u64>,
    step: i64,
    repeats: u32,
    /// In steps: how far to stay ahead, and how far ahead of the last read the mount has asked.
    depth: u64,
    asked: u64,
}

/// The reads that will come `steps.0` to `steps.1` steps after the one at `offset`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ahead {
    offset: u64,
    len: u64,
    step: i64,
    steps: (u64, u64),
}

impl Ahead {
    fn start(self, steps: u64) -> Option<u64> {
        self.offset.checked_add_signed(self.step.checked_mul(steps as i64)?)
    }

    /// A backward reader without gaps gets one range.
    pub fn ranges(self) -> Vec<Range<u64>> {
        let (first, last) = self.steps;
        if self.step == -(self.len as i64) {
            return Vec::from_iter(self.start(first - 1).map(|end| self.start(last).unwrap_or(0)..end));
        }
        (first..=last).map_while(|steps| self.start(steps)).map(|start| start..start.saturating_add(self.len)).collect()
    }
}

impl Strides {
    /// Notes a read. `None` if it follows no pattern, and otherwise what is due to be fetched. Forward steps up to `step_min` are sequential.
    pub fn read(&mut self, read: &Range<u64>, step_min: u64, window_max: u64) -> Option<Option<Ahead>> {
        let len = read.end - read.start;
        let step = read.start.wrapping_sub(self.last.start) as i64;
        let is_repeated = step == self.step && len == self.last.end - self.last.start;
        self.last = read.clone();
        self.step = step;

        if !is_repeated {
            *self = Self { last: read.clone(), step, repeats: 1, ..Self::default() };
            return None;
        }

        self.repeats = self.repeats.saturating_add(1);
        let is_contiguous = len > 0 && step == -(len as i64);
        let has_gaps = len >= GAPPED_BYTES_MIN && step.unsigned_abs() > if step < 0 { len } else { len.max(step_min) };
        if self.repeats < REPEATS_MIN || !(is_contiguous || has_gaps) {
            return None;
        }

        self.asked = self.asked.saturating_sub(1);
        let depth_max = (window_max.min(WINDOW_MAX) / len).min(if is_contiguous { u64::MAX } else { GAPPED_DEPTH_MAX });
        if self.asked > self.depth / 2 || depth_max == 0 {
            return Some(None);
        }

        self.depth = (2 * self.depth).max(WINDOW_MIN / len).clamp(1, depth_max);
        let steps = (self.asked + 1, self.depth);
        self.asked = self.depth;
        Some((steps.0 <= steps.1).then_some(Ahead { offset: read.start, len, step, steps }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The reads that had not been asked for, and the bytes that were asked for.
    fn misses(offsets: impl Iterator<Item = u64>, len: u64) -> (usize, u64) {
        let mut strides = Strides::default();
        let mut asked: Vec<Range<u64>> = Vec::new();
        let mut missed = 0;
        for offset in offsets {
            missed += usize::from(!asked.iter().any(|range| range.start <= offset && offset + len <= range.end));
            asked.extend(strides.read(&(offset..offset + len), 2 << 20, 16 << 20).flatten().into_iter().flat_map(Ahead::ranges));
        }
        (missed, asked.iter().map(|range| range.end - range.start).sum())
    }

    #[test]
    fn a_backward_reader_gets_each_byte_once() {
        assert_eq!(misses((0..1000).rev().map(|block| block << 16), 1 << 16), (4, 996 << 16));
        assert_eq!(misses((0..1000).rev().map(|block| block << 12), 1 << 12), (4, 996 << 12));
    }

    #[test]
    fn a_reader_with_gaps_gets_only_its_own_ranges() {
        let (missed, bytes) = misses((1..=100).map(|step| step << 24), 1 << 16);
        assert!(missed <= 4 && bytes <= (100 + GAPPED_DEPTH_MAX) << 16, "{missed} misses, {bytes} bytes");
    }

    #[test]
    fn random_readers_and_short_reads_with_gaps_get_nothing() {
        assert_eq!(misses((0..1000u64).map(|step| (step * step * 7919 % 4099) << 16), 1 << 16).1, 0);
        assert_eq!(misses((0..1000).map(|step| step << 24), 4096).1, 0);
    }
}
