//! The manager of one term: its periodic work and its answers to requests.

use crate::liveness::Liveness;
use crate::protocol::{Admission, Answer, Change, Error, Heartbeat, Join, NewScopedToken, Request, Result, twin_refusal};
use crate::{DiskRecords, MapStore, members, recovery, tokens, voters};
use holdfast_meta_server::Replica;
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::expiry::SteadyClock;
use holdfast_objstore_base::worker::{self, Worker};
use holdfast_objstore_client::Upkeep;
use holdfast_objstore_proto::cluster::{ClusterMap, NodeId, NodeState, OsdHealth, TokenId, TokenKind};
use holdfast_objstore_proto::outage::OutagePolicy;
use holdfast_objstore_proto::scope::{SCOPE_BUCKETS_MAX, Scope};
use holdfast_objstore_proto::{Code, OsdId};
use holdfast_objstore_repair::Repair;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;
use tokio::time::Instant;

pub(crate) const TICK: Duration = Duration::from_millis(250);

#[derive(Debug, Clone)]
pub struct Config {
    pub heartbeat_every: Duration,
    /// A node is down after this long without a heartbeat. Clients avoid its OSDs sooner, by their own probes.
    pub down_after: Duration,
}

impl Default for Config {
    fn default() -> Config {
        Config { heartbeat_every: Duration::from_millis(500), down_after: Duration::from_secs(5) }
    }
}

pub struct Deps {
    pub replica: Arc<Replica>,
    pub objects: Arc<dyn Upkeep>,
    pub repair: Arc<Repair>,
    pub clock: Arc<dyn Clock>,
    /// Set while recovered metadata awaits the operator's confirmation.
    pub unconfirmed: Arc<AtomicBool>,
    /// The number of disk failures that this node's metadata survives while it is the only voter.
    pub sole_tolerance: Box<dyn Fn() -> u32 + Send + Sync>,
    /// As stored at the start of the term.
    pub outage_policy: OutagePolicy,
    pub config: Config,
}

pub struct Manager {
    pub disks: DiskRecords,
    pub(crate) store: MapStore,
    pub(crate) deps: Deps,
    pub(crate) liveness: Mutex<Liveness>,
    /// The applied log index and the backlog of repair when a census was last asked for.
    pub(crate) census_asked_at: Mutex<Option<(u64, usize)>>,
    /// An applied log index, the default code, and the codes that were in use then.
    pub(crate) census_codes: Mutex<Option<(u64, Code, BTreeSet<Code>)>>,
    /// Since when each OSD that the map has down has answered the leader.
    pub(crate) answering_since: Mutex<BTreeMap<OsdId, Instant>>,
    /// Held from the safety check of a removal to its commit, so that two removals never rely on each other's OSDs.
    pub(crate) removing: tokio::sync::Mutex<()>,
    /// When each OSD was last cleared for erasure.
    pub(crate) released: Mutex<BTreeMap<OsdId, Instant>>,
    /// The next node id after this leader's skip for a recovery.
    pub(crate) skipped_to: Mutex<Option<u64>>,
    /// Held from reading the outage policy to its commit.
    pub(crate) updating_absences: tokio::sync::Mutex<()>,
    steady_clock: Mutex<SteadyClock>,
    worker: Worker,
}

impl Manager {
    pub fn new(store: MapStore, deps: Deps) -> Manager {
        let mut liveness = Liveness::new(deps.config.down_after);
        liveness.policy = deps.outage_policy.clone();
        deps.repair.expect_back(liveness.expected_back(&store.map()));
        let liveness = Mutex::new(liveness);
        let (census_asked_at, answering_since, removing, released, skipped_to) = Default::default();
        Manager {
            disks: DiskRecords::new(store.service.clone()),
            steady_clock: Mutex::new(SteadyClock::new(&*deps.clock)),
            store,
            deps,
            liveness,
            census_asked_at,
            census_codes: Mutex::default(),
            answering_since,
            removing,
            released,
            skipped_to,
            updating_absences: Default::default(),
            worker: Worker::new("manager", "epochs"),
        }
    }

    pub fn worker(&self) -> Option<worker::Status> {
        self.worker.report(self.store.map().version.epoch, None)
    }

    /// Does the periodic work. Drop the future when the term ends.
    pub async fn run(&self) {
        let _running = self.worker.enter();
        let detect = || {
            self.liveness.lock().advance(&self.store.map(), TICK);
            self.sync()
        };
        let recount = || {
            self.refresh_census();
            std::future::ready(Ok(()))
        };
        futures::join!(
            self.repeat("failure detection", detect),
            self.expire_mount_tokens(),
            self.repeat("the choice of voters", || self.adjust_voters()),
            self.repeat("the redundancy check", recount),
            self.repeat("node removal", || self.continue_removals()),
            self.repeat("storing the disk records", || self.maintain_disk_records()),
        );
    }

    fn is_clock_trusted(&self) -> bool {
        self.steady_clock.lock().is_trusted(&*self.deps.clock)
    }

    async fn maintain_disk_records(&self) -> Result<()> {
        let map = self.store.map();
        Ok(self.disks.maintain(|osd| map.osds.contains_key(&osd)).await?)
    }

    /// Records a heartbeat. It touches only memory.
    pub fn heartbeat(&self, from: NodeId, heartbeat: Heartbeat) -> Result<()> {
        members::check_address(&heartbeat.address)?;
        let mut liveness = self.liveness.lock();
        if let Some(address) = liveness.rival(from, &heartbeat) {
            return Err(Error::Refused(twin_refusal(from, &address)));
        }
        liveness.record(from, heartbeat);
        Ok(())
    }

    /// Answers a node's request, at the latest when the term ends. Not cancel-safe.
    pub async fn handle(&self, from: NodeId, request: Request) -> Result<Answer> {
        tokio::select! {
            biased;
            answer = self.answer(from, request) => answer,
            () = self.store.service.deposed() => Err(Error::NotLeader),
        }
    }

    async fn answer(&self, from: NodeId, request: Request) -> Result<Answer> {
        let store = &self.store;
        match request {
            Request::Report(heartbeat) => {
                // A node that restarts at a new address waits here until its former process counts as dead.
                if self.liveness.lock().rival(from, &heartbeat).is_some() {
                    self.is_alive(from).await?;
                }
                self.heartbeat(from, heartbeat)?;
                self.sync().await.map(|()| Answer::Done)
            }
            Request::Status => store.confirm().await.map(|()| Answer::Status(Box::new(self.status()))),
            Request::Secrets => store.read(|_, secrets| Ok(Answer::Secrets(secrets.clone()))).await,
            Request::Join(join) => self.join(&join).await.map(Answer::Admitted),
            Request::CheckClientToken { token, hash } => {
                store.read(|map, secrets| tokens::verify(map, secrets, token, &hash.0, TokenKind::Client).map(|_| Answer::Done)).await
            }
            Request::CheckAdminToken { token, hash } => {
                let check = |map: &_, secrets: &_| tokens::verify_admin(map, secrets, token, &hash.0, self.deps.clock.wall_ns());
                store.read(|map, secrets| Ok(Answer::AdminToken(check(map, secrets)))).await
            }
            Request::CreateToken { kind, name, lifetime, hash } => {
                let token = tokens::entry(kind, name, lifetime, self.deps.clock.wall_ns());
                let is_clock_trusted = self.is_clock_trusted();
                store
                    .update_in_batch(move |map, secrets| tokens::create(map, secrets, token, hash, is_clock_trusted))
                    .await
                    .map(Answer::Token)
            }
            Request::CreateScopedToken(new) => self.create_scoped_token(new, tokens::scoped).await.map(Answer::Token),
            Request::CreateRootSquashToken(new) => self.create_scoped_token(new, tokens::squashing_root).await.map(Answer::Token),
            Request::ReserveOsd => {
                let obstacle = self.obstacle_to_new_ids().await?;
                store.update(|map, _| self.assign_ids(map, obstacle, |map| members::reserve_osd(map, from))).await.map(Answer::Osd)
            }
            Request::Change(change) => self.change(change).await.map(Answer::Changed),
            Request::CheckStop(node) => self.obstacles_to_stopping(node).await.map(Answer::Obstacles),
            Request::CheckOffline(osd) => self.obstacles_to_offline(osd).await.map(Answer::Obstacles),
            Request::ReportDisks { mut reports, store: is_urgent } => {
                let own = store.map().osds_of(from);
                reports.retain(|report| own.contains(&report.osd));
                self.disks.add(&reports)?;
                if is_urgent {
                    self.disks.store().await?;
                }
                Ok(Answer::Done)
            }
            Request::ReplaceReplica => {
                let replace = store.update(|map, _| {
                    map.replace_replica(from);
                    Ok(Answer::Done)
                });
                replace.await
            }
            Request::AddLostMembers(lost) => {
                let add = store.update(|map, _| {
                    recovery::add_lost_members(map, &lost);
                    Ok(Answer::Done)
                });
                add.await
            }
        }
    }

    async fn create_scoped_token(&self, new: NewScopedToken, kind: fn(Scope) -> TokenKind) -> Result<TokenId> {
        let NewScopedToken { name, buckets, read_only, lifetime, hash } = new;
        if buckets.as_ref().is_some_and(|names| names.len() > SCOPE_BUCKETS_MAX) {
            return Err(Error::Refused(format!("a token names at most {SCOPE_BUCKETS_MAX} buckets")));
        }
        self.store.confirm().await?;
        let buckets = buckets.map(|names| self.store.service.buckets_named(&names)).transpose()?;
        let token = tokens::scoped_entry(kind(Scope { buckets, read_only }), name, lifetime, self.deps.clock.wall_ns());
        let is_clock_trusted = self.is_clock_trusted();
        self.store.update_in_batch(move |map, secrets| tokens::create(map, secrets, token, hash, is_clock_trusted)).await
    }

    async fn change(&self, change: Change) -> Result<String> {
        match change {
            Change::RevokeToken(id) => self.store.update_in_batch(move |map, secrets| tokens::revoke(map, secrets, id)).await,
            Change::ReleaseMountToken(id) => self.release_mount_token(id).await,
            Change::SetCode(code) => self.set_code(code).await,
            Change::SetRebuildAfter(delay) => {
                let set = self.store.update(|map, _| {
                    map.rebuild_after_ms = u64::try_from(delay.as_millis()).unwrap_or(u64::MAX);
                    Ok(format!("an OSD's shards are rebuilt elsewhere once it has been down for {} s", delay.as_secs_f64()))
                });
                set.await
            }
            Change::SetS3Keys(keys) => {
                let set = self.store.update(|_, secrets| {
                    secrets.s3_keys = keys;
                    Ok("the S3 keys are replaced on every gateway".to_string())
                });
                set.await
            }
            Change::SetVoters(count) => self.set_voters(count).await,
            Change::DrainOsd(id, true) => self.drain_osd(id).await,
            Change::DrainOsd(id, false) => self.cancel_drain(id).await,
            Change::RemoveOsd(id) => self.remove_osd(id).await,
            Change::ReleaseOsd(id) => self.release_osd(id).await,
            Change::SetMaintenance(id, duration) => self.set_maintenance(id, duration).await,
            Change::RebuildNode(id) => self.rebuild_node(id).await,
            Change::SetTokenBuckets { token, remove, add } => {
                self.store.confirm().await?;
                let add = self.store.service.buckets_named(&add)?;
                self.store.update(|map, _| tokens::set_buckets(map, token, &remove, add)).await
            }
            Change::RemoveNode(id) => self.remove_node(id).await,
        }
    }

    async fn join(&self, join: &Join) -> Result<Admission> {
        let now_ns = self.deps.clock.wall_ns();
        self.store.read(|map, secrets| tokens::verify_join(map, secrets, join, now_ns)).await?;
        // A wiped host can return before its old node is marked down.
        for (id, node) in &self.store.map().nodes {
            if node.address == join.member.address && node.state == NodeState::Up {
                self.is_alive(*id).await?;
            }
        }
        let obstacle = self.obstacle_to_new_ids().await?;
        let admit = self.store.update(|map, secrets| {
            tokens::verify_join(map, secrets, join, now_ns)?;
            self.assign_ids(map, obstacle, |map| members::admit(map, join))
        });
        let node = admit.await?;
        let map = ClusterMap::clone(&self.store.map());
        Ok(Admission { node, osds: map.osds_of(node), map })
    }

    /// Waits until the node proves to be running or is marked down.
    pub(crate) async fn is_alive(&self, node: NodeId) -> Result<bool> {
        // One heartbeat may have been in flight when the node died.
        let proof = self.liveness.lock().heartbeats(node) + 2;
        loop {
            let alive = self.liveness.lock().heartbeats(node) >= proof;
            let silent = self.liveness.lock().is_silent(node);
            if alive || silent || !self.store.map().nodes.contains_key(&node) {
                return self.sync().await.map(|()| alive);
            }
            tokio::time::sleep(TICK).await;
        }
    }

    /// Brings the map in line with the heartbeats and the Raft membership.
    async fn sync(&self) -> Result<()> {
        let sync = self.store.update(|map, _| {
            self.liveness.lock().offline = self.disks.offline(self.deps.clock.wall_ns())?;
            self.liveness.lock().apply(map);
            let voters = voters::voters_of(&self.store.log.members());
            map.nodes.iter_mut().for_each(|(id, node)| node.voter = voters.contains(id));
            self.adjust_default_code(map)?;
            tokens::mark_expired(map, self.deps.clock.wall_ns());
            log_transitions(&self.store.map(), map);
            Ok(())
        });
        sync.await?;
        self.update_absences(|_| {}).await?;
        self.adjust_home_code().await
    }

    async fn repeat<F: Future<Output = Result<()>>>(&self, what: &str, step: impl Fn() -> F) {
        let mut had_failed = false;
        loop {
            let outcome = step().await.inspect_err(|e| tracing::debug!("{what} is postponed: {e}"));
            match &outcome {
                Err(e) => self.worker.fail(format!("{what} is postponed: {e}")),
                // The success of one step must not hide the failure of another.
                Ok(()) if had_failed => self.worker.advance(0),
                Ok(()) => {}
            }
            had_failed = outcome.is_err();
            tokio::time::sleep(TICK).await;
        }
    }
}

fn log_transitions(old: &ClusterMap, new: &ClusterMap) {
    if old.code != new.code {
        tracing::info!("the default code follows the layout and is now {}", new.code);
    }
    for (id, node) in new.nodes.iter().filter(|(id, node)| old.nodes.get(id).is_some_and(|old| old.state != node.state)) {
        match node.state {
            NodeState::Down => tracing::warn!("{} is down", members::label(*id, node)),
            NodeState::Up | NodeState::Joining => tracing::info!("{} is up", members::label(*id, node)),
        }
    }
    for (id, osd) in &new.osds {
        if osd.health == OsdHealth::Out && old.osds.get(id).is_some_and(|old| old.health != OsdHealth::Out) {
            tracing::warn!("{id} is out: its shards are rebuilt on other OSDs");
        }
    }
}
