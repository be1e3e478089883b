//! Wires the cluster of a run as `holdfast up` does: OSDs, object cluster, metadata, mounts.
//!
//! What it leaves out: the kernel, HTTP and the admin channel.

use crate::clock::SimClock;
use crate::devices::{Devices, folder};
use crate::network::Network;
use crate::planted::{self, Bug};
use crate::setup::Setup;
use crate::trace::Trace;
use crate::upkeep::{self, Forgetful};
use bytes::Bytes;
use holdfast_fs_node::osds::{OsdTable, Roots, Single};
use holdfast_fs_node::{Background, BackgroundDeps, Packs, Store, ensure_home};
use holdfast_meta_log::Blocking;
use holdfast_meta_log::raft::{self, mirror};
use holdfast_meta_server::image::{self, Lost};
use holdfast_meta_server::{Config as MetaConfig, Deps, Service, Snapshots, StateConfig, superblock};
use holdfast_objstore_base::budget::Budget;
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::disk::Disk;
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_client::{Cluster, Config as ObjectsConfig};
use holdfast_objstore_host::layout::{self, Layout, Life, OsdPlace, Standing, State};
use holdfast_objstore_host::osd::{self, Opened};
use holdfast_objstore_host::state::OsdState;
use holdfast_objstore_osd::service::superblock::{FILE as SUPERBLOCK, LOG_DIR};
use holdfast_objstore_osd::{FormatOptions, Inspect, Osd, inspect};
use holdfast_objstore_proto::meta::Owner;
use holdfast_objstore_proto::{Code, OsdId};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

const CLUSTER: u128 = 0x51;

/// The device on which the metadata database is created.
pub const META_DEVICE: usize = 0;

/// Changes of the cluster file that one boot may make. A device that misses the last of them never has the highest epoch when it is back.
const CHANGES_MAX: u64 = 1 << 20;

pub fn name(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

/// Where and when a cluster starts.
#[derive(Clone, Copy)]
pub struct Start<'a> {
    pub setup: &'a Setup,
    pub devices: &'a Devices,
    pub network: &'a Network,
    pub clock: &'a SimClock,
    pub trace: &'a Arc<Trace>,
    pub bug: Option<Bug>,
    /// The number of this start; the format is number 0.
    pub start: u64,
    /// The device on which the metadata database is rebuilt if its own is gone.
    pub refuge: usize,
}

/// A cluster that runs.
pub struct Running {
    pub single: Arc<Single>,
    /// The device with the metadata database.
    pub home: usize,
    pub objects: Arc<Cluster>,
    pub service: Arc<Service>,
    pub roots: Arc<Roots>,
    pub clock: SimClock,
    pub budget: Budget,
    /// The database was rebuilt at this start.
    pub is_rebuilt: bool,
    pub setup: Setup,
    pub devices: Devices,
    pub disk: Arc<dyn Disk>,
    pub network: Network,
    pub bug: Option<Bug>,
    pub start: u64,
    pub made: AtomicU64,
}

pub fn osd_folder(device: usize) -> PathBuf {
    folder(device).join("osd")
}

pub fn place_on(device: usize) -> OsdPlace {
    OsdPlace { id: device as u16, dir: device, path: "osd".into(), ..OsdPlace::default() }
}

/// The layout of the newest cluster file, in an epoch of this boot's own.
fn read_layout(setup: &Setup, devices: &Devices) -> Result<Layout, String> {
    let files: Vec<_> = (0..devices.count()).map(|device| layout::read(devices, &folder(device)).ok().flatten()).collect();
    let file = layout::newest(&files).ok_or("no device has a cluster file")?;
    let mut layout = layout::finish(false, CLUSTER, file.code.parse()?, file.dirs.clone(), file.osds.clone()).with(file);
    if setup.grows {
        layout.level.raise(FormatLevel::NEWEST);
    }
    layout.epoch = (layout.epoch / CHANGES_MAX + 1) * CHANGES_MAX;
    Ok(layout)
}

pub fn meta_folder(home: usize) -> PathBuf {
    folder(home).join("meta")
}

/// Says that a device may hold metadata.
fn mark(device: usize) -> PathBuf {
    folder(device).join("cluster")
}

fn is_present(devices: &Devices, device: usize) -> bool {
    matches!(devices.read_small(&mark(device)), Ok(Some(_)))
}

pub fn has_osd(devices: &Devices, device: usize) -> bool {
    matches!(inspect(devices, &osd_folder(device)), Ok(Inspect::Osd(_)))
}

/// Devices that are there and this cluster's.
pub fn present(devices: &Devices) -> impl Iterator<Item = usize> {
    (0..devices.count()).filter(|d| is_present(devices, *d))
}

/// `start`: the number of this start; what is made in it has identities of its own.
fn log_config(setup: &Setup, layout: &Layout, devices: &Devices, start: u64) -> raft::Config {
    let create = start == 0;
    let mut c = raft::Config::new(u128::from(setup.seed) << 64 | u128::from(start) << 32 | 1, create);
    let there: Vec<mirror::Place> = present(devices).map(|d| d as mirror::Place).collect();
    c.mirrors = mirror::Config {
        dirs: (0..devices.count()).map(|d| meta_folder(d).join("wal")).collect(),
        copies: (usize::from(layout.metadata_parity()) + 1).min(setup.osds),
        devices: Some(there.clone()),
        present: Some(there),
        ..mirror::Config::default()
    };
    c.log.segment_bytes = setup.log_segment_bytes;
    c.log.blocking = Blocking::Here;
    c.checkpoint_bytes = setup.checkpoint_bytes;
    c.wal_bytes_max = 1 << 20;
    c.kept_bytes_max = (3 * c.checkpoint_bytes).min(c.wal_bytes_max);
    c.log.segments_max = 64;
    c
}

/// Makes every OSD and the metadata.
pub async fn format(setup: &Setup, devices: &Devices, clock: &SimClock) -> Result<(), String> {
    let (osds, code) = if setup.grows { (1, Code::default_for(1)) } else { (setup.osds, setup.code) };
    let mut places = Vec::new();
    for device in 0..osds {
        put_mark(devices, device)?;
        let log_id = u128::from(setup.seed) << 64 | device as u128;
        form(setup, devices, device, log_id, clock.wall_ns())?;
        places.push(OsdPlace { life: Life { log: format!("{log_id:032x}"), ..Life::default() }, ..place_on(device) });
    }
    let mut layout = layout::finish(true, CLUSTER, code, (0..devices.count()).map(folder).collect(), places);
    layout.automatic_code = setup.grows;
    (0..osds).try_for_each(|device| layout.write_to(devices, device, State::Ready)).map_err(|e| e.to_string())?;
    let disk: Arc<dyn Disk> = Arc::new(devices.clone());
    let cluster = CLUSTER.to_be_bytes();
    holdfast_meta_server::format(disk, &meta_folder(META_DEVICE), cluster, Arc::new(*clock), log_config(setup, &layout, devices, 0))
        .await
        .map_err(|e| e.to_string())?;
    Ok(())
}

/// Opens the OSD of a device. An error says why it is lost; one that went back in time was not touched.
pub async fn open_osd(
    disk: &Arc<dyn Disk>,
    setup: &Setup,
    place: &OsdPlace,
    network: &Network,
    bug: Option<Bug>,
) -> Result<Opened, String> {
    let config = setup.osd_config();
    let opened =
        osd::open_configured(CLUSTER, OsdId(place.id), &osd_folder(place.dir), &place.life, disk, config).await.map_err(|e| e.why)?;
    Ok(Opened { service: network.link(planted::shards(opened.service, bug)), ..opened })
}

/// Makes an empty OSD on a device, in place of what an OSD left there; one that is made already stays.
pub fn form(setup: &Setup, devices: &Devices, device: usize, log_id: u128, created_ns: u64) -> Result<(), String> {
    let path = osd_folder(device);
    match inspect(devices, &path).map_err(|e| e.to_string())? {
        Inspect::Osd(s) if s.log_id == log_id => return Ok(()),
        Inspect::Empty => {}
        _ => {
            // The superblock first: what is left behind a crash says that it is no whole OSD.
            devices.remove_all(&path.join(SUPERBLOCK)).map_err(|e| e.to_string())?;
            devices.remove_all(&path.join(LOG_DIR)).map_err(|e| e.to_string())?;
            if devices.exists(&path.join(image::ROOT_FILE)) {
                devices.remove(&path.join(image::ROOT_FILE)).map_err(|e| e.to_string())?;
            }
        }
    }
    let options =
        FormatOptions { segment_bytes: setup.segment_bytes, ..FormatOptions::new(CLUSTER, OsdId(device as u16), log_id, created_ns) };
    Osd::format(devices, &path, options).map_err(|e| e.to_string())
}

/// Marks a device as this cluster's.
pub fn put_mark(devices: &Devices, device: usize) -> Result<(), String> {
    devices.create_dir_all(&folder(device)).map_err(|e| e.to_string())?;
    devices.write_small(&mark(device), &CLUSTER.to_be_bytes(), 0o644).map_err(|e| e.to_string())
}

/// Rebuilds the state of the metadata on a device, from what the OSDs have of it.
async fn rebuild(
    disk: &Arc<dyn Disk>,
    devices: &Devices,
    home: usize,
    packs: &Packs,
    found: &[image::Root],
    trace: &Trace,
) -> Result<(), String> {
    let copies = mirror::Config { dirs: (0..devices.count()).map(|d| meta_folder(d).join("wal")).collect(), ..Default::default() };
    let raft::Span { last, .. } =
        raft::span(disk, &copies).await.ok_or("the state is lost, and no copy of the metadata log can be read")?;
    let lost = Lost { disk: disk.clone(), dir: meta_folder(home), cluster: CLUSTER.to_be_bytes(), last, blocking: Blocking::Here };
    let rebuilt = lost.rebuild(packs, found).await.map_err(|why| format!("the state is lost, and cannot be rebuilt: {why}"))?;
    trace.note(format_args!("the state is rebuilt on d{home}: {rebuilt:?}"));
    Ok(())
}

impl Running {
    /// Starts everything that is there; an OSD that cannot be opened stands in its place as lost.
    pub async fn open(at: Start<'_>) -> Result<Running, String> {
        let Start { setup, devices, network, clock, trace, bug, start, refuge } = at;
        let disk: Arc<dyn Disk> = planted::disk(Arc::new(devices.clone()), bug);
        let (layout, mut states) = (read_layout(setup, devices)?, Vec::new());
        for place in &layout.places {
            let (id, path) = (OsdId(place.id), osd_folder(place.dir));
            if let (Standing::Forming, Ok(log_id)) = (place.life.state, u128::from_str_radix(&place.life.log, 16)) {
                // Ends what was begun; one that cannot be made is lost.
                let _ = form(setup, devices, place.dir, log_id, clock.now_ns());
            }
            let state = match open_osd(&disk, setup, place, network, bug).await {
                Ok(opened) => OsdState::open(id, path, opened, true, place.life.filling),
                Err(why) => {
                    trace.note(format_args!("{id} is not opened: {why}"));
                    if place.life.is_offline() {
                        OsdState::offline(id, path)
                    } else {
                        OsdState::lost(id, path, why).written_off_if(place.life.failed)
                    }
                }
            };
            state.drain(place.life.state == Standing::Draining);
            states.push(state);
        }
        let osds = OsdTable::new(layout.clone(), states, Box::new(devices.clone()));
        osds.remember(None).map_err(|e| e.to_string())?;
        let budget = Budget::new(setup.budget_bytes);
        let config = ObjectsConfig {
            cache_bytes: setup.budget_bytes / 2,
            hedge_min: ObjectsConfig::default().hedge_max,
            ..ObjectsConfig::default()
        };
        let store = Store::new(osds.services(), budget.clone(), config);
        let cluster = store.objects.clone();
        osds.list().iter().filter(|osd| osd.draining()).for_each(|osd| cluster.set_leaving(osd.id, true));
        let objects = cluster.clone();
        let state = StateConfig {
            overlay_bytes: 256 << 10,
            overlay_bytes_max: 4 << 20,
            cache_bytes: 256 << 10,
            staged_bytes_max: 64 << 10,
            held_bytes_max: 1 << 20,
        };
        let packs = Packs::new(cluster.clone(), layout.code);
        let found = image::read_roots(&*disk, layout.osds.iter().map(|(_, path)| path.clone()), CLUSTER.to_be_bytes());
        let home = layout.dirs.iter().position(|dir| dir == layout.home()).unwrap_or(META_DEVICE);
        let several = layout.metadata_parity() > 0 && present(devices).count() > 1;
        let lost = several && (!is_present(devices, home) || superblock::is_lost(&*disk, &meta_folder(home)).map_err(|e| e.to_string())?);
        let home = if lost && !is_present(devices, home) { refuge } else { home };
        if lost {
            rebuild(&disk, devices, home, &packs, &found, trace).await?;
        }
        let log = log_config(setup, &layout, devices, start);
        let of_pool = Snapshots { roots: found.clone(), void: Vec::new(), every_bytes: log.checkpoint_bytes / 2 };
        let (snapshots, later_snapshots) = if several { (Some(of_pool), None) } else { (None, Some(of_pool)) };
        let deps = Deps {
            disk: disk.clone(),
            dir: meta_folder(home),
            cluster: Some(CLUSTER.to_be_bytes()),
            clock: Arc::new(*clock),
            config: setup.meta_config(MetaConfig { state, snapshots, later_snapshots, ..MetaConfig::default() }),
            log,
        };
        let service = Service::open(deps).await.map_err(|e| format!("the metadata cannot be recovered: {e}"))?;
        if lost {
            // From now on it counts; before, the next start would have done the same again.
            osds.move_home(&folder(home)).map_err(|e| e.to_string())?;
        }
        osds.remember(service.log_reached()).map_err(|e| e.to_string())?;
        let roots = Roots::new(disk.clone(), Blocking::Here, layout.metadata_parity(), osds.list(), Arc::default());
        let listed = osds.clone();
        let deps = BackgroundDeps {
            service: service.clone(),
            code: layout.code,
            clock: Arc::new(*clock),
            scrubs: Arc::new(Forgetful),
            unconfirmed: Arc::default(),
            guard: None,
            osds: Arc::new(move || listed.services()),
        };
        cluster.set_topology(service.topology().await.map_err(|e| e.to_string())?);
        let background = Background::new(&store, deps);
        service.make_snapshots(background.packs.clone(), planted::roots(roots.clone(), bug), layout.code);
        background.fence_osds().await;
        background.start();
        roots.attach(&background.repair);
        let single = Arc::new(Single::new(background, osds.clone(), Arc::default()));
        upkeep::watch(devices, *clock, osds, Some(single.clone()), None);
        let this = Running {
            single,
            home,
            objects,
            service,
            roots,
            clock: *clock,
            budget,
            is_rebuilt: lost,
            setup: setup.clone(),
            devices: devices.clone(),
            disk,
            network: network.clone(),
            bug,
            start,
            made: AtomicU64::default(),
        };
        ensure_home(&*this.service, layout.code, Owner { uid: 0, gid: 0 }).await.map_err(|e| format!("the bucket cannot be made: {e}"))?;
        Ok(this)
    }

    /// Stops in order; mounts were shut down before.
    pub async fn close(&self) -> Result<(), String> {
        self.single.background.stop().await;
        self.service.shutdown().await.map_err(|e| format!("closing the metadata: {e}"))?;
        // An OSD on a faulty device cannot be closed in order.
        self.single.osds.close(None).await;
        self.single.osds.remember(None).map_err(|e| e.to_string())
    }

    /// Ends the tasks of a process whose power is off. That only saves time.
    pub fn abandon(&self) -> impl Future<Output = ()> + Send + use<> {
        let single = self.single.clone();
        async move {
            single.background.stop().await;
            let _ = single.background.service.shutdown().await;
            for osd in single.osds.list().iter().filter_map(|state| state.osd.as_ref()) {
                osd.stop("the power is off").await;
            }
        }
    }
}
