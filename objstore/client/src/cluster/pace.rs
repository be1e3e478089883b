//! Writers meet the debt: slowed while OSDs clean, and made to wait rather than refused while space is about to come back.
//!
//! What always holds: a wait ends with whatever it is for, and [`super::Config::full_wait`] after the last deletion or copy that got on, at
//! the latest; deletes and repair do not come here.

use super::Cluster;
use crate::remote::Role;
use crate::{Returning, StripeWrite};
use futures::future::join_all;
use holdfast_objstore_proto::stripe::{STRIPE_BYTES_MAX, shard_bytes};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Between two looks whether space came back, when nothing rings.
const LOOK_AGAIN: Duration = Duration::from_millis(100);

/// So many stripes that wait for deletion are worth a round of their own while OSDs clean.
const HURRY_AT: u64 = 16;

/// A remote client cannot see which stripes await deletion. It retries for this long, which covers the reaper's grace period.
const REAPER_WAIT: Duration = Duration::from_secs(6);
/// A refusal after this long without one starts a new wait, because files may have been deleted in between.
const REFUSAL_GAP: Duration = Duration::from_secs(1);

/// The first and the latest of consecutive `Full` refusals. They share one wait, so queued writes do not each add a delay.
#[derive(Default)]
pub(crate) struct Refusals(Mutex<Option<(Instant, Instant)>>);

impl Refusals {
    pub fn clear(&self) {
        *self.0.lock() = None;
    }

    /// Records a refusal of a write that was first refused at `since`. Returns whether to retry it.
    fn record(&self, since: Instant, now: Instant) -> bool {
        let mut run = self.0.lock();
        let first = run.filter(|(_, latest)| now < *latest + REFUSAL_GAP).map_or(now, |(first, _)| first);
        *run = Some((first, now));
        now < first.min(since) + REAPER_WAIT
    }
}

/// What a write that met full devices remembers.
pub(crate) struct FullWait {
    since: Option<Instant>,
    /// Deletions answered when the refused attempt began.
    deletes: u64,
}

impl FullWait {
    pub fn new(deletes: u64) -> Self {
        Self { since: None, deletes }
    }
}

/// When something got on last that gives room back.
#[derive(Default)]
pub(crate) struct Progress(Mutex<Option<((u64, u64), Instant)>>);

impl Progress {
    fn last(&self, done: (u64, u64), now: Instant) -> Instant {
        let mut seen = self.0.lock();
        match *seen {
            Some((was, at)) if was == done => at,
            _ => {
                *seen = Some((done, now));
                now
            }
        }
    }
}

/// What was expected back when a wait last ran out. Further writes do not wait for the same again.
#[derive(Default)]
pub(crate) struct Stall(Mutex<Option<Expected>>);

#[derive(Clone, Copy)]
pub(super) struct Expected {
    pending: u64,
    pub worn: u64,
    rewritten: u64,
}

impl Expected {
    fn of(returning: &dyn Returning) -> Self {
        Self { pending: returning.pending(), worn: returning.worn(), rewritten: returning.rewritten() }
    }
}

impl Stall {
    /// The returning space that is not stalled. `has_timed_out` records all of it as stalled.
    pub(super) fn worth_awaiting(&self, returning: &dyn Returning, has_timed_out: bool) -> Expected {
        let expected = Expected::of(returning);
        if has_timed_out {
            *self.0.lock() = Some(expected);
        }
        self.subtract_from(expected)
    }

    /// `now`, without what is known to be stalled. Deletions and rewriting count separately, because each snapshot of the metadata
    /// retires a stripe and adds a few dead bytes. That does not show that rewriting will go on.
    fn subtract_from(&self, now: Expected) -> Expected {
        let mut stall = self.0.lock();
        *stall = stall.filter(|then| now.rewritten == then.rewritten);
        let Some(then) = &mut *stall else { return now };
        (then.pending, then.worn) = (then.pending.min(now.pending), then.worn.min(now.worn));
        let is_worn_new = then.worn == 0 || now.worn > then.worn + u64::from(STRIPE_BYTES_MAX);
        Expected { pending: now.pending - then.pending, worn: if is_worn_new { now.worn } else { 0 }, ..now }
    }
}

impl Cluster {
    /// Who is asked before a write is refused for want of room. Only the first counts.
    pub fn set_returning(&self, returning: Arc<dyn Returning>) {
        let _ = self.returning.set(returning);
    }

    /// Waits for the OSDs' cleaning, before any time is taken that counts against an OSD.
    pub(crate) async fn pace(&self, write: &StripeWrite) {
        if write.background {
            return;
        }
        let slots = self.slots();
        let spaces = slots.list.iter().filter(|s| s.failure().is_none()).filter(|s| s.service.space().debt > 0);
        let len: usize = write.data.iter().map(|d| d.len()).sum();
        let bytes = shard_bytes(write.code, u32::try_from(len).unwrap_or(u32::MAX)) as u64;
        let behind: Vec<_> = spaces.map(|s| s.service.pace(bytes)).collect();
        if !behind.is_empty() {
            self.metrics.paced_writes.inc();
            // What is retired and not deleted yet is alive to an OSD that cleans: it would copy it.
            if let Some(returning) = self.returning.get().filter(|r| r.pending() >= HURRY_AT) {
                returning.hurry();
            }
            join_all(behind).await;
        }
    }

    /// Until when a write that has waited since then waits on: as long as room is on its way back.
    pub(crate) fn patience(&self, returning: &dyn Returning, since: Instant, now: Instant) -> Instant {
        let last = self.progress.last((self.metrics.deletes.get(), returning.rewritten()), now);
        last.max(since) + self.config.full_wait
    }

    /// After a refusal for want of room: whether it is worth another attempt, once something was deleted. What only rewriting gives back
    /// is not waited for by the cluster's own writes: they may be that rewriting.
    pub(crate) async fn room_may_come(&self, write: &StripeWrite, wait: &mut FullWait) -> bool {
        let now = Instant::now();
        let Some(returning) = self.returning.get() else {
            let retry = self.role == Some(Role::Client) && self.refusals.record(*wait.since.get_or_insert(now), now);
            if retry {
                self.metrics.full_waits.inc();
                tokio::time::sleep(LOOK_AGAIN).await;
            }
            return retry;
        };
        let until = self.patience(&**returning, *wait.since.get_or_insert(now), now);
        let deletes = std::mem::replace(&mut wait.deletes, self.metrics.deletes.get());
        if now < until && wait.deletes != deletes {
            return true;
        }
        let expected = self.stall.worth_awaiting(&**returning, now >= until);
        if expected.pending == 0 && (write.background || expected.worn == 0) {
            return false;
        }
        let mut deleted = std::pin::pin!(self.deleted.notified());
        deleted.as_mut().enable();
        self.metrics.full_waits.inc();
        returning.hurry();
        tokio::select! {
            biased;
            () = deleted => {}
            () = tokio::time::sleep(LOOK_AGAIN.min(until - now)) => {}
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_deletion_does_not_renew_the_wait_for_stalled_rewriting() {
        let stall = Stall(Mutex::new(Some(Expected { pending: 1, worn: 9 << 20, rewritten: 5 })));
        let awaited = |pending, worn, rewritten| {
            let left = stall.subtract_from(Expected { pending, worn, rewritten });
            (left.pending, left.worn)
        };
        assert_eq!((awaited(2, (9 << 20) + 4096, 5), awaited(1, 9 << 20, 5)), ((1, 0), (0, 0)));
        assert_eq!((awaited(1, 20 << 20, 5), awaited(1, 9 << 20, 6)), ((0, 20 << 20), (1, 9 << 20)));
    }

    #[test]
    fn consecutive_refusals_share_one_wait_for_the_reaper() {
        let (refusals, start) = (Refusals::default(), Instant::now());
        let at = |tick: u32| start + LOOK_AGAIN * tick;
        let retries = |from: u32| (from..from + 100).filter(|tick| refusals.record(at(from), at(*tick))).count();
        assert_eq!((retries(0), retries(100)), (60, 0));
        assert_eq!(retries(300), 60, "a pause starts a new wait");
        refusals.clear();
        assert_eq!(retries(400), 60, "so does a successful write");
        refusals.clear();
        assert!(!refusals.record(at(400), at(500)), "other writes do not extend the wait of an old one");
    }
}
