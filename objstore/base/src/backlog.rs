//! Written data that a later sync may have to wait for. Heavy writers wait here, so that it drains within a bounded time.
//!
//! Waiting for the backlog only shortens other programs' calls. It protects no data and no memory, so it ends when nothing drains.

use crate::drain::Drain;
use parking_lot::Mutex;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

/// Without any progress for this long, an outage is likely. Writers may then fill the memory.
const OUTAGE_MIN: Duration = Duration::from_secs(2);
/// Admitted data can also be discarded, which wakes nobody.
const RECHECK: Duration = Duration::from_millis(100);

pub struct Backlog {
    state: Mutex<State>,
    landed: Notify,
    /// Heavy writers are admitted in order of arrival.
    pub turn: tokio::sync::Mutex<()>,
}

struct State {
    drain: Drain,
    admitted_bytes: u64,
    /// A writer has waited since then, and no flight has ended.
    stuck_since: Option<Instant>,
}

/// Counts bytes that are not in flight yet, until it is dropped.
pub struct Admitted {
    backlog: Arc<Backlog>,
    bytes: u64,
}

impl Drop for Admitted {
    fn drop(&mut self) {
        self.backlog.state.lock().admitted_bytes -= self.bytes;
    }
}

/// Counts a flight until it is dropped.
pub struct InFlight {
    backlog: Arc<Backlog>,
    bytes: u64,
}

impl Drop for InFlight {
    fn drop(&mut self) {
        let mut state = self.backlog.state.lock();
        state.drain.end(Instant::now(), self.bytes);
        let has_waiters = state.stuck_since.take().is_some();
        drop(state);
        if has_waiters {
            self.backlog.landed.notify_waiters();
        }
    }
}

impl Backlog {
    /// The arguments are those of [`Drain::new`].
    pub fn new(bound: Duration, assumed_bytes_per_second: u64) -> Arc<Self> {
        let state = Mutex::new(State { drain: Drain::new(bound, assumed_bytes_per_second), admitted_bytes: 0, stuck_since: None });
        Arc::new(Self { state, landed: Notify::new(), turn: Default::default() })
    }

    pub fn admit(self: &Arc<Self>, bytes: u64) -> Admitted {
        self.state.lock().admitted_bytes += bytes;
        Admitted { backlog: self.clone(), bytes }
    }

    pub fn depart(self: &Arc<Self>, bytes: u64) -> InFlight {
        self.state.lock().drain.begin(Instant::now(), bytes);
        InFlight { backlog: self.clone(), bytes }
    }

    pub fn in_flight_bytes(&self) -> u64 {
        self.state.lock().drain.in_flight_bytes()
    }

    pub fn bytes(&self) -> u64 {
        let state = self.state.lock();
        state.drain.in_flight_bytes() + state.admitted_bytes
    }

    /// The bytes that drain in `time`.
    pub fn window(&self, time: Duration) -> u64 {
        self.state.lock().drain.window(time)
    }

    /// Waits until the backlog is at most `bytes_max()`, or has stopped draining.
    pub async fn wait(&self, bytes_max: impl Fn() -> u64) {
        loop {
            let mut landed = pin!(self.landed.notified());
            landed.as_mut().enable();
            let bytes_max = bytes_max();
            {
                let mut state = self.state.lock();
                if state.drain.in_flight_bytes() + state.admitted_bytes <= bytes_max {
                    return;
                }
                // The stripes on a slow link share it, and end together.
                let patience = (4 * state.drain.time_for(bytes_max)).clamp(OUTAGE_MIN, 5 * OUTAGE_MIN);
                if state.stuck_since.get_or_insert_with(Instant::now).elapsed() >= patience {
                    return;
                }
            }
            let _ = timeout(RECHECK, landed).await;
        }
    }
}
