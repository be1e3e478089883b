//! The handle of a background worker: its name, task, backoff, progress and last error. Its owner decides what it does, and when.

use futures::FutureExt;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::any::Any;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// The pause after the first failure. It doubles with each further one.
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(10);
/// Workers retry sooner than this, so an older error has not recurred.
const FAILING_FOR: Duration = Duration::from_secs(60);
/// A backlog that has not shrunk for this long is no burst.
const LAGGING_AFTER: Duration = Duration::from_secs(300);

/// Clones share one worker.
#[derive(Clone)]
pub struct Worker(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    shown: Status,
    /// The number of live [`Running`] values. `None` before the first.
    runs: Option<usize>,
    task: Option<JoinHandle<()>>,
    backoff: Duration,
    failed_at: Option<Instant>,
    /// Since when the backlog has not shrunk. `None` without one.
    behind_since: Option<Instant>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Status {
    pub name: String,
    /// `busy`, `idle`, `stopped`, or `running` for a worker that does not count its backlog.
    pub state: String,
    /// The work done and the work left, in `unit`.
    pub done: u64,
    pub pending: Option<u64>,
    pub unit: String,
    /// It stays after a later success.
    pub last_error: Option<String>,
    pub last_error_age_s: Option<u64>,
    /// The last error is recent, and nothing has succeeded since.
    pub failing: bool,
    pub lagging: bool,
    /// A panic has ended it. `last_error` has the message, if that is known.
    pub panicked: bool,
}

/// The worker counts as stopped once this is dropped, and as panicked if a panic drops it.
pub struct Running(Worker);

impl Worker {
    pub fn new(name: &str, unit: &str) -> Worker {
        let shown = Status { name: name.into(), unit: unit.into(), ..Status::default() };
        Worker(Arc::new(Mutex::new(State { shown, ..State::default() })))
    }

    /// For work that runs within another task or thread.
    pub fn enter(&self) -> Running {
        let mut state = self.0.lock();
        *state.runs.get_or_insert(0) += 1;
        state.shown.panicked = false;
        drop(state);
        Running(self.clone())
    }

    pub fn spawn(&self, runtime: &tokio::runtime::Handle, work: impl Future<Output = ()> + Send + 'static) {
        let running = self.enter();
        let task = runtime.spawn(AssertUnwindSafe(work).catch_unwind().map(move |outcome| {
            if let Err(panic) = outcome {
                running.record_panic(message_of(&*panic));
            }
        }));
        self.0.lock().task = Some(task);
    }

    /// Waits until the task has returned or panicked.
    pub async fn join(&self) {
        let task = self.0.lock().task.take();
        futures::future::OptionFuture::from(task).await;
    }

    pub fn abort(&self) {
        let task = self.0.lock().task.take();
        task.inspect(JoinHandle::abort);
    }

    /// Records a success, and resets the backoff.
    pub fn advance(&self, units: usize) {
        let state = &mut *self.0.lock();
        (state.shown.done, state.shown.failing, state.backoff) = (state.shown.done + units as u64, false, Duration::ZERO);
    }

    pub fn fail(&self, error: impl ToString) {
        let state = &mut *self.0.lock();
        (state.shown.last_error, state.shown.failing, state.failed_at) = (Some(error.to_string()), true, Some(Instant::now()));
    }

    /// Unlike a failure, it stays until the worker is started again.
    pub fn record_panic(&self, message: Option<&str>) {
        self.fail(message.map_or("it panicked; the log has the message".into(), |message| format!("it panicked: {message}")));
        self.0.lock().shown.panicked = true;
    }

    /// Also logs the error.
    pub fn warn(&self, error: String) {
        tracing::warn!("{error}");
        self.fail(error);
    }

    /// The pause before the next attempt.
    pub fn back_off(&self) -> Duration {
        let mut state = self.0.lock();
        state.backoff = (state.backoff * 2).clamp(BACKOFF_MIN, BACKOFF_MAX);
        state.backoff
    }

    /// [`Worker::status`] for an owner that counts the progress in its metrics. A lag is noticed only if this is called regularly.
    pub fn report(&self, done: u64, pending: Option<u64>) -> Option<Status> {
        let mut state = self.0.lock();
        let since = state.behind_since.filter(|_| pending >= state.shown.pending).unwrap_or_else(Instant::now);
        state.behind_since = (pending > Some(0)).then_some(since);
        (state.shown.done, state.shown.pending) = (done, pending);
        drop(state);
        self.status()
    }

    /// `None` if the worker was never started.
    pub fn status(&self) -> Option<Status> {
        let state = self.0.lock();
        let activity = match (state.runs?, state.shown.pending) {
            (0, _) => "stopped",
            (_, None) => "running",
            (_, Some(0)) => "idle",
            (_, Some(_)) => "busy",
        };
        let error_age = state.failed_at.map(|at| at.elapsed());
        Some(Status {
            state: activity.into(),
            last_error_age_s: error_age.map(|age| age.as_secs()),
            failing: state.shown.failing && error_age < Some(FAILING_FOR),
            lagging: state.behind_since.is_some_and(|since| since.elapsed() >= LAGGING_AFTER),
            ..state.shown.clone()
        })
    }
}

impl std::ops::Deref for Running {
    type Target = Worker;

    fn deref(&self) -> &Worker {
        &self.0
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.record_panic(None);
        }
        self.0.0.lock().runs.iter_mut().for_each(|runs| *runs -= 1);
    }
}

fn message_of(panic: &(dyn Any + Send)) -> Option<&str> {
    panic.downcast_ref::<&str>().copied().or_else(|| panic.downcast_ref::<String>().map(String::as_str))
}

/// Workers that count their own progress, by name. One that is started again continues its counts.
#[derive(Default)]
pub struct Workers(Mutex<std::collections::BTreeMap<String, Worker>>);

impl Workers {
    pub fn enter(&self, name: &str, unit: &str) -> Running {
        self.0.lock().entry(name.into()).or_insert_with(|| Worker::new(name, unit)).enter()
    }

    pub fn add(&self, worker: &Worker) {
        let name = worker.0.lock().shown.name.clone();
        self.0.lock().insert(name, worker.clone());
    }

    pub fn statuses(&self) -> Vec<Status> {
        self.0.lock().values().filter_map(Worker::status).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_panic_marks_a_worker_until_it_starts_again() {
        let shown = |worker: &Worker| worker.status().map(|shown| (shown.state, shown.panicked)).unwrap();
        let (runtime, worker) = (tokio::runtime::Handle::current(), Worker::new("reaper", "stripes"));
        worker.spawn(&runtime, async { panic!("no such stripe") });
        worker.join().await;
        assert_eq!(shown(&worker), ("stopped".into(), true));
        assert_eq!(worker.status().unwrap().last_error.as_deref(), Some("it panicked: no such stripe"));

        worker.spawn(&runtime, async {});
        worker.join().await;
        assert_eq!(shown(&worker), ("stopped".into(), false));

        let entered = worker.clone();
        let task = runtime.spawn(async move {
            let _running = entered.enter();
            panic!("within another task")
        });
        assert!(task.await.is_err());
        assert_eq!(shown(&worker), ("stopped".into(), true));
    }

    #[tokio::test(start_paused = true)]
    async fn a_worker_fails_until_it_succeeds_and_lags_until_its_backlog_shrinks() {
        let worker = Worker::new("reaper", "stripes");
        assert!(worker.status().is_none());
        let (running, trouble) = (worker.enter(), |pending| worker.report(0, Some(pending)).map(|shown| (shown.failing, shown.lagging)));
        worker.fail("no OSD");
        assert_eq!((trouble(5), worker.back_off(), worker.back_off()), (Some((true, false)), BACKOFF_MIN, 2 * BACKOFF_MIN));
        worker.advance(1);
        assert_eq!((trouble(5), worker.back_off()), (Some((false, false)), BACKOFF_MIN));
        worker.fail("no OSD");
        tokio::time::advance(LAGGING_AFTER).await;
        assert_eq!([6, 5].map(trouble), [Some((false, true)), Some((false, false))]);
        drop(running);
        assert_eq!(worker.status().map(|shown| (shown.state, shown.last_error)), Some(("stopped".into(), Some("no OSD".into()))));
    }
}
