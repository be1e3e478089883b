//! Says whether background work is freeing space or is exhausted. Writers wait by this answer, and have no timers of their own.

use crate::Service;
use holdfast_objstore_proto::space::{Reclaimer, Shortage};
use holdfast_objstore_proto::stripe::STRIPE_BYTES_MAX;
use std::time::Duration;
use tokio::time::Instant;

/// Rewriting halves its stripes after each failure, and reaches its smallest in five rounds.
const FAILED_ROUNDS_MAX: u64 = 7;
/// Work that neither advances nor fails for this long is blocked, as by a disk that hangs.
const BLOCKED_AFTER: Duration = Duration::from_secs(30);
/// A waiting writer asks far more often.
const WAIT_GAP: Duration = Duration::from_secs(5);
/// So many stripes that wait for deletion are worth a round of their own.
const BACKLOG_MIN: u64 = 16;

#[derive(Debug, Clone, Copy, Default)]
struct Counts {
    /// Stripes, files and holds that are about to go.
    pending: u64,
    /// The bytes that rewriting can free.
    worn: u64,
    /// These three only grow.
    deleted: u64,
    copied: u64,
    failed_rounds: u64,
}

#[derive(Default)]
pub(crate) struct Progress {
    /// The counts when the work last advanced, or got more to do.
    start: Counts,
    /// When a writer first and last waited since then.
    waited: Option<(Instant, Instant)>,
    is_blocked: bool,
}

impl Progress {
    fn is_freeing(&mut self, shortage: Shortage, counts: Counts, now: Instant) -> bool {
        let start = &mut self.start;
        (start.pending, start.worn) = (start.pending.min(counts.pending), start.worn.min(counts.worn));
        // Each snapshot of the metadata adds a few dead bytes, which are no reason for another wait.
        let has_new_work = counts.worn > start.worn + u64::from(STRIPE_BYTES_MAX);
        let has_deletions = counts.deleted != start.deleted || self.is_blocked && counts.pending > start.pending;
        if has_new_work || counts.copied != start.copied || has_deletions && shortage != Shortage::Headroom {
            *self = Progress { start: counts, waited: None, is_blocked: false };
        }
        let is_deleting = shortage != Shortage::Headroom && counts.pending > 0;
        let is_rewriting =
            shortage != Shortage::Copy && counts.worn > 0 && counts.failed_rounds < self.start.failed_rounds + FAILED_ROUNDS_MAX;
        if self.is_blocked || !(is_deleting || is_rewriting) {
            return false;
        }
        let first = self.waited.filter(|(_, last)| now < *last + WAIT_GAP).map_or(now, |(first, _)| first);
        self.waited = Some((first, now));
        if now >= first + BLOCKED_AFTER {
            tracing::warn!(?counts, "reclamation makes no progress; writes no longer wait for it");
            (self.start, self.is_blocked) = (counts, true);
        }
        !self.is_blocked
    }
}

impl Reclaimer for Service {
    fn is_freeing(&self, shortage: Shortage) -> bool {
        let metrics = self.metrics();
        let counts = Counts {
            pending: u64::from(self.has_yielding_holds()) + self.returning(),
            worn: self.rewritable_bytes(),
            deleted: metrics.stripes_deleted.get(),
            copied: metrics.worn_copied_bytes.get() + metrics.repacked_bytes.get() + metrics.packs_rewritten.get(),
            failed_rounds: metrics.pack_failures.get(),
        };
        let is_displacing = shortage == Shortage::Write && self.core.displace_for_space();
        let is_freeing = self.core.reclaimer.lock().is_freeing(shortage, counts, Instant::now()) || is_displacing;
        tracing::debug!(?shortage, ?counts, is_freeing, "a writer lacks space");
        if is_freeing {
            if shortage != Shortage::Copy && counts.worn > 0 {
                self.await_rewriting(WAIT_GAP);
            }
            self.hurry_returning();
        }
        is_freeing
    }

    fn hurry_backlog(&self) {
        if self.returning() >= BACKLOG_MIN {
            self.hurry_returning();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rewriting_that_keeps_failing_is_exhausted_until_something_is_deleted() {
        let (mut progress, now) = (Progress::default(), Instant::now());
        let mut ask = |shortage, failed_rounds, deleted| {
            progress.is_freeing(shortage, Counts { worn: 9 << 20, failed_rounds, deleted, ..Counts::default() }, now)
        };
        assert!(ask(Shortage::Write, 20, 0) && ask(Shortage::Headroom, 26, 0) && !ask(Shortage::Copy, 26, 0));
        assert!(!ask(Shortage::Write, 27, 0) && !ask(Shortage::Headroom, 27, 1) && ask(Shortage::Write, 27, 1));
    }

    #[test]
    fn blocked_deletions_are_waited_for_once() {
        let (mut progress, start) = (Progress::default(), Instant::now());
        let mut waits = |from: u64, deleted| {
            let counts = Counts { pending: 3, deleted, ..Counts::default() };
            (from..from + 100).filter(|second| progress.is_freeing(Shortage::Write, counts, start + Duration::from_secs(*second))).count()
        };
        assert_eq!([waits(0, 0), waits(200, 0), waits(400, 1)], [30, 0, 30]);
    }
}
