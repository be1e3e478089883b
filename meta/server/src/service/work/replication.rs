//! Replication between clusters: the source's answers, and the worker that pulls into replicas.
//!
//! Replicas take bounded turns, and all their progress is in the state. A turn can therefore be dropped at any moment.
//! The network is behind [`Sources`], so the simulation runs the same code as the daemon.

mod damage;
mod data;
mod offers;
mod operator;
mod pull;
mod roles;
mod source;
mod turn;
mod unreadable;
mod verify;
pub mod wire;

pub use operator::{Promotion, ReplicaStatus};

use super::recovery_root::{self, Roots};
use super::runner::{Fault, Next, Report, Task, Worker};
use super::{PackStore, Supply};
use crate::service::effects::Effect;
use crate::service::handles::{Clients, Context, Holds};
use bytes::Bytes;
use futures::stream::{FuturesUnordered, StreamExt};
use holdfast_meta_core::cluster_map;
use holdfast_meta_core::replication::{self, Replica};
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::told::Told;
use holdfast_objstore_proto::access::CopiedKeys;
use holdfast_objstore_proto::cluster::TokenId;
use holdfast_objstore_proto::meta::{Command, MetaError, MetaResult, SnapshotTag, TimeNs};
use holdfast_objstore_proto::replication::{PointId, Position, ReplicaConfig, ReplicationChange};
use holdfast_objstore_proto::{BucketId, InodeId};
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use tokio::time::Instant;
use turn::Turn;

/// Replicas that work at once. Each has a few pages of data in memory.
const TURNS_MAX: usize = 4;
/// How often the worker looks for due rounds, while the cluster takes part in replication.
const POLL: Duration = Duration::from_secs(1);
/// How often it looks for expired points and revoked tokens.
const UPKEEP: Duration = Duration::from_secs(5);
/// The pause after a failure doubles from one second up to this.
const RETRY_MAX: Duration = Duration::from_secs(60);
/// The unreadable files whose names a source remembers.
const SEARCHES_KEPT: usize = 64;

/// An inode with the number of its snapshot, and its name if that was found.
type Search = ((u64, InodeId), Option<Position>);

/// The way to other clusters.
pub trait Sources: Send + Sync + 'static {
    fn connect<'a>(&'a self, config: &'a ReplicaConfig) -> BoxFuture<'a, Result<Arc<dyn Source>, String>>;

    /// An id that no cluster has used.
    fn new_point(&self) -> PointId;
}

/// A connection to one bucket of another cluster.
pub trait Source: Send + Sync + 'static {
    /// Returns what [`Service::serve_replica`](crate::Service::serve_replica) answers there. Calls may overlap, repeat and be dropped.
    fn call(&self, request: Vec<u8>) -> BoxFuture<'_, Result<Bytes, String>>;

    /// The S3 keys of that cluster, or `None` if the token does not cover them. Returns `stored` if they have not changed.
    fn keys(&self, _stored: Option<CopiedKeys>) -> BoxFuture<'_, Result<Option<CopiedKeys>, String>> {
        Box::pin(async { Ok(None) })
    }
}

/// This cluster's side of replication. The worker, the operator's commands and the answers to targets share it.
pub(super) struct Site {
    ctx: Context,
    clients: Clients,
    pub roots: Roots,
    store: OnceLock<Weak<dyn PackStore>>,
    sources: OnceLock<Arc<dyn Sources>>,
    slots: Mutex<BTreeMap<BucketId, Arc<Slot>>>,
    searched: Mutex<VecDeque<Search>>,
    offers: offers::Offers,
}

/// What the leader knows about one replica beside its rows.
#[derive(Default)]
struct Slot {
    /// Held for a turn, or by an operator's command.
    lock: tokio::sync::Mutex<()>,
    /// The commands that wait for the lock. They end a running turn.
    waiting: Told<usize>,
    state: Mutex<SlotState>,
    /// When the last round began. The data of a source that is itself a replica is older than that.
    asked: Mutex<Option<TimeNs>>,
    measured: Mutex<damage::Measured>,
    /// The bytes that this leader has compared in the latest verification.
    compared_bytes: Mutex<u64>,
}

#[derive(Default)]
struct SlotState {
    is_running: bool,
    last_turn: Option<Instant>,
    failure: Option<String>,
    pause: Duration,
}

impl Site {
    pub(super) fn new(ctx: Context, clients: Clients, holds: Holds) -> Self {
        let roots = Roots::new(ctx.clone(), holds);
        let (slots, searched, offers) = Default::default();
        Self { ctx, clients, roots, store: OnceLock::new(), sources: OnceLock::new(), slots, searched, offers }
    }

    /// Returns false, and changes nothing, after the first call.
    pub(super) fn set_sources(&self, sources: Arc<dyn Sources>) -> bool {
        self.sources.set(sources).is_ok()
    }

    pub(super) fn attach(&self, store: &Arc<dyn PackStore>) {
        self.store.get_or_init(|| Arc::downgrade(store));
    }

    fn has_replicas(&self) -> bool {
        !self.slots.lock().is_empty()
    }

    fn store(&self) -> MetaResult<Arc<dyn PackStore>> {
        self.store.get().and_then(Weak::upgrade).ok_or_else(starting)
    }

    fn sources(&self) -> MetaResult<&dyn Sources> {
        self.sources.get().map(|sources| &**sources).ok_or_else(starting)
    }

    fn slot(&self, bucket: BucketId) -> Arc<Slot> {
        self.slots.lock().entry(bucket).or_default().clone()
    }
}

fn starting() -> MetaError {
    MetaError::Retry("the leader is still starting".into())
}

/// Stops a turn with this sentence.
fn stopped<T>(why: impl Into<String>) -> MetaResult<T> {
    Err(MetaError::Invalid(why.into()))
}

fn sentence(error: MetaError) -> String {
    match error {
        MetaError::Invalid(why) => why,
        MetaError::NoSpace => "this cluster is full".into(),
        other => other.to_string(),
    }
}

impl crate::Service {
    /// Starts the worker that pulls into replicas, frees the pins of revoked tokens and renews the recovery root.
    /// Only the first call has an effect.
    pub fn replicate_from(&self, sources: Arc<dyn Sources>) {
        self.work.start(Supply::Sources(sources));
    }
}

impl Site {
    async fn change_replication(&self, bucket: BucketId, change: ReplicationChange) -> MetaResult<()> {
        let before = self.ctx.view_applied(|kv| replication::transient_points(kv, bucket).map(Ok))?;
        let unpins = matches!(change, ReplicationChange::Pin { .. } | ReplicationChange::Unpin { .. });
        self.ctx.propose_own(Command::Replication(bucket, Box::new(change))).await?;
        if unpins {
            // The scheduler deletes a point that a clone is still reading.
            self.ctx.publish(Effect::SchedulesChanged);
        }
        for number in before {
            if self.ctx.view_applied(|kv| replication::point(kv, bucket, number).map(Ok))?.is_none() {
                self.clients.recall_snapshot(SnapshotTag::of_number(number));
                self.ctx.publish(Effect::RetentionChanged);
            }
        }
        Ok(())
    }

    fn replica(&self, bucket: BucketId) -> MetaResult<Replica> {
        let found = self.ctx.view_applied(|kv| replication::replica(kv, bucket).map(Ok))?;
        found.filter(|replica| !replica.is_promoted).map_or_else(|| stopped("the bucket is not a replica"), Ok)
    }
}

/// A round only starts turns. They run, together with the upkeep, while the worker waits.
pub(super) struct Replicator {
    site: Arc<Site>,
    turns: FuturesUnordered<BoxFuture<'static, ()>>,
    /// It never completes.
    upkeep: BoxFuture<'static, ()>,
}

impl Replicator {
    pub fn new(site: Arc<Site>) -> Self {
        Self { upkeep: Box::pin(upkeep(site.clone())), site, turns: FuturesUnordered::new() }
    }
}

impl Worker for Replicator {
    const NAME: &str = "replicator";
    const UNIT: &str = "turns";
    const WAKES_ON: &[Effect] = &[Effect::ReplicaChanged];
    const ROUND_ENDS_FAILURE: bool = false;
    const NEVER_BLOCKS: bool = true;

    fn report(&self) -> Report {
        let site = self.site.clone();
        Box::new(move |task| task.progress.status().filter(|_| site.has_replicas()))
    }

    async fn run_round(&mut self, task: &Task) -> Result<Next, Fault> {
        let due = due_replicas(&self.site).unwrap_or_default();
        let concurrent = (self.turns.len() + due.len()).min(TURNS_MAX);
        for (bucket, slot) in due.into_iter().take(TURNS_MAX - self.turns.len()) {
            slot.state.lock().is_running = true;
            self.turns.push(Box::pin(take_turn(self.site.clone(), task.clone(), bucket, slot, concurrent)));
        }
        Ok(if self.site.has_replicas() { Next::After(POLL) } else { Next::WhenWoken })
    }

    async fn wait(&mut self, task: &Task, pause: Option<Duration>) {
        tokio::select! {
            biased;
            () = &mut self.upkeep => {}
            Some(()) = self.turns.next() => tokio::task::yield_now().await,
            () = task.sleep(pause) => {}
        }
    }
}

async fn upkeep(site: Arc<Site>) {
    let expiry = async {
        loop {
            tokio::time::sleep(UPKEEP).await;
            if let Err(error) = free_points(&site).await {
                tracing::debug!(%error, "the expiry of a replica's snapshots is postponed");
            }
        }
    };
    futures::future::join(expiry, recovery_root::renew_regularly(&site.roots)).await;
}

/// The replica that has waited longest comes first.
fn due_replicas(site: &Site) -> MetaResult<Vec<(BucketId, Arc<Slot>)>> {
    let (mut replicas, mut due) = (site.ctx.view_applied(|kv| replication::replicas(kv).map(Ok))?, Vec::new());
    replicas.retain(|replica| !replica.is_promoted);
    let exists = |bucket: &BucketId| replicas.binary_search_by_key(bucket, |replica| replica.bucket).is_ok();
    site.slots.lock().retain(|bucket, slot| exists(bucket) || Arc::strong_count(slot) > 1);
    for replica in &replicas {
        let slot = site.slot(replica.bucket);
        let SlotState { is_running, last_turn, pause, .. } = *slot.state.lock();
        let is_free = !is_running && slot.waiting.get() == 0 && last_turn.is_none_or(|at| at.elapsed() >= pause);
        if is_free && (turn::needs_round(site, replica)? || verify::is_due(site, replica)) {
            due.push((replica.bucket, slot));
        }
    }
    due.sort_by_key(|(_, slot)| slot.state.lock().last_turn);
    Ok(due)
}

async fn take_turn(site: Arc<Site>, task: Task, bucket: BucketId, slot: Arc<Slot>, concurrent: usize) {
    let (_exclusive, worker) = (slot.lock.lock().await, &task.progress);
    let turn = Turn::new(site, bucket, concurrent);
    let outcome = tokio::select! {
        biased;
        () = slot.waiting.until(|waiting| (*waiting > 0).then_some(())) => Ok(()),
        outcome = turn.run() => outcome,
    };
    turn.close().await;
    let (failure, mut state) = (outcome.err().map(sentence), slot.state.lock());
    match &failure {
        None => worker.advance(1),
        Some(why) if failure != state.failure => {
            worker.fail(why);
            tracing::warn!(%bucket, error = ?why, "a replica cannot go on; trying again later");
        }
        Some(_) => {}
    }
    let pause = if failure.is_some() { (2 * state.pause).clamp(POLL, RETRY_MAX) } else { Duration::ZERO };
    *state = SlotState { is_running: false, last_turn: Some(Instant::now()), failure, pause };
}

/// An operator who has paused a replica may be looking for a good point. An unconfirmed round may yet hold one.
fn lets_points_expire(replica: &Replica) -> bool {
    replica.is_promoted || (!replica.config.is_paused && replica.unconfirmed.is_none())
}

/// Restored metadata may lack newer holds and tokens, so nothing expires until it is confirmed.
async fn free_points(site: &Site) -> MetaResult<()> {
    let (pins, replicas) = site.ctx.view_applied(|kv| Ok(Ok((replication::all_pins(kv, None)?, replication::replicas(kv)?))))?;
    if (pins.is_empty() && replicas.is_empty()) || site.ctx.is_unconfirmed()? {
        return Ok(());
    }

    let map = site.ctx.view_applied(|kv| cluster_map(kv).map(Ok))?;
    for pins in pins.iter().filter(|pins| map.as_ref().is_some_and(|map| map.is_revoked(TokenId(pins.token)))) {
        site.change_replication(pins.bucket, ReplicationChange::Unpin { token: pins.token, keep: None }).await?;
    }

    for replica in replicas.iter().filter(|replica| lets_points_expire(replica)) {
        let Some(bucket) = site.ctx.view_applied(|kv| holdfast_meta_core::read::bucket_by_id(kv, replica.bucket).map(Ok))? else {
            continue;
        };
        for point in site.ctx.view_applied(|kv| replication::expired(kv, replica, site.ctx.wall_time()).map(Ok))? {
            // A round may have ended, or the operator may have stepped in, while the previous point was being deleted.
            if !site.ctx.view_applied(|kv| replication::replica(kv, replica.bucket).map(Ok))?.as_ref().is_some_and(lets_points_expire) {
                break;
            }
            let is_mounted = site.clients.is_open(point.tag().inode(bucket.root));
            if !is_mounted && !site.clients.is_in_use(&point)? {
                site.clients.delete_snapshot(&point).await?;
            }
        }
    }
    Ok(())
}
