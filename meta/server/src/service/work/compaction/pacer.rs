//! Bounds the space that sustained small overwrites take, by keeping the compactor and the writers in step.
//!
//! A stripe of batched random writes holds blocks of many chunks. It is freed only when all of them have been compacted, that is,
//! after one *sweep* over the backlog. The waste at any time is therefore what was written during the last sweep. The pacer gives
//! each sweep an allowance of written bytes. The compactor goes no faster than the writers use the allowance, and the writers go no
//! faster than the compactor can follow.
//!
//! The first sweep starts at half the budget and gets the other half. Each following sweep gets the whole budget.

use std::time::Duration;

/// The budget, as a multiple of the coded size of the chunks in the backlog.
const BUDGET_RATIO: f64 = 1.125;
/// The same where this many chunks are copied at once. It costs half as much copying again.
const WIDE_BUDGET_RATIO: f64 = 0.75;
const WIDE_MIN: usize = 8;
/// How far the compactor works ahead of the writers, as a fraction of a sweep.
const LEAD: f64 = 0.05;
/// Weight of the latest chunk in the moving average of the time per chunk.
const SMOOTHING: f64 = 0.05;

/// The inputs of one decision. All sizes are bytes on the devices.
#[derive(Debug, Clone, Copy)]
pub(super) struct Pressure {
    pub chunks: usize,
    /// The size of those chunks once they are compacted.
    pub coded: f64,
    /// What compacting them would free.
    pub waste: f64,
    pub free: f64,
    /// All small writes so far.
    pub written: u64,
    /// The chunks that are copied at once.
    pub width: usize,
}

#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(super) struct Pace {
    /// A chunk must be compacted now, whatever the load.
    pub due: bool,
    /// The limit for small writes, in device bytes per second.
    pub write_rate: Option<f64>,
}

struct Sweep {
    chunks: usize,
    done: usize,
    allowance: f64,
    written_before: u64,
}

pub(super) struct Pacer {
    budget_min: f64,
    sweep: Option<Sweep>,
    seconds_per_chunk: Option<f64>,
}

impl Pacer {
    pub fn new(budget_bytes_min: u64) -> Pacer {
        Pacer { budget_min: budget_bytes_min as f64, sweep: None, seconds_per_chunk: None }
    }

    pub fn pace(&mut self, now: Pressure) -> Pace {
        let ratio = if now.width >= WIDE_MIN { WIDE_BUDGET_RATIO } else { BUDGET_RATIO };
        let budget = (now.coded * ratio).max(self.budget_min).min((now.free + now.waste) / 2.0).max(1.0);
        let begin = |allowance| Some(Sweep { chunks: now.chunks, done: 0, allowance, written_before: now.written });
        // A sweep of a small file says nothing about the large one that is written next, whose budget is still unused.
        let is_outgrown = |sweep: &Sweep| now.chunks > 4 * sweep.chunks && now.waste < budget / 2.0;
        self.sweep = match self.sweep.take().filter(|sweep| !is_outgrown(sweep)) {
            _ if now.chunks == 0 || now.waste < budget / 8.0 => None,
            None if now.waste >= budget / 2.0 => begin(budget / 2.0),
            Some(sweep) if sweep.done >= sweep.chunks => begin(budget),
            unchanged => unchanged,
        };
        let Some(sweep) = &self.sweep else { return Pace::default() };
        let used = (now.written - sweep.written_before) as f64 / sweep.allowance;
        let done = sweep.done as f64 / sweep.chunks as f64;
        // Writers slow down as they get ahead of the sweep, and speed up as they fall behind.
        let correction = (1.0 + (done - used) / (2.0 * LEAD)).clamp(0.25, 2.0);
        let per_chunk = sweep.allowance / sweep.chunks as f64;
        Pace { due: done < used + LEAD, write_rate: self.seconds_per_chunk.map(|seconds| correction * per_chunk / seconds) }
    }

    /// Records that one chunk left the backlog.
    pub fn chunk_done(&mut self, took: Duration) {
        let Some(sweep) = &mut self.sweep else { return };
        sweep.done += 1;
        let seconds = took.as_secs_f64().max(1e-6);
        // One stalled device call must not throttle the writers long after it has returned.
        let average = self.seconds_per_chunk.map_or(seconds, |old| old + SMOOTHING * (seconds.min(8.0 * old) - old));
        self.seconds_per_chunk = Some(average);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::VecDeque;

    const CHUNKS: usize = 500;
    const BUDGET: f64 = 1e9;
    const STEP: Duration = Duration::from_millis(20);

    /// Runs a writer of `demand` bytes per second against a compactor that takes one step per chunk. Returns the peak waste, and the
    /// bytes written and chunks compacted in 1,000 seconds.
    fn simulate(demand: f64) -> (f64, f64, usize) {
        let mut pacer = Pacer::new(BUDGET as u64);
        let mut compacted_at = VecDeque::from([0.0; CHUNKS]);
        let (mut written, mut peak, mut compacted) = (0.0, 0.0_f64, 0);
        for _ in 0..50_000 {
            let waste = written - compacted_at[0];
            peak = peak.max(waste);
            let pace = pacer.pace(Pressure { chunks: CHUNKS, coded: 1e8, waste, free: 1e12, written: written as u64, width: 1 });
            written += pace.write_rate.unwrap_or(demand).min(demand) * STEP.as_secs_f64();
            if pace.due {
                compacted_at.pop_front();
                compacted_at.push_back(written);
                pacer.chunk_done(STEP);
                compacted += 1;
            }
        }
        (peak, written, compacted)
    }

    #[test]
    fn a_fast_writer_stays_within_the_budget_at_the_rate_that_compaction_sustains() {
        let (peak, written, _) = simulate(1e9);
        assert!(peak < 1.05 * BUDGET, "{peak}");
        assert!(written > 95.0 * BUDGET, "100 sweeps allow 100 budgets, not {written}");
    }

    #[test]
    fn a_slow_writer_is_not_throttled_and_causes_one_sweep_per_budget() {
        let (peak, written, compacted) = simulate(1e7);
        assert!(peak < 1.05 * BUDGET, "{peak}");
        assert!(written > 9.99 * BUDGET, "{written}");
        assert!(compacted <= 11 * CHUNKS, "{compacted}");
    }
}
