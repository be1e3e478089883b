//! Runs the lifecycle rules of all buckets, and reports the passing of time that locks, rules, snapshots and holds expire against.
//!
//! A pass goes in bounded steps with pauses, and the buckets take turns. Each commit stores the cursor, so the next leader continues
//! there. The steps are ordinary commands of a session, because deleting a key must recall delegations. `meta/core` decides what is due.

use super::super::core::Core;
use super::super::local::Local;
use super::Signal;
use holdfast_meta_client::{Meta, NoEvents};
use holdfast_meta_core::read::{self, CLOCK_REPORT_NS};
use holdfast_objstore_proto::BucketId;
use holdfast_objstore_proto::meta::{Command, MetaError, MetaResult, Pass, PassCursor, Reply, TimeNs};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

/// The pause after each step. With 128 items per step, a pass looks at up to 12,800 versions per second.
const STEP_PAUSE: Duration = Duration::from_millis(10);
/// The steps of one bucket's turn. The last one stores the cursor even if nothing was due.
const STEPS_PER_TURN: usize = 64;
/// How often the worker looks for a pass that is due.
const POLL: Duration = Duration::from_secs(60);
const RETRY: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(crate) struct Lifecycle {
    /// A bucket's settings have changed.
    pub changed: Signal,
    buckets_due: AtomicU64,
}

impl crate::Service {
    /// Lets lifecycle passes run, except while `unconfirmed` is set. Restored metadata may bring back deleted rules, and lack newer locks.
    /// The reaper follows the same flag, so this comes before [`Service::reap_stripes`](crate::Service::reap_stripes).
    pub fn allow_lifecycle(&self, unconfirmed: Arc<AtomicBool>) {
        self.core.work.unconfirmed.get_or_init(|| unconfirmed);
        self.core.work.lifecycle.changed.notify();
    }

    /// The buckets whose lifecycle pass is unfinished.
    pub fn lifecycle_backlog(&self) -> u64 {
        self.core.work.lifecycle.buckets_due.load(Ordering::Relaxed)
    }
}

struct Expirer {
    core: Arc<Core>,
    day_ns: TimeNs,
    /// The monotonic time of the last report.
    reported_ns: Option<u64>,
    /// Open only while a pass is under way.
    session: Option<Local>,
}

pub(super) async fn run(core: Arc<Core>) {
    let day_ns = core.config.lifecycle_day.as_nanos() as TimeNs;
    let mut expirer = Expirer { core: core.clone(), day_ns, reported_ns: None, session: None };
    while let Some(result) = core.work.or_stop(expirer.round()).await {
        let pause = match result {
            Ok(pause) => pause,
            Err(MetaError::Failed(why)) => return core.work.workers.lifecycle.fail(&why),
            Err(e) => {
                core.work.workers.lifecycle.fail(&e);
                tracing::debug!(error = %e, "a lifecycle step failed; trying again later");
                expirer.session = None;
                Some(RETRY)
            }
        };
        let changed = core.work.lifecycle.changed.notified();
        let wait = async {
            match pause {
                Some(Duration::ZERO) => return,
                Some(pause) => {
                    let Ok(()) = tokio::time::timeout(pause, changed).await else { return };
                }
                None => changed.await,
            }
            // As on AWS, new rules do not act at once. That leaves a moment to take back a wrong one.
            tokio::time::sleep(POLL.min(core.config.lifecycle_day / 10)).await;
        };
        if !core.work.unless_stopped(wait).await {
            return;
        }
    }
}

impl Expirer {
    fn now(&self) -> TimeNs {
        self.core.clock.wall_ns() as TimeNs
    }

    /// Gives each bucket that is due one turn. Returns the pause before the next round, or `None` if nothing has ever had an expiry.
    async fn round(&mut self) -> MetaResult<Option<Duration>> {
        if self.core.view_applied(|kv| read::trusted_time(kv).map(Ok))?.is_none() {
            return Ok(None);
        }
        self.report_clock().await?;
        let due = self.core.view(|kv| read::due_passes(kv, self.now(), self.day_ns).map(Ok))?;
        self.core.work.lifecycle.buckets_due.store(due.len() as u64, Ordering::Relaxed);
        let is_confirmed = self.core.work.unconfirmed.get().is_some() && !self.core.is_unconfirmed()?;
        // A pass before the mounts have taken over would skip every file of a tree until the next day.
        if due.is_empty() || !is_confirmed || self.core.work.orphans.kept.load(Ordering::SeqCst) {
            self.session = None;
            return Ok(Some(POLL.min(self.core.config.lifecycle_day / 20)));
        }
        // A bucket that fails, for example because a mount does not answer a recall, must not hold up the others.
        let mut result = Ok(Some(Duration::ZERO));
        for (bucket, pass) in due {
            match self.turn(bucket, pass).await {
                Ok(()) | Err(MetaError::NoSuchBucket) => {}
                Err(e) => result = Err(e),
            }
            self.report_clock().await?;
        }
        result
    }

    async fn report_clock(&mut self) -> MetaResult<()> {
        let now_ns = self.core.now_ns();
        let elapsed_ns = self.reported_ns.map(|reported_ns| now_ns.saturating_sub(reported_ns));
        if elapsed_ns.is_some_and(|elapsed_ns| elapsed_ns < CLOCK_REPORT_NS as u64) {
            return Ok(());
        }
        // A report with an unknown outcome is not repeated, because time must never count twice.
        self.reported_ns = Some(now_ns);
        self.core.propose_own(Command::ReportClock { elapsed_ns: elapsed_ns.unwrap_or(0) }).await?;
        let jump = self.core.view_applied(|kv| read::trusted_time(kv).map(Ok))?.and_then(|trusted| trusted.jump);
        self.core.metrics.clock_jump_seconds.set(jump.map_or(0, |jump| jump.offset_ns / 1_000_000_000));
        if let Some(jump) = jump.filter(|jump| jump.lasted_ns == 0 || elapsed_ns.is_none()) {
            let note = format!(
                "the clock moved by {} s, through downtime or a wrong setting; \
                 locks, lifecycle rules, snapshots and backups count that time after a day",
                jump.offset_ns / 1_000_000_000
            );
            tracing::warn!("{note}");
            self.core.work.workers.lifecycle.fail(&note);
        }
        Ok(())
    }

    async fn turn(&mut self, bucket: BucketId, mut pass: Pass) -> MetaResult<()> {
        for number in 1..=STEPS_PER_TURN {
            let Some(step) = self.core.view(|kv| read::plan_expiry(kv, bucket, &pass, self.now(), self.day_ns))? else { break };
            pass = step.pass.clone();
            let is_done = pass.cursor == PassCursor::Done;
            if (is_done || number == STEPS_PER_TURN || !step.versions.is_empty() || !step.uploads.is_empty())
                && let Reply::Expired { count } = self.submit(Command::Expire(Box::new(step))).await?
            {
                self.core.metrics.lifecycle_expired.inc_by(count.into());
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
            None => Local { core: self.core.clone(), session: self.core.connect("lifecycle", false, Arc::new(NoEvents)).await? },
        };
        self.session.insert(local).submit(command).await
    }
}
