//! The leader's work on event logs: it serves readers, delivers notifications to webhooks, and trims.
//!
//! The worker runs one lane for each bucket and webhook. It commits their progress once a second, and reads no row while the logs are idle.
//! The process supplies HTTP as [`Receivers`].

mod feed;
mod former;
mod lane;
mod rest;
mod status;
mod trimming;

pub use lane::{Blame, Delivery, PostError, Receivers};
pub use status::{EventStatus, WebhookStatus};

use super::super::core::Core;
use crate::Service;
use holdfast_meta_core::events::{self, Log};
use holdfast_objstore_base::worker::Worker;
use holdfast_objstore_proto::BucketId;
use holdfast_objstore_proto::events::{EventChange, Progress};
use holdfast_objstore_proto::meta::{Command, MetaError, MetaResult};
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

pub(crate) struct Events {
    pub(super) worker: Worker,
    receivers: OnceLock<Arc<dyn Receivers>>,
    lanes: Mutex<BTreeMap<LaneId, (Arc<Lane>, AbortHandle)>>,
    last_reads: feed::LastReads,
    /// By webhook: why its last health message failed.
    health_failures: Mutex<BTreeMap<String, String>>,
    #[cfg(test)]
    pub rounds: Mutex<u64>,
}

impl Default for Events {
    fn default() -> Self {
        Self {
            worker: Worker::new("events", "steps"),
            receivers: OnceLock::new(),
            lanes: Mutex::default(),
            last_reads: feed::LastReads::default(),
            health_failures: Mutex::default(),
            #[cfg(test)]
            rounds: Mutex::default(),
        }
    }
}

impl Service {
    /// Starts the delivery to webhooks. Only the first call has an effect.
    pub fn deliver_events_to(&self, receivers: Arc<dyn Receivers>) {
        if self.core.work.events.receivers.set(receivers).is_ok() {
            wake_worker(&self.core);
        }
    }
}

/// Asks for a round, as a change of a log does.
fn wake_worker(core: &Core) {
    core.state.event_logs.any_changed.notify_one();
}

pub(super) async fn run(core: Arc<Core>) {
    let mut tasks = JoinSet::new();
    core.work.or_stop(run_rounds(&core, &mut tasks)).await;
    tasks.shutdown().await;
}

async fn run_rounds(core: &Arc<Core>, tasks: &mut JoinSet<()>) {
    loop {
        match round(core, tasks).await {
            Ok(None) => core.state.event_logs.any_changed.notified().await,
            Ok(Some(rest)) => rest.wait(core).await,
            Err(MetaError::Failed(_)) => return,
            Err(MetaError::NotLeader) => tokio::time::sleep(ROUND_INTERVAL).await,
            Err(error) => {
                core.work.events.worker.fail(error);
                tokio::time::sleep(ROUND_INTERVAL).await;
            }
        }
    }
}

/// Returns `None` if no bucket has events.
async fn round(core: &Arc<Core>, tasks: &mut JoinSet<()>) -> MetaResult<Option<Rest>> {
    #[cfg(test)]
    {
        *core.work.events.rounds.lock() += 1;
    }
    let mut rest = Rest::new(core)?;
    let mut logs = core.view_applied(|kv| events::logs(kv).map(Ok))?;
    logs.retain(|log| log.is_wanted() || log.oldest.is_some());
    let positions = stored_positions(core, &logs)?;
    commit_progress(core, &positions).await?;
    adjust_lanes(core, tasks, &positions)?;
    feed::forget_listeners(core, &logs).await?;
    trimming::trim(core, &mut logs).await?;
    core.work.events.worker.advance(0);
    logs.iter().for_each(|log| rest.add(core, log));
    Ok(if logs.is_empty() { None } else { Some(rest) })
}

fn stored_positions(core: &Core, logs: &[Log]) -> MetaResult<BTreeMap<LaneId, u64>> {
    let mut all = BTreeMap::new();
    for log in logs.iter().filter(|log| log.has_rules) {
        let positions = core.view_applied(|kv| events::positions(kv, log.bucket).map(Ok))?;
        all.extend(positions.into_iter().map(|(webhook, next)| ((log.bucket, webhook), next)));
    }
    Ok(all)
}

async fn commit_progress(core: &Core, stored: &BTreeMap<LaneId, u64>) -> MetaResult<()> {
    let mut reports = Vec::new();
    let mut reported = Vec::new();
    for (id, (lane, _)) in core.work.events.lanes.lock().iter() {
        let state = lane.state.lock();
        if state.skipped > 0 || stored.get(id).is_some_and(|next| *next < state.next) {
            reports.push(Progress { bucket: id.0, webhook: id.1.clone(), next: state.next, skipped: state.skipped });
            reported.push((lane.clone(), state.skipped));
        }
    }
    if !reports.is_empty() {
        step(core, EventChange::Delivered(reports)).await?;
    }
    for (lane, skipped) in reported {
        lane.state.lock().skipped -= skipped;
    }
    Ok(())
}

fn adjust_lanes(core: &Arc<Core>, tasks: &mut JoinSet<()>, wanted: &BTreeMap<LaneId, u64>) -> MetaResult<()> {
    while tasks.try_join_next().is_some() {}
    // A restored backup may have webhooks that the operator had removed.
    let may_deliver = !wanted.is_empty() && !core.is_unconfirmed()?;
    let mut lanes = core.work.events.lanes.lock();
    for (_, (_, task)) in lanes.extract_if(.., |id, (_, task)| !may_deliver || !wanted.contains_key(id) || task.is_finished()) {
        task.abort();
    }
    let Some(receivers) = core.work.events.receivers.get().filter(|_| may_deliver) else { return Ok(()) };
    for id in wanted.keys() {
        if !lanes.contains_key(id) {
            let sibling = lanes.iter().find(|(other, _)| other.1 == id.1).map(|(_, (lane, _))| &**lane);
            let lane = Arc::new(Lane::new(id.clone(), receivers.clone(), sibling));
            lanes.insert(id.clone(), (lane.clone(), tasks.spawn(lane.run(core.clone()))));
        }
    }
    Ok(())
}

async fn step(core: &Core, change: EventChange) -> MetaResult<()> {
    drop(core.state.room().await);
    core.propose_own(Command::Events(Box::new(change))).await?;
    core.work.events.worker.advance(1);
    Ok(())
}
