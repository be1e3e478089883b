//! Whether a process uses its OSDs. An idle mount stops probing them, so that a thousand such mounts cost the nodes almost nothing.

use holdfast_objstore_base::told::Told;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;
use tokio::time::Instant;

/// The probes stop after this long without use. Resuming them costs one round trip.
const IDLE_AFTER: Duration = Duration::from_secs(2);

pub(crate) struct Activity {
    may_idle: bool,
    start: Instant,
    /// Since `start`.
    used_ms: AtomicU64,
    calls: AtomicUsize,
    /// The nodes whose last report is out of date.
    pauses: AtomicUsize,
    /// Told when the process is used during a pause, and when a pause ends.
    changed: Told<()>,
}

impl Activity {
    pub fn new(may_idle: bool) -> Arc<Self> {
        let (used_ms, calls, pauses, changed) = Default::default();
        Arc::new(Self { may_idle, start: Instant::now(), used_ms, calls, pauses, changed })
    }

    fn now_ms(&self) -> u64 {
        self.start.elapsed().as_millis() as u64
    }

    pub fn note_use(&self) {
        if !self.may_idle {
            return;
        }

        // Threads that only read the value do not take its cache line from each other.
        let now_ms = self.now_ms();
        if self.used_ms.load(SeqCst) < now_ms {
            self.used_ms.fetch_max(now_ms, SeqCst);
        }
        if self.pauses.load(SeqCst) > 0 {
            self.changed.tell(|()| ());
        }
    }

    /// The process is in use until the guard is dropped.
    pub fn begin_call(&self) -> Call<'_> {
        self.calls.fetch_add(1, SeqCst);
        self.note_use();
        Call(self)
    }

    pub fn is_idle(&self) -> bool {
        let unused_ms = self.now_ms().saturating_sub(self.used_ms.load(SeqCst));
        self.may_idle && self.calls.load(SeqCst) == 0 && Duration::from_millis(unused_ms) >= IDLE_AFTER
    }

    /// One node's report counts as out of date until the guard is dropped.
    pub fn pause(self: &Arc<Self>) -> Pause {
        self.pauses.fetch_add(1, SeqCst);
        Pause(self.clone())
    }

    pub async fn until_used(&self) {
        self.changed.until(|()| (!self.is_idle()).then_some(())).await
    }

    /// Whether the process is idle and has stopped probing some node.
    pub fn is_resting(&self) -> bool {
        self.is_idle() && self.pauses.load(SeqCst) > 0
    }

    pub async fn until_awake(&self) {
        self.changed.until(|()| (!self.is_resting()).then_some(())).await
    }

    /// Resumes the probes, and waits until the reports are current. Returns whether it had to wait.
    pub async fn resume(&self) -> bool {
        self.note_use();
        if self.pauses.load(SeqCst) == 0 {
            return false;
        }

        let _call = self.begin_call();
        self.changed.until(|()| (self.pauses.load(SeqCst) == 0).then_some(())).await;
        true
    }
}

pub(crate) struct Call<'a>(&'a Activity);

impl Drop for Call<'_> {
    fn drop(&mut self) {
        self.0.note_use();
        self.0.calls.fetch_sub(1, SeqCst);
    }
}

pub(crate) struct Pause(Arc<Activity>);

impl Drop for Pause {
    fn drop(&mut self) {
        self.0.pauses.fetch_sub(1, SeqCst);
        self.0.changed.tell(|()| ());
    }
}
