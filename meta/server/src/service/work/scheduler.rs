//! The worker that takes and expires scheduled snapshots, and deletes the snapshots of restores when their lifetime ends.

use super::freezes::{self, Freezes};
use super::retention::pause_of;
use super::runner::{Fault, Next, Report, Task, Worker};
use crate::service::effects::Effect;
use crate::service::handles::{Clients, Context};
use holdfast_meta_core::snapshot::{self, Schedule};
use holdfast_meta_core::{KvRead, StateError, read};
use holdfast_objstore_base::date;
use holdfast_objstore_base::units::format_duration;
use holdfast_objstore_proto::BucketId;
use holdfast_objstore_proto::meta::{MetaError, MetaResult, Name, TimeNs};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The pause before a schedule that has failed is tried again.
const RETRY_NS: TimeNs = 5_000_000_000;
/// A schedule that has not failed is overdue this long after its snapshot was due. A snapshot can wait for a dead mount.
const GRACE_NS: TimeNs = 300_000_000_000;
/// Lifetimes that one round looks at. They all have the same length, so the oldest end first.
const EXPIRIES_MAX: usize = 256;

/// Why the last attempt of a schedule failed, by bucket and interval.
#[derive(Default)]
pub(super) struct Failures(Mutex<BTreeMap<(BucketId, TimeNs), String>>);

/// A schedule whose snapshot is missing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OverdueSchedule {
    pub bucket: Name,
    pub every: Duration,
    /// `None` while the attempt has not ended.
    pub reason: Option<String>,
}

impl super::Work {
    pub fn overdue_schedules(&self, kv: &dyn KvRead) -> Result<Vec<OverdueSchedule>, StateError> {
        let (time, failures, mut late) = (self.ctx.wall_time(), self.schedule_failures.0.lock().clone(), Vec::new());
        for schedule in snapshot::schedules(kv)?.into_iter().filter(|schedule| schedule.due(time).is_some()) {
            let reason = failures.get(&(schedule.bucket, schedule.every_ns)).cloned();
            let due_since = schedule.taken.map(|taken| taken.saturating_add(1).saturating_mul(schedule.every_ns));
            if reason.is_some() || due_since.is_some_and(|since| time.saturating_sub(since) > GRACE_NS) {
                late.push((schedule, reason));
            }
        }
        let buckets = if late.is_empty() { Vec::new() } else { read::buckets(kv)?.unwrap_or_default() };
        let names: BTreeMap<_, _> = buckets.into_iter().map(|bucket| (bucket.id, bucket.name)).collect();
        let describe = |(schedule, reason): (Schedule, _)| {
            Some(OverdueSchedule { bucket: names.get(&schedule.bucket)?.clone(), every: interval(&schedule), reason })
        };
        Ok(late.into_iter().filter_map(describe).collect())
    }
}

fn interval(schedule: &Schedule) -> Duration {
    Duration::from_nanos(schedule.every_ns.unsigned_abs())
}

pub(super) struct Scheduler {
    clients: Clients,
    failures: Arc<Failures>,
    /// By bucket and interval.
    creations: Freezes<(BucketId, TimeNs)>,
}

impl Scheduler {
    pub fn new(clients: Clients, failures: Arc<Failures>) -> Self {
        Self { clients, failures, creations: Freezes::new() }
    }

    /// `ended` is the outcome of a creation that has waited for a mount.
    async fn run_schedule(&mut self, ctx: &Context, schedule: &Schedule, ended: Option<MetaResult<()>>) -> MetaResult<()> {
        let time = ctx.wall_time();
        let created = match (ended, schedule.due(time)) {
            (None, None) => return Ok(()),
            (None | Some(Ok(())), Some(number)) => {
                let creation = create(ctx.clone(), self.clients.clone(), *schedule, number, time);
                self.creations.run((schedule.bucket, schedule.every_ns), creation).await
            }
            (ended, _) => ended,
        };

        // Also while the creation waits, because its mount may need the space.
        for expired in ctx.view(|kv| snapshot::expired(kv, schedule, time).map(Ok))? {
            if !self.clients.is_in_use(&expired)? {
                self.clients.delete_snapshot(&expired).await?;
            }
        }
        created.unwrap_or(Ok(()))
    }
}

impl Worker for Scheduler {
    const NAME: &str = "scheduler";
    const UNIT: &str = "snapshots";
    const WAKES_ON: &[Effect] = &[Effect::SchedulesChanged];

    fn report(&self) -> Report {
        Box::new(|task| task.progress.report(task.ctx.metrics().scheduled_snapshots.get(), None))
    }

    async fn run_round(&mut self, task: &Task) -> Result<Next, Fault> {
        let ctx = &task.ctx;
        // Before the schedules are read, so that they show these snapshots.
        let mut ended = self.creations.take_ended().await;
        let (schedules, started) = (ctx.view_applied(|kv| snapshot::schedules(kv).map(Ok))?, ctx.wall_time());
        let (known, mut failures) = (self.failures.clone(), BTreeMap::new());
        for schedule in &schedules {
            let id = (schedule.bucket, schedule.every_ns);
            let why = match self.run_schedule(ctx, schedule, ended.remove(&id)).await {
                // The operator has removed the schedule or a snapshot meanwhile.
                Ok(()) | Err(MetaError::NotFound | MetaError::NoSuchBucket) => continue,
                Err(error @ (MetaError::Failed(_) | MetaError::NotLeader)) => return Err(error.into()),
                Err(MetaError::Invalid(why)) => why,
                Err(error) => error.to_string(),
            };
            if known.0.lock().get(&id) != Some(&why) {
                task.progress.fail(&why);
                tracing::warn!(bucket = %schedule.bucket, error = why, "a scheduled snapshot failed; trying again later");
            }
            failures.insert(id, why);
        }

        let retry = (!failures.is_empty()).then(|| ctx.wall_time().saturating_add(RETRY_NS));
        *known.0.lock() = failures;
        let expiry = end_lifetimes(ctx, &self.clients).await?;
        let due = schedules.iter().map(|schedule| (started - started % schedule.every_ns).saturating_add(schedule.every_ns));
        let look = (!self.creations.is_empty()).then_some(freezes::PATIENCE.as_nanos() as TimeNs);
        Ok(due.chain(retry).map(|next| next - ctx.wall_time()).chain(expiry).chain(look).min().map(pause_of).into())
    }
}

async fn create(ctx: Context, clients: Clients, schedule: Schedule, number: i64, time: TimeNs) -> MetaResult<()> {
    let name = format!("{}-{}", format_duration(interval(&schedule)), date::compact(time.unsigned_abs()));
    clients.create_snapshot(schedule.bucket, name.into(), Some((schedule.every_ns, number))).await?;
    ctx.metrics().scheduled_snapshots.inc();
    Ok(())
}

/// Returns the time until the next look, if any snapshot has a lifetime.
async fn end_lifetimes(ctx: &Context, clients: &Clients) -> MetaResult<Option<TimeNs>> {
    let (time, expiries) =
        ctx.view_applied(|kv| Ok(Ok((read::for_expiry(kv, ctx.wall_time())?, snapshot::expiries(kv, EXPIRIES_MAX)?))))?;
    for expiry in expiries.iter().filter(|expiry| expiry.expires <= time) {
        if clients.is_in_use(&expiry.snapshot)? {
            continue;
        }
        match clients.delete_snapshot(&expiry.snapshot).await {
            Ok(()) | Err(MetaError::NotFound) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(expiries.iter().map(|expiry| expiry.expires.saturating_sub(time).max(RETRY_NS)).min())
}
