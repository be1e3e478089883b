//! The bytes of a process's unanswered bulk calls. They share its link, so each call may have to wait for all of them.
//!
//! No OSD sees that queue, and the link's rate is unknown until the first replies. A resent call would only join the queue again.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// Less than a link of 10 Mbit/s carries.
const SLOW_BYTES_PER_SECOND: u64 = 1 << 20;

#[derive(Default)]
pub(super) struct Transit {
    bytes: AtomicU64,
}

/// Counts one call until it is dropped.
pub(super) struct InTransit<'a> {
    transit: &'a Transit,
    bytes: u64,
    /// The largest total that this call has seen.
    total_max: AtomicU64,
}

impl Transit {
    pub fn begin(&self, bytes: u64) -> InTransit<'_> {
        let total = self.bytes.fetch_add(bytes, Relaxed) + bytes;
        InTransit { transit: self, bytes, total_max: AtomicU64::new(total) }
    }
}

impl InTransit<'_> {
    /// Whether a slow link could still be carrying the call.
    pub fn explains(&self, waited: Duration) -> bool {
        let total = self.transit.bytes.load(Relaxed);
        let total_max = self.total_max.fetch_max(total, Relaxed).max(total);
        waited < Duration::from_secs(total_max / SLOW_BYTES_PER_SECOND)
    }
}

impl Drop for InTransit<'_> {
    fn drop(&mut self) {
        self.transit.bytes.fetch_sub(self.bytes, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_waits_for_the_most_bytes_that_it_has_seen_in_transit() {
        let transit = Transit::default();
        let first = transit.begin(1 << 20);
        assert!(!first.explains(Duration::from_secs(4)));

        let others = transit.begin(19 << 20);
        assert!(first.explains(Duration::from_secs(4)));
        drop(others);
        assert!(first.explains(Duration::from_secs(19)) && !first.explains(Duration::from_secs(20)));

        assert!(!transit.begin(1 << 20).explains(Duration::from_secs(4)));
    }
}
