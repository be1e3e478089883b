//! Times single operations, for the benchmarks that do not use fio.

use crate::cell::Sample;
use crate::results::{Latency, Timeline, tenth};
use std::time::Instant;

const INTERVALS_MAX: usize = 20;
/// With fewer operations in an interval, a timeline shows mostly rounding.
const OPERATIONS_PER_INTERVAL: usize = 16;

pub struct Recorder {
    start: Instant,
    /// The completion time and the latency of each operation, in seconds.
    operations: Vec<(f32, f32)>,
}

impl Recorder {
    pub fn new(start: Instant) -> Recorder {
        Recorder { start, operations: Vec::new() }
    }

    pub fn time(&mut self, operation: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<()> {
        let begin = Instant::now();
        operation()?;
        let end = Instant::now();
        self.operations.push(((end - self.start).as_secs_f32(), (end - begin).as_secs_f32()));
        Ok(())
    }

    pub fn merge(&mut self, other: Recorder) {
        self.operations.extend(other.operations);
    }

    /// The time until the last completion.
    pub fn seconds(&self) -> f64 {
        self.operations.iter().map(|(end, _)| f64::from(*end)).fold(1e-9, f64::max)
    }

    /// A sample in items per second, where each operation handled `items`.
    pub fn sample(mut self, call: &str, items: u64) -> Sample {
        let (count, seconds) = (self.operations.len(), self.seconds());
        let intervals = (count / OPERATIONS_PER_INTERVAL).clamp(1, INTERVALS_MAX);
        let (mut rates, interval) = (vec![0.0; intervals], seconds / intervals as f64);
        for (end, _) in &self.operations {
            rates[((f64::from(*end) / interval) as usize).min(intervals - 1)] += items as f64 / interval;
        }
        self.operations.sort_unstable_by(|a, b| a.1.total_cmp(&b.1));
        let us = |permille: usize| f64::from(self.operations[(count * permille).div_ceil(1000) - 1].1) * 1e6;
        let mean = Some(self.operations.iter().map(|(_, seconds)| f64::from(*seconds)).sum::<f64>() / count as f64 * 1e6);
        Sample {
            value: count as f64 * items as f64 / seconds,
            ops: count as u64,
            latency_us: (count > 0)
                .then(|| (call.into(), Latency { mean, p50: us(500), p99: us(990), p999: us(999) }))
                .into_iter()
                .collect(),
            timeline: Some(Timeline { interval_ms: (interval * 1e6).round() / 1e3, rates: rates.into_iter().map(tenth).collect() }),
            ..Sample::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_nearest_ranks_and_a_stall_shows_in_the_timeline() {
        let operations = (1..=1000).rev().map(|n| (if n > 400 { 20.0 } else { 0.5 }, n as f32)).collect();
        let sample = Recorder { start: Instant::now(), operations }.sample("call", 2);
        assert_eq!(
            (sample.value, sample.latency_us["call"]),
            (100.0, Latency { mean: Some(500.5e6), p50: 500e6, p99: 990e6, p999: 999e6 })
        );
        assert_eq!(sample.timeline.unwrap().rates, [&[800.0][..], &[0.0; 18], &[1200.0]].concat());
    }
}
