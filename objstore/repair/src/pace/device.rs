//! The time that background work may spend on one device, given the demand of that device's clients.

use holdfast_objstore_client::DEMAND_UNIT;
use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::Instant;

/// Credit is granted once per slice, on all devices at once. Work that needs several busy devices therefore finds them open together.
pub(super) const SLICE: Duration = Duration::from_millis(400);
/// Demand is averaged over this time. It spans several probes of a remote OSD.
const AVERAGE_OVER: Duration = Duration::from_secs(2);
/// Background work ignores clients that need less of the device's time, and is down to its share where they need more than the second.
const LOAD_LIGHT: f64 = 0.1;
const LOAD_FULL: f64 = 0.7;
/// One slow step must not stop the work for long. A large stripe can take seconds on busy hard disks.
const DEBT_MAX_S: f64 = 2.0;

pub(super) struct Device {
    /// The demand counter at the last slices.
    samples: VecDeque<(Instant, u64)>,
    /// The part of the time that clients need. It can exceed 1.
    pub load: f64,
    /// The part of the time that background work may take.
    pub duty: f64,
    /// It falls while any job uses the device.
    credit_s: f64,
    charged_until: Instant,
    jobs: u32,
}

impl Device {
    pub fn new(now: Instant) -> Device {
        Device { samples: VecDeque::new(), load: 0.0, duty: 1.0, credit_s: 0.0, charged_until: now, jobs: 0 }
    }

    /// Starts a slice. `demand` is the device's counter.
    pub fn refill(&mut self, now: Instant, demand: u64, share: f64) {
        self.charge(now);
        let elapsed = self.samples.back().map_or(SLICE, |(at, _)| now - *at);
        self.samples.push_back((now, demand));
        while self.samples.len() > 2 && now - self.samples[0].0 > AVERAGE_OVER {
            self.samples.pop_front();
        }
        let (since, before) = self.samples[0];
        self.load = demand.saturating_sub(before) as f64 * DEMAND_UNIT.as_secs_f64() / (now - since).max(SLICE).as_secs_f64();
        self.duty = 1.0 - (1.0 - share) * ((self.load - LOAD_LIGHT) / (LOAD_FULL - LOAD_LIGHT)).clamp(0.0, 1.0);
        self.credit_s = match self.duty < 1.0 {
            true => (self.credit_s + self.duty * elapsed.as_secs_f64()).min(self.duty * SLICE.as_secs_f64()),
            false => SLICE.as_secs_f64(),
        };
    }

    /// Whether a job that yields to clients may start.
    pub fn is_open(&mut self, now: Instant) -> bool {
        self.charge(now);
        self.duty >= 1.0 || self.credit_s > 0.0
    }

    pub fn start_job(&mut self, now: Instant) {
        self.charge(now);
        self.jobs += 1;
    }

    pub fn end_job(&mut self, now: Instant) {
        self.charge(now);
        self.jobs -= 1;
    }

    pub fn is_in_use(&self) -> bool {
        self.jobs > 0
    }

    fn charge(&mut self, now: Instant) {
        if self.jobs > 0 {
            self.credit_s = (self.credit_s - (now - self.charged_until).as_secs_f64()).max(-DEBT_MAX_S);
        }
        self.charged_until = now;
    }
}
