//! The leader's work on event logs: it delivers notifications to webhooks, and trims.
//!
//! The worker runs one lane for each bucket and webhook. It commits their progress once a second, and reads no row while the logs are idle.
//! The process supplies HTTP as [`Receivers`].

mod ages;
mod former;
mod lane;
mod listeners;
mod rest;
mod status;
mod trimming;

pub use lane::{Blame, Delivery, PostError, Receivers};
pub use status::{EventStatus, WebhookStatus};

use super::runner::{Fault, Next, Report, Task, Worker};
use crate::Service;
use crate::service::handles::Context;
use ages::Ages;
use holdfast_meta_core::events::{self, Log};
use holdfast_objstore_proto::BucketId;
use holdfast_objstore_proto::events::{EventChange, Progress};
use holdfast_objstore_proto::meta::{Command, MetaResult};
use lane::Lane;
use parking_lot::Mutex;
use rest::Rest;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::task::{AbortHandle, JoinSet};

/// A new leader repeats about this much of the deliveries.
const ROUND_INTERVAL: Duration = Duration::from_secs(1);

type LaneId = (BucketId, String);

/// What the worker shares with the process and the status.
#[derive(Default)]
pub(super) struct Events {
    receivers: OnceLock<Arc<dyn Receivers>>,
    lanes: Mutex<BTreeMap<LaneId, (Arc<Lane>, AbortHandle)>>,
    /// By webhook: why its last health message failed.
    health_failures: Mutex<BTreeMap<String, String>>,
    #[cfg(test)]
    rounds: Mutex<u64>,
}

impl Service {
    #[cfg(test)]
    pub(crate) fn event_rounds(&self) -> u64 {
        *self.work.events.rounds.lock()
    }

    /// Starts the delivery to webhooks. Only the first call has an effect.
    pub fn deliver_events_to(&self, receivers: Arc<dyn Receivers>) {
        if self.work.events.receivers.set(receivers).is_ok() {
            wake_worker(&self.ctx);
        }
    }
}

/// Asks for a round, as a change of a log does.
fn wake_worker(ctx: &Context) {
    ctx.state().event_logs.any_changed.notify_one();
}

pub(super) struct Dispatcher {
    shared: Arc<Events>,
    tasks: JoinSet<()>,
    /// `None` if no bucket has events.
    rest: Option<Rest>,
    /// `None` before the first round.
    ages: Option<Ages>,
}

impl Dispatcher {
    pub fn new(shared: Arc<Events>) -> Self {
        Self { shared, tasks: JoinSet::new(), rest: None, ages: None }
    }
}

impl Worker for Dispatcher {
    const NAME: &str = "events";
    const UNIT: &str = "steps";

    fn report(&self) -> Report {
        Box::new(|task| task.progress.status().filter(|status| status.done > 0 || status.failing))
    }

    async fn run_round(&mut self, task: &Task) -> Result<Next, Fault> {
        let ctx = &task.ctx;
        #[cfg(test)]
        {
            *self.shared.rounds.lock() += 1;
        }
        let mut rest = Rest::new(ctx)?;
        let mut logs = ctx.view_applied(|kv| events::logs(kv).map(Ok))?;
        logs.retain(|log| log.is_wanted() || log.oldest.is_some());
        let ages = self.ages.get_or_insert_with(|| Ages::new(ctx.clock(), &logs));
        ages.begin_round(ctx.clock(), &logs);
        let positions = stored_positions(ctx, &logs)?;
        commit_progress(task, &self.shared, &positions).await?;
        adjust_lanes(ctx, &self.shared, &mut self.tasks, &positions)?;
        listeners::forget(task, &logs).await?;
        trimming::trim(task, ages, &mut logs).await?;
        logs.iter().for_each(|log| rest.add(ctx, ages, log));
        self.rest = if logs.is_empty() { None } else { Some(rest) };
        Ok(Next::WhenWoken)
    }

    async fn wait(&mut self, task: &Task, _: Option<Duration>) {
        match &self.rest {
            Some(rest) => rest.wait(&task.ctx).await,
            None => task.ctx.state().event_logs.any_changed.notified().await,
        }
    }

    async fn failed(&mut self, _: &Task, _: &Fault) {
        // Only the status shows it.
    }

    async fn wait_to_retry(&mut self, _: &Task, _: Duration) {
        tokio::time::sleep(ROUND_INTERVAL).await;
    }

    async fn close(&mut self) {
        self.tasks.shutdown().await;
    }
}

fn stored_positions(ctx: &Context, logs: &[Log]) -> MetaResult<BTreeMap<LaneId, u64>> {
    let mut all = BTreeMap::new();
    for log in logs.iter().filter(|log| log.has_rules) {
        let positions = ctx.view_applied(|kv| events::positions(kv, log.bucket).map(Ok))?;
        all.extend(positions.into_iter().map(|(webhook, next)| ((log.bucket, webhook), next)));
    }
    Ok(all)
}

async fn commit_progress(task: &Task, shared: &Events, stored: &BTreeMap<LaneId, u64>) -> MetaResult<()> {
    let mut reports = Vec::new();
    let mut reported = Vec::new();
    for (id, (lane, _)) in shared.lanes.lock().iter() {
        let state = lane.state.lock();
        if state.skipped > 0 || stored.get(id).is_some_and(|next| *next < state.next) {
            reports.push(Progress { bucket: id.0, webhook: id.1.clone(), next: state.next, skipped: state.skipped });
            reported.push((lane.clone(), state.skipped));
        }
    }
    if !reports.is_empty() {
        step(task, EventChange::Delivered(reports)).await?;
    }
    for (lane, skipped) in reported {
        lane.state.lock().skipped -= skipped;
    }
    Ok(())
}

fn adjust_lanes(ctx: &Context, shared: &Events, tasks: &mut JoinSet<()>, wanted: &BTreeMap<LaneId, u64>) -> MetaResult<()> {
    while tasks.try_join_next().is_some() {}
    // A restored backup may have webhooks that the operator had removed.
    let may_deliver = !wanted.is_empty() && !ctx.is_unconfirmed()?;
    let mut lanes = shared.lanes.lock();
    for (_, (_, task)) in lanes.extract_if(.., |id, (_, task)| !may_deliver || !wanted.contains_key(id) || task.is_finished()) {
        task.abort();
    }
    let Some(receivers) = shared.receivers.get().filter(|_| may_deliver) else { return Ok(()) };
    for id in wanted.keys() {
        if !lanes.contains_key(id) {
            let sibling = lanes.iter().find(|(other, _)| other.1 == id.1).map(|(_, (lane, _))| &**lane);
            let lane = Arc::new(Lane::new(id.clone(), receivers.clone(), sibling));
            lanes.insert(id.clone(), (lane.clone(), tasks.spawn(lane.run(ctx.clone()))));
        }
    }
    Ok(())
}

async fn step(task: &Task, change: EventChange) -> MetaResult<()> {
    drop(task.ctx.state().room().await);
    task.ctx.propose_own(Command::Events(Box::new(change))).await?;
    task.progress.advance(1);
    Ok(())
}
