//! One simulated machine: its disks, and the node process that runs on them.

use super::{Broken, Bug, World, stuck};
use crate::upkeep::Forgetful;
use bytes::Bytes;
use holdfast_fs_node::{
    Admission, History, LevelStep, LocalOsd, Machine, Member, Node, NodeDeps, Refusal, ReplicaGate, Witness, WitnessFiles, announce,
    announce_replacement, refuse_beside_leader,
};
use holdfast_meta_log::{Blocking, raft};
use holdfast_meta_server::{self as meta, Replica, superblock};
use holdfast_objstore_base::BoxFuture;

use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_base::sim::SimDisk;
use holdfast_objstore_client::remote::{ShardServer, planted};
use holdfast_objstore_osd::{self as osd, FormatOptions, Osd};
use holdfast_objstore_proto::cluster::{ClusterMap, MapVersion, NodeId, Secrets};
use holdfast_objstore_proto::shard::ShardService;
use holdfast_objstore_proto::{DeviceId, OsdId};
use holdfast_objstore_repair::ScrubStore;
use holdfast_objstore_rpc::{Network, Peer, Service};
use parking_lot::Mutex;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

pub const CLUSTER: u128 = 0x52;
const META_DIR: &str = "/meta";
const OSD_DIR: &str = "/osd";
pub const BUDGET_BYTES: u64 = 32 << 20;

/// Everything but `process` survives a power cut.
#[derive(Clone)]
pub struct Host {
    pub id: NodeId,
    pub member: Member,
    pub seeds: Vec<String>,
    pub osd_disks: Vec<(OsdId, SimDisk)>,
    pub meta_disk: SimDisk,
    /// Set for a host that lacks a disk which may hold a later replica: the version of its own replica.
    pub replica_in_doubt: Option<MapVersion>,
    map: Arc<ClusterMap>,
    files: Arc<Files>,
    pub process: Option<(Arc<Node>, Arc<Hardware>)>,
}

/// The files of the witness.
#[derive(Default)]
struct Files(Mutex<(History, Option<Refusal>)>);

pub struct Hardware {
    id: NodeId,
    pub osds: Mutex<Vec<Arc<Osd>>>,
    meta_disk: SimDisk,
    map: Mutex<Arc<ClusterMap>>,
    pub unconfirmed: Arc<AtomicBool>,
    pub level_steps: Mutex<Vec<(LevelStep, FormatLevel)>>,
    pub witness: Arc<Witness>,
}

impl Host {
    pub async fn format(world: &World, member: Member, admission: Admission) -> Result<Host, Broken> {
        let meta_disk = SimDisk::new(world.draw());
        let mut host = Host {
            id: admission.node,
            member,
            seeds: Vec::new(),
            osd_disks: Vec::new(),
            meta_disk,
            replica_in_doubt: None,
            map: Arc::new(admission.map),
            files: Arc::default(),
            process: None,
        };
        for id in admission.osds {
            host.add_osd(world, id).await?;
        }
        let (disk, dir, clock, log) = (Arc::new(host.meta_disk.clone()), Path::new(META_DIR), world.clock(), host.log_config(world));
        if host.id == NodeId::FOUNDER {
            meta::format(disk, dir, CLUSTER.to_be_bytes(), clock, log).await.map_err(stuck)?;
        } else if host.member.roles.meta {
            meta::format_joining(disk, dir, CLUSTER.to_be_bytes(), log).await.map_err(stuck)?;
        }
        Ok(host)
    }

    pub async fn add_osd(&mut self, world: &World, id: OsdId) -> Result<(), Broken> {
        let disk = SimDisk::new(world.draw());
        let segment_bytes = if world.has_large_stripes.get() { 17 << 20 } else { 512 << 10 };
        let options = FormatOptions { segment_bytes, ..FormatOptions::new(CLUSTER, id, world.draw().into(), 1) };
        Osd::format(&disk, Path::new(OSD_DIR), options).map_err(stuck)?;
        if let Some((_, hardware)) = &self.process {
            let osd = open_osd(world, id, &disk).await?;
            hardware.osds.lock().push(osd);
        }
        self.osd_disks.push((id, disk));
        Ok(())
    }

    fn log_config(&self, world: &World) -> raft::Config {
        let mut config = raft::Config::new(u128::from(world.draw()) << 64 | u128::from(world.draw()), false);
        (config.node, config.address) = (self.id.0, self.member.address.clone());
        // A short log makes returning voters install snapshots.
        (config.checkpoint_bytes, config.kept_bytes_max, config.wal_bytes_max) = (256 << 10, 512 << 10, 2 << 20);
        (config.log.segment_bytes, config.log.segments_max, config.log.blocking) = (256 << 10, 64, Blocking::Here);
        config
    }

    pub async fn boot(&mut self, world: &World) -> Result<(), Broken> {
        let mut osds = Vec::new();
        for (id, disk) in &self.osd_disks {
            osds.push(open_osd(world, *id, disk).await?);
        }
        let network = world.network.endpoint(&self.member.address, Peer::Node(self.id));
        let (history, refusal) = self.files.0.lock().clone();
        let witness = Witness::new(self.files.clone(), history, refusal);
        announce(network.clone(), self.id, &self.member.address, ClusterMap::clone(&self.map), &witness).await.map_err(stuck)?;
        let gate = ReplicaGate::default();
        let raft: Arc<dyn Network> = if self.replica_in_doubt.is_some() { gate.around(network.clone()) } else { network.clone() };
        let replica = if self.member.roles.meta { Some(self.open_replica(world, raft).await?) } else { None };
        let unconfirmed = replica.is_some() && superblock::is_restored(&self.meta_disk, Path::new(META_DIR)).map_err(stuck)?;
        if let Some(replica) = replica.as_ref().filter(|_| unconfirmed)
            && let Err(why) = refuse_beside_leader(&*network, self.id, &self.map, replica, &witness).await
        {
            world.network.crash(&self.member.address);
            replica.shutdown().await.map_err(stuck)?;
            for osd in osds {
                osd.close().await.map_err(stuck)?;
            }
            return Err(stuck(why));
        }
        let hardware = Arc::new(Hardware {
            id: self.id,
            osds: osds.into(),
            meta_disk: self.meta_disk.clone(),
            map: self.map.clone().into(),
            unconfirmed: Arc::new(unconfirmed.into()),
            level_steps: Mutex::default(),
            witness: witness.clone(),
        });
        let node = Node::start(NodeDeps {
            id: self.id,
            address: self.member.address.clone(),
            map: ClusterMap::clone(&self.map),
            seeds: self.seeds.clone(),
            secrets: (self.id == NodeId::FOUNDER).then(Secrets::default),
            automatic_code: world.automatic_code.get(),
            replica,
            machine: hardware.clone(),
            witness,
            network: network.clone(),
            clock: world.clock(),
            budget: world.budget(),
            objects: world.objects_config(),
            control: tokio::runtime::Handle::current(),
            config: holdfast_fs_node::Config::default(),
            seed: world.draw(),
        });
        network.set_authorizer(node.authorizer());
        if let Some(version) = self.replica_in_doubt {
            let node = node.clone();
            tokio::spawn(async move { gate.open_if_current(node.client(), node.id(), version).await });
        }
        let planted = match world.bug {
            Some(Bug::BlindFlush) => Some(planted::Bug::BlindFlush),
            Some(Bug::UnfencedDrop) => Some(planted::Bug::UnfencedDrop),
            Some(Bug::RenumberedRetry | Bug::ForgetfulVote) | None => None,
        };
        if let Some(bug) = planted {
            let services: Vec<Arc<dyn ShardService>> = hardware.osds().into_iter().map(|osd| osd.service).collect();
            let services = move || services.clone();
            network.serve(Service::Shard, planted::plant(ShardServer::new(services.clone()), services, bug));
        }
        self.process = Some((node, hardware));
        Ok(())
    }

    async fn open_replica(&self, world: &World, network: Arc<dyn Network>) -> Result<Arc<Replica>, Broken> {
        let log = raft::Config { group: Some(raft::Group::new(network.clone())), ..self.log_config(world) };
        let mut config = meta::Config { level: network.level().clone(), ..meta::Config::within(8 << 20) };
        config.lifecycle_day = super::versions::DAY;
        (config.state.staged_bytes_max, config.state.held_bytes_max) = (64 << 10, log.held_bytes_max());
        let (disk, cluster) = (Arc::new(self.meta_disk.clone()), Some(CLUSTER.to_be_bytes()));
        Replica::open(meta::Deps { disk, dir: META_DIR.into(), cluster, clock: world.clock(), config, log }).await.map_err(stuck)
    }

    /// What a startup does once the disk with the metadata is empty.
    pub async fn lose_metadata(&mut self, world: &World) -> Result<(), Broken> {
        (self.meta_disk, self.files) = (SimDisk::new(world.draw()), Arc::default());
        let (disk, dir, log) = (Arc::new(self.meta_disk.clone()), Path::new(META_DIR), self.log_config(world));
        if world.bug == Some(Bug::ForgetfulVote) {
            return meta::format_joining(disk, dir, CLUSTER.to_be_bytes(), log).await.map_err(stuck);
        }
        meta::format_rejoining(disk, dir, CLUSTER.to_be_bytes(), log).await.map_err(stuck)
    }

    /// The step of a startup that comes before it opens an empty replica. It needs a leader.
    pub async fn announce_replacement(&mut self, world: &World) -> Result<(), Broken> {
        let network = world.network.endpoint(&self.member.address, Peer::Node(self.id));
        self.replica_in_doubt = Some(announce_replacement(network, self.id, ClusterMap::clone(&self.map)).await.map_err(stuck)?);
        world.network.crash(&self.member.address);
        Ok(())
    }

    /// The offline step of `cluster recover`.
    pub async fn recover(&self, world: &World) -> Result<(), Broken> {
        let (disk, log) = (Arc::new(self.meta_disk.clone()), self.log_config(world));
        meta::image::recover_group(disk, Path::new(META_DIR), CLUSTER.to_be_bytes(), world.clock(), log).await.map(drop).map_err(stuck)
    }

    /// The offline step of `admin meta restore`, without its search for running voters.
    pub async fn restore(&self, world: &World, backup: &[u8]) -> Result<(), Broken> {
        let (disk, image) = (Arc::new(self.meta_disk.clone()), meta::image::Reader::open(backup).map_err(stuck)?);
        let (dir, above, log) = (Path::new(META_DIR), self.map.version.incarnation, self.log_config(world));
        meta::image::restore(disk, dir, CLUSTER.to_be_bytes(), above, image, world.clock(), log, drop).await.map(drop).map_err(stuck)
    }

    /// A stopped copy of this host, like a snapshot of its disks.
    pub fn copy(&self, world: &World) -> Host {
        Host {
            osd_disks: self.osd_disks.iter().map(|(id, disk)| (*id, disk.crash(world.draw()))).collect(),
            meta_disk: self.meta_disk.crash(world.draw()),
            map: self.process.as_ref().map_or(self.map.clone(), |(_, hardware)| hardware.map.lock().clone()),
            files: self.files.copy(),
            process: None,
            ..self.clone()
        }
    }

    /// The old process loses its disks and its network at once. Its tasks are then stopped only to save time.
    pub fn cut_power(&mut self, world: &World) {
        let Some((node, hardware)) = self.process.take() else { return };
        self.map = hardware.map.lock().clone();
        self.files = self.files.copy();
        for disk in self.osd_disks.iter_mut().map(|(_, disk)| disk).chain([&mut self.meta_disk]) {
            let survivor = disk.crash(world.draw());
            std::mem::replace(disk, survivor).cut_now();
        }
        world.network.crash(&self.member.address);
        tokio::spawn(async move {
            let _ = node.stop().await;
            let osds = hardware.osds.lock().clone();
            for osd in osds {
                osd.stop("the power is off").await;
            }
        });
    }
}

async fn open_osd(world: &World, id: OsdId, disk: &SimDisk) -> Result<Arc<Osd>, Broken> {
    let config = osd::Config {
        capacity_bytes: Some(256 << 20),
        is_hard_disk: world.has_large_stripes.get(),
        cache_bytes: 64 << 10,
        blocking: Blocking::Here,
        device: Some(DeviceId(id.0.into())),
        ..osd::Config::default()
    };
    Ok(Arc::new(Osd::open(Arc::new(disk.clone()), Path::new(OSD_DIR), config).await.map_err(stuck)?.0))
}

impl Files {
    fn copy(&self) -> Arc<Files> {
        Arc::new(Files(self.0.lock().clone().into()))
    }
}

impl WitnessFiles for Files {
    fn store_history(&self, history: History) -> BoxFuture<'_, Result<(), String>> {
        self.0.lock().0 = history;
        Box::pin(async { Ok(()) })
    }

    fn store_refusal(&self, refusal: Refusal) -> BoxFuture<'_, Result<(), String>> {
        self.0.lock().1 = Some(refusal);
        Box::pin(async { Ok(()) })
    }
}

impl Machine for Hardware {
    fn osds(&self) -> Vec<LocalOsd> {
        let local = |osd: &Arc<Osd>| LocalOsd { service: osd.clone(), path: OSD_DIR.into(), lost: false, allocated_bytes: 0, damage: None };
        self.osds.lock().iter().map(local).collect()
    }

    fn store_map(&self, map: Arc<ClusterMap>) -> BoxFuture<'_, Result<(), String>> {
        *self.map.lock() = map;
        Box::pin(async { Ok(()) })
    }

    fn store_level(&self, step: LevelStep, level: FormatLevel) -> BoxFuture<'_, Result<(), String>> {
        self.level_steps.lock().push((step, level));
        // Like a disk, this takes time, so that a test can interrupt an upgrade.
        Box::pin(async {
            tokio::time::sleep(std::time::Duration::from_millis(100)).await;
            Ok(())
        })
    }

    /// Replies with the node's id, so that a test sees where a request ran.
    fn admin(&self, _request: Bytes) -> BoxFuture<'_, Result<Bytes, String>> {
        Box::pin(async { Ok(self.id.to_string().into()) })
    }

    fn probe_metadata(&self) -> BoxFuture<'_, holdfast_objstore_base::disk::Result<()>> {
        Box::pin(async { holdfast_fs_node::osds::probe_directory(&self.meta_disk, Path::new(META_DIR)) })
    }

    fn metadata_disk_tolerance(&self) -> u32 {
        0
    }

    fn scrubs(&self) -> Arc<dyn ScrubStore> {
        Arc::new(Forgetful)
    }

    fn unconfirmed(&self) -> Arc<AtomicBool> {
        self.unconfirmed.clone()
    }
}
