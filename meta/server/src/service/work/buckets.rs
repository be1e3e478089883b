//! The worker that runs clones and recursive deletions. Their progress is in the state, so the next leader continues them.
//!
//! One step is in the log at a time, and the jobs take turns. A job that fails does not hold up the others.

use super::runner::{Fault, Next, Report, Task, Worker};
use crate::service::effects::Effect;
use crate::service::handles::{Clients, Context};
use holdfast_meta_core::bucket::job::{self, Job};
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

/// Why the last step of a job failed.
pub(super) type Failures = Mutex<BTreeMap<BucketId, String>>;

impl super::Work {
    pub fn job_failure(&self, job: BucketId) -> Option<String> {
        self.job_failures.lock().get(&job).cloned()
    }
}

pub(super) struct BucketJobs {
    clients: Clients,
    failures: Arc<Failures>,
}

impl BucketJobs {
    pub fn new(clients: Clients, failures: Arc<Failures>) -> Self {
        Self { clients, failures }
    }
}

impl Worker for BucketJobs {
    const NAME: &str = "buckets";
    const UNIT: &str = "steps";
    const WAKES_ON: &[Effect] = &[Effect::BucketJobStarted];

    fn report(&self) -> Report {
        Box::new(|task| task.progress.report(task.ctx.metrics().bucket_job_steps.get(), None))
    }

    async fn run_round(&mut self, task: &Task) -> Result<Next, Fault> {
        let ctx = &task.ctx;
        let (jobs, mut failures) = (ctx.view_applied(|kv| job::jobs(kv).map(Ok))?, BTreeMap::new());
        for job in &jobs {
            let why = match turn(ctx, &self.clients, job).await {
                Ok(()) => continue,
                Err(error @ (MetaError::Failed(_) | MetaError::NotLeader | MetaError::OutcomeUnknown(_))) => return Err(error.into()),
                Err(MetaError::NoSpace) => "the device of the metadata is full".into(),
                Err(error) => error.to_string(),
            };
            if self.failures.lock().get(&job.bucket) != Some(&why) {
                let bucket = String::from_utf8_lossy(&job.name);
                task.progress.fail(format!("{bucket}: {why}"));
                tracing::warn!(%bucket, error = why, "a clone or a deletion cannot go on; trying again later");
            }
            failures.insert(job.bucket, why);
        }
        let pause = if failures.len() < jobs.len() { Duration::ZERO } else { RETRY };
        *self.failures.lock() = failures;
        Ok(if jobs.is_empty() { Next::WhenWoken } else { Next::After(pause) })
    }
}

async fn turn(ctx: &Context, clients: &Clients, job: &Job) -> MetaResult<()> {
    let is_clone = job.source().is_some();
    for _ in 0..STEPS_PER_TURN {
        drop(ctx.state().room().await);
        tokio::task::yield_now().await;
        if is_clone && !ctx.may_grow() {
            return Err(MetaError::NoSpace);
        }
        super::denials::pass_on(ctx, job).await?;
        let reply = ctx.propose_own(Command::Bucket(BucketChange::Step { bucket: job.bucket })).await?;
        ctx.metrics().bucket_job_steps.inc();
        if reply == (Reply::Reaped { done: true }) {
            tracing::info!(bucket = %String::from_utf8_lossy(&job.name), "{}", if is_clone { "a clone has ended" } else { "a bucket is deleted" });
            break;
        }
    }
    // A clone may have been turned into a deletion during its turn.
    if !is_clone || ctx.view_applied(|kv| job::job(kv, job.bucket).map(Ok))?.is_none_or(|job| job.source().is_none()) {
        clients.after_clone(job);
        ctx.effects().orphans.look_at_all();
        ctx.publish(Effect::RetentionChanged);
    }
    Ok(())
}
