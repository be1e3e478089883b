//! One simulated machine: its disks, and the node process that runs on them.

mod offline;

use super::{Broken, Bug, World, stuck};
use crate::cluster::osd_folder;
use crate::devices::{Devices, folder};
use crate::history::End;
use crate::upkeep::{self, Forgetful};
use bytes::Bytes;
use futures::future::OptionFuture;
use holdfast_fs_node::osds::OsdTable;
use holdfast_fs_node::{
    Admission, History, LevelStep, LocalOsd, Machine, Member, Node, NodeDeps, Refusal, ReplicaGate, Sealed, Witness, WitnessFiles,
    announce, announce_replacement, refuse_beside_leader,
};
use holdfast_meta_log::{Blocking, raft};
use holdfast_meta_server::{self as meta, Replica, superblock};
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::disk::Disk;
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_client::remote::{ShardServer, planted};
use holdfast_objstore_host::layout::{self, OsdPlace};
use holdfast_objstore_host::osd::open_configured;
use holdfast_objstore_host::state::OsdState;
use holdfast_objstore_osd::{self as osd, FormatOptions, Osd};
use holdfast_objstore_proto::cluster::{ClusterMap, MapVersion, NodeId, Secret, Secrets};
use holdfast_objstore_proto::disks::DiskReport;
use holdfast_objstore_proto::{DeviceId, OsdId};
use holdfast_objstore_repair::ScrubStore;
use holdfast_objstore_rpc::{Network, Peer, Service};
use parking_lot::Mutex;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

pub const CLUSTER: u128 = 0x52;
/// The first device of a host has only its metadata.
pub(super) const META_DIR: &str = "d0/meta";
/// Empty slots for OSDs that are added later.
const SPARE_DEVICES: usize = 2;

/// Everything but `process` survives a power cut.
#[derive(Clone)]
pub struct Host {
    pub id: NodeId,
    pub member: Member,
    pub seeds: Vec<String>,
    pub devices: Devices,
    /// Each OSD with the number of its device.
    pub osds: Vec<(OsdId, usize)>,
    /// Set for a host that lacks a disk which may hold a later replica: the version of its own replica.
    pub replica_in_doubt: Option<MapVersion>,
    /// The rotations that the host's keys have seen. A simulated CA is a secret of that many bytes.
    pub rotations: usize,
    map: Arc<ClusterMap>,
    files: Arc<Files>,
    /// What the cluster file says about the offline OSDs, as of the last stop.
    offline: Vec<OsdPlace>,
    pub process: Option<(Arc<Node>, Arc<Hardware>)>,
}

/// The files of the witness.
#[derive(Default)]
struct Files(Mutex<(History, Option<Refusal>)>);

pub struct Hardware {
    id: NodeId,
    pub osds: Arc<OsdTable>,
    /// The OSDs that have left the cluster since this process started.
    pub removed: Mutex<Vec<OsdId>>,
    devices: Devices,
    map: Mutex<Arc<ClusterMap>>,
    clock: Arc<dyn Clock>,
    osd_config: osd::Config,
    pub unconfirmed: Arc<AtomicBool>,
    pub level_steps: Mutex<Vec<(LevelStep, FormatLevel)>>,
    pub witness: Arc<Witness>,
    rotations: usize,
}

impl Host {
    pub async fn format(world: &World, member: Member, admission: Admission) -> Result<Host, Broken> {
        let devices = Devices::new(1 + admission.osds.len() + SPARE_DEVICES, world.draw(), world.setup.pace, world.trace.clone());
        let mut host = Host {
            id: admission.node,
            member,
            seeds: Vec::new(),
            devices,
            osds: Vec::new(),
            replica_in_doubt: None,
            rotations: 0,
            map: Arc::new(admission.map),
            files: Arc::default(),
            offline: Vec::new(),
            process: None,
        };

        for id in admission.osds {
            host.add_osd(world, id).await?;
        }

        let (disk, dir, clock, log) = (Arc::new(host.devices.clone()), Path::new(META_DIR), world.clock(), host.log_config(world));
        if host.id == NodeId::FOUNDER {
            meta::format(disk, dir, CLUSTER.to_be_bytes(), clock, log).await.map_err(stuck)?;
        } else if host.member.roles.meta {
            meta::format_joining(disk, dir, CLUSTER.to_be_bytes(), log).await.map_err(stuck)?;
        }
        Ok(host)
    }

    /// Formats an empty disk for an OSD. It takes the slot of that OSD's former disk, if there was one.
    pub async fn add_osd(&mut self, world: &World, id: OsdId) -> Result<(), Broken> {
        let table = self.process.as_ref().map(|(_, hardware)| hardware.osds.clone());
        let _one = OptionFuture::from(table.as_ref().map(|table| table.change.lock())).await;
        self.offline.retain(|place| place.id != id.0);
        let former = self.osds.iter().position(|(osd, _)| *osd == id).map(|at| self.osds.remove(at).1);
        let free = (1..self.devices.count()).find(|device| self.osds.iter().all(|(_, used)| used != device));
        let device = former.or(free).ok_or_else(|| stuck("the host has no free slot"))?;
        self.devices.renew(device, world.draw());
        let options = FormatOptions { segment_bytes: world.setup.segment_bytes, ..FormatOptions::new(CLUSTER, id, world.draw().into(), 1) };
        self.osds.push((id, device));
        Osd::format(&self.devices, &osd_folder(device), options).map_err(stuck)?;
        if let Some((_, hardware)) = &self.process {
            let renew = |places: &mut Vec<OsdPlace>| {
                places.retain(|place| place.id != id.0);
                places.push(self.place(id));
            };
            hardware.osds.write(renew).map_err(stuck)?;
            hardware.osds.put(self.open_osd(world, id, device).await);
        }
        Ok(())
    }

    async fn open_osd(&self, world: &World, id: OsdId, device: usize) -> OsdState {
        let config = osd::Config { device: Some(DeviceId(id.0.into())), ..world.setup.osd_config() };
        let (disk, path): (Arc<dyn Disk>, _) = (Arc::new(self.devices.clone()), osd_folder(device));
        match open_configured(CLUSTER, id, &path, &self.place(id).life, &disk, config).await {
            Ok(opened) => OsdState::open(id, path, opened, true, false),
            Err(_) if self.place(id).life.is_offline() => OsdState::offline(id, path),
            Err(unopened) => OsdState::lost(id, path, unopened.why),
        }
    }

    fn clock(&self, world: &World) -> Arc<dyn Clock> {
        Arc::new(world.clock.skewed(world.setup.skew_of(&self.member)))
    }

    fn log_config(&self, world: &World) -> raft::Config {
        let mut config = raft::Config::new(u128::from(world.draw()) << 64 | u128::from(world.draw()), false);
        (config.node, config.address) = (self.id.0, self.member.address.clone());
        // A short log makes returning voters install snapshots.
        (config.checkpoint_bytes, config.kept_bytes_max, config.wal_bytes_max) = (world.setup.checkpoint_bytes, 512 << 10, 2 << 20);
        (config.log.segment_bytes, config.log.segments_max, config.log.blocking) = (world.setup.log_segment_bytes, 64, Blocking::Here);
        config
    }

    pub async fn boot(&mut self, world: &World) -> Result<(), Broken> {
        let mut osds = Vec::new();
        for (id, device) in &self.osds {
            osds.push(self.open_osd(world, *id, *device).await);
        }

        let network = world.network.endpoint(&self.member.address, Peer::Node(self.id));
        let (history, refusal) = self.files.0.lock().clone();
        let witness = Witness::new(self.files.clone(), history, refusal);
        announce(network.clone(), self.id, &self.member.address, ClusterMap::clone(&self.map), &witness).await.map_err(stuck)?;

        let gate = ReplicaGate::default();
        let raft: Arc<dyn Network> = if self.replica_in_doubt.is_some() { gate.around(network.clone()) } else { network.clone() };
        let replica = if self.member.roles.meta { Some(self.open_replica(world, raft).await?) } else { None };

        let unconfirmed = replica.is_some() && superblock::is_restored(&self.devices, Path::new(META_DIR)).map_err(stuck)?;
        if let Some(replica) = replica.as_ref().filter(|_| unconfirmed)
            && let Err(why) = refuse_beside_leader(&*network, self.id, &self.map, replica, &witness).await
        {
            world.network.crash(&self.member.address);
            replica.shutdown().await.map_err(stuck)?;
            for osd in osds.iter().filter_map(|state| state.osd.as_ref()) {
                osd.close().await.map_err(stuck)?;
            }
            return Err(stuck(why));
        }

        let (links, address) = (world.network.clone(), self.member.address.clone());
        self.devices.power().on_cut(move || links.crash(&address));

        let layout =
            layout::finish(false, CLUSTER, self.map.code, vec![folder(0)], self.osds.iter().map(|(id, _)| self.place(*id)).collect());
        let osds = OsdTable::new(layout, osds, Box::new(offline::InMemory));
        let objects = upkeep::watch(&self.devices, world.clock, osds.clone(), None, replica.clone());
        let hardware = Arc::new(Hardware {
            id: self.id,
            osds,
            removed: Mutex::default(),
            devices: self.devices.clone(),
            map: self.map.clone().into(),
            clock: self.clock(world),
            osd_config: world.setup.osd_config(),
            unconfirmed: Arc::new(unconfirmed.into()),
            level_steps: Mutex::default(),
            witness: witness.clone(),
            rotations: self.rotations,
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
            network: world.wires.around(&self.member.address, network.clone()),
            clock: self.clock(world),
            budget: world.budget(),
            put_bytes_max: world.setup.put_bytes_max(),
            objects: world.objects_config(),
            control: tokio::runtime::Handle::current(),
            config: holdfast_fs_node::Config::default(),
            seed: world.draw(),
        });
        network.set_authorizer(node.authorizer());
        objects.get_or_init(|| Arc::downgrade(&node.client().objects()));
        if let Some(version) = self.replica_in_doubt {
            let node = node.clone();
            tokio::spawn(async move { gate.open_if_current(node.client(), node.id(), version).await });
        }

        let planted = match world.bug {
            Some(Bug::BlindFlush) => Some(planted::Bug::BlindFlush),
            Some(Bug::UnflushedPut) => Some(planted::Bug::UnflushedPut),
            Some(Bug::UnfencedDrop) => Some(planted::Bug::UnfencedDrop),
            _ => None,
        };
        if let Some(bug) = planted {
            let table = hardware.osds.clone();
            let services = move || table.services();
            network.serve(Service::Shard, planted::plant(ShardServer::new(services.clone()), services, bug));
        }

        self.process = Some((node, hardware));
        Ok(())
    }

    async fn open_replica(&self, world: &World, network: Arc<dyn Network>) -> Result<Arc<Replica>, Broken> {
        // Every second host stands for one with many cores.
        let batches = self.id.0.is_multiple_of(2).then(tokio::runtime::Handle::current);
        let log = raft::Config { group: Some(raft::Group { batches, ..raft::Group::new(network.clone()) }), ..self.log_config(world) };
        let mut config = world.setup.meta_config(meta::Config { level: network.level().clone(), ..meta::Config::within(8 << 20) });
        (config.state.staged_bytes_max, config.state.held_bytes_max) = (64 << 10, log.held_bytes_max());
        let (disk, cluster) = (Arc::new(self.devices.clone()), Some(CLUSTER.to_be_bytes()));
        Replica::open(meta::Deps { disk, dir: META_DIR.into(), cluster, clock: self.clock(world), config, log }).await.map_err(stuck)
    }

    /// What a startup does once the disk with the metadata is empty.
    pub async fn lose_metadata(&mut self, world: &World) -> Result<(), Broken> {
        self.devices.renew(0, world.draw());
        self.files = Arc::default();
        let (disk, dir, log) = (Arc::new(self.devices.clone()), Path::new(META_DIR), self.log_config(world));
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
        let (disk, log) = (Arc::new(self.devices.clone()), self.log_config(world));
        meta::image::recover_group(disk, Path::new(META_DIR), CLUSTER.to_be_bytes(), world.clock(), log).await.map(drop).map_err(stuck)
    }

    /// The offline step of `admin meta restore`, without its search for running voters.
    pub async fn restore(&self, world: &World, backup: &[u8]) -> Result<(), Broken> {
        let (disk, image) = (Arc::new(self.devices.clone()), meta::image::Reader::open(backup).map_err(stuck)?);
        let (dir, above, log) = (Path::new(META_DIR), self.map.version.incarnation, self.log_config(world));
        meta::image::restore(disk, dir, CLUSTER.to_be_bytes(), above, image, world.clock(), log, drop).await.map(drop).map_err(stuck)
    }

    /// A stopped copy of this host, like a snapshot of its disks.
    pub fn copy(&self, world: &World) -> Host {
        Host {
            devices: self.devices.after(End::PowerCut, world.draw()),
            map: self.process.as_ref().map_or(self.map.clone(), |(_, hardware)| hardware.map.lock().clone()),
            files: self.files.copy(),
            process: None,
            ..self.clone()
        }
    }

    /// The old process loses its disks and its network at once. Its tasks are then stopped only to save time.
    pub fn stop(&mut self, world: &World, end: End) {
        let Some((node, hardware)) = self.process.take() else { return };
        self.map = hardware.map.lock().clone();
        self.offline = hardware.osds.layout().places.into_iter().filter(|place| place.life.is_offline()).collect();
        self.files = self.files.copy();
        self.devices = self.devices.restart(end, world.draw());
        tokio::spawn(async move {
            let _ = node.stop().await;
            for osd in hardware.osds.list().iter().filter_map(|state| state.osd.as_ref()) {
                osd.stop("the power is off").await;
            }
        });
    }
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
        let local = |osd: Arc<OsdState>| LocalOsd { allocated_bytes: 0, ..LocalOsd::of(&osd, None) };
        self.osds.list().into_iter().filter(|osd| !self.removed.lock().contains(&osd.id)).map(local).collect()
    }

    fn disk_reports(&self) -> Vec<DiskReport> {
        self.osds.disk_reports()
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
        Box::pin(async { holdfast_fs_node::osds::probe_directory(&self.devices, Path::new(META_DIR)) })
    }

    fn metadata_disk_tolerance(&self) -> u32 {
        0
    }

    fn examine_authority(&self, stored: &Secret) -> Sealed {
        match stored.0.len().cmp(&self.rotations) {
            std::cmp::Ordering::Equal => Sealed::WithCurrentKey,
            std::cmp::Ordering::Less => Sealed::WithRetiredKey { replacement: Secret(vec![0; self.rotations]) },
            std::cmp::Ordering::Greater => Sealed::WithUnknownKey,
        }
    }

    fn scrubs(&self) -> Arc<dyn ScrubStore> {
        Arc::new(Forgetful)
    }

    fn unconfirmed(&self) -> Arc<AtomicBool> {
        self.unconfirmed.clone()
    }
}
