//! Runs the lifecycle rules of all buckets, and reports the passing of time that locks, rules, snapshots and holds expire against.
//!
//! A pass goes in bounded steps with pauses, and the buckets take turns. Each commit stores the cursor, so the next leader continues
//! there. The steps are ordinary commands of a session, because deleting a key must recall delegations. `meta/core` decides what is due.

use super::runner::{Fault, Next, Report, Task, Worker};
use crate::service::effects::Effect;
use crate::service::handles::{Clients, Context};
use holdfast_meta_client::Meta;
use holdfast_meta_core::read::{self, CLOCK_REPORT_NS};
use holdfast_objstore_proto::BucketId;
use holdfast_objstore_proto::meta::{Command, MetaError, MetaResult, Pass, PassCursor, Reply, TimeNs};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The pause after each step. With 128 items per step, a pass looks at up to 12,800 versions per second.
const STEP_PAUSE: Duration = Duration::from_millis(10);
/// The steps of one bucket's turn. The last one stores the cursor even if nothing was due.
const STEPS_PER_TURN: usize = 64;
/// How often the worker looks for a pass that is due.
const POLL: Duration = Duration::from_secs(60);
const RETRY: Duration = Duration::from_secs(2);

impl crate::Service {
    /// The buckets whose lifecycle pass is unfinished.
    pub fn lifecycle_backlog(&self) -> u64 {
        self.work.lifecycle_backlog.load(Ordering::Relaxed)
    }
}

pub(super) struct Expirer {
    ctx: Context,
    clients: Clients,
    buckets_due: Arc<AtomicU64>,
    day_ns: TimeNs,
    /// The monotonic time of the last report.
    reported_ns: Option<u64>,
    /// Open only while a pass is under way.
    session: Option<Box<dyn Meta>>,
}

impl Worker for Expirer {
    const NAME: &str = "lifecycle";
    const UNIT: &str = "objects";
    const WAKES_ON: &[Effect] = &[Effect::ExpiriesChanged];
    const ROUND_ENDS_FAILURE: bool = false;

    fn report(&self) -> Report {
        let buckets_due = self.buckets_due.clone();
        Box::new(move |task| task.progress.report(task.ctx.metrics().lifecycle_expired.get(), Some(buckets_due.load(Ordering::Relaxed))))
    }

    async fn run_round(&mut self, task: &Task) -> Result<Next, Fault> {
        let next = self.round(task).await;
        if let Err(MetaError::Failed(why)) = &next {
            task.progress.fail(why);
        }
        Ok(next?)
    }

    async fn wait(&mut self, task: &Task, pause: Option<Duration>) {
        match pause {
            Some(pause) => {
                let Ok(()) = tokio::time::timeout(pause, task.effects.next()).await else { return };
            }
            None => task.effects.next().await,
        }
        // As on AWS, new rules do not act at once. That leaves a moment to take back a wrong one.
        tokio::time::sleep(POLL.min(self.ctx.config().lifecycle_day / 10)).await;
    }

    async fn failed(&mut self, _: &Task, fault: &Fault) {
        tracing::debug!(error = %fault, "a lifecycle step failed; trying again later");
        self.session = None;
    }

    async fn wait_to_retry(&mut self, task: &Task, _: Duration) {
        self.wait(task, Some(RETRY)).await;
    }
}

impl Expirer {
    pub fn new(ctx: Context, clients: Clients, buckets_due: Arc<AtomicU64>) -> Self {
        let day_ns = ctx.config().lifecycle_day.as_nanos() as TimeNs;
        Self { ctx, clients, buckets_due, day_ns, reported_ns: None, session: None }
    }

    /// Gives each bucket that is due one turn. There is no deadline while nothing has ever had an expiry.
    async fn round(&mut self, task: &Task) -> MetaResult<Next> {
        if self.ctx.view_applied(|kv| read::trusted_time(kv).map(Ok))?.is_none() {
            return Ok(Next::WhenWoken);
        }
        self.report_clock(task).await?;
        let due = self.ctx.view(|kv| read::due_passes(kv, self.ctx.wall_time(), self.day_ns).map(Ok))?;
        self.buckets_due.store(due.len() as u64, Ordering::Relaxed);
        let is_confirmed = self.ctx.is_confirmed()?;
        // A pass before the mounts have taken over would skip every file of a tree until the next day.
        if due.is_empty() || !is_confirmed || self.clients.are_restarting() {
            self.session = None;
            return Ok(Next::After(POLL.min(self.ctx.config().lifecycle_day / 20)));
        }
        // A bucket that fails, for example because a mount does not answer a recall, must not hold up the others.
        let mut result = Ok(Next::Now);
        for (bucket, pass) in due {
            match self.turn(bucket, pass).await {
                Ok(()) | Err(MetaError::NoSuchBucket) => {}
                Err(e) => result = Err(e),
            }
            self.report_clock(task).await?;
        }
        result
    }

    async fn report_clock(&mut self, task: &Task) -> MetaResult<()> {
        let now_ns = self.ctx.clock().boot_ns();
        let elapsed_ns = self.reported_ns.map(|reported_ns| now_ns.saturating_sub(reported_ns));
        if elapsed_ns.is_some_and(|elapsed_ns| elapsed_ns < CLOCK_REPORT_NS as u64) {
            return Ok(());
        }
        // A report with an unknown outcome is not repeated, because time must never count twice.
        self.reported_ns = Some(now_ns);
        self.ctx.propose_own(Command::ReportClock { elapsed_ns: elapsed_ns.unwrap_or(0) }).await?;
        let jump = self.ctx.view_applied(|kv| read::trusted_time(kv).map(Ok))?.and_then(|trusted| trusted.jump);
        self.ctx.metrics().clock_jump_seconds.set(jump.map_or(0, |jump| jump.offset_ns / 1_000_000_000));
        if let Some(jump) = jump.filter(|jump| jump.lasted_ns == 0 || elapsed_ns.is_none()) {
            let note = format!(
                "the clock moved by {} s, through downtime or a wrong setting; \
                 locks, lifecycle rules, snapshots and backups count that time after a day",
                jump.offset_ns / 1_000_000_000
            );
            tracing::warn!("{note}");
            task.progress.fail(&note);
        }
        Ok(())
    }

    async fn turn(&mut self, bucket: BucketId, mut pass: Pass) -> MetaResult<()> {
        for number in 1..=STEPS_PER_TURN {
            let Some(step) = self.ctx.view(|kv| read::plan_expiry(kv, bucket, &pass, self.ctx.wall_time(), self.day_ns))? else { break };
            pass = step.pass.clone();
            let is_done = pass.cursor == PassCursor::Done;
            if (is_done || number == STEPS_PER_TURN || !step.versions.is_empty() || !step.uploads.is_empty())
                && let Reply::Expired { count } = self.submit(Command::Expire(Box::new(step))).await?
            {
                self.ctx.metrics().lifecycle_expired.inc_by(count.into());
            }
            tokio::time::sleep(STEP_PAUSE).await;
            if is_done {
                break;
            }
        }
        Ok(())
    }

    async fn submit(&mut self, command: Command) -> MetaResult<Reply> {
        let local = match self.session.take() {
            Some(local) => local,
            None => self.clients.connect("lifecycle").await?,
        };
        self.session.insert(local).submit(command).await
    }
}
