//! Judges a late request by the queue reports of its OSD and of that OSD's peers.
//!
//! Time in a queue that moves is no failure. A client that repeated or skipped such a request would only add work to a busy cluster.

use crate::cluster::Cluster;
use crate::cluster::slot::Slot;
use holdfast_objstore_proto::OsdId;
use holdfast_objstore_proto::queue::{QueueReport, Transfer};
use smallvec::SmallVec;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// Equal devices differ by less, although their queues vary.
pub(crate) const SLOWER_TIMES: u32 = 3;
/// Longer than the pauses of a rate-limited volume, which come in steps of up to 100 ms.
pub(crate) const STOPPED: Duration = Duration::from_millis(500);
/// Shorter gaps between completions vary too much to be compared.
const PACE_MIN: Duration = Duration::from_millis(50);

/// The OSDs of a stripe or a flush. The flag marks those that have yet to answer.
pub(crate) type Asked = SmallVec<(OsdId, bool), 16>;

/// Why a request is late, from the most harmless reason to the worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Delay {
    /// It waits in a queue that moves as fast as those of the peers.
    Queued,
    /// The device is slower than its peers, the request has waited far longer than its queue, or the OSD has sent no report.
    Unexplained,
    /// The device completes nothing, while its peers do or are idle.
    Stalled,
}

/// The usual figures among the OSDs that are not late.
#[derive(Debug, Clone, Copy)]
struct Peers {
    pace: Duration,
    bytes_per_second: u64,
}

impl Peers {
    fn of(reports: &[QueueReport]) -> Option<Peers> {
        let pace = median(reports.iter().map(QueueReport::pace))?;
        let bytes_per_second = median(reports.iter().map(|report| report.bytes_per_second))?;
        Some(Peers { pace, bytes_per_second })
    }

    /// `None` if the device keeps up with its peers.
    fn compare(self, report: &QueueReport) -> Option<Delay> {
        let pace_max = self.pace * SLOWER_TIMES;
        if Duration::from_millis(report.silent_ms.into()) >= pace_max.max(STOPPED) {
            return Some(Delay::Stalled);
        }

        let is_slow = report.pace() >= pace_max.max(PACE_MIN) || report.bytes_per_second < self.bytes_per_second / u64::from(SLOWER_TIMES);
        is_slow.then_some(Delay::Unexplained)
    }
}

/// The lower one of an even number.
pub(crate) fn median<T: Ord + Copy>(values: impl Iterator<Item = T>) -> Option<T> {
    let mut values: SmallVec<T, 16> = values.collect();
    values.sort_unstable();
    values.get(values.len().checked_sub(1)? / 2).copied()
}

fn delay_at(slot: &Slot, peers: Option<Peers>, transfer: Transfer, waited: Duration) -> Delay {
    let Some(sample) = slot.service.queue().filter(|sample| sample.is_fresh_for(waited)) else { return Delay::Unexplained };
    if let Some(delay) = peers.and_then(|peers| peers.compare(&sample.report)) {
        return delay;
    }

    let is_sound = !slot.hangs() && slot.impairment().is_none();
    if is_sound && sample.explains(transfer, waited) { Delay::Queued } else { Delay::Unexplained }
}

impl Cluster {
    /// The worst reason among the late OSDs.
    pub(crate) fn judge_delay(&self, asked: &Asked, transfer: Transfer, waited: Duration) -> Delay {
        let slots = self.slots();
        let others = asked.iter().filter(|(_, is_late)| !is_late).filter_map(|(osd, _)| slots.get(*osd));
        let reports: SmallVec<QueueReport, 16> =
            others.filter(|slot| slot.failure().is_none()).filter_map(|slot| Some(slot.service.queue()?.report)).collect();
        let peers = Peers::of(&reports);

        let late = asked.iter().filter(|(_, is_late)| *is_late);
        let delays = late.map(|(osd, _)| slots.get(*osd).map_or(Delay::Unexplained, |slot| delay_at(slot, peers, transfer, waited)));
        delays.max().unwrap_or(Delay::Unexplained)
    }
}

/// The moments at which a late request is judged. Reports are requested shortly before each, so that a verdict never waits for them.
pub(crate) struct Checks {
    begun: Instant,
    interval: Duration,
    next_at: Instant,
    has_requested: bool,
}

impl Checks {
    pub fn new(begun: Instant, first_at: Instant, interval: Duration) -> Self {
        Self { begun, interval, next_at: first_at, has_requested: false }
    }

    /// Waits for the next check, and returns how long the request has waited. Cancel-safe.
    pub async fn next(&mut self, cluster: &Cluster, osds: &[OsdId]) -> Duration {
        if !self.has_requested {
            sleep_until(self.next_at - self.interval / 4).await;
            self.has_requested = true;
            let age_max = self.begun.elapsed() / 4;
            osds.iter().filter_map(|osd| cluster.slot(*osd)).for_each(|slot| slot.service.refresh_queue(age_max));
        }

        sleep_until(self.next_at).await;
        let waited = self.begun.elapsed();
        // Thousands of requests may wait in a long queue, so their checks become rarer.
        self.next_at = self.begun + waited + self.interval.max(waited / 8);
        self.has_requested = false;
        waited
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_device_is_judged_beside_its_peers() {
        let device =
            |interval_ms, silent_ms, mb: u64| QueueReport { interval_ms, silent_ms, bytes_per_second: mb << 20, ..Default::default() };
        let judge = |late, peer| Peers::of(&[peer; 5]).unwrap().compare(&late);

        assert_eq!(judge(device(800, 700, 5), device(800, 100, 5)), None, "all devices are slow");
        assert_eq!(judge(device(0, 3000, 180), device(0, 3000, 180)), None, "none has completed its first transfer");
        assert_eq!(judge(device(20, 0, 400), device(1, 0, 500)), None, "short gaps vary");
        assert_eq!(judge(device(1, 200, 500), device(1, 0, 500)), Some(Delay::Unexplained));
        assert_eq!(judge(device(50, 0, 18), device(25, 0, 180)), Some(Delay::Unexplained));
        assert_eq!(judge(device(1, 500, 500), device(0, 0, 500)), Some(Delay::Stalled));
        assert_eq!(judge(device(800, 2400, 5), device(800, 100, 5)), Some(Delay::Stalled));
    }
}
