//! The thread that finds the caller's core and ends a visit that makes too little progress.

use super::sched::{self, Placement};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{Thread, park, sleep};
use std::time::Duration;

/// A starved data thread is restored after at most two periods.
const PERIOD: Duration = Duration::from_millis(2);
/// With fewer requests in a period, the wake-ups that a visit saves hardly count.
const REQUESTS_MIN: u64 = 4;
/// A visit that ends sooner doubles the pause before the next. On a busy machine, requests then lose two periods in a second.
const GOOD_PERIODS: u32 = 8;
/// A shorter visit has also paid off if it served this many requests and did not starve.
const GOOD_REQUESTS: u64 = 32;
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// Periods between two searches for threads that inherited the idle class, if the number of threads does not change.
const SEARCH_EVERY: u32 = 64;

/// The phases of a visit, in order. The data thread is in the idle class only while it is `Entering` or `Visiting`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    Resting,
    /// The guard looks for the core of this thread.
    Asked(u32),
    Found(u32),
    Entering,
    Visiting,
    /// The guard cleans up and pauses.
    Left,
    /// The data thread has ended.
    Closed,
}

impl Phase {
    fn encode(self) -> u64 {
        let (tag, number) = match self {
            Phase::Resting => (0, 0),
            Phase::Asked(thread) => (1, thread),
            Phase::Found(cpu) => (2, cpu),
            Phase::Entering => (3, 0),
            Phase::Visiting => (4, 0),
            Phase::Left => (5, 0),
            Phase::Closed => (6, 0),
        };
        tag << 32 | u64::from(number)
    }

    fn decode(word: u64) -> Phase {
        let number = word as u32;
        let all =
            [Phase::Resting, Phase::Asked(number), Phase::Found(number), Phase::Entering, Phase::Visiting, Phase::Left, Phase::Closed];
        all[(word >> 32) as usize]
    }
}

#[derive(Default)]
struct Shared {
    phase: AtomicU64,
    requests: AtomicU64,
}

impl Shared {
    fn phase(&self) -> Phase {
        Phase::decode(self.phase.load(Ordering::Acquire))
    }

    fn advance(&self, from: Phase, to: Phase) -> bool {
        self.phase.compare_exchange(from.encode(), to.encode(), Ordering::AcqRel, Ordering::Acquire).is_ok()
    }
}

/// The guard, as the data thread sees it. The guard ends when this is dropped.
pub(super) struct Guard {
    shared: Arc<Shared>,
    thread: Thread,
}

impl Guard {
    /// Starts the guard of the calling thread. A guard that may not restore that thread never finds a core for it.
    pub fn start() -> Option<Guard> {
        let (shared, visitor) = (Arc::new(Shared::default()), sched::own_thread());
        let watched = shared.clone();
        let thread = std::thread::Builder::new().name("fuse-colocate".into()).spawn(move || watch(&watched, visitor)).ok()?;
        Some(Guard { shared, thread: thread.thread().clone() })
    }

    pub fn phase(&self) -> Phase {
        self.shared.phase()
    }

    /// Returns false if the phase is no longer `from`.
    pub fn advance(&self, from: Phase, to: Phase) -> bool {
        self.shared.advance(from, to)
    }

    pub fn count_request(&self) {
        self.shared.requests.fetch_add(1, Ordering::Relaxed);
    }

    pub fn locate(&self, caller: u32) {
        if self.advance(Phase::Resting, Phase::Asked(caller)) {
            self.thread.unpark();
        }
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        self.shared.phase.store(Phase::Closed.encode(), Ordering::Release);
        self.thread.unpark();
    }
}

fn watch(shared: &Shared, visitor: i32) {
    if !sched::may_leave_idle_class() {
        return tracing::debug!("lone requests are served from another core, because this process lacks CAP_SYS_NICE");
    }
    let mut pause = PERIOD;
    loop {
        let caller = match shared.phase() {
            Phase::Asked(caller) => caller,
            Phase::Closed => return,
            _ => {
                park();
                continue;
            }
        };

        let found = sched::core_of(caller).zip(Placement::of(visitor)).filter(|(cpu, origin)| origin.has_choice_of(*cpu));
        // A caller that finds this thread on its core wakes up on another.
        found.iter().for_each(|(cpu, origin)| origin.avoid(*cpu));
        let was_good = found
            .is_some_and(|(cpu, origin)| shared.advance(Phase::Asked(caller), Phase::Found(cpu)) && accompany(shared, visitor, &origin));
        found.iter().for_each(|(_, origin)| origin.restore(0));

        pause = if was_good { PERIOD / 4 } else { PAUSE_MAX.min(pause * 2) };
        sleep(pause);

        // Only now: a thread that was being created at the end of the visit is listed by this time.
        found.iter().for_each(|(_, origin)| origin.restore_offspring(visitor));
        let _ = shared.advance(Phase::Left, Phase::Resting) || shared.advance(Phase::Asked(caller), Phase::Resting);
    }
}

/// Watches one visit until the data thread is in the normal class for good. Returns whether it has paid off.
fn accompany(shared: &Shared, visitor: i32, origin: &Placement) -> bool {
    let (mut requests, mut threads, mut periods) = (shared.requests.load(Ordering::Relaxed), sched::thread_count(), 0u32);
    let (first, mut has_starved) = (requests, false);
    loop {
        sleep(PERIOD);
        periods = periods.saturating_add(1);

        let before = std::mem::replace(&mut requests, shared.requests.load(Ordering::Relaxed));
        let has_ended = match shared.phase() {
            Phase::Visiting if requests - before >= REQUESTS_MIN => false,
            // The data thread may still change its class after this, so the visit goes on until it says that it has.
            Phase::Entering => {
                origin.restore(visitor);
                false
            }
            Phase::Visiting => {
                origin.restore(visitor);
                has_starved = shared.advance(Phase::Visiting, Phase::Left);
                true
            }
            unused @ Phase::Found(_) => shared.advance(unused, Phase::Left),
            _ => true,
        };

        let has_new_threads = std::mem::replace(&mut threads, sched::thread_count()) != threads;
        if has_new_threads || periods.is_multiple_of(SEARCH_EVERY) {
            origin.restore_offspring(visitor);
        }

        if has_ended {
            return periods >= GOOD_PERIODS || !has_starved && requests - first >= GOOD_REQUESTS;
        }
    }
}
