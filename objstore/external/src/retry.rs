//! Retries with back-off, and the record of an outage.
//!
//! The timeout counts from the start of the outage, so calls that queue behind each other do not each wait for all of it.
//! Every failure is retried, because an operator can fix credentials, quotas and policies while calls wait.
//! A slow link is no outage: at its deadline, a call still waits for the attempts that are moving bytes.

use crate::bucket::Failure;
use crate::connect::Connection;
use crate::progress::Progress;
use crate::window::Window;
use holdfast_objstore_base::real::random_bytes;
use holdfast_objstore_client::Error;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};

pub const UNAVAILABLE: Error = Error::Unavailable { up: 0, need: 1 };
/// A first attempt that moves no byte for this long is abandoned.
pub const STALL_MAX: Duration = Duration::from_secs(10);
const STALL_MIN: Duration = Duration::from_secs(1);
/// Repeated stalls raise the limit by up to this factor. A proxy may take a whole request at once and pass it on slowly.
const PATIENCE_MAX: u32 = 16;
/// Smaller transfers do not queue behind large ones.
const LARGE_BYTES: u64 = 2 << 20;
/// A request is at fault itself if it fails this often while others succeed.
const LONE_FAILURES: u32 = 5;
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// Every call waits this long. It exceeds the longest pause, so a call that starts after an outage does not fail because of it.
const WAIT_MIN: Duration = Duration::from_secs(3);
/// An outage is forgotten if no attempt is running and none has confirmed it for this long.
const OUTAGE_MEMORY: Duration = Duration::from_secs(60);

/// A period in which requests of one kind have only failed.
#[derive(Debug, Clone)]
pub struct Outage {
    pub since: Instant,
    pub why: String,
    confirmed: Instant,
}

/// The health of one kind of request. A full bucket fails only uploads.
pub struct Health {
    kind: &'static str,
    timeout: Duration,
    failures: Counter,
    connection: Arc<Connection>,
    window: Window,
    /// The last success, and the outage since then.
    state: Mutex<(Instant, Option<Outage>)>,
    running: Mutex<Vec<Progress>>,
}

/// Set when one request has failed for the whole timeout although others succeeded.
#[derive(Default)]
pub struct Hopeless(AtomicBool);

impl Health {
    pub fn new(kind: &'static str, timeout: Duration, failures: Counter, connection: Arc<Connection>) -> Health {
        let state = Mutex::new((Instant::now(), None));
        Health { kind, timeout, failures, connection, window: Window::new(), state, running: Mutex::default() }
    }

    pub fn outage(&self) -> Option<Outage> {
        let outage = self.state.lock().1.clone()?;
        let is_retried = || self.running.lock().iter().any(|attempt| attempt.started < outage.confirmed + OUTAGE_MEMORY);
        (outage.confirmed.elapsed() < OUTAGE_MEMORY || is_retried()).then_some(outage)
    }

    /// Whether a call that began at `started` must give up.
    pub fn is_overdue(&self, started: Instant) -> bool {
        let Some(outage) = self.outage().filter(|outage| outage.since.elapsed() >= self.timeout) else { return false };
        let deadline = (started + WAIT_MIN).max(outage.since + self.timeout);
        // Later attempts do not count, or a store that takes every byte and then refuses would hold the call for ever.
        let may_succeed = |attempt: &Progress| attempt.started <= deadline && attempt.moved().is_some_and(|at| at.elapsed() < WAIT_MIN);
        deadline <= Instant::now() && !self.running.lock().iter().any(may_succeed)
    }

    /// Makes one attempt of a small request, and records its outcome.
    pub async fn probe<T, F: Future<Output = Result<T, Failure>>>(&self, request: impl FnOnce(Progress) -> F) {
        let _ = self.attempt(&Progress::start(), self.stall_limit(1), request).await;
    }

    /// Repeats `request`, which transfers `bytes`, until it succeeds.
    pub async fn persist<T, F>(&self, bytes: u64, hopeless: &Hopeless, request: impl Fn(Progress) -> F) -> T
    where
        F: Future<Output = Result<T, Failure>>,
    {
        let (mut failed, mut patience) = (0, 1);
        let (mut last_failure, mut first_lone_failure, mut lone_failures) = (Instant::now(), None, 0);

        loop {
            let slot = if bytes >= LARGE_BYTES { Some(self.window.enter().await) } else { None };
            let progress = Progress::start();
            match self.attempt(&progress, self.stall_limit(patience), &request).await {
                Ok(value) => {
                    slot.filter(|_| progress.longest_silence() < self.stall_limit(1) / 4).inspect(|slot| slot.ran_smoothly());
                    return value;
                }
                Err(Failure { is_stall: true, .. }) => {
                    slot.inspect(|slot| slot.stalled());
                    patience = if progress.moved().is_some() { PATIENCE_MAX.min(2 * patience) } else { 2 };
                }
                Err(_) => drop(slot),
            }

            if self.state.lock().0 > std::mem::replace(&mut last_failure, Instant::now()) {
                lone_failures += 1;
                if first_lone_failure.get_or_insert(last_failure).elapsed() >= self.timeout && lone_failures >= LONE_FAILURES {
                    hopeless.0.store(true, Ordering::Relaxed);
                }
            }

            back_off(failed).await;
            failed = failed.saturating_add(1);
        }
    }

    /// Waits for `work` until the call is overdue or its request is hopeless.
    pub async fn wait<T>(&self, started: Instant, hopeless: &Hopeless, work: impl Future<Output = T>) -> Result<T, Error> {
        let mut work = std::pin::pin!(work);
        let mut check_at = started + WAIT_MIN;
        loop {
            match timeout_at(check_at, &mut work).await {
                Ok(value) => return Ok(value),
                Err(_) if hopeless.0.load(Ordering::Relaxed) || self.is_overdue(started) => return Err(UNAVAILABLE),
                Err(_) => check_at = Instant::now() + PAUSE_MIN,
            }
        }
    }

    /// Repeats `request`, which transfers `bytes`, until it succeeds or is overdue.
    pub async fn call<T, F: Future<Output = Result<T, Failure>>>(&self, bytes: u64, request: impl Fn(Progress) -> F) -> Result<T, Error> {
        let hopeless = Hopeless::default();
        self.wait(Instant::now(), &hopeless, Box::pin(self.persist(bytes, &hopeless, request))).await
    }

    /// Leaves time for one more attempt, on a new connection, before the timeout.
    fn stall_limit(&self, patience: u32) -> Duration {
        let first = (self.timeout / 3).clamp(STALL_MIN, STALL_MAX);
        let left = self.outage().map_or(self.timeout, |outage| self.timeout.saturating_sub(outage.since.elapsed()));
        if left >= 2 * first { (first * patience).min(left - first) } else { first * patience }
    }

    async fn attempt<T, F>(&self, progress: &Progress, limit: Duration, request: impl FnOnce(Progress) -> F) -> Result<T, Failure>
    where
        F: Future<Output = Result<T, Failure>>,
    {
        let _running = Running::new(&self.running, progress);
        let result = progress.watch(limit, request(progress.clone())).await;

        let (known, now) = (self.outage(), Instant::now());
        match &result {
            Ok(_) => {
                if let Some(outage) = known.filter(|outage| outage.confirmed >= outage.since + PAUSE_MAX) {
                    tracing::info!("store: {} work again after {} s", self.kind, outage.since.elapsed().as_secs());
                }
                *self.state.lock() = (now, None);
            }
            Err(failure) => {
                self.failures.inc();
                self.connection.recover(failure);

                let mut state = self.state.lock();
                let since = known.as_ref().map_or(progress.moved().unwrap_or(progress.started), |outage| outage.since).max(state.0);
                let why = format!("{} fail: {failure}", self.kind);
                // Brief throttling is not logged.
                if now >= since + PAUSE_MAX && known.is_none_or(|outage| outage.confirmed < since + PAUSE_MAX) {
                    tracing::warn!("store: {why}; retrying");
                }
                state.1 = Some(Outage { since, why, confirmed: now });
            }
        }

        result
    }
}

/// Lists an attempt until it ends or is cancelled.
struct Running<'a>(&'a Mutex<Vec<Progress>>, &'a Progress);

impl<'a> Running<'a> {
    fn new(list: &'a Mutex<Vec<Progress>>, progress: &'a Progress) -> Running<'a> {
        list.lock().push(progress.clone());
        Running(list, progress)
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.lock().retain(|other| !other.is(self.1));
    }
}

/// Exponential, with jitter so that throttled requests do not return together.
pub async fn back_off(failed: u32) {
    let mut random = [0];
    random_bytes(&mut random);
    sleep(PAUSE_MAX.min(PAUSE_MIN * (1 << failed.min(8))) * (256 + u32::from(random[0])) / 512).await;
}
