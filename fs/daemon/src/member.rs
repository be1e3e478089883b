//! A member of a networked cluster: `fs/node` on real threads, sockets and disks.
//!
//! The `control` thread runs elections, heartbeats and TLS handshakes, and never waits for a disk. The `meta` thread runs the log and
//! the database. The calling `data` thread runs the OSDs and repair.

mod candidate;
mod commands;
pub mod files;
pub mod forward;
mod machine;
mod recovery;

pub(crate) use candidate::Candidate;
pub use candidate::NetworkOptions;
pub use commands::ClusterCommand;
pub use files::was_removed;
pub use recovery::Recovery;

use crate::assembly::Assembly;
use crate::data::Running;
use crate::storage::random_u128;
use crate::worker::Worker;
use anyhow::Context;
use files::NodeFile;
use holdfast_fs_node::{Node, NodeDeps};
use holdfast_meta_log::raft::Group;
use holdfast_meta_server::{Deps, OpenError, Replica};
use holdfast_objstore_base::real::RealClock;
use holdfast_objstore_client::Config;
use holdfast_objstore_client::remote::{RemoteCluster, Role, ShardServer};
use holdfast_objstore_host::credentials::{self, Credentials};
use holdfast_objstore_proto::DeviceId;
use holdfast_objstore_proto::cluster::{ClusterMap, Roles, Secrets};
use holdfast_objstore_rpc::seal::SealingKey;
use holdfast_objstore_rpc::tls::TlsNetwork;
use holdfast_objstore_rpc::{Network, Service};
use machine::LocalMachine;
use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;

/// The limit on closing the replica. Everything acknowledged is already in its log.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) struct Plan {
    pub file: NodeFile,
    /// The last known map. A founder has none before its first commit.
    map: Option<ClusterMap>,
    listener: TcpListener,
    pub address: String,
    roles: Roles,
    /// Nobody chose the code of the cluster that this node founds.
    automatic_code: bool,
    options: NetworkOptions,
}

pub(crate) struct Member {
    pub node: Arc<Node>,
    pub replica: Option<Arc<Replica>>,
    pub host: String,
    pub address: String,
    sealing: SealingKey,
    machine: Arc<LocalMachine>,
    network: Arc<TlsNetwork>,
    _threads: [Worker; 2],
}

impl Member {
    /// Starts the node on the calling data thread. It returns without waiting for a leader.
    pub async fn start(plan: Plan, parts: &mut Assembly) -> anyhow::Result<Member> {
        let Plan { file, map, listener, address, roles, automatic_code, options } = plan;
        let (id, host, sealing) = (parts.layout.node(), file.host.clone(), file.sealing.clone());
        let map =
            map.map_or_else(|| first_map(holdfast_fs_node::Member { host: host.clone(), address: address.clone(), roles }, parts), Ok)?;
        let (control, meta) = (Worker::start("control").await?, Worker::start("meta").await?);
        let network = TlsNetwork::at_level(&file.identity, parts.layout.level.clone())?;
        network.start_threads(holdfast_objstore_base::offload::other_cores()).await?;
        network.metrics().register(parts.registry.sub_registry_with_prefix("holdfast"));
        let joins = {
            let _entered = control.handle.enter();
            network.listen(listener, &address)?
        };
        let (own, known, witness, calls) = (address.clone(), map.clone(), parts.witness.clone(), network.clone());
        let announced = control.handle.spawn(async move { holdfast_fs_node::announce(calls, id, &own, known, &witness).await });
        announced.await?.map_err(anyhow::Error::msg)?;
        if parts.layout.lost_home().is_some() {
            rebuild_metadata(parts, &network, &map, &address).await?;
        }
        let open = async |mut deps: Deps| {
            (deps.log.node, deps.log.address) = (id.0, address.clone());
            deps.log.group = Some(Group { heartbeats: control.handle.clone(), ..Group::new(network.clone()) });
            deps.config.session_lease = options.lease.unwrap_or(deps.config.session_lease);
            meta.handle.spawn(Replica::open(deps)).await.map_err(|e| OpenError::Refused(e.to_string()))?
        };
        let replica = if roles.meta { Some(parts.open_metadata(open).await?) } else { None };
        let secrets = founding_secrets(&file)?;
        let machine = Arc::new(LocalMachine::new(parts, file, replica.clone()));
        let node = Node::start(NodeDeps {
            id,
            address: address.clone(),
            map,
            seeds: options.join,
            secrets,
            automatic_code,
            replica: replica.clone(),
            machine: machine.clone(),
            witness: parts.witness.clone(),
            network: network.clone(),
            clock: Arc::new(RealClock),
            budget: parts.budget.clone(),
            objects: parts.objects_config(Config::networked()),
            control: control.handle.clone(),
            config: holdfast_fs_node::Config::default(),
            seed: random_u128() as u64,
        });
        parts.read_snapshots_from(node.client().objects());
        network.set_authorizer(node.authorizer());
        let (backends, store) = (parts.layout.backends.clone(), parts.store.as_deref().map(crate::store::Address::of));
        control.handle.spawn(crate::join::server::serve(joins, node.clone(), parts.layout.level.clone(), sealing.clone(), backends, store));
        Ok(Member { node, replica, host, address, sealing, machine, network, _threads: [control, meta] })
    }

    /// Lets the node answer forwarded admin requests.
    pub fn attach(&self, running: &Arc<Running>) {
        self.machine.running.get_or_init(|| Arc::downgrade(running));
    }

    pub fn map(&self) -> Arc<ClusterMap> {
        self.node.client().map()
    }

    /// Makes `keys` the cluster's S3 keys if they come from an edit of the local `credentials` file.
    pub async fn publish_edited_keys(&self, keys: &Credentials) -> anyhow::Result<()> {
        if self.machine.file.lock().keys != *keys {
            self.node.change(holdfast_fs_node::Change::SetS3Keys(files::seal(&self.sealing, keys)?)).await?;
            tracing::info!("the edited S3 keys replace the former keys on every gateway");
            self.machine.update_identity(|file| file.keys = keys.clone()).await?;
        }
        Ok(())
    }

    /// The cluster's S3 keys. New keys are also written to the local `credentials` files.
    pub async fn current_keys(&self) -> anyhow::Result<Credentials> {
        let keys: Credentials = files::unseal(&self.sealing, &self.node.secrets().await?.s3_keys)?;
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
        let stored = tokio::task::spawn_blocking(move || {
            let (layout, disk) = (osds.layout(), osds.disk());
            credentials::store(disk, &layout.credentials(), &new)?;
            credentials::spread(disk, &layout.credentials(), &layout.present_dirs(disk))
        });
        stored.await??;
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

    pub async fn stop(&self) -> anyhow::Result<()> {
        let stopped = tokio::time::timeout(STOP_TIMEOUT, self.node.stop()).await;
        self.network.shutdown();
        Ok(stopped.context("the replica did not close in time")??)
    }
}

fn first_map(founder: holdfast_fs_node::Member, parts: &Assembly) -> anyhow::Result<ClusterMap> {
    if parts.layout.is_replicated() {
        return Ok(ClusterMap::empty(parts.layout.code));
    }
    let osds: Vec<_> = parts.osds.list().iter().map(|osd| (osd.id, osd.device().unwrap_or(DeviceId(0)), osd.draining())).collect();
    Ok(holdfast_fs_node::founding_map(&founder, parts.layout.code, &osds, parts.layout.next_osd())?)
}

fn founding_secrets(file: &NodeFile) -> anyhow::Result<Option<Secrets>> {
    let Some(authority) = &file.authority else { return Ok(None) };
    Ok(Some(Secrets {
        authority: files::seal(&file.sealing, authority)?,
        s3_keys: files::seal(&file.sealing, &file.keys)?,
        ..Secrets::default()
    }))
}

/// Rebuilds the database of a sole voter. Its snapshot may have shards on other nodes.
async fn rebuild_metadata(parts: &mut Assembly, network: &Arc<TlsNetwork>, map: &ClusterMap, own_address: &str) -> anyhow::Result<()> {
    let osds = parts.osds.clone();
    network.serve(Service::Shard, ShardServer::new(move || osds.services()));
    let cluster = RemoteCluster::new(network.clone(), Role::Client, parts.budget.clone(), parts.objects_config(Config::networked()));
    let mut map = map.clone();
    map.nodes.entry(parts.layout.node()).and_modify(|own| own.address = own_address.into());
    cluster.set_layout(holdfast_fs_node::osd_locations(&map));
    cluster.ready().await;
    let rebuilt = parts.rebuild_metadata(cluster.objects()).await;
    cluster.close();
    rebuilt
}
