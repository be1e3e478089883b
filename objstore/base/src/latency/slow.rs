//! Finds slow operations without a list of the running ones.
//!
//! An operation counts itself in one of two generations. The observer sends new operations to the other generation whenever that one is
//! empty. Whatever remains in the closed generation has been running at least since that switch.

use super::{BOUNDS_US, REQUESTS_MAX, Row, Table};
use crate::request::RequestId;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::time::Instant;

/// One of the histograms' bounds.
pub(super) const SLOW: Duration = Duration::from_secs(1);

/// The observer's memory of one row.
#[derive(Debug, Default)]
pub(super) struct Watch {
    switched: Option<Instant>,
    finished: u64,
    /// Of the slow operations that have finished since the last look.
    requests: Vec<RequestId>,
}

/// The operations of one kind that took, or have been running for, more than a second.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Slow {
    pub op: &'static str,
    /// Those that finished since the previous call.
    pub finished: u64,
    pub running: u64,
    /// Those that are running have been for at least this long.
    pub age: Duration,
    /// The requests of some of them.
    pub requests: Vec<RequestId>,
}

impl Table {
    /// One observer calls this several times a second.
    pub fn find_slow(&self) -> Vec<Slow> {
        let now = Instant::now();
        let all = self.names.iter().zip(self.rows.iter()).map(|(name, row)| row.find_slow(name, now));
        all.filter(|slow| slow.finished + slow.running > 0).collect()
    }
}

impl Row {
    #[cold]
    pub(super) fn note_slow(&self, request: RequestId) {
        let requests = &mut self.watch.lock().requests;
        if requests.len() < REQUESTS_MAX {
            requests.push(request);
        }
    }

    fn find_slow(&self, op: &'static str, now: Instant) -> Slow {
        let mut watch = self.watch.lock();
        let first_slow = BOUNDS_US.partition_point(|bound| u128::from(*bound) <= SLOW.as_micros());
        let total: u64 = self.buckets[first_slow..].iter().map(|count| count.load(Relaxed)).sum();
        let finished = total - std::mem::replace(&mut watch.finished, total);
        let closed = self.generation.load(Relaxed) ^ 1;
        let remaining = self.running[closed].load(Relaxed);
        if remaining == 0 {
            self.generation.store(closed, Relaxed);
            watch.switched = Some(now);
        }
        let age = watch.switched.map_or(Duration::ZERO, |switched| now - switched);
        let mut requests = std::mem::take(&mut watch.requests);
        if age < SLOW {
            return Slow { op, finished, running: 0, age: Duration::ZERO, requests };
        }
        requests.extend(self.requests[closed].iter().filter_map(|slot| RequestId::new(slot.load(Relaxed))));
        Slow { op, finished, running: remaining, age, requests }
    }
}
