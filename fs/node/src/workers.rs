//! The background workers, in one form for `status`. Their owners start and pace them.

use crate::{Background, Leader};
use parking_lot::Mutex;
use serde::Serialize;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::time::Instant;

#[derive(Debug, Serialize)]
pub struct WorkerStatus {
    pub name: &'static str,
    /// `busy`, `idle`, `stopped`, or `running` for a worker that does not count its backlog.
    pub state: &'static str,
    /// The work done and the work left, in `unit`.
    pub done: u64,
    pub pending: Option<u64>,
    pub unit: &'static str,
    /// It stays after a later success.
    pub last_error: Option<String>,
    pub last_error_age_s: Option<u64>,
}

/// A worker's name, whether it has ended, and its last error.
type Task = (&'static str, bool, Option<(Instant, String)>);

impl WorkerStatus {
    pub fn new((name, has_ended, error): Task, (done, pending, unit): (u64, Option<u64>, &'static str)) -> WorkerStatus {
        let state = match pending {
            _ if has_ended => "stopped",
            None => "running",
            Some(0) => "idle",
            Some(_) => "busy",
        };
        let (last_error_age_s, last_error) = error.map(|(at, why)| (at.elapsed().as_secs(), why)).unzip();
        WorkerStatus { name, state, done, pending, unit, last_error, last_error_age_s }
    }
}

/// The progress and the last error of a worker that does not count its backlog.
#[derive(Default)]
pub struct Activity {
    done: AtomicU64,
    error: Mutex<Option<(Instant, String)>>,
}

impl Activity {
    pub fn advance(&self, units: usize) {
        self.done.fetch_add(units as u64, Ordering::Relaxed);
    }

    /// Logs the error as a warning, and keeps it for `status`.
    pub fn warn(&self, why: String) {
        tracing::warn!("{why}");
        self.note_error(why);
    }

    pub fn note_error(&self, why: String) {
        *self.error.lock() = Some((Instant::now(), why));
    }

    pub fn status(&self, name: &'static str, has_ended: bool, unit: &'static str) -> WorkerStatus {
        WorkerStatus::new((name, has_ended, self.error.lock().clone()), (self.done.load(Ordering::Relaxed), None, unit))
    }
}

impl Background {
    pub fn workers(&self) -> Vec<WorkerStatus> {
        let (meta, counts) = (self.service.status(), self.service.metrics());
        let (repair, scrub, rebalance) = (self.repair.progress(), self.repair.scrub_status(), self.repair.rebalance());
        let swept = self.collector.as_ref().map_or_else(|| self.reconciler.progress(), |collector| collector.progress());
        // The totals are estimates, so a pass that is under way has at least one stripe left.
        let pass =
            |seen: u64, total: u64, under_way: bool| (seen, Some(if under_way { total.saturating_sub(seen).max(1) } else { 0 }), "stripes");
        let scrubbed = scrub.state.running.as_ref().map(|running| running.stripes);
        let progress = |name| match name {
            "orphans" => (counts.orphans_reaped.get(), Some(meta.orphans_queued as u64), "files"),
            "lifecycle" => (counts.lifecycle_expired.get(), Some(self.service.lifecycle_backlog()), "objects"),
            "reaper" => (counts.stripes_deleted.get(), Some(meta.stats.retired), "stripes"),
            "compactor" => (counts.compacted_chunks.get(), Some(self.service.compaction_backlog()), "chunks"),
            "packer" => (counts.drained_bytes.get(), Some(meta.stats.staged_bytes), "bytes"),
            "restager" => (counts.restaged_bytes.get(), None, "bytes"),
            "snapshots" => (counts.snapshots.get(), None, "snapshots"),
            "scheduler" => (counts.scheduled_snapshots.get(), None, "snapshots"),
            "purger" => (counts.purge_steps.get(), None, "steps"),
            "usage" => (counts.count_steps.get(), None, "steps"),
            "repair" => (repair.repaired_stripes, Some((repair.queued + repair.waiting) as u64), "stripes"),
            "cleanup" => (self.repair.metrics().dropped_shards.get(), None, "shards"),
            "walk" => pass(repair.walked, repair.walk_total, self.repair.is_walking()),
            "scrub" => pass(scrubbed.unwrap_or(0), scrub.total, scrubbed.is_some() || scrub.asked),
            "rebalance" => (rebalance.moved_bytes, Some(rebalance.remaining_bytes), "bytes"),
            "reconciler" | "collector" => (swept.passes, Some(swept.running.into()), "passes"),
            _ => (0, None, ""),
        };
        let name = if self.collector.is_some() { "collector" } else { "reconciler" };
        let sweeper = self.reconciling.lock().as_ref().map(|task| (name, task.is_finished(), swept.last_error.clone()));
        let tasks = self.service.workers().into_iter().chain(self.repair.workers()).chain(sweeper);
        let guard = self.guard.as_ref().map(|guard| guard.activity.status("guard", guard.is_stale(), "updates"));
        tasks.map(|(name, has_ended, error)| WorkerStatus::new((name, has_ended, error), progress(name))).chain(guard).collect()
    }
}

impl Leader {
    pub fn workers(&self) -> Vec<WorkerStatus> {
        let (epoch, error) = self.manager.progress();
        let manager = WorkerStatus::new(("manager", false, error), (epoch, None, "epochs"));
        self.background.workers().into_iter().chain([manager]).collect()
    }
}
