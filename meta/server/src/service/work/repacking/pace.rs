//! Keeps repacking to a tenth of the time while clients use the cluster. Pure: no I/O.
//!
//! The store's request counter includes repacking's own work on other nodes. Repacking therefore stops now and then to watch it.

use std::time::Duration;

/// Longer than the interval at which nodes report their load.
const WATCH: Duration = Duration::from_millis(600);
const IDLE_REQUESTS_MAX: u64 = 32;
const BUSY_SLICE: Duration = Duration::from_millis(250);
const IDLE_SLICE: Duration = Duration::from_secs(8);
const PAUSE_FACTOR: u32 = 9;
const PAUSE_MAX: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct Pace {
    phase: Phase,
    worked: Duration,
    is_idle: bool,
}

#[derive(Default, Clone, Copy)]
enum Phase {
    #[default]
    Working,
    Settling,
    Watching {
        requests: u64,
    },
}

impl Pace {
    pub fn worked(&mut self, time: Duration) {
        self.worked += time;
    }

    /// How long to wait before asking again. `None`: do a step now.
    pub fn pause(&mut self, requests: u64) -> Option<Duration> {
        match self.phase {
            Phase::Working if self.worked < if self.is_idle { IDLE_SLICE } else { BUSY_SLICE } => return None,
            Phase::Working => self.phase = Phase::Settling,
            Phase::Settling => self.phase = Phase::Watching { requests },
            Phase::Watching { requests: before } => {
                let rest = (self.worked * PAUSE_FACTOR).saturating_sub(2 * WATCH).min(PAUSE_MAX);
                *self = Pace { is_idle: requests.wrapping_sub(before) <= IDLE_REQUESTS_MAX, ..Pace::default() };
                return (!self.is_idle).then_some(rest);
            }
        }
        Some(WATCH)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repacking_takes_most_of_an_idle_cluster_and_a_tenth_of_a_busy_one() {
        let percent = |requests_per_ms: u64| {
            let (mut pace, mut now, mut steps, step) = (Pace::default(), Duration::ZERO, 0, Duration::from_millis(100));
            while now < Duration::from_secs(1000) {
                now += pace.pause(steps * 1000 + now.as_millis() as u64 * requests_per_ms).unwrap_or_else(|| {
                    pace.worked(step);
                    steps += 1;
                    step
                });
            }
            steps / 100
        };
        assert_eq!([percent(0), percent(1)], [86, 10]);
    }
}
