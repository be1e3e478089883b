//! One cluster in either layout, as clients, the operator and the properties see it.

use super::process::Process;
use crate::clients::{Backend, Hung, Tap, Tapped};
use crate::clock::SimClock;
use crate::devices::{Devices, Power, folder};
use crate::history::End;
use crate::multinode::World;
use crate::setup::Setup;
use crate::{Broken, stuck};
use holdfast_fs_node::osds::{Change as OsdChange, OsdAuthority, growth};
use holdfast_fs_node::{Background, Change, Client, Condition, Tolerances, Verdict};
use holdfast_fs_vfs::{BehindMount, MountGroup};
use holdfast_meta_client::MetaService;
use holdfast_objstore_base::budget::Budget;
use holdfast_objstore_base::level::{CurrentLevel, FormatLevel};
use holdfast_objstore_client::Cluster;
use holdfast_objstore_host::state::OsdState;
use holdfast_objstore_proto::{Code, OsdId};
use holdfast_objstore_rpc::Peer;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Longer than every timeout and grace in the product.
pub const PATIENCE: Duration = Duration::from_secs(600);
/// The default of `--outage-timeout` for S3.
pub const REQUEST_WAIT: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(200);
const STOP_CHECK_WAIT: Duration = Duration::from_secs(60);

pub enum Layout {
    Hosts(World),
    Process(Process),
}

pub struct Site {
    pub layout: Layout,
    pub setup: Setup,
    /// Each code that a bucket has had.
    pub codes: RefCell<Vec<Code>>,
    /// The devices that may lack data, by host and number. A device leaves when its replacement has been filled.
    pub hurt: RefCell<BTreeSet<(usize, usize)>>,
    /// The hurt devices that have been replaced, and are being filled.
    pub renewed: RefCell<BTreeSet<(usize, usize)>>,
    /// The OSDs of networked hosts that the operator has drained. Their own state does not show that.
    drained: RefCell<BTreeSet<OsdId>>,
    /// A single process has a new device.
    pub needs_restart: Cell<bool>,
    /// No host or link has failed since the last check found full redundancy.
    pub is_whole: Cell<bool>,
    /// The first device of a single process was lost once, so its metadata needs a true majority of the devices.
    pub lacks_first: Cell<bool>,
    /// Hurt devices that have been removed from a single process. Its simulated metadata log still counts them.
    pub removed_hurt: Cell<usize>,
    /// OSDs have failed beyond what an unflushed write survives: one of only two, or by a power cut that the guarantees do not hide.
    pub may_drop_writes: Cell<bool>,
    /// The hosts that a step is stopping, starting or changing.
    pub busy: RefCell<BTreeSet<usize>>,
}

#[derive(Clone)]
pub struct Disk {
    pub osd: OsdId,
    pub host: usize,
    pub device: usize,
    /// `None` while the host is down.
    pub state: Option<Arc<OsdState>>,
}

/// A client process's way into the cluster.
#[derive(Clone)]
pub struct Access {
    pub meta: Arc<dyn MetaService>,
    pub objects: Arc<Cluster>,
    pub budget: Budget,
    /// The client dies with it.
    pub power: Arc<Power>,
    pub group: Option<Arc<MountGroup>>,
    client: Option<Arc<Client>>,
}

impl Access {
    /// What `holdfast up` gives its gateway.
    pub fn backend(&self, setup: &Setup, tap: Arc<Tap>) -> Backend {
        let objects = BehindMount { objects: self.objects.clone(), limit: REQUEST_WAIT };
        let meta = Arc::new(Tapped { inner: self.meta.clone(), tap: tap.clone() });
        let level = self.client.as_ref().map_or_else(|| CurrentLevel::new(FormatLevel::NEWEST), |client| client.level().clone());
        Backend { level, meta, objects: Hung::over(Arc::new(objects), tap), code: setup.code, budget_bytes: setup.budget_bytes }
    }

    /// Ends a remote client's process.
    pub fn end(&self) {
        if self.group.is_none() {
            self.power.cut();
        }
    }
}

/// What `holdfast status` says.
#[derive(Debug)]
pub struct Shown {
    pub is_ok: bool,
    pub reasons: Vec<String>,
    pub tolerance: Tolerances,
    pub up: BTreeSet<String>,
}

/// Polls `condition` until it holds, or `time` has passed.
pub async fn poll<T>(time: Duration, mut condition: impl FnMut() -> Option<T>) -> Option<T> {
    let deadline = Instant::now() + time;
    loop {
        match condition() {
            None if Instant::now() < deadline => sleep(POLL).await,
            found => return found,
        }
    }
}

impl Site {
    pub fn new(layout: Layout, setup: Setup) -> Site {
        let (codes, (hurt, renewed, needs_restart, lacks_first, busy)) = (vec![setup.code].into(), Default::default());
        Site {
            layout,
            setup,
            codes,
            hurt,
            renewed,
            drained: RefCell::default(),
            needs_restart,
            is_whole: true.into(),
            lacks_first,
            removed_hurt: 0.into(),
            may_drop_writes: false.into(),
            busy,
        }
    }

    pub fn world(&self) -> Option<&World> {
        if let Layout::Hosts(world) = &self.layout { Some(world) } else { None }
    }

    pub fn process(&self) -> Option<&Process> {
        if let Layout::Process(process) = &self.layout { Some(process) } else { None }
    }

    pub fn hosts(&self) -> usize {
        self.world().map_or(1, World::host_count)
    }

    pub fn devices(&self, host: usize) -> Devices {
        match &self.layout {
            Layout::Hosts(world) => world.devices(host),
            Layout::Process(process) => process.devices(),
        }
    }

    pub fn is_running(&self, host: usize) -> bool {
        match &self.layout {
            Layout::Hosts(world) => world.running(host).is_some(),
            Layout::Process(process) => process.running().is_some(),
        }
    }

    pub async fn start(&self, host: usize) -> Result<(), Broken> {
        match &self.layout {
            Layout::Hosts(world) => world.devices(host).power().clone().during(Box::pin(world.power_on(host))).await.unwrap_or(Ok(())),
            Layout::Process(process) => {
                let is_sound =
                    |device: &usize| !self.hurt.borrow().contains(&(0, *device)) && crate::cluster::has_osd(&process.devices(), *device);
                process.start((0..self.setup.osds).find(is_sound).unwrap_or(0)).await
            }
        }
    }

    pub async fn stop(&self, host: usize, end: End) -> Result<(), Broken> {
        match &self.layout {
            Layout::Hosts(world) => {
                world.stop(host, end);
                Ok(())
            }
            Layout::Process(process) => process.stop(end).await,
        }
    }

    /// The leader's services.
    pub fn background(&self) -> Option<Arc<Background>> {
        match &self.layout {
            Layout::Hosts(world) => Some(world.leading()?.1.background.clone()),
            Layout::Process(process) => Some(process.running()?.single.background.clone()),
        }
    }

    /// Waits for a leader that answers.
    pub async fn leader(&self) -> Result<Arc<Background>, Broken> {
        poll(PATIENCE, || self.background().filter(|leader| leader.service.holds().is_ok())).await.ok_or_else(|| stuck("no leader comes"))
    }

    /// A single process lists its disks only while it runs.
    pub fn disks(&self) -> Vec<Disk> {
        match &self.layout {
            Layout::Hosts(world) => {
                let of = |host| world.osds(host).into_iter().map(move |(osd, device, state)| Disk { osd, host, device, state });
                (0..self.hosts()).flat_map(of).collect()
            }
            Layout::Process(process) => {
                let states = process.running().map(|running| running.single.osds.list()).unwrap_or_default();
                states.into_iter().map(|state| Disk { osd: state.id, host: 0, device: state.id.0.into(), state: Some(state) }).collect()
            }
        }
    }

    /// `None` if the cluster does not answer now.
    pub async fn connect(&self, address: &str, clock: SimClock) -> Option<Access> {
        match &self.layout {
            Layout::Hosts(world) => {
                let deps = world.client_deps(address, Peer::Client(World::CLIENT_TOKEN));
                let deps = holdfast_fs_node::ClientDeps { clock: Arc::new(clock), ..deps };
                let ((client, meta), power) = (world.connect(&deps).await.ok()?, Arc::new(Power::default()));
                let (network, address, follower) = (world.network.clone(), address.to_owned(), Arc::downgrade(&client));
                power.on_cut(move || {
                    network.crash(&address);
                    follower.upgrade().inspect(|client| client.stop());
                });
                Some(Access { meta, objects: client.objects(), budget: deps.budget, power, group: None, client: Some(client) })
            }
            Layout::Process(process) => {
                let running = process.running()?;
                let (meta, objects, budget) = (running.service.clone(), running.objects.clone(), running.budget.clone());
                Some(Access {
                    meta,
                    objects,
                    budget,
                    power: running.devices.power().clone(),
                    group: process.group.borrow().clone(),
                    client: None,
                })
            }
        }
    }

    pub async fn status(&self, host: usize) -> Option<Shown> {
        if let Some(world) = self.world() {
            let status = world.running(host)?.status().await;
            let up = status.osds.iter().filter(|osd| matches!(osd.state.as_str(), "up" | "slow")).map(|osd| osd.id.clone()).collect();
            return Some(Shown { is_ok: status.health == "ok", reasons: status.reasons, tolerance: status.tolerance, up });
        }
        let running = self.process()?.running()?;
        let (single, buckets, mut verdict) = (&running.single, running.service.status().buckets, Verdict::default());
        let mut risks = single.risks(&buckets);
        let (layout, copies) = (single.osds.layout(), running.service.local_copies());
        if self.setup.grows {
            risks.extend(growth::metadata_risk(&layout, &copies, single.codes(&buckets).into_iter()));
            risks.extend(
                copies.log.iter().filter(|copy| copy.role == "filling").map(|_| Condition::LogCopyBehind(String::new(), String::new())),
            );
            risks.extend((copies.makes_snapshots && !copies.is_covered).then(|| Condition::MetadataImageOld(String::new())));
            let pending = running.service.pending_reencodings().map_or(0, |pending| pending.len());
            risks.extend((pending > 0).then(|| Condition::Reencoding(pending, String::new())));
        }
        let reasons = risks.iter().map(ToString::to_string).collect();
        verdict.add("", risks);
        let (is_ok, mut tolerance) = (verdict.health == holdfast_fs_node::Health::Ok, Tolerances::default());
        tolerance.data.disks = single.disk_tolerance(&buckets, is_ok);
        tolerance.metadata.disks = growth::disk_tolerance(&layout, &copies);
        let up = single.osds.list().into_iter().filter(|osd| osd.failure().is_none()).map(|osd| osd.id.to_string()).collect();
        Some(Shown { is_ok, reasons, tolerance, up })
    }

    /// `holdfast ok-to-stop` on a networked host. The operator gives up on a request that the network has lost.
    pub async fn may_stop(&self, host: usize) -> bool {
        let Some((world, node)) = self.world().and_then(|world| Some((world, world.running(host)?))) else { return false };
        let asked = tokio::time::timeout(STOP_CHECK_WAIT, node.obstacles_to_stopping(node.id()));
        matches!(world.devices(host).power().clone().during(asked).await, Some(Ok(Ok(obstacles))) if obstacles.is_empty())
    }

    /// Asks the leader of a networked cluster for a change of the map.
    pub async fn change_map(&self, change: Change) -> Result<String, String> {
        let world = self.world().ok_or("a single process has no map")?;
        let host = world.leading().ok_or("there is no leader")?.0;
        let changed = world.devices(host).power().clone().during(world.node(host).change(change)).await;
        changed.ok_or("the leader has stopped")?.map_err(|e| e.to_string())
    }

    pub async fn change_local(&self, change: OsdChange) -> Result<String, String> {
        let running = self.process().and_then(Process::running).ok_or("the process is down")?;
        let changed = running.devices.power().during(running.single.change(&*running, change)).await;
        changed.ok_or("the process has stopped")?.map_err(|e| format!("{e:#}"))
    }

    pub async fn drain(&self, osd: OsdId, on: bool) -> Result<String, String> {
        if self.world().is_some() {
            let changed = self.change_map(Change::DrainOsd(osd, on)).await?;
            if on {
                self.drained.borrow_mut().insert(osd);
            } else {
                self.drained.borrow_mut().remove(&osd);
            }
            Ok(changed)
        } else {
            self.change_local(OsdChange::Drain(osd, on)).await
        }
    }

    pub async fn remove(&self, disk: &Disk) -> Result<String, String> {
        let Some(world) = self.world() else {
            let removed = self.change_local(OsdChange::Remove(disk.osd)).await;
            self.removed_hurt.update(|count| count + usize::from(removed.is_ok() && self.hurt.borrow().contains(&(0, disk.device))));
            return removed;
        };
        self.change_map(Change::RemoveOsd(disk.osd)).await.inspect(|_| world.pull_osd(disk.host, disk.osd))
    }

    pub async fn add(&self, host: usize) -> Result<String, String> {
        let Some(world) = self.world() else { return self.change_local(OsdChange::Add(folder(self.setup.osds), false)).await };
        if world.running(host).is_none() || world.osds(host).is_empty() {
            return Err("the host takes no OSD".into());
        }
        let added = world.devices(host).power().clone().during(world.add_osd(host)).await;
        added.ok_or("the host has stopped")?.map(|osd| format!("{osd} is added")).map_err(|(_, why)| why)
    }

    /// `holdfast disk replace`. A lost device is first swapped for an empty one. Any other is wiped only if the cluster agrees.
    pub async fn replace(&self, disk: &Disk, seed: u64) -> Result<String, String> {
        let devices = self.devices(disk.host);
        let is_lost = devices.is_lost(disk.device);
        let Some(world) = self.world() else {
            if is_lost {
                devices.renew(disk.device, seed);
                self.needs_restart.set(true);
            }
            return self.change_local(OsdChange::Replace(disk.osd, None, false)).await;
        };
        if !is_lost {
            self.change_map(Change::ReleaseOsd(disk.osd)).await?;
        }
        let state = world.osds(disk.host).into_iter().find(|osd| osd.0 == disk.osd).and_then(|osd| osd.2).ok_or("the host is down")?;
        devices.lose(disk.device);
        futures::future::OptionFuture::from(state.osd.as_ref().map(|osd| osd.stop("it is being replaced"))).await;
        world.running(disk.host).ok_or("the host is down")?;
        let replaced = devices.power().during(world.replace_osd(disk.host, disk.osd)).await;
        replaced.ok_or("the host has stopped")?.map(|()| format!("{} is replaced", disk.osd)).map_err(|(_, why)| why)
    }

    /// A draining OSD takes no new shards, so the other OSDs of its host must hold that host's whole share.
    pub fn is_draining(&self, disk: &Disk) -> bool {
        self.drained.borrow().contains(&disk.osd) || disk.state.as_ref().is_some_and(|state| state.draining())
    }

    /// The parity that every bucket has had.
    pub fn parity(&self) -> usize {
        self.codes.borrow().iter().map(|code| code.m.into()).min().unwrap_or(0)
    }

    /// The hosts that every code survives when its shards are spread as evenly as the disks allow.
    pub fn protected_hosts(&self, codes: &[Code]) -> usize {
        let mut disks = self.disks();
        disks.retain(|disk| !disk.state.as_ref().is_some_and(|state| state.draining()));
        let survived = |code: &Code| {
            let mut shards = vec![0; self.hosts()];
            for _ in 0..code.n() {
                let has_room = |host: &usize| shards[*host] < disks.iter().filter(|disk| disk.host == *host).count();
                let Some(host) = (0..shards.len()).filter(has_room).min_by_key(|host| shards[*host]) else { return 0 };
                shards[host] += 1;
            }
            super::properties::facts::survived(shards, code.k.into()).unwrap_or(0)
        };
        codes.iter().map(survived).min().unwrap_or(0)
    }
}
