//! Runs many seeds on all cores.

use super::{Plan, run};
use crate::coverage::{Coverage, Kind};
use crate::{Bug, Failure};
use parking_lot::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime};

/// The futures of a whole cluster are deep, and the test build does not optimise them.
const STACK_BYTES: usize = 64 << 20;

/// Calls `work` on a thread whose stack is large enough for a run.
pub fn on_deep_stack<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().stack_size(STACK_BYTES).spawn_scoped(scope, work).expect("a thread starts");
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

pub struct Campaign {
    pub first: u64,
    pub seeds: u64,
    /// No run starts after this time.
    pub time: Option<Duration>,
    pub failures_max: usize,
    pub threads: usize,
    pub bug: Option<Bug>,
    /// Each seed yields many short episodes instead of one long plan.
    pub has_episodes: bool,
}

#[derive(Default)]
pub struct Outcome {
    pub first: u64,
    pub plans: u64,
    pub has_episodes: bool,
    /// Of the runs that passed.
    pub episodes: u64,
    pub took: Duration,
    pub failures: Vec<Failure>,
    /// Of the runs that passed.
    pub coverage: Coverage,
}

impl Default for Campaign {
    /// 500 fresh seeds.
    fn default() -> Campaign {
        let first = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs() % 100_000_000 * 10_000;
        let threads = std::thread::available_parallelism().map_or(1, usize::from);
        Campaign { first, seeds: 500, time: None, failures_max: usize::MAX, threads, bug: None, has_episodes: false }
    }
}

impl Campaign {
    pub fn plan(&self, seed: u64) -> Plan {
        if self.has_episodes { Plan::draw_episodes(seed) } else { Plan::draw(seed, self.bug) }
    }

    /// `on_failure` hears of each failure at once.
    pub fn run(&self, on_failure: &(dyn Fn(&Failure) + Sync)) -> Outcome {
        let (begun, next, outcome) = (Instant::now(), AtomicU64::new(0), Mutex::new(Outcome { first: self.first, ..Outcome::default() }));
        let work = || {
            while self.time.is_none_or(|time| begun.elapsed() < time) && outcome.lock().failures.len() < self.failures_max {
                let Some(offset) = Some(next.fetch_add(1, Ordering::Relaxed)).filter(|offset| *offset < self.seeds) else { return };
                let result = run(&self.plan(self.first.wrapping_add(offset)), self.bug, false).inspect_err(on_failure);
                let outcome = &mut *outcome.lock();
                outcome.plans += 1;
                match result {
                    Ok(report) => {
                        outcome.episodes += report.coverage.count(Kind::Event, "episodes");
                        outcome.coverage.join(&report.coverage);
                    }
                    Err(failure) => outcome.failures.push(failure),
                }
            }
        };
        std::thread::scope(|scope| {
            for _ in 0..self.threads {
                std::thread::Builder::new().stack_size(STACK_BYTES).spawn_scoped(scope, work).expect("a thread starts");
            }
        });
        Outcome { took: begun.elapsed(), has_episodes: self.has_episodes, ..outcome.into_inner() }
    }
}

impl std::fmt::Display for Outcome {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} plans from seed {} in {} s; {} failed", self.plans, self.first, self.took.as_secs(), self.failures.len())?;
        if self.has_episodes {
            write!(f, "; {} episodes passed", self.episodes)?;
        }
        let flag = if self.has_episodes { " --episodes" } else { "" };
        self.failures
            .iter()
            .try_for_each(|failure| write!(f, "\n{failure}\n  shrink it: holdfast-bench-sim{flag} --seed {} --shrink", failure.seed))
    }
}
