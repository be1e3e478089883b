//! Measures the rate at which a queue drains, so that its owner can bound the queue in time. Pure: the caller supplies the time.
//!
//! Only time with work in flight counts. A period lowers the estimate only if work queued up in it, so light traffic teaches nothing.
//! The slowest recent period is left out, so neither does an outage or a stalled processor.

use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::Instant;

/// A rate-limited volume completes its work in bursts, up to 100 ms apart.
const PERIOD_MIN: Duration = Duration::from_millis(200);
const SAMPLES: usize = 4;
/// The duration of a transfer up to this size is mostly latency.
const SHORT_BYTES_MAX: u64 = 64 << 10;

#[derive(Debug, Clone, Copy, Default)]
struct Period {
    bytes: u64,
    busy: Duration,
    in_flight_bytes_max: u64,
}

fn bytes_per_second(bytes: u64, time: Duration) -> u64 {
    ((bytes as f64 / time.as_secs_f64()) as u64).max(1)
}

#[derive(Debug)]
pub struct Drain {
    bound: Duration,
    bytes_per_second: u64,
    in_flight_bytes: u64,
    /// The last completion, or the end of the last idle time. `None` while nothing is in flight.
    progressed_at: Option<Instant>,
    current: Period,
    recent: VecDeque<Period>,
    /// The latest durations of short transfers that ran alone.
    latencies: [Duration; SAMPLES],
    is_alone: bool,
}

impl Drain {
    /// Work counts as queued when more is in flight than drains in `bound`. The assumed rate holds until the first measurement.
    pub fn new(bound: Duration, assumed_bytes_per_second: u64) -> Self {
        Self {
            bound,
            bytes_per_second: assumed_bytes_per_second,
            in_flight_bytes: 0,
            progressed_at: None,
            current: Period::default(),
            recent: VecDeque::new(),
            latencies: Default::default(),
            is_alone: false,
        }
    }

    pub fn begin(&mut self, now: Instant, bytes: u64) {
        if bytes == 0 {
            return;
        }
        self.is_alone = self.in_flight_bytes == 0;
        self.progressed_at.get_or_insert(now);
        self.in_flight_bytes += bytes;
    }

    pub fn end(&mut self, now: Instant, bytes: u64) {
        let Some(since) = self.progressed_at.filter(|_| bytes > 0) else { return };
        let took = now.saturating_duration_since(since);
        if self.is_alone && bytes <= SHORT_BYTES_MAX {
            self.latencies.copy_within(..SAMPLES - 1, 1);
            self.latencies[0] = took;
        }
        self.current.bytes += bytes;
        self.current.busy += took;
        self.current.in_flight_bytes_max = self.current.in_flight_bytes_max.max(self.in_flight_bytes);
        self.in_flight_bytes -= bytes;
        self.progressed_at = (self.in_flight_bytes > 0).then_some(now);
        if self.current.busy >= self.bound.max(PERIOD_MIN) {
            self.end_period();
        }
    }

    fn end_period(&mut self) {
        let period = std::mem::take(&mut self.current);
        let rate = bytes_per_second(period.bytes, period.busy);
        // An owner that keeps to the bound has somewhat less than all of it in flight.
        let has_queued = bytes_per_second(period.in_flight_bytes_max, self.bound) >= rate / 2;
        if rate < self.bytes_per_second && !has_queued {
            return;
        }
        if rate / 2 > self.bytes_per_second {
            self.recent.clear();
        }
        self.recent.truncate(SAMPLES - 1);
        self.recent.push_front(period);
        let mut counted = Vec::from(self.recent.clone());
        counted.sort_by_key(|period| bytes_per_second(period.bytes, period.busy));
        if counted.len() > 1 {
            counted.remove(0);
        } else if rate < self.bytes_per_second {
            return;
        }
        let bytes = counted.iter().map(|period| period.bytes).sum();
        self.bytes_per_second = bytes_per_second(bytes, counted.iter().map(|period| period.busy).sum());
    }

    /// The bytes in flight that keep the path full, and make a new arrival wait for `wait`.
    pub fn window(&self, wait: Duration) -> u64 {
        let latency = self.latencies.into_iter().min().unwrap_or_default();
        (self.bytes_per_second as f64 * (wait + latency).as_secs_f64()) as u64
    }

    pub fn time_for(&self, bytes: u64) -> Duration {
        Duration::from_secs_f64(bytes as f64 / self.bytes_per_second as f64)
    }

    pub fn bytes_per_second(&self) -> u64 {
        self.bytes_per_second
    }

    pub fn in_flight_bytes(&self) -> u64 {
        self.in_flight_bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1_000_000;
    const SECOND: Duration = Duration::from_secs(1);

    /// Queues `count` transfers at once, and ends one every `each_ms`. Returns the window for one second, in MB.
    fn serve(drain: &mut Drain, count: u32, bytes: u64, each_ms: u64) -> u64 {
        let start = Instant::now();
        (0..count).for_each(|_| drain.begin(start, bytes));
        (1..=count).for_each(|done| drain.end(start + Duration::from_millis(each_ms) * done, bytes));
        (drain.window(SECOND) + MB / 2) / MB
    }

    #[test]
    fn a_queue_teaches_the_rate_in_both_directions() {
        let mut drain = Drain::new(SECOND / 2, 500 * MB);
        assert_eq!(serve(&mut drain, 100, MB, 10), 100);
        assert_eq!(serve(&mut drain, 100, MB, 50), 20);
        assert_eq!(serve(&mut drain, 500, MB, 1), 1000);
    }

    #[test]
    fn light_traffic_and_an_outage_teach_nothing() {
        for measured in [0, 200] {
            let mut drain = Drain::new(SECOND / 2, 100 * MB);
            serve(&mut drain, measured, MB, 10);
            for _ in 0..1000 {
                assert_eq!(serve(&mut drain, 1, 100_000, 10), 100);
            }
            assert_eq!(serve(&mut drain, 1, MB, 60_000), 100);
        }
    }

    #[test]
    fn the_window_covers_the_latency_of_the_path() {
        let mut drain = Drain::new(SECOND / 2, 100 * MB);
        assert_eq!([(); 4].map(|()| serve(&mut drain, 1, 4096, 200)), [100, 100, 100, 120]);
    }
}
