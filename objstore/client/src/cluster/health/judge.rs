//! The one judge of a slow disk: a pure function from the reports of an OSD and of its peers to its [`State`].
//!
//! It has every threshold, and reads no clock. Callers choose the peers, and decide what follows from a state.

use crate::Impairment;
use holdfast_objstore_proto::queue::QueueReport;
use holdfast_objstore_proto::shard::DeviceHealth;
use smallvec::SmallVec;
use std::cmp::Reverse;
use std::time::Duration;

/// A call that takes this long shows that its OSD hangs. What can be written without that OSD is.
pub const HANGS: Duration = Duration::from_secs(5);
/// Equal devices differ by less, although their queues vary.
pub(crate) const SLOWER_TIMES: u32 = 3;
/// Shorter gaps between completions vary too much to be compared.
const GAP_MIN: Duration = Duration::from_millis(50);
/// Longer than the pauses of a rate-limited volume, which come in steps of up to 100 ms.
pub(crate) const PAUSE_MIN: Duration = Duration::from_millis(500);
/// A writer waits for a second, and the report that it then sees can be a quarter of that old.
const STOP_MIN: Duration = Duration::from_millis(750);
/// The inner tracks of a hard disk have half the rate of the outer ones, and models differ as much again.
const SLOW_TIMES_MIN: u32 = 5;
/// A sound hard disk needs less, also one that is not recognised and stands among SSDs.
const SLOW_SERVICE_US_MIN: u32 = 25_000;
/// A device crawls if its peers drain their queues this many times as fast.
const CRAWL_TIMES_MIN: u64 = 10;

/// What is known of one OSD. A default value is no evidence.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Reports {
    pub health: DeviceHealth,
    pub queue: Option<QueueReport>,
    /// The age of its oldest unanswered call.
    pub waited: Duration,
    /// It has lately shown that it crawls. Writers avoid it since, so it gets no new measurement.
    pub has_crawled: bool,
}

/// The usual figures of the devices with which one is compared.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Peers {
    service_us: Option<u32>,
    /// The longest gap between two completions that they excuse.
    gap_max: Option<Duration>,
    bytes_per_second: u64,
    transfer_time: Duration,
}

/// How a device gets on with its present work, from the best case to the worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Progress {
    Steady,
    /// It completes requests, but more slowly than its peers.
    Behind,
    /// It completes nothing, for long enough to repeat a read elsewhere.
    Paused,
    /// It completes nothing, for long enough to write a stripe again without it.
    Stopped,
}

/// A device whose queue drains far more slowly than those of its peers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Crawl {
    Showing,
    /// Its rate is still low, but it has had no long transfer since.
    Remembered,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct State {
    pub progress: Progress,
    /// It may still answer. What needs it waits until it is given up.
    pub is_hung: bool,
    pub crawl: Option<Crawl>,
    pub impairment: Option<Impairment>,
}

#[inline]
pub(crate) fn judge(reports: &Reports, peers: &Peers) -> State {
    let progress = match reports.queue.zip(peers.gap_max) {
        Some((queue, gap_max)) if silence(&queue) >= gap_max.max(STOP_MIN) => Progress::Stopped,
        Some((queue, gap_max)) if silence(&queue) >= gap_max.max(PAUSE_MIN) => Progress::Paused,
        Some((queue, gap_max)) if queue.pace() >= gap_max.max(GAP_MIN) => Progress::Behind,
        Some((queue, _)) if queue.bytes_per_second < peers.bytes_per_second / u64::from(SLOWER_TIMES) => Progress::Behind,
        _ => Progress::Steady,
    };

    // Short random reads give a low rate too, and an OSD assumes a high one until it has measured its own.
    let drain_times = reports.queue.map_or(0, |queue| peers.bytes_per_second / queue.bytes_per_second.max(1));
    let crawl = match reports.queue.filter(|_| drain_times >= CRAWL_TIMES_MIN) {
        Some(queue) if transfer_time(&queue) >= PAUSE_MIN.max(peers.transfer_time * SLOWER_TIMES) => Some(Crawl::Showing),
        Some(_) if reports.has_crawled => Some(Crawl::Remembered),
        _ => None,
    };

    let service_times = peers.service_us.map_or(0, |usual| reports.health.service_us / usual);
    let impairment = if reports.health.has_defects {
        Some(Impairment::Defects)
    } else if service_times >= SLOW_TIMES_MIN && reports.health.service_us >= SLOW_SERVICE_US_MIN {
        Some(Impairment::Slow { times: service_times })
    } else {
        crawl.map(|_| Impairment::Slow { times: drain_times.try_into().unwrap_or(u32::MAX) })
    };

    State { progress, is_hung: reports.waited >= HANGS, crawl, impairment }
}

impl Reports {
    pub fn of_queue(queue: QueueReport) -> Self {
        Self { queue: Some(queue), ..Self::default() }
    }
}

impl Peers {
    /// The medians. Those that decide an impairment err towards the slow side, so fewer than half of the devices can be impaired.
    pub fn of(reports: impl Iterator<Item = Reports>) -> Self {
        let reports: SmallVec<Reports, 16> = reports.collect();
        let queues = || reports.iter().filter_map(|reports| reports.queue);
        let service_times = reports.iter().map(|reports| reports.health.service_us).filter(|us| *us > 0);

        Self {
            service_us: upper_median(service_times),
            gap_max: median(queues().map(|queue| queue.pace() * SLOWER_TIMES)),
            bytes_per_second: median(queues().map(|queue| queue.bytes_per_second)).unwrap_or(0),
            transfer_time: upper_median(queues().map(|queue| transfer_time(&queue))).unwrap_or_default(),
        }
    }

    /// The OSDs that have answered a whole request in this time.
    /// Their own reports would excuse a longer silence, for seconds after one large transfer.
    pub fn of_quorum(took: Duration) -> Self {
        Self { gap_max: Some(2 * took), ..Self::default() }
    }

    /// Whether any of them has reported its queue.
    pub fn are_measured(&self) -> bool {
        self.gap_max.is_some()
    }
}

fn silence(queue: &QueueReport) -> Duration {
    Duration::from_millis(queue.silent_ms.into())
}

fn transfer_time(queue: &QueueReport) -> Duration {
    queue.pace().max(Duration::from_millis(queue.service_ms.into()))
}

/// The lower one of an even number.
pub(crate) fn median<T: Ord + Copy>(values: impl Iterator<Item = T>) -> Option<T> {
    let mut values: SmallVec<T, 16> = values.collect();
    values.sort_unstable();
    values.get(values.len().checked_sub(1)? / 2).copied()
}

fn upper_median<T: Ord + Copy>(values: impl Iterator<Item = T>) -> Option<T> {
    median(values.map(Reverse)).map(|Reverse(value)| value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_device_is_judged_beside_its_peers() {
        let device = |interval_ms, silent_ms, mb: u64| {
            Reports::of_queue(QueueReport { interval_ms, silent_ms, bytes_per_second: mb << 20, ..Default::default() })
        };
        let progress = |late, peer| judge(&late, &Peers::of([peer; 5].into_iter())).progress;

        assert_eq!(progress(device(800, 700, 5), device(800, 100, 5)), Progress::Steady, "all devices are slow");
        assert_eq!(progress(device(0, 3000, 180), device(0, 3000, 180)), Progress::Steady, "none has completed its first transfer");
        assert_eq!(progress(device(20, 0, 400), device(1, 0, 500)), Progress::Steady, "short gaps vary");
        assert_eq!(progress(device(1, 200, 500), device(1, 0, 500)), Progress::Behind);
        assert_eq!(progress(device(50, 0, 18), device(25, 0, 180)), Progress::Behind);
        assert_eq!(progress(device(1, 500, 500), device(0, 0, 500)), Progress::Paused);
        assert_eq!(progress(device(800, 2400, 5), device(800, 100, 5)), Progress::Stopped);
    }

    #[test]
    fn a_silent_device_has_paused_unless_the_quorum_was_slow_too() {
        let verdicts = [(499, 10), (500, 10), (1500, 800), (1600, 800)].map(|(silent_ms, quorum_ms)| {
            let reports = Reports::of_queue(QueueReport { silent_ms, ..Default::default() });
            judge(&reports, &Peers::of_quorum(Duration::from_millis(quorum_ms))).progress >= Progress::Paused
        });
        assert_eq!(verdicts, [false, true, false, true]);
    }

    #[test]
    fn a_device_is_slow_if_it_needs_far_longer_than_its_peers() {
        let last = |times_ms: [u32; 3]| {
            let devices =
                times_ms.map(|ms| Reports { health: DeviceHealth { service_us: ms * 1000, has_defects: false }, ..Reports::default() });
            judge(&devices[2], &Peers::of(devices.into_iter())).impairment
        };

        assert_eq!(last([8, 8, 80]), Some(Impairment::Slow { times: 10 }));
        assert_eq!(last([8, 8, 39]), None);
        assert_eq!(last([0, 8, 80]), None, "one measured peer is too few");
        assert_eq!(last([1, 1, 12]), None, "it may be a hard disk");
    }

    #[test]
    fn a_device_crawls_only_with_a_low_rate_and_long_transfers() {
        let device = |kb: u64, service_ms| Reports::of_queue(QueueReport { bytes_per_second: kb * 1000, service_ms, ..Default::default() });
        let verdict = |own: Reports, peer, has_crawled| {
            let state = judge(&Reports { has_crawled, ..own }, &Peers::of([own, peer, peer].into_iter()));
            state.crawl.zip(state.impairment)
        };
        let sound = device(200_000, 20);
        let slow = Impairment::Slow { times: 400 };

        assert_eq!(verdict(device(500, 8000), sound, false), Some((Crawl::Showing, slow)));
        assert_eq!(verdict(device(500, 8), sound, false), None, "short random reads");
        assert_eq!(verdict(device(200_000, 8000), sound, false), None, "one stall");
        assert_eq!(verdict(device(500, 8000), device(180_000, 7000), false), None, "the peers are as slow, and not measured yet");

        assert_eq!(verdict(device(500, 0), sound, true), Some((Crawl::Remembered, slow)), "it is idle because writers avoid it");
        assert_eq!(verdict(sound, sound, true), None, "it has recovered");
    }
}
