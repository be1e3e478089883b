//! Measures how much clients use one OSD, so that repair can leave each device the time that its clients need.
//!
//! A call counts with the time that it kept the OSD busy, and at least with a nominal cost. The time reveals a client that saturates
//! a slow disk. The nominal cost reveals one that is limited by the processor or the network, which repair also uses.

use holdfast_objstore_base::origin::Origin;
use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::Instant;

/// The nominal cost of a small call, and the unit in which demand is reported.
pub const DEMAND_UNIT: Duration = Duration::from_millis(5);
/// This many bytes cost as much as one more call.
const UNIT_BYTES: usize = 512 << 10;

/// Runs `work` so that its calls do not count as client demand, and OSDs schedule them as background work.
pub fn maintenance<F: Future>(work: F) -> impl Future<Output = F::Output> {
    Origin::MAINTENANCE.scope(work)
}

pub(crate) fn is_maintenance() -> bool {
    Origin::current().is_maintenance
}

#[derive(Default)]
pub(crate) struct Demand(Mutex<State>);

#[derive(Default)]
struct State {
    total: Duration,
    /// The end of the last call. Overlapping calls count their common time once.
    counted_until: Option<Instant>,
}

impl Demand {
    /// Counts a call that has just ended.
    pub fn record(&self, begun: Instant, bytes: usize) {
        let (now, nominal) = (Instant::now(), DEMAND_UNIT + DEMAND_UNIT * bytes as u32 / UNIT_BYTES as u32);
        let mut state = self.0.lock();
        let from = state.counted_until.replace(now).map_or(begun, |until| until.max(begun));
        state.total += now.saturating_duration_since(from).max(nominal);
    }

    /// The total since startup, in [`DEMAND_UNIT`]s. Every call raises it.
    pub fn units(&self) -> u64 {
        (self.0.lock().total.as_micros() / DEMAND_UNIT.as_micros()) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_call_counts_with_its_busy_time_or_its_nominal_cost() {
        let (demand, begun) = (Demand::default(), Instant::now());
        demand.record(begun, 0);
        demand.record(begun, 2 * UNIT_BYTES);
        assert_eq!(demand.units(), 4);
        tokio::time::advance(DEMAND_UNIT * 20).await;
        demand.record(begun, 0);
        demand.record(begun, 0);
        assert_eq!(demand.units(), 25);
    }
}
