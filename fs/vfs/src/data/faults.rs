//! Finds runs of page faults, for which the kernel reads nothing ahead. Pure: no I/O.
//!
//! With `MADV_RANDOM`, a record of 100 kB arrives as 25 requests of one page. The second adjacent one therefore fetches [`RUN_BYTES`].
//! That happens only while the earlier runs have used half of those bytes, whether or not they were fetched.

use std::collections::VecDeque;
use std::ops::Range;

const RUN_BYTES: u64 = 128 << 10;
/// Threads that share a mapping each have a run.
const RUNS_MAX: usize = 8;
/// Older runs count half as much after this many bytes.
const HALF_LIFE_BYTES: u64 = 16 * RUN_BYTES;

#[derive(Debug, Default)]
struct Run {
    /// The end of the last fault.
    next: u64,
    /// The end of the range that was fetched for the run, or would have been.
    covered: u64,
}

#[derive(Debug, Default)]
pub struct Faults {
    /// The oldest comes first.
    runs: VecDeque<Run>,
    covered_bytes: u64,
    used_bytes: u64,
}

impl Faults {
    /// Notes a fault. Returns the range to fetch, which starts with that page.
    pub fn read(&mut self, page: &Range<u64>) -> Option<Range<u64>> {
        let Some(run) = self.runs.iter_mut().find(|run| run.next == page.start) else {
            if self.runs.len() == RUNS_MAX {
                self.runs.pop_front();
            }
            self.runs.push_back(Run { next: page.end, covered: 0 });
            return None;
        };
        run.next = page.end;

        let mut fetch = None;
        if page.end > run.covered {
            run.covered = page.start.saturating_add(RUN_BYTES);
            let is_worthwhile = self.used_bytes > 0 && 2 * self.used_bytes >= self.covered_bytes;
            fetch = is_worthwhile.then_some(page.start..run.covered);

            if self.covered_bytes >= 2 * HALF_LIFE_BYTES {
                self.covered_bytes /= 2;
                self.used_bytes /= 2;
            }
            self.covered_bytes += RUN_BYTES;
        }
        self.used_bytes += page.end - page.start;
        fetch
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: u64 = 4096;

    /// The fetches for scattered records of `pages` each.
    fn fetches(faults: &mut Faults, records: u64, pages: u64) -> usize {
        let offsets = (0..records).flat_map(|record| (0..pages).map(move |page| ((record * 7919 % 1009) << 20) + page * PAGE));
        offsets.filter_map(|offset| faults.read(&(offset..offset + PAGE))).count()
    }

    #[test]
    fn long_records_get_one_fetch_each_and_short_ones_none() {
        for pages in [1, 2, 16] {
            assert_eq!(fetches(&mut Faults::default(), 500, pages), 0, "{pages} pages");
        }
        assert_eq!(fetches(&mut Faults::default(), 500, 25), 499);
    }

    #[test]
    fn the_fetches_follow_a_change_of_the_records() {
        let mut faults = Faults::default();
        fetches(&mut faults, 500, 25);
        assert!(fetches(&mut faults, 500, 2) <= 20);
        assert!(fetches(&mut faults, 500, 25) >= 450);
    }
}
