//! Reads the key ranges ahead of a long scan in parallel, so that the scan finds their pages in the cache.
//!
//! redb reads one page at a time and does not expose its interior keys. The ranges are therefore guessed: keys count as fractions in
//! base 256, and a range is as wide as one that recently held [`RANGE_BYTES`]. A wrong guess costs time, and never changes the rows.

use super::{Snapshot, error, guard};
use crate::state::mark_plain_thread;
use holdfast_meta_core::StateError;
use redb::ReadableTable;

/// As many as a replicated database has readers per device.
const THREADS: usize = 8;
/// About 30 pages. Finding the start of a range costs one read that is not parallel.
const RANGE_BYTES: usize = 64 << 10;
/// A range that was guessed too wide ends after this many times [`RANGE_BYTES`]. One round thus loads at most 2 MiB of rows.
const OVERRUN_MAX: usize = 4;
/// Shorter scans read nothing ahead.
const ROWS_MIN: u64 = 1024;

#[derive(Default)]
pub(crate) struct Prefetch {
    rows: u64,
    loaded_until: Vec<u8>,
    width: Option<Vec<u8>>,
}

#[derive(Default)]
struct Loaded {
    bytes: usize,
    /// The distance between the keys at each multiple of [`RANGE_BYTES`].
    widths: Vec<Vec<u8>>,
    stopped_at: Option<Vec<u8>>,
}

impl Prefetch {
    /// Call it with each key of a scan that ends at `end`. Blocks.
    pub(crate) fn reach(&mut self, rows: &Snapshot, key: &[u8], end: &[u8]) -> Result<(), StateError> {
        self.rows += 1;
        if !rows.allows_threads || self.rows < ROWS_MIN || key < &self.loaded_until[..] || key >= end {
            return Ok(());
        }
        let mut bounds = vec![key.to_vec()];
        while let Some(last) = bounds.last().filter(|last| bounds.len() <= THREADS && &last[..] < end) {
            let guess = self.width.as_ref().and_then(|width| combine(last, width, 1)).filter(|guess| &guess[..] < end);
            // Moving on to an existing key skips the gaps of the key space.
            let next = guess.map(|guess| rows.range(&guess, end)).transpose()?;
            bounds.push(next.as_ref().and_then(|range| range.key()).unwrap_or(end).to_vec());
        }
        let loaded = load_all(rows, &bounds)?;
        let overrun = loaded.iter().find(|range| range.stopped_at.is_some());
        self.loaded_until = overrun.and_then(|range| range.stopped_at.as_ref()).unwrap_or(&bounds[loaded.len()]).clone();
        // A width that spans a gap is too large, so the smallest one counts.
        let measured = overrun.map_or(&loaded[..], std::slice::from_ref).iter().flat_map(|range| &range.widths).min();
        self.width = measured.cloned().or_else(|| {
            let bytes: usize = loaded.iter().map(|range| range.bytes).sum();
            let joined = (RANGE_BYTES * loaded.len() / bytes.max(1)).clamp(1, loaded.len());
            bounds.windows(joined + 1).filter_map(|window| combine(&window[joined], &window[0], -1)).min()
        });
        Ok(())
    }
}

fn load_all(rows: &Snapshot, bounds: &[Vec<u8>]) -> Result<Vec<Loaded>, StateError> {
    std::thread::scope(|scope| {
        let mut threads = Vec::new();
        for range in bounds.windows(2) {
            let thread = std::thread::Builder::new().name("state-prefetch".into());
            threads.push(thread.spawn_scoped(scope, move || guard(|| load(rows, &range[0], &range[1]))));
        }
        // If a thread cannot start, the scan reads that range itself.
        threads.into_iter().map(|thread| thread.ok().and_then(|thread| thread.join().ok()).unwrap_or(Ok(Loaded::default()))).collect()
    })
}

fn load(rows: &Snapshot, from: &[u8], to: &[u8]) -> Result<Loaded, StateError> {
    mark_plain_thread();
    let failed = |e| error("read the state", e);
    let (mut loaded, mut previous) = (Loaded::default(), from.to_vec());
    for row in rows.rows.range(from..to).map_err(failed)? {
        let (key, value) = row.map_err(failed)?;
        if loaded.bytes >= (loaded.widths.len() + 1) * RANGE_BYTES {
            loaded.widths.extend(combine(key.value(), &previous, -1));
            previous = key.value().to_vec();
            if loaded.bytes >= OVERRUN_MAX * RANGE_BYTES {
                return Ok(Loaded { stopped_at: Some(previous), ..loaded });
            }
        }
        loaded.bytes += key.value().len() + value.value().len();
    }
    Ok(loaded)
}

/// `a + sign * b` for fractions in base 256, if the result lies strictly between 0 and 1.
fn combine(a: &[u8], b: &[u8], sign: i32) -> Option<Vec<u8>> {
    let (mut result, mut carry) = (vec![0; a.len().max(b.len())], 0);
    for (at, out) in result.iter_mut().enumerate().rev() {
        let digit = |number: &[u8]| number.get(at).copied().map_or(0, i32::from);
        let sum = digit(a) + sign * digit(b) + carry;
        (*out, carry) = (sum.rem_euclid(256) as u8, sum.div_euclid(256));
    }
    (carry == 0 && result.iter().any(|digit| *digit != 0)).then_some(result)
}
