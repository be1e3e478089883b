//! The worker that runs clones and recursive deletions. Their progress is in the state, so the next leader continues them.
//!
//! One step is in the log at a time, and the jobs take turns. A job that fails does not hold up the others.

use super::super::core::Core;
use super::Signal;
use super::retention::repeat;
use holdfast_meta_core::bucket::job::{self, Job, Task};
use holdfast_meta_core::snapshot::Snapshot;
use holdfast_objstore_proto::BucketId;
use holdfast_objstore_proto::meta::{BucketChange, Command, MetaError, MetaResult, Reply};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// About 4,000 files, so that a small job does not wait long behind a large one.
const STEPS_PER_TURN: usize = 16;
/// The pause while every job fails.
const RETRY: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(crate) struct Buckets {
    /// A job may have started.
    pub started: Signal,
    failures: Mutex<BTreeMap<BucketId, String>>,
}

impl Buckets {
    pub fn failure(&self, job: BucketId) -> Option<String> {
        self.failures.lock().get(&job).cloned()
    }
}

pub(super) async fn run(core: Arc<Core>) {
    repeat(&core, &core.work.workers.buckets, &core.work.buckets.started, || round(&core)).await;
}

async fn round(core: &Arc<Core>) -> MetaResult<Option<Duration>> {
    let (jobs, mut failures) = (core.view_applied(|kv| job::jobs(kv).map(Ok))?, BTreeMap::new());
    for job in &jobs {
        let why = match turn(core, job).await {
            Ok(()) => continue,
            Err(error @ (MetaError::Failed(_) | MetaError::NotLeader | MetaError::OutcomeUnknown(_))) => return Err(error),
            Err(MetaError::NoSpace) => "the device of the metadata is full".into(),
            Err(error) => error.to_string(),
        };
        if core.work.buckets.failure(job.bucket).as_ref() != Some(&why) {
            let bucket = String::from_utf8_lossy(&job.name);
            core.work.workers.buckets.fail(format!("{bucket}: {why}"));
            tracing::warn!(%bucket, error = why, "a clone or a deletion cannot go on; trying again later");
        }
        failures.insert(job.bucket, why);
    }
    let pause = if failures.len() < jobs.len() { Duration::ZERO } else { RETRY };
    *core.work.buckets.failures.lock() = failures;
    Ok(Some(pause).filter(|_| !jobs.is_empty()))
}

async fn turn(core: &Arc<Core>, job: &Job) -> MetaResult<()> {
    let is_clone = job.source().is_some();
    for _ in 0..STEPS_PER_TURN {
        drop(core.state.room().await);
        tokio::task::yield_now().await;
        if is_clone && !core.may_grow() {
            return Err(MetaError::NoSpace);
        }
        let reply = core.propose_own(Command::Bucket(BucketChange::Step { bucket: job.bucket })).await?;
        core.metrics.bucket_job_steps.inc();
        if reply == (Reply::Reaped { done: true }) {
            tracing::info!(bucket = %String::from_utf8_lossy(&job.name), "{}", if is_clone { "a clone has ended" } else { "a bucket is deleted" });
            break;
        }
    }
    // A clone may have been turned into a deletion during its turn.
    if !is_clone || core.view_applied(|kv| job::job(kv, job.bucket).map(Ok))?.is_none_or(|job| job.source().is_none()) {
        core.after_clone(job);
        core.work.orphans.look_at_all();
        core.work.retention.changed();
    }
    Ok(())
}

impl Core {
    /// The job has ended or was turned into a deletion. If it was a clone with a snapshot of its own, that snapshot is deleted now.
    pub(crate) fn after_clone(self: &Arc<Self>, job: &Job) {
        if let Task::Clone(cloning) = &job.task
            && cloning.is_temporary
        {
            self.recall_snapshot(cloning.snapshot.tag());
        }
    }

    /// Whether a restore, a diff or a clone reads the snapshot.
    pub(super) fn is_in_use(&self, snapshot: &Snapshot) -> MetaResult<bool> {
        Ok(self.work.retention.is_pinned(snapshot)
            || self.view_applied(|kv| job::clone_from(kv, |source| source == snapshot).map(Ok))?.is_some())
    }
}
