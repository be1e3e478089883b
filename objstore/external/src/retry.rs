//! Retries with back-off, stall detection, and the record of an outage.
//!
//! The timeout counts from the start of the outage, so calls that queue behind each other do not each wait for all of it.
//! Every failure is retried, because an operator can fix credentials, quotas and policies while calls wait.

use crate::bucket::Failure;
use holdfast_objstore_base::real::random_bytes;
use holdfast_objstore_client::Error;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};

pub const UNAVAILABLE: Error = Error::Unavailable { up: 0, need: 1 };
/// An attempt that moves no byte for this long is abandoned.
pub const STALL_MAX: Duration = Duration::from_secs(10);
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// Every call waits this long. It exceeds the longest pause, so a call that starts after an outage does not fail because of it.
const WAIT_MIN: Duration = Duration::from_secs(3);
/// An outage is forgotten if no request has confirmed it for this long. It exceeds the longest attempt.
const OUTAGE_MEMORY: Duration = Duration::from_secs(60);

/// When an attempt last moved a byte.
#[derive(Clone)]
pub struct Progress(Arc<Mutex<Instant>>);

impl Progress {
    pub fn start() -> Progress {
        Progress(Arc::new(Mutex::new(Instant::now())))
    }

    pub fn note(&self) {
        *self.0.lock() = Instant::now();
    }

    fn last(&self) -> Instant {
        *self.0.lock()
    }

    /// Runs `request` until it has made no progress for `limit`.
    pub async fn watch<T>(&self, limit: Duration, request: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
        let mut request = Box::pin(request);
        while self.last().elapsed() < limit {
            if let Ok(result) = timeout_at(self.last() + limit, &mut request).await {
                return result;
            }
        }
        Err(Failure::new(format!("no answer for {} s", limit.as_secs())))
    }
}

/// A period in which requests of one kind have only failed.
#[derive(Debug, Clone)]
pub struct Outage {
    pub since: Instant,
    pub why: String,
    confirmed: Instant,
}

/// The health of one kind of request. A full bucket fails only uploads, and a policy may deny only deletes.
pub struct Health {
    kind: &'static str,
    timeout: Duration,
    failures: Counter,
    /// The last success, and the outage since then.
    state: Mutex<(Instant, Option<Outage>)>,
}

impl Health {
    pub fn new(kind: &'static str, timeout: Duration, failures: Counter) -> Health {
        Health { kind, timeout, failures, state: Mutex::new((Instant::now(), None)) }
    }

    pub fn outage(&self) -> Option<Outage> {
        self.state.lock().1.clone().filter(|outage| outage.confirmed.elapsed() < OUTAGE_MEMORY)
    }

    /// Whether a call must give up. `failing_since` is the first failure of its own request.
    pub fn is_overdue(&self, started: Instant, failing_since: Option<Instant>) -> bool {
        let mut starts = self.outage().map(|outage| outage.since).into_iter().chain(failing_since);
        started.elapsed() >= WAIT_MIN && starts.any(|since| since.elapsed() >= self.timeout)
    }

    /// Makes one attempt after `failed` earlier ones, and records its outcome. Later attempts allow a slow link more time.
    pub async fn attempt<T, F: Future<Output = Result<T, Failure>>>(&self, failed: u32, request: impl FnOnce(Progress) -> F) -> Option<T> {
        let progress = Progress::start();
        let result = progress.watch(STALL_MAX.min(self.timeout) * (failed.min(3) + 1), request(progress.clone())).await;
        let (known, now) = (self.outage(), Instant::now());
        let mut state = self.state.lock();
        match &result {
            Ok(_) => {
                if let Some(outage) = known.filter(|outage| outage.confirmed >= outage.since + PAUSE_MAX) {
                    tracing::info!("store: {} work again after {} s", self.kind, outage.since.elapsed().as_secs());
                }
                *state = (now, None);
            }
            Err(failure) => {
                self.failures.inc();
                let since = known.as_ref().map_or(progress.last(), |outage| outage.since).max(state.0);
                let why = format!("{} fail: {failure}", self.kind);
                // Brief throttling is not logged.
                if now >= since + PAUSE_MAX && known.is_none_or(|outage| outage.confirmed < since + PAUSE_MAX) {
                    tracing::warn!("store: {why}; retrying");
                }
                state.1 = Some(Outage { since, why, confirmed: now });
            }
        }
        result.ok()
    }

    /// Repeats `request` until it succeeds. `failing_since` receives the time of its first failure.
    pub async fn persist<T, F>(&self, failing_since: &Mutex<Option<Instant>>, request: impl Fn(Progress) -> F) -> T
    where
        F: Future<Output = Result<T, Failure>>,
    {
        let mut failed = 0;
        loop {
            if let Some(value) = self.attempt(failed, &request).await {
                return value;
            }
            failing_since.lock().get_or_insert_with(Instant::now);
            back_off(failed).await;
            failed = failed.saturating_add(1);
        }
    }

    /// Waits for `work` until [`Health::is_overdue`].
    pub async fn wait<T>(
        &self,
        started: Instant,
        failing_since: &Mutex<Option<Instant>>,
        work: impl Future<Output = T>,
    ) -> Result<T, Error> {
        let mut work = std::pin::pin!(work);
        let mut check_at = started + WAIT_MIN;
        loop {
            match timeout_at(check_at, &mut work).await {
                Ok(value) => return Ok(value),
                Err(_) if self.is_overdue(started, *failing_since.lock()) => return Err(UNAVAILABLE),
                Err(_) => check_at = Instant::now() + PAUSE_MIN,
            }
        }
    }

    /// Repeats `request` until it succeeds or is overdue.
    pub async fn call<T, F: Future<Output = Result<T, Failure>>>(&self, request: impl Fn(Progress) -> F) -> Result<T, Error> {
        let failing_since = Mutex::default();
        self.wait(Instant::now(), &failing_since, Box::pin(self.persist(&failing_since, request))).await
    }
}

/// Exponential, with jitter so that throttled requests do not return together.
pub async fn back_off(failed: u32) {
    let mut random = [0];
    random_bytes(&mut random);
    sleep(PAUSE_MAX.min(PAUSE_MIN * (1 << failed.min(8))) * (256 + u32::from(random[0])) / 512).await;
}
