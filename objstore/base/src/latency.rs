//! Latency histograms and error counts for a fixed set of operations.
//!
//! Timing an operation takes two clock reads and four atomic additions. It takes no lock, allocates nothing and looks up no label.
//! Operations that are still running are only counted. [`Table::find_slow`] derives their age from those counts.

mod export;
mod slow;

pub use export::{Snapshot, counters};
pub use slow::Slow;

use futures::FutureExt;
use std::marker::PhantomData;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use tokio::time::Instant;

/// The upper bounds of the buckets, in microseconds. One more bucket takes the rest.
pub const BOUNDS_US: [u64; 21] = [
    10, 25, 50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000, 2_500_000, 5_000_000,
    10_000_000, 30_000_000, 60_000_000,
];
const BUCKETS: usize = BOUNDS_US.len() + 1;

/// A fixed set of operations. [`timed_operations!`](crate::timed_operations) implements it.
pub trait Operation: Copy {
    /// The values of the `op` label.
    const NAMES: &'static [&'static str];
    /// The position in [`Self::NAMES`].
    fn index(self) -> usize;
}

/// Declares an enum that implements [`Operation`].
#[macro_export]
macro_rules! timed_operations {
    ($(#[$attribute:meta])* $visibility:vis enum $name:ident { $($variant:ident = $label:expr),* $(,)? }) => {
        $(#[$attribute])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        $visibility enum $name {
            $($variant),*
        }

        impl $crate::latency::Operation for $name {
            const NAMES: &'static [&'static str] = &[$($label),*];

            fn index(self) -> usize {
                self as usize
            }
        }
    };
}

/// Aligned, so that threads which run different operations share no cache line.
#[derive(Debug, Default)]
#[repr(align(64))]
struct Row {
    /// The index in `running` that new operations use.
    generation: AtomicUsize,
    running: [AtomicU64; 2],
    sum_ns: AtomicU64,
    errors: AtomicU64,
    buckets: [AtomicU64; BUCKETS],
    watch: parking_lot::Mutex<slow::Watch>,
}

/// The figures of one set of operations, for those who only read them. Clones share them.
#[derive(Debug, Clone)]
pub struct Table {
    names: &'static [&'static str],
    rows: Arc<[Row]>,
}

/// A [`Table`] that records the operations `O`.
#[derive(Debug, Clone)]
pub struct Latencies<O>(Table, PhantomData<fn(O)>);

impl<O: Operation> Default for Latencies<O> {
    fn default() -> Self {
        Self(Table { names: O::NAMES, rows: O::NAMES.iter().map(|_| Row::default()).collect() }, PhantomData)
    }
}

/// A running operation. It counts as running until it is passed to [`Latencies::end`].
#[derive(Debug)]
#[must_use]
pub struct Started {
    at: Instant,
    row: u16,
    generation: u8,
}

impl<O: Operation> Latencies<O> {
    pub fn table(&self) -> &Table {
        &self.0
    }

    /// For an owner that cannot borrow `self`. Others use [`Self::start`] or [`Self::time`].
    #[inline]
    pub fn begin(&self, op: O) -> Started {
        let row = &self.0.rows[op.index()];
        let generation = row.generation.load(Relaxed) & 1;
        row.running[generation].fetch_add(1, Relaxed);
        Started { at: Instant::now(), row: op.index() as u16, generation: generation as u8 }
    }

    #[inline]
    pub fn end(&self, started: Started, failed: bool) {
        self.0.record(&started, failed);
    }

    #[inline]
    pub fn start(&self, op: O) -> Timer<'_> {
        Timer { table: &self.0, started: self.begin(op), failed: false }
    }

    /// Times `work` from this call on. `is_failure` tells failures from errors that are ordinary answers.
    #[inline]
    pub fn time<T, E>(
        &self,
        op: O,
        is_failure: fn(&E) -> bool,
        work: impl Future<Output = Result<T, E>>,
    ) -> impl Future<Output = Result<T, E>> {
        let timer = self.start(op);
        work.inspect(move |result| timer.finish(result.as_ref().is_err_and(is_failure)))
    }
}

impl Table {
    #[inline]
    fn record(&self, started: &Started, failed: bool) {
        let (row, ns) = (&self.rows[usize::from(started.row)], started.at.elapsed().as_nanos() as u64);
        row.buckets[BOUNDS_US.partition_point(|bound| bound * 1000 < ns)].fetch_add(1, Relaxed);
        row.sum_ns.fetch_add(ns, Relaxed);
        row.running[usize::from(started.generation & 1)].fetch_sub(1, Relaxed);
        if failed {
            row.errors.fetch_add(1, Relaxed);
        }
    }
}

/// Records its operation when it is dropped. A cancelled operation therefore counts, but not as a failure.
#[must_use]
pub struct Timer<'a> {
    table: &'a Table,
    started: Started,
    failed: bool,
}

impl Timer<'_> {
    #[inline]
    pub fn finish(mut self, failed: bool) {
        self.failed = failed;
    }
}

impl Drop for Timer<'_> {
    #[inline]
    fn drop(&mut self) {
        self.table.record(&self.started, self.failed);
    }
}

#[cfg(test)]
mod tests;
