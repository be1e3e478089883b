//! The data thread: one runtime with one ring that holds /dev/fuse, the vfs, the metadata service with its log, and the OSDs.
//!
//! Order of a start: OSDs, object cluster, metadata, the bucket `home`. An end runs it backwards.
//! On a member of a networked cluster, the metadata has threads of its own (`member`).

use super::assembly::Assembly;
use super::health::Lacking;
use super::images::Images;
use super::member::{self, Member};
use super::mount::Mount;
use super::mount::added::AddedMounts;
use super::osds::{self, OsdSet, OsdState};
use super::snapshots::{self, Roots};
use super::{debt, upkeep, witness};
use anyhow::{Context, anyhow};
use holdfast_fs_node::{Background, Collector, Witness};
use holdfast_fs_vfs::MountGroup;
use holdfast_meta_client::{MetaError, MetaService, NoEvents};
use holdfast_meta_log::raft::mirror::{Place, Reached};
use holdfast_meta_server::{External, Service, Status, superblock};
use holdfast_objstore_base::budget::Budget;
use holdfast_objstore_base::offload;
use holdfast_objstore_base::real::{self, RealDisk};
use holdfast_objstore_client::Cluster;
use holdfast_objstore_external::S3Store;
use holdfast_objstore_host::layout::Layout;
use holdfast_objstore_host::lock::Locks;
use holdfast_objstore_host::opening;
use holdfast_objstore_proto::meta::Command;
use holdfast_objstore_proto::{Code, OsdId};
use holdfast_objstore_repair::{Reconciler, Repair};
use parking_lot::Mutex;
use prometheus_client::metrics::info::Info;
use prometheus_client::registry::Registry;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use tokio::sync::{oneshot, watch};

pub struct Plan {
    pub layout: Layout,
    /// `None` for a single process.
    pub member: Option<member::Plan>,
    pub store: Option<Arc<S3Store>>,
    pub external_log: Option<External>,
    pub disk: Arc<RealDisk>,
    /// Those of the data folders.
    pub locks: Arc<Locks>,
    /// The byte budget.
    pub memory: u64,
    /// Start although the newest metadata may be missing.
    pub accept_stale: bool,
    pub limits: crate::outage::Limits,
    pub main: tokio::runtime::Handle,
}

/// How the byte budget is divided. What is left over is for tables, request buffers and the logs' own caches.
#[derive(Debug, Clone, Copy)]
pub struct Shares {
    pub memory: u64,
    /// Dirty data (at most half of it) and the read cache.
    pub files: u64,
    /// S3 bodies in flight.
    pub bodies: u64,
    /// Tables and caches of the metadata service.
    pub metadata: u64,
}

impl Shares {
    pub fn cache_bytes(&self) -> u64 {
        self.files / 2
    }

    pub fn of(memory: u64) -> Self {
        Self { memory, files: memory / 2, bodies: memory / 8, metadata: memory / 8 }
    }
}

pub enum Mode {
    Single(Background),
    Member(Member),
}

/// The services that run only in a single process or on the leader.
pub struct Leading {
    pub objects: Arc<Cluster>,
    pub service: Arc<Service>,
    pub repair: Arc<Repair>,
    pub reconciler: Arc<Reconciler>,
    pub collector: Option<Arc<Collector>>,
}

/// What other threads may use while the data thread runs.
pub struct Running {
    pub layout: Layout,
    pub shares: Shares,
    pub limits: crate::outage::Limits,
    pub osds: Arc<OsdSet>,
    pub store: Option<Arc<S3Store>>,
    pub mode: Mode,
    pub objects: Arc<Cluster>,
    /// The memory for dirty and cached file data.
    pub budget: Budget,
    pub images: Arc<Images>,
    pub roots: Arc<Roots>,
    /// What this start rebuilt of the metadata, in a sentence.
    pub rebuilt: Option<String>,
    /// Folders with a state of the metadata that is of a former time, as the start found them.
    stale: Mutex<Vec<PathBuf>>,
    pub lacking: Lacking,
    /// Folders for the metadata of a cluster on block devices that are not there, by place.
    pub metas_gone: Mutex<Vec<Place>>,
    /// The mount of `--mount`.
    pub mount: OnceLock<Mount>,
    /// The gateway's URL.
    pub s3: OnceLock<String>,
    pub(crate) added_mounts: AddedMounts,
    pub mount_group: Arc<MountGroup>,
    pub registry: Mutex<Registry>,
    pub debt: debt::Gauges,
    /// The metadata was restored from a backup and no operator has agreed yet that what it does not know is deleted.
    pub unconfirmed: Arc<AtomicBool>,
    pub witness: Arc<Witness>,
    /// Once the metadata's state has failed: what is to be done.
    pub way_out: OnceLock<String>,
    /// How the data thread makes concurrent disk calls.
    pub io_engine: &'static str,
    /// The data thread's runtime.
    pub data: tokio::runtime::Handle,
    /// The runtime that answers admin requests.
    pub main: tokio::runtime::Handle,
}

/// An OSD that does not hold what it should.
pub struct Loss {
    pub osd: OsdId,
    /// Stripes may still count on it.
    pub needed: bool,
    /// One sentence.
    pub why: String,
}

impl Running {
    pub fn single(&self) -> Option<&Background> {
        if let Mode::Single(background) = &self.mode { Some(background) } else { None }
    }

    pub fn member(&self) -> Option<&Member> {
        if let Mode::Member(member) = &self.mode { Some(member) } else { None }
    }

    pub fn mounts(&self) -> Vec<Mount> {
        self.mount.get().cloned().into_iter().chain(self.added_mounts.list()).collect()
    }

    pub fn leading(&self) -> Result<Leading, String> {
        let of = |b: &Background| Leading {
            objects: b.packs.objects.clone(),
            service: b.service.clone(),
            repair: b.repair.clone(),
            reconciler: b.reconciler.clone(),
            collector: b.collector.clone(),
        };
        match &self.mode {
            Mode::Single(background) => Ok(of(background)),
            Mode::Member(member) => {
                member.node.leader().map(|leader| of(&leader.background)).ok_or_else(|| "the leader changed; try again".into())
            }
        }
    }

    /// The metadata as the frontends reach it.
    pub fn meta(&self) -> Arc<dyn MetaService> {
        match &self.mode {
            Mode::Single(background) => background.service.clone(),
            Mode::Member(member) => member.node.client().meta(),
        }
    }

    /// The code of new buckets.
    pub fn code(&self) -> Code {
        self.member().map_or(self.layout.code, |member| member.map().code)
    }

    /// The metadata stored here, if any. On a member it accepts no commands, may lag, and is replaced after a recovery.
    pub fn metadata(&self) -> Option<Arc<Service>> {
        match &self.mode {
            Mode::Single(background) => Some(background.service.clone()),
            Mode::Member(member) => member.replica.as_ref().map(|replica| replica.local()),
        }
    }

    pub fn metadata_status(&self) -> Status {
        self.metadata().map(|service| service.status()).unwrap_or_default()
    }

    pub fn log_reached(&self) -> Option<Reached> {
        self.metadata()?.log_reached()
    }

    /// Runs one command for an administrator, in a session of its own, on the data thread.
    pub async fn run(&self, command: Command) -> Result<(), MetaError> {
        let service = self.meta();
        let ran = self.data.spawn(async move {
            let meta = service.connect("admin", false, Arc::new(NoEvents)).await?;
            let reply = meta.submit(command).await;
            meta.close_session().await;
            reply.map(drop)
        });
        ran.await.unwrap_or_else(|e| Err(MetaError::Failed(format!("the data thread ended: {e}"))))
    }

    /// What lies in folders and is not used, a sentence each. The state may have moved into one since the start.
    pub fn stale(&self) -> Vec<String> {
        let layout = self.osds.layout();
        self.stale.lock().iter().filter(|dir| **dir != layout.meta_dir()).map(|dir| snapshots::says_stale(&layout, dir)).collect()
    }

    /// Forgets those of them that somebody has cleared up. Blocks.
    pub fn look_at_stale(&self) {
        let known = self.stale.lock().clone();
        if !known.is_empty() {
            let there: Vec<PathBuf> = known.into_iter().filter(|dir| superblock::has_state(self.osds.disk(), dir)).collect();
            *self.stale.lock() = there;
        }
    }

    /// Each OSD that does not hold what it should: out of service, or found damaged.
    pub fn losses(&self) -> Vec<Loss> {
        let loss = |o: &Arc<OsdState>| match (o.failure(), self.damage(o)) {
            (Some(why), _) if self.single().is_some_and(|single| !single.repair.may_name(o.id)) => {
                Some(Loss { osd: o.id, needed: false, why: format!("{} is lost, and nothing that is stored needs it: {why}", o.id) })
            }
            (Some(why), _) => Some(Loss { osd: o.id, needed: true, why: format!("{} is lost: {why}", o.id) }),
            (None, Some(what)) => Some(Loss {
                osd: o.id,
                needed: true,
                why: format!("{} is {}: {what}", o.id, if o.rebuilding() { "not whole yet" } else { "damaged" }),
            }),
            (None, None) => None,
        };
        self.osds.list().iter().filter_map(loss).collect()
    }

    /// A sentence for each OSD in service whose shards could not be used since the start, whether they have been repaired or not.
    pub fn harmed(&self) -> Vec<String> {
        let serving = self.osds.list().into_iter().filter(|o| o.failure().is_none() && !o.rebuilding());
        let said = serving.flat_map(|o| {
            let (harm, name) = (self.single().map(|single| single.repair.harm(o.id)).unwrap_or_default(), format!("{} in {}", o.id, o.path.display()));
            let corrupt = (harm.corrupt > 0).then(|| {
                format!("{name} had {} shards that were corrupt or could not be read since the start; replace the device if it goes on", harm.corrupt)
            });
            let missing = (harm.missing > 0).then(|| {
                format!(
                    "{name} did not have {} shards that it had stored: a copy of a former time was put there, or the device loses what it was told to keep",
                    harm.missing
                )
            });
            let mended = (o.mended() > 0).then(|| {
                format!("{name} had lost what says which OSD it is, and has it again ({} times); find out who writes there, or replace the device", o.mended())
            });
            [corrupt, missing, mended].into_iter().flatten()
        });
        said.collect()
    }

    /// Whether all that an OSD should hold was looked for since it came into service: repair knows what it lacks.
    pub fn looked_through(&self, osd: &OsdState) -> bool {
        self.single().is_some_and(|single| single.repair.looked_since(osd.came()))
    }

    /// What an OSD in service lacks of what it should hold, as far as it is known and not repaired yet.
    pub fn damage(&self, osd: &OsdState) -> Option<String> {
        let Some(Background { repair, .. }) = self.single() else { return osd.damage() };
        if self.looked_through(osd) && repair.suspects(osd.id) == 0 {
            if osd.repaired() {
                repair.forgive(osd.id);
            }
            // What is beyond repair may still be in there.
            if osd.lost_segments() > 0 && repair.progress().lost == 0 {
                osd.reuse_lost();
            }
        }
        if osd.rebuilding() {
            return Some("it is new and is being filled from the others".into());
        }
        osd.damage().or_else(|| match repair.suspects(osd.id) {
            0 => None,
            // The metadata names what it has long given back: that is not the OSD's fault.
            _ if self.unconfirmed.load(Ordering::Acquire) => None,
            n => Some(format!("{n} of its shards are corrupt or missing and wait for repair")),
        })
    }
}

/// The data thread, from outside.
pub struct Data {
    pub running: Arc<Running>,
    stop: watch::Sender<bool>,
    /// What serving came to.
    over: oneshot::Receiver<anyhow::Result<()>>,
    thread: JoinHandle<std::io::Result<()>>,
}

impl Data {
    /// Completes if the data thread dies.
    pub async fn died(&self) {
        self.stop.closed().await;
    }

    /// Closes the metadata and the OSDs.
    pub async fn stop(self) -> anyhow::Result<()> {
        self.stop.send_replace(true);
        let over = self.over.await;
        if let Some(ended) = real::runtime::part(self.thread).await {
            ended.map_err(|_| anyhow!("the data thread panicked"))??;
        }
        over?
    }
}

/// Starts the data thread; returns when the local storage is open.
pub async fn start(plan: Plan) -> anyhow::Result<Data> {
    let (stop, stopped) = watch::channel(false);
    let (tell, told) = oneshot::channel();
    let (say, over) = oneshot::channel();
    let thread = real::runtime::spawn_thread("data", move || async {
        offload::enable(offload::other_cores());
        drop(say.send(run(plan, tell, stopped).await))
    })?;
    match told.await {
        Ok(started) => Ok(Data { running: started?, stop, over, thread }),
        Err(_) => Err(anyhow!("the data thread ended before it was ready")),
    }
}

async fn run(plan: Plan, tell: oneshot::Sender<anyhow::Result<Arc<Running>>>, mut stopped: watch::Receiver<bool>) -> anyhow::Result<()> {
    let running = match open(plan).await {
        Ok(opened) => opened,
        Err(e) => {
            drop(tell.send(Err(e)));
            return Ok(());
        }
    };
    if tell.send(Ok(running.clone())).is_err() {
        return Ok(());
    }
    tokio::select! {
        // A closed channel means that the process is on its way out too.
        _ = stopped.wait_for(|s| *s) => {}
        _ = futures::future::join3(upkeep::watch(running.clone()), osds::track_cluster(&running), witness::advance(&running)) => {}
    }
    // Each step is taken whatever became of the one before: nothing that can still be saved is left behind.
    let closed = match &running.mode {
        Mode::Single(background) => {
            background.stop().await;
            if let Some(guard) = &background.guard {
                guard.finish().await;
            }
            background.service.shutdown().await.map_err(anyhow::Error::from)
        }
        Mode::Member(member) => member.stop().await,
    };
    // It may have been met only now.
    upkeep::look_at_state(&running);
    let trouble = running.osds.close(running.log_reached()).await.into_iter().map(|why| Err(anyhow!(why)));
    crate::all_of([closed.context("closing the metadata")].into_iter().chain(trouble))
}

async fn open(plan: Plan) -> anyhow::Result<Arc<Running>> {
    let Plan { layout, member, external_log, store, disk, locks, memory, accept_stale, limits, main } = plan;
    let shares = Shares::of(memory);
    let mut registry = Registry::default();
    disk.metrics().register(registry.sub_registry_with_prefix("holdfast"));
    let kernel = holdfast_objstore_ec::kernel_name();
    tracing::info!("erasure codes use the kernel {kernel}");
    registry.sub_registry_with_prefix("holdfast_ec").register("kernel", "The GF(2^8) kernel in use", Info::new(vec![("kernel", kernel)]));
    let budget = Budget::new(shares.files);
    let (states, late) = opening::open(&layout, disk.clone(), memory).await?;
    let osds = Arc::new(OsdSet::new(layout.clone(), states, disk.clone(), locks, shares));
    osds.remember(None)?;
    let unconfirmed = Arc::new(AtomicBool::new(false));
    let roots = Roots::new(disk.clone(), layout.code, osds.list(), unconfirmed.clone());
    let witness = witness::open(&osds);
    let mut parts = Assembly {
        layout,
        disk,
        shares,
        limits,
        external_log,
        budget,
        osds,
        store,
        roots,
        unconfirmed,
        witness,
        accept_stale,
        registry,
        rebuilt: None,
    };
    let (objects, metadata, mode) = match member {
        None => {
            let background = parts.single_process().await?;
            (background.packs.objects.clone(), Some(background.service.clone()), Mode::Single(background))
        }
        Some(plan) => {
            let member = Member::start(plan, &mut parts).await?;
            (member.node.client().objects(), member.replica.as_ref().map(|replica| replica.local()), Mode::Member(member))
        }
    };
    let Assembly { layout, disk, budget, osds, store, roots, unconfirmed, witness, mut registry, rebuilt, .. } = parts;
    objects.metrics().register(registry.sub_registry_with_prefix("holdfast"));
    store.iter().for_each(|store| store.metrics().register(registry.sub_registry_with_prefix("holdfast")));
    if let Some(service) = &metadata {
        service.metrics().register(registry.sub_registry_with_prefix("holdfast_meta"));
    }
    let stale = snapshots::stale(&layout, &*disk);
    stale.iter().for_each(|dir| tracing::warn!("{}", snapshots::says_stale(&layout, dir)));
    let debt = debt::Gauges::default();
    debt.register(registry.sub_registry_with_prefix("holdfast"));
    let mount_group = MountGroup::new(budget.clone());
    mount_group.metrics.register(registry.sub_registry_with_prefix("holdfast"));
    let metas_gone = osds.metas_gone();
    let running = Arc::new(Running {
        layout,
        shares,
        limits,
        osds,
        store,
        mode,
        objects,
        budget,
        images: Arc::default(),
        roots,
        rebuilt,
        stale: Mutex::new(stale),
        lacking: Lacking::default(),
        metas_gone: Mutex::new(metas_gone),
        mount: OnceLock::new(),
        added_mounts: AddedMounts::default(),
        mount_group,
        s3: OnceLock::new(),
        registry: Mutex::new(registry),
        debt,
        unconfirmed,
        witness,
        way_out: OnceLock::new(),
        io_engine: real::runtime::io_engine(),
        data: tokio::runtime::Handle::current(),
        main,
    });
    match &running.mode {
        // Before anybody asks: nothing counts as looked for that was not.
        Mode::Single(background) => background.start(),
        Mode::Member(member) => member.attach(&running),
    }
    tokio::spawn(osds::watch(Arc::downgrade(&running)));
    tokio::spawn(osds::leave_out_lost(Arc::downgrade(&running)));
    tokio::spawn(osds::take_in_late(Arc::downgrade(&running), late));
    Ok(running)
}
