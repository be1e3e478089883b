//! Virtual time. It moves only with tokio's paused clock.

use holdfast_objstore_base::clock::{Clock, WallNs};
use tokio::time::Instant;

/// 2026-01-01 00:00 UTC, when every run begins.
const BEGIN_NS: u64 = 1_767_225_600_000_000_000;

#[derive(Clone, Copy)]
pub struct SimClock {
    begun: Instant,
    skew_ns: i64,
}

impl SimClock {
    /// True time. Call it within the run's runtime.
    pub fn start() -> SimClock {
        SimClock { begun: Instant::now(), skew_ns: 0 }
    }

    /// The clock of a process whose wall time is wrong.
    pub fn skewed(self, skew_ns: i64) -> SimClock {
        SimClock { skew_ns, ..self }
    }

    /// Nanoseconds since the run began.
    pub fn now_ns(&self) -> u64 {
        self.begun.elapsed().as_nanos() as u64
    }
}

impl Clock for SimClock {
    fn wall_ns(&self) -> WallNs {
        (BEGIN_NS + self.now_ns()).saturating_add_signed(self.skew_ns)
    }
    fn boot_ns(&self) -> u64 {
        // Not zero: nothing may take the first moment for "never".
        1_000_000_000 + self.now_ns()
    }
}
