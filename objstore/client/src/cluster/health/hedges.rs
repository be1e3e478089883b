//! Decides when a slow read is repeated on other OSDs, and when a write or a flush goes on without its slowest OSDs.
//!
//! A repeated read of a coded stripe costs k reads. When all devices are saturated, that only lengthens their queues. A read is therefore
//! repeated only if the other OSDs of its stripe answer much faster. Unless its OSD has stopped answering, repeats also have a budget.

use super::judge::{PAUSE_MIN, Peers, Progress, Reports, SLOWER_TIMES, judge, median};
use super::queues::{Asked, Checks, Delay};
use super::recent::Recent;
use crate::cluster::Cluster;
use crate::cluster::slot::Slot;
use crate::demand::is_maintenance;
use crate::remote::BULK_BYTES_MIN;
use holdfast_objstore_proto::queue::Transfer;
use holdfast_objstore_proto::{OsdId, StripeMeta};
use parking_lot::Mutex;
use smallvec::SmallVec;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::Instant;

/// Repeats add 3 % to the devices' load.
const READS_PER_HEDGE: u64 = 32;
/// One stall of a device affects a whole queue of reads, so this much of the budget can be saved up.
const SAVED_BYTES_MAX: u64 = 16 << 20;
/// A shorter read costs a device about as much.
const COST_BYTES_MIN: u32 = 64 << 10;
/// An older answer says nothing about a device's queue.
const ANSWER_AGE_MAX: Duration = Duration::from_secs(2);
/// The longest wait for the slowest OSDs after a slow quorum, unless their queues explain more.
const GRACE_MAX: Duration = Duration::from_secs(1);

/// The budget for repeated reads. A process starts with an advance, which it may not spend on an OSD that is only busy.
/// Many new processes would otherwise repeat most of their reads.
#[derive(Default)]
pub(crate) struct Allowance {
    /// The part of the advance that has been spent.
    spent_bytes: AtomicU64,
    /// What the process has earned beyond its advance.
    saved_bytes: AtomicU64,
}

impl Allowance {
    pub fn earn(&self, len: u32) {
        let earned = u64::from(len.max(COST_BYTES_MIN)) / READS_PER_HEDGE;
        if self.spent_bytes.try_update(Relaxed, Relaxed, |spent| (spent > 0).then(|| spent.saturating_sub(earned))).is_err() {
            let _ = self.saved_bytes.try_update(Relaxed, Relaxed, |saved| (saved < SAVED_BYTES_MAX).then_some(saved + earned));
        }
    }

    fn try_spend_savings(&self, reads: u8, len: u32) -> bool {
        self.saved_bytes.try_update(Relaxed, Relaxed, |saved| saved.checked_sub(cost(reads, len))).is_ok()
    }

    fn try_spend(&self, reads: u8, len: u32) -> bool {
        let cost = cost(reads, len);
        self.spent_bytes.try_update(Relaxed, Relaxed, |spent| (spent < SAVED_BYTES_MAX).then_some(spent + cost)).is_ok()
    }
}

fn cost(reads: u8, len: u32) -> u64 {
    u64::from(reads) * u64::from(len.max(COST_BYTES_MIN))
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
pub(crate) struct ReadHedge<'a> {
    cluster: &'a Cluster,
    stripe: &'a StripeMeta,
    /// The bytes that it reads of a shard.
    len: u32,
    checks: Option<Checks>,
}

impl<'a> ReadHedge<'a> {
    /// Without a `delay`, the read is never repeated.
    pub fn new(cluster: &'a Cluster, stripe: &'a StripeMeta, len: u32, delay: Option<Duration>) -> Self {
        let now = Instant::now();
        Self { cluster, stripe, len, checks: delay.map(|delay| Checks::new(now, now + delay, delay)) }
    }

    /// Completes when other shards should be read in place of `late`, which has a bit for each outstanding one. Cancel-safe.
    pub async fn due(&mut self, late: u64) {
        loop {
            let Some(checks) = &mut self.checks else { return std::future::pending().await };
            let waited = checks.next(self.cluster, &self.stripe.osds).await;
            if self.is_worthwhile(late, waited) {
                self.cluster.metrics.read_hedges.inc();
                return;
            }
        }
    }

    fn is_worthwhile(&self, late: u64, waited: Duration) -> bool {
        let asked: Asked = self.stripe.osds.iter().enumerate().map(|(shard, osd)| (*osd, late >> shard & 1 == 1)).collect();
        let transfer = Transfer { bytes: self.len.into(), is_put: false, is_background: is_maintenance() };
        let delay = self.cluster.judge_delay(&asked, transfer, waited);
        if delay == Delay::Stalled {
            return true;
        }

        let now = Instant::now();
        let mut peers: SmallVec<Duration, 8> = SmallVec::new();
        let mut has_stopped = false;
        for (osd, is_late) in asked {
            let Some(slot) = self.cluster.slot(osd) else { continue };
            if is_late {
                let unanswered = slot.read_lags.of(self.len).note_waiting(now);
                has_stopped |= unanswered >= PAUSE_MIN || slot.hangs() || slot.impairment().is_some();
            } else if slot.failure().is_none() {
                peers.push(self.expected_at(&slot, transfer, waited, now));
            }
        }
        if waited < median(peers.into_iter()).unwrap_or_default() * SLOWER_TIMES {
            return false;
        }

        let (budget, reads) = (&self.cluster.read_hedges, self.stripe.code.k);
        match delay {
            Delay::Queued => budget.try_spend_savings(reads, self.len),
            _ => has_stopped || budget.try_spend(reads, self.len),
        }
    }

    /// How long a repeat would take at another OSD. One whose node is late with its report does not count as quicker.
    fn expected_at(&self, slot: &Slot, transfer: Transfer, waited: Duration, now: Instant) -> Duration {
        let reported =
            slot.service.queue().map(|sample| if sample.is_fresh_for(waited) { sample.report.time_for(transfer) } else { waited });
        slot.read_lags.of(self.len).expected(now).max(reported.unwrap_or_default())
    }
}

/// The patience of one write or flush with the OSDs that its quorum does not need.
pub(crate) struct Hedge {
    pub delay: Duration,
    begun: Instant,
    /// `None` on hard disks, whose times must not delay the hedges of other devices.
    times: Option<Arc<Recent>>,
    /// With the time that the quorum took. `None` until it has answered.
    checks: Option<(Checks, Duration)>,
}

impl Cluster {
    /// Call it when the requests to `osds` begin.
    pub(crate) fn hedge(&self, times: &Arc<Recent>, osds: impl IntoIterator<Item = OsdId>) -> Hedge {
        let begun = Instant::now();

        // The queue of a hard disk varies widely, and a repair would cost every disk of the stripe a seek.
        if self.any_hard_disk(osds) {
            return Hedge { delay: self.config.hedge_max * 2, begun, times: None, checks: None };
        }

        // Until enough is known, it is generous, because a skipped shard costs a repair.
        let usual = times.p99().unwrap_or(self.config.hedge_max / 4);
        Hedge { delay: usual.clamp(self.config.hedge_min, self.config.hedge_max), begun, times: Some(times.clone()), checks: None }
    }
}

impl Hedge {
    /// Completes when the late OSDs should be skipped. Poll it as soon as the quorum has answered. Cancel-safe.
    ///
    /// They get as long again as the quorum took, and then as long as their queues explain the wait.
    pub async fn due(&mut self, cluster: &Cluster, asked: &Asked, transfer: Transfer) {
        let (begun, delay) = (self.begun, self.delay);
        let first_at = || (begun + delay).max(Instant::now() + begun.elapsed().min(GRACE_MAX));
        let (checks, quorum_took) = self.checks.get_or_insert_with(|| (Checks::new(begun, first_at(), delay), begun.elapsed()));

        let osds: SmallVec<OsdId, 16> = asked.iter().map(|(osd, _)| *osd).collect();
        loop {
            let waited = checks.next(cluster, &osds).await;
            let mut late = asked.iter().filter(|(_, is_late)| *is_late).filter_map(|(osd, _)| cluster.slot(*osd)?.service.queue());
            let quorum = Peers::of_quorum(*quorum_took);
            let has_paused = late.any(|sample| judge(&Reports::of_queue(sample.report), &quorum).progress >= Progress::Paused);
            if has_paused || cluster.judge_delay(asked, transfer, waited) != Delay::Queued {
                return;
            }
        }
    }

    /// Records how long the slowest OSD took. Call it when that has answered.
    pub fn record(&self) {
        if let Some(times) = &self.times {
            times.record(self.begun.elapsed());
        }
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

    #[test]
    fn a_busy_osd_gets_only_the_repeats_that_were_earned() {
        let allowance = Allowance::default();
        let repeated = (0..100 * 4 * READS_PER_HEDGE).filter(|_| {
            allowance.earn(1 << 20);
            allowance.try_spend_savings(4, 1 << 20)
        });
        assert_eq!(repeated.count(), 100);
    }
}
