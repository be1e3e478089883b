//! A member of a networked cluster: `fs/node` on real threads, sockets and disks.
//!
//! The `control` thread runs elections, heartbeats and TLS handshakes, and never waits for a disk. The `meta` thread runs the log and
//! the database. The calling `data` thread runs the OSDs and repair.

mod candidate;
mod commands;
pub(crate) mod grpc;
pub(super) mod home;
mod machine;
mod osds;
mod recovery;
mod token_buckets;
pub(crate) mod tokens;

pub(crate) use candidate::Candidate;
pub use recovery::Recovery;
pub(crate) use tokens::describe_scope;

use super::forward::Answerer;
use super::status::{Reporter, document, losses};
use super::{LocalNode, Mode, join};
use crate::api;
use crate::storage::files::{self, NodeFile};
use crate::storage::osds::{OsdManager, OsdSet};
use crate::storage::sealing::SealingKeys;
use crate::storage::{LogOptions, Storage, etcd, lost_replica, random_u128, store};
use crate::thread::Thread;
use anyhow::Context;
use holdfast_fs_node::osds::offline;
use holdfast_fs_node::{Background, ClusterStatus, Condition, Health, Node, NodeDeps, ReplicaGate, Verdict, WorkerStatus};
use holdfast_meta_client::MetaService;
use holdfast_meta_log::raft::Group;
use holdfast_meta_server::{Deps, OpenError, Replica, Status};
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_base::real::RealClock;
use holdfast_objstore_client::remote::{RemoteCluster, Role, ShardServer};
use holdfast_objstore_client::{Cluster, Config, Site};
use holdfast_objstore_host::credentials::Credentials;
use holdfast_objstore_host::layout::Layout;
use holdfast_objstore_proto::cluster::{ClusterMap, NodeId, Secrets};
use holdfast_objstore_proto::{Code, DeviceId, OsdId};
use holdfast_objstore_repair::Harm;
use holdfast_objstore_rpc::tls::TlsNetwork;
use holdfast_objstore_rpc::{Network, Peer, Service};
use machine::LocalMachine;
use prometheus_client::registry::Registry;
use serde_json::json;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// The limit on closing the replica. Everything acknowledged is already in its log.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// More would bury the other warnings of the status. `token list` shows all.
const EXPIRY_WARNINGS_MAX: usize = 10;

pub(crate) struct Plan {
    candidate: Candidate,
    pub file: NodeFile,
    /// The last known map. A founder has none before its first commit.
    map: Option<ClusterMap>,
    /// See [`KeyFile::forced`](crate::storage::rotation::KeyFile::forced).
    pub is_forced: bool,
}

impl Plan {
    /// What etcd keeps, so that an empty directory can return as this node.
    pub fn stored(&self, layout: &Layout) -> Option<etcd::StoredNode> {
        Some(etcd::StoredNode { address: self.candidate.address.clone(), membership: layout.member?, file: self.file.clone() })
    }
}

pub(crate) struct Member {
    pub node: Arc<Node>,
    pub replica: Option<Arc<Replica>>,
    pub host: String,
    /// The value of `--zone`.
    pub zone: Option<String>,
    /// Set once the process can answer the administration API.
    pub api: Arc<OnceLock<grpc::ApiHandler>>,
    address: String,
    sealing: SealingKeys,
    machine: Arc<LocalMachine>,
    network: Arc<TlsNetwork>,
    _threads: Vec<Thread>,
}

impl Member {
    /// Starts the node on the calling data thread. It returns without waiting for a leader.
    pub async fn start(
        plan: Plan,
        storage: &mut Storage,
        log: &LogOptions,
        registry: &mut Registry,
        answerer: Answerer,
    ) -> anyhow::Result<Member> {
        let Plan { candidate: Candidate { listener, address, roles, automatic_code, options, .. }, file, map, is_forced } = plan;
        let (id, host, sealing) = (storage.layout.node(), file.host.clone(), file.sealing.clone());
        let map =
            map.map_or_else(|| first_map(holdfast_fs_node::Member { host: host.clone(), address: address.clone(), roles }, storage), Ok)?;

        let (control, meta) = (Thread::start("control").await?, Thread::start("meta").await?);
        let network = TlsNetwork::at_level(&file.identity, storage.layout.level.clone())?;
        network.start_threads(holdfast_objstore_base::real::runtime::other_cores()).await?;
        let mut appends = None;
        if let count @ 1.. = crate::thread::spare_cores() {
            network.start_call_threads(count).await?;
            appends = Some(Thread::start("meta-appends").await?);
        }
        network.metrics().register(registry.sub_registry_with_prefix("holdfast"));
        let streams = {
            let _entered = control.handle.enter();
            network.listen(listener, &address)?
        };

        let (own, known, witness, calls) = (address.clone(), map.clone(), storage.witness.clone(), network.clone());
        let announced = control.handle.spawn(async move { holdfast_fs_node::announce(calls, id, &own, known, &witness).await });
        announced.await?.map_err(anyhow::Error::msg)?;

        if storage.layout.lost_home().is_some() {
            rebuild_metadata(storage, log, &network, &map, &address).await?;
        }

        let in_doubt = lost_replica::version_in_doubt(&storage.layout, storage.osds.disk())?.filter(|_| !log.accept_stale);
        let gate = ReplicaGate::default();
        let raft: Arc<dyn Network> = if in_doubt.is_some() { gate.around(network.clone()) } else { network.clone() };

        let open = async |mut deps: Deps| {
            (deps.log.node, deps.log.address) = (id.0, address.clone());
            let batches = appends.as_ref().map(|thread| thread.handle.clone());
            deps.log.group = Some(Group { heartbeats: control.handle.clone(), batches, ..Group::new(raft.clone()) });
            deps.config.session_lease = options.lease.unwrap_or(deps.config.session_lease);
            deps.config.linger = options.linger.unwrap_or(deps.config.linger);
            meta.handle.spawn(Replica::open(deps)).await.map_err(|e| OpenError::Refused(e.to_string()))?
        };
        let replica = if roles.meta { Some(storage.open_metadata(log, registry, open).await?) } else { None };

        if let Some(replica) = replica.clone().filter(|_| storage.unconfirmed.load(std::sync::atomic::Ordering::Acquire)) {
            let (known, witness, calls) = (map.clone(), storage.witness.clone(), network.clone());
            let checked = async move { holdfast_fs_node::refuse_beside_leader(&*calls, id, &known, &replica, &witness).await };
            control.handle.spawn(checked).await?.map_err(anyhow::Error::msg)?;
        }

        let secrets = founding_secrets(&file)?;
        let machine = Arc::new(LocalMachine::new(storage, file, is_forced, replica.clone(), answerer));
        let node = Node::start(NodeDeps {
            id,
            address: address.clone(),
            map,
            seeds: options.join,
            secrets,
            automatic_code,
            replica: replica.clone(),
            machine: machine.clone(),
            witness: storage.witness.clone(),
            network: network.clone(),
            clock: Arc::new(RealClock),
            budget: storage.budget.clone(),
            put_bytes_max: storage.shares.put_bytes(),
            objects: storage.objects_config(Config::networked()),
            control: control.handle.clone(),
            config: holdfast_fs_node::Config::default(),
            seed: random_u128() as u64,
        });

        if let (Some(version), Some(replica)) = (in_doubt, replica.clone()) {
            let (client, dir) = (node.client().clone(), storage.layout.meta_dir());
            control.handle.spawn(async move {
                if !gate.open_if_current(&client, id, version).await {
                    let why = format!("{} was replaced while its disk was away, so it must not vote", dir.display());
                    tracing::error!("{why}; {}", lost_replica::RESTART);
                    replica.fail(why);
                }
            });
        }

        storage.read_snapshots_from(log, node.client().objects());
        network.set_authorizer(node.authorizer());

        let (backends, store) = (storage.layout.backends.clone(), storage.store.as_deref().map(store::Address::of));
        let level = storage.layout.level.clone();
        let (join, api) =
            (join::server::JoinService { node: node.clone(), level, sealing: sealing.clone(), backends, store }, Arc::default());
        control.handle.spawn(grpc::serve(streams, join, Arc::clone(&api)));
        Ok(Member {
            node,
            replica,
            host,
            zone: options.zone,
            api,
            address,
            sealing,
            machine,
            network,
            _threads: [control, meta].into_iter().chain(appends).collect(),
        })
    }

    pub fn map(&self) -> Arc<ClusterMap> {
        self.node.client().map()
    }

    /// How the status names this node.
    pub fn label(&self) -> String {
        let id = self.node.id();
        self.map().nodes.get(&id).map_or_else(|| id.to_string(), |entry| holdfast_fs_node::label(id, entry))
    }

    /// Makes `keys` the cluster's S3 keys if they come from an edit of the local `credentials` file.
    pub async fn publish_edited_keys(&self, keys: &Credentials) -> anyhow::Result<()> {
        if self.machine.file.lock().keys != *keys {
            self.publish_keys(keys).await?;
            tracing::info!("the edited S3 keys replace the former keys on every gateway");
            self.machine.update_identity(|file| file.keys = keys.clone()).await?;
        }
        Ok(())
    }

    /// A root key from before a rotation can return with a backup of the `credentials` file. Its warning then returns too.
    pub async fn publish_keys(&self, keys: &Credentials) -> anyhow::Result<()> {
        let sealed = files::seal(self.machine.file.lock().sealing.for_root(keys), keys)?;
        self.node.change(holdfast_fs_node::Change::SetS3Keys(sealed)).await?;
        Ok(())
    }

    /// The cluster's S3 keys. New keys are also written to the local `credentials` files.
    pub async fn current_keys(&self) -> anyhow::Result<Credentials> {
        let sealed = self.node.secrets().await?.s3_keys;
        let keys: Credentials = files::unseal_stored(&self.sealing, &sealed)?;

        // A node that has joined since a rotation, or was absent, learns only here that the keys predate it.
        let is_news = self.sealing.needs_retired(&sealed.0) && !self.machine.file.lock().sealing.has_exposed(&keys);
        if is_news && let Err(e) = self.machine.update_identity(|file| file.sealing.mark_exposed(&keys)).await {
            tracing::warn!("cannot record that the root key predates the rotation: {e:#}");
        }

        let changed = self.machine.file.lock().keys != keys;
        // The former keys must stop working even if this disk is full.
        if changed && let Err(e) = self.store_keys(keys.clone()).await {
            tracing::warn!("the credentials file still has the former S3 keys: {e:#}");
        }
        Ok(keys)
    }

    /// The `credentials` file comes first. In the other order, a crash would make the former keys look like an edit.
    async fn store_keys(&self, keys: Credentials) -> anyhow::Result<()> {
        let (osds, new) = (self.machine.osds.clone(), keys.clone());
        tokio::task::spawn_blocking(move || super::keys::root::store_files(&osds, &new)).await??;
        self.machine.update_identity(|file| file.keys = keys).await
    }

    /// Completes when the cluster has removed this node, with the reason. The removal is recorded, so a restart is refused.
    pub async fn removed(&self) -> String {
        let why = self.node.client().expelled().await;
        if let Err(e) = self.machine.update_identity(|file| file.removed = true).await {
            tracing::warn!("cannot record the removal of this node: {e:#}");
        }
        why
    }
}

impl Mode for Member {
    fn objects(&self) -> Arc<Cluster> {
        self.node.client().objects()
    }
    fn meta(&self) -> Arc<dyn MetaService> {
        self.node.client().meta()
    }
    fn code(&self) -> Code {
        self.map().code
    }
    fn current_layout(&self) -> BoxFuture<'_, Result<(Code, usize), api::Error>> {
        Box::pin(async { self.node.current_map().await.map(|map| (map.code, map.osds.len())).map_err(Into::into) })
    }
    fn leading(&self) -> Result<Arc<Background>, api::Error> {
        let leader = self.node.leader().ok_or_else(|| api::Kind::Unavailable.because("the leader changed; try again"))?;
        Ok(leader.background.clone())
    }
    fn upgrade<'a>(&'a self, _: &'a Arc<OsdSet>) -> BoxFuture<'a, anyhow::Result<FormatLevel>> {
        Box::pin(async { Ok(self.node.upgrade().await?) })
    }
    fn failure(&self) -> Option<String> {
        self.replica.as_ref()?.failure()
    }
    fn member(&self) -> Option<&Member> {
        Some(self)
    }
    fn cluster(&self) -> offline::Cluster<'_> {
        offline::Cluster::Networked(&self.node)
    }
    /// Lets the node answer forwarded admin requests.
    fn start(&self, node: &Arc<LocalNode>) {
        self.machine.node.get_or_init(|| Arc::downgrade(node));
    }
    fn run<'a>(&'a self, local: &'a OsdManager) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            futures::future::join4(
                osds::track_cluster(local, self),
                home::watch(self),
                home::copy_identity(self),
                super::topology::announce_zone(self),
            )
            .await;
        })
    }

    fn stop(&self) -> BoxFuture<'_, anyhow::Result<()>> {
        Box::pin(async {
            let stopped = tokio::time::timeout(STOP_TIMEOUT, self.node.stop()).await;
            self.network.shutdown();
            Ok(stopped.context("the replica did not close in time")??)
        })
    }
}

/// The leader judges the data and counts bad shards. A member judges only its own metadata.
impl Reporter for Member {
    fn redundancy(&self, _: &Status) -> Vec<Condition> {
        Vec::new()
    }
    fn topology<'a>(&'a self, _: &'a Status, leading: Option<&'a Background>, _: bool) -> BoxFuture<'a, document::Status> {
        Box::pin(async move {
            let ClusterStatus { health, reasons, epoch, leader, nodes, osds, zone_tolerance, tolerance, mut conditions, .. } =
                self.node.status().await;
            if let Some(Condition::NoLeader(advice)) = conditions.first_mut().filter(|_| self.machine.osds.layout().backends.etcd.is_some())
            {
                *advice = etcd::LEADER_NEEDS.into();
            }
            if let (Some(Condition::NoLeader(advice)), Some(refusal)) = (conditions.first_mut(), self.node.client().refusal()) {
                advice.push_str(&format!("; {refusal}"));
            }

            let mut verdict = Verdict::default();
            match conditions.is_empty() {
                true => verdict = Verdict { health: Health::named(&health), reasons, ..verdict }.completed(),
                false => verdict.add("", conditions),
            }
            let own_term = self.node.leader();
            verdict.add("", own_term.iter().flat_map(|leader| leader.manager.absence_notes()));
            let host_rebuild = own_term.and_then(|leader| leader.manager.host_rebuild());
            verdict
                .add("", self.map().tokens.iter().filter_map(|(id, token)| tokens::expiry_warning(*id, token)).take(EXPIRY_WARNINGS_MAX));

            let settings = json!({ "code": self.code().to_string(), "rebuild_after_ms": self.map().rebuild_after_ms });
            let (term, rebalance) = leading.map(|leading| (leading.service.term(), leading.repair.rebalance())).unzip();
            let node = |entry| document::Node { entry, zone: None, clock_offset_ms: None, release: Default::default() };
            document::Status {
                verdict,
                leader,
                term: Some(term),
                nodes: nodes.into_iter().map(node).collect(),
                osds: osds.into_iter().map(Into::into).collect(),
                tolerance: Some(tolerance),
                zone_tolerance,
                host_rebuild,
                more: json!({ "epoch": epoch, "settings": settings, "rebalance": rebalance }),
                ..Default::default()
            }
        })
    }
    fn sites(&self) -> (Vec<Site>, usize) {
        let map = self.map();
        (holdfast_fs_node::layout(&map), (map.nodes.values().filter(|node| node.voter).count().saturating_sub(1) / 2).max(1))
    }
    fn workers(&self) -> Vec<WorkerStatus> {
        self.node.leader().map(|leader| leader.workers()).unwrap_or_default()
    }
    fn harm(&self, _: OsdId) -> Harm {
        Harm::default()
    }
    fn startup_report(&self, _: &LocalNode) -> Vec<String> {
        let losses = losses(&self.machine.osds, self, |_| true).into_iter().map(|(_, loss)| format!("degraded: {loss}"));
        losses.chain([format!("cluster: {}", self.address)]).collect()
    }
}

fn first_map(founder: holdfast_fs_node::Member, storage: &Storage) -> anyhow::Result<ClusterMap> {
    if storage.layout.is_replicated() {
        return Ok(ClusterMap::empty(storage.layout.code));
    }
    let osds: Vec<_> = storage.osds.list().iter().map(|osd| (osd.id, osd.device().unwrap_or(DeviceId(0)), osd.draining())).collect();
    Ok(holdfast_fs_node::founding_map(&founder, storage.layout.code, &osds, storage.layout.next_osd())?)
}

/// A rotation replaces the CA in the founder's identity, so these secrets never bring a former one back.
fn founding_secrets(file: &NodeFile) -> anyhow::Result<Option<Secrets>> {
    let Some(authority) = file.authority.as_ref().filter(|_| file.identity.peer == Peer::Node(NodeId::FOUNDER)) else { return Ok(None) };
    Ok(Some(Secrets {
        authority: files::seal(&file.sealing.current, authority)?,
        s3_keys: files::seal(file.sealing.for_root(&file.keys), &file.keys)?,
        ..Secrets::default()
    }))
}

/// Rebuilds the database of a sole voter. Its snapshot may have shards on other nodes.
async fn rebuild_metadata(
    storage: &mut Storage,
    log: &LogOptions,
    network: &Arc<TlsNetwork>,
    map: &ClusterMap,
    own_address: &str,
) -> anyhow::Result<()> {
    let osds = storage.osds.clone();
    network.serve(Service::Shard, ShardServer::new(move || osds.services()));
    let cluster = RemoteCluster::new(network.clone(), Role::Client, storage.budget.clone(), storage.objects_config(Config::networked()));
    let mut map = map.clone();
    map.nodes.entry(storage.layout.node()).and_modify(|own| own.address = own_address.into());
    cluster.set_layout(holdfast_fs_node::osd_locations(&map));
    cluster.ready().await;
    let rebuilt = storage.rebuild_metadata(log, cluster.objects()).await;
    cluster.close();
    rebuilt
}
