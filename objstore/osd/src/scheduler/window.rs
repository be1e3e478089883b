//! Narrows a device's window for large transfers while small requests wait behind them. Pure: the caller supplies the time.
//!
//! The window halves until the small requests are quick, and doubles again if the large transfers have lost more than a tenth of their
//! rate. Nothing is assumed about the device: a volume that needs a deep queue keeps one.
//! Finding the limit takes about a second, so the window remembers it, and returns to it at the first slow transfer of a client.

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::Instant;

/// A shorter queue would save a request less than it waits for a busy processor.
const QUICK: Duration = Duration::from_millis(2);
/// The length of a period, in which gaps count as at most [`GAP_MAX`].
const PERIOD: Duration = Duration::from_millis(160);
/// A longer gap between two completions is a flush, a stall or a pause of the writer, and says nothing about the window.
const GAP_MAX: Duration = Duration::from_millis(40);
/// After a gap of this length, a new stream begins with an open window.
pub(super) const IDLE: Duration = Duration::from_secs(2);
/// The first limit holds the work of this time. The window opens fully at four times as much.
const FIRST_LIMIT: Duration = Duration::from_millis(10);
const LIMIT_BYTES_MIN: u64 = 512 << 10;
const RATE_KEPT: f64 = 0.9;
/// The number of periods over which a rate is averaged.
const SAMPLES: usize = 4;
/// After this many narrow periods, the open window is measured again. The load or the device may have become faster.
const NARROW_PERIODS_MAX: u32 = 128;
/// The periods that pass before a limit that was too low is tried again. They double with each failure.
const HOLD_PERIODS: std::ops::RangeInclusive<u32> = 2..=128;
/// Values of [`Window::demand`]. The commits of a lone stream stay below the first, and one request in each period exceeds it.
const DEMAND_TO_NARROW: f64 = 3.0;
const DEMAND_TO_STAY_NARROW: f64 = 1.0;

#[derive(Default)]
struct Period {
    time: Duration,
    large_bytes: u64,
    quick: u64,
    slow: u64,
}

#[derive(Clone, Copy)]
struct Narrow {
    limit_bytes: u64,
    /// In bytes per second.
    open_rate: f64,
    periods: u32,
}

#[derive(Default)]
pub(super) struct Window {
    narrow: Option<Narrow>,
    /// The last limit, if the window has opened because the stream or the small requests ended.
    remembered: Option<Narrow>,
    period: Period,
    large_at: Option<Instant>,
    /// Of the latest periods since the window last opened, widened or began to narrow. The newest is first.
    rates: VecDeque<f64>,
    /// A count of small requests that loses a quarter in each period.
    demand: f64,
    hold_periods: u32,
    hold_periods_left: u32,
}

impl Window {
    /// The most bytes of large transfers that the device should have. `None` while the window is open.
    pub fn limit_bytes(&self) -> Option<u64> {
        self.narrow.as_ref().map(|narrow| narrow.limit_bytes)
    }

    /// A small request has spent this long in the device.
    pub fn note_small(&mut self, took: Duration) {
        *if took <= QUICK { &mut self.period.quick } else { &mut self.period.slow } += 1;
    }

    /// The same for a transfer of an OSD. Unlike a commit, it is hardly ever part of the stream itself.
    pub fn note_small_transfer(&mut self, took: Duration) {
        self.note_small(took);
        if let Some(narrow) = self.remembered.take_if(|_| took > QUICK) {
            self.narrow = Some(narrow);
            self.demand = self.demand.max(DEMAND_TO_STAY_NARROW);
            self.period = Period::default();
            self.rates.clear();
        }
    }

    /// The device has completed a large transfer, or a piece of one.
    pub fn note_large(&mut self, now: Instant, bytes: u64) {
        let Some(gap) = self.large_at.replace(now).map(|at| now - at).filter(|gap| *gap < IDLE) else {
            *self = Self { large_at: Some(now), remembered: self.narrow.or(self.remembered), ..Self::default() };
            return;
        };

        self.period.time += gap.min(GAP_MAX);
        self.period.large_bytes += bytes;
        if self.period.time >= PERIOD {
            self.end_period();
        }
    }

    fn end_period(&mut self) {
        let Period { time, large_bytes, quick, slow } = std::mem::take(&mut self.period);
        self.demand = 0.75 * self.demand + ((quick + slow) as f64).min(0.75 * DEMAND_TO_NARROW);
        self.hold_periods_left = self.hold_periods_left.saturating_sub(1);

        let rate = large_bytes as f64 / time.as_secs_f64();
        self.rates.truncate(SAMPLES - 1);
        self.rates.push_front(rate);
        let mean = self.rates.iter().sum::<f64>() / self.rates.len() as f64;
        let has_mean = self.rates.len() > 1;
        let should_narrow = 3 * slow > quick && self.hold_periods_left == 0;

        let Some(narrow) = &mut self.narrow else {
            if should_narrow && has_mean && self.demand >= DEMAND_TO_NARROW {
                self.narrow = Some(Narrow { limit_bytes: first_limit(mean), open_rate: mean, periods: 0 });
                self.remembered = None;
                self.rates.clear();
            }
            return;
        };

        narrow.periods += 1;
        let rate_min = RATE_KEPT * narrow.open_rate;
        if self.demand < DEMAND_TO_STAY_NARROW || narrow.periods >= NARROW_PERIODS_MAX {
            self.remembered = self.narrow.take().filter(|narrow| narrow.periods < NARROW_PERIODS_MAX);
            self.hold_periods /= 2;
            self.rates.clear();
        } else if has_mean && mean.max(rate).max(self.rates[1]) < rate_min {
            self.widen();
        } else if should_narrow && mean.min(rate) >= rate_min {
            narrow.limit_bytes = (narrow.limit_bytes / 2).max(LIMIT_BYTES_MIN);
        }
    }

    fn widen(&mut self) {
        let wider = self.narrow.take().map(|narrow| Narrow { limit_bytes: 2 * narrow.limit_bytes, ..narrow });
        self.narrow = wider.filter(|narrow| narrow.limit_bytes < 3 * first_limit(narrow.open_rate));

        self.hold_periods = (2 * self.hold_periods).clamp(*HOLD_PERIODS.start(), *HOLD_PERIODS.end());
        self.hold_periods_left = self.hold_periods;
        self.rates.clear();
    }
}

fn first_limit(open_rate: f64) -> u64 {
    ((open_rate * FIRST_LIMIT.as_secs_f64()) as u64).max(LIMIT_BYTES_MIN)
}
