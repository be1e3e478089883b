//! Decides when a slow read is repeated on other OSDs.
//!
//! A repeated read of a coded stripe costs k reads. When all devices are saturated, that only lengthens their queues. A read is therefore
//! repeated only if the other OSDs of its stripe answer much faster. Unless its OSD has stopped answering, repeats also have a budget.

use super::Cluster;
use crate::remote::BULK_BYTES_MIN;
use holdfast_objstore_proto::StripeMeta;
use parking_lot::Mutex;
use smallvec::SmallVec;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// Repeats add 3 % to the devices' load.
const READS_PER_HEDGE: u64 = 32;
/// One stall of a device affects a whole queue of reads, so this much of the budget can be saved up.
const SAVED_BYTES_MAX: u64 = 16 << 20;
/// A shorter read costs a device about as much.
const COST_BYTES_MIN: u32 = 64 << 10;
/// Equal devices differ by less, although their queues vary.
const SLOWER_TIMES: u32 = 3;
/// Longer than the pauses of a rate-limited volume, which come in steps of up to 100 ms.
const STOPPED: Duration = Duration::from_millis(500);
/// An older answer says nothing about a device's queue.
const ANSWER_AGE_MAX: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct Allowance {
    spent_bytes: AtomicU64,
}

impl Allowance {
    pub fn earn(&self, len: u32) {
        let earned = u64::from(len.max(COST_BYTES_MIN)) / READS_PER_HEDGE;
        let _ = self.spent_bytes.fetch_update(Relaxed, Relaxed, |spent| (spent > 0).then(|| spent.saturating_sub(earned)));
    }

    fn try_spend(&self, reads: u8, len: u32) -> bool {
        let cost = u64::from(reads) * u64::from(len.max(COST_BYTES_MIN));
        self.spent_bytes.fetch_update(Relaxed, Relaxed, |spent| (spent < SAVED_BYTES_MAX).then_some(spent + cost)).is_ok()
    }
}

/// How fast one OSD answers small reads, and large ones. Its scheduler treats them differently.
#[derive(Default)]
pub(crate) struct ReadLags([Mutex<Lag>; 2]);

#[derive(Default)]
pub(crate) struct Lag {
    /// A read was outstanding then, and none has been answered since.
    unanswered_since: Option<Instant>,
    /// The time of the last answer, and how long it took.
    answer: Option<(Instant, Duration)>,
}

impl ReadLags {
    pub fn of(&self, len: u32) -> parking_lot::MutexGuard<'_, Lag> {
        self.0[usize::from(len as usize >= BULK_BYTES_MIN)].lock()
    }
}

impl Lag {
    /// Notes an outstanding read. Returns how long the OSD has answered none.
    pub fn note_waiting(&mut self, now: Instant) -> Duration {
        now - *self.unanswered_since.get_or_insert(now)
    }

    pub fn note_answer(&mut self, begun: Instant, took: Duration) {
        *self = Lag { unanswered_since: None, answer: Some((begun + took, took)) };
    }

    /// How long a new read would probably take.
    fn expected(&self, now: Instant) -> Duration {
        let answered = self.answer.filter(|(at, _)| now < *at + ANSWER_AGE_MAX).map(|(_, took)| took);
        // An abandoned read is never answered, so its age counts only for a while.
        let unanswered = self.unanswered_since.map(|since| now - since).filter(|age| *age < ANSWER_AGE_MAX);
        answered.max(unanswered).unwrap_or_default()
    }
}

/// The patience of one read.
pub(super) struct ReadHedge<'a> {
    cluster: &'a Cluster,
    stripe: &'a StripeMeta,
    /// The bytes that it reads of a shard.
    len: u32,
    delay: Option<Duration>,
    begun: Instant,
    checked_at: Instant,
}

impl<'a> ReadHedge<'a> {
    /// Without a `delay`, the read is never repeated.
    pub fn new(cluster: &'a Cluster, stripe: &'a StripeMeta, len: u32, delay: Option<Duration>) -> Self {
        let now = Instant::now();
        Self { cluster, stripe, len, delay, begun: now, checked_at: now }
    }

    /// Completes when other shards should be read in place of `late`, which has a bit for each outstanding one. Cancel-safe.
    pub async fn due(&mut self, late: u64) {
        let Some(delay) = self.delay else { return std::future::pending().await };
        loop {
            sleep_until(self.checked_at + delay).await;
            self.checked_at = Instant::now();
            if self.is_worthwhile(late, self.checked_at) {
                self.cluster.metrics.read_hedges.inc();
                return;
            }
        }
    }

    fn is_worthwhile(&self, late: u64, now: Instant) -> bool {
        let mut peers: SmallVec<[Duration; 8]> = SmallVec::new();
        let mut has_stopped = false;
        for (shard, osd) in self.stripe.osds.iter().enumerate() {
            let Some(slot) = self.cluster.slot(*osd) else { continue };
            if late >> shard & 1 == 1 {
                let unanswered = slot.read_lags.of(self.len).note_waiting(now);
                has_stopped |= unanswered >= STOPPED || slot.hangs() || slot.impairment().is_some();
            } else if slot.failure().is_none() {
                peers.push(slot.read_lags.of(self.len).expected(now));
            }
        }
        peers.sort_unstable();
        let median = peers.get(peers.len().saturating_sub(1) / 2).copied().unwrap_or_default();
        now - self.begun >= median * SLOWER_TIMES && (has_stopped || self.cluster.read_hedges.try_spend(self.stripe.code.k, self.len))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeats_are_a_burst_and_then_a_small_share_of_the_bytes() {
        let allowance = Allowance::default();
        let repeated = (0..100 * 4 * READS_PER_HEDGE).filter(|_| {
            allowance.earn(1 << 20);
            allowance.try_spend(4, 1 << 20)
        });
        assert_eq!(repeated.count(), 4 + 100);
    }
}
