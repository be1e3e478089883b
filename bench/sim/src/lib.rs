//! Runs whole clusters on one thread, in virtual time, over simulated devices and networks. `docs/dev/SIMULATION.md` is the manual.
//!
//! [`search`] mixes all operations, operator commands and faults at random, and judges the result by general properties.
//! The same plan always gives the same trace and the same bytes on every device. The kernel, HTTP, TLS and threads are not simulated.

mod checkers;
mod clients;
mod clock;
mod cluster;
mod content;
pub mod coverage;
mod devices;
pub mod fleet;
mod history;
mod livelock;
mod logs;
pub mod multinode;
mod network;
mod operator;
pub mod petabyte;
mod planted;
mod recorder;
pub mod search;
mod setup;
mod trace;
mod upkeep;

pub use clients::Machine;
pub use planted::Bug;

use clock::SimClock;
use std::sync::Arc;
use trace::Trace;

/// A violated property and its evidence.
pub type Broken = (&'static str, String);

/// A step that should have worked did not.
pub fn stuck(why: impl std::fmt::Display) -> Broken {
    ("Live", why.to_string())
}

#[derive(Debug, Clone)]
pub struct Failure {
    pub seed: u64,
    pub promise: &'static str,
    pub why: String,
    /// The number of a plan's steps that had begun.
    pub steps: usize,
    /// The digest of the trace up to the failure.
    pub digest: u64,
    /// The trace, if it was kept.
    pub trace: Vec<String>,
}

impl std::fmt::Display for Failure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "seed {} breaks {}: {}", self.seed, self.promise, self.why)
    }
}

/// Runs `work` on a runtime of its own with a paused clock. With `keep`, a failure has the whole trace.
fn in_virtual_time<T>(seed: u64, keep: bool, work: impl AsyncFnOnce(SimClock, Arc<Trace>) -> Result<T, Broken>) -> Result<T, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().expect("a runtime of one thread");
    runtime.block_on(async {
        let clock = SimClock::start();
        let trace = Arc::new(Trace::new(clock, keep));
        let _logs = logs::capture(trace.clone());
        let result = livelock::guard(livelock::CPU_TIME_MAX, Box::pin(work(clock, trace.clone()))).await;
        result.map_err(|(promise, why)| Failure { seed, promise, why, steps: 0, digest: trace.digest().0, trace: trace.lines() })
    })
}
