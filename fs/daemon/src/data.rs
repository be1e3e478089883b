//! The data thread: one runtime with one ring that holds /dev/fuse, the vfs, the metadata service with its log, and the OSDs.
//!
//! Order of a start: OSDs, object cluster, metadata, the bucket `home`, vfs, mount. An end runs it backwards.

use super::debt;
use super::health::{self, Lacking};
use super::kernel::Kernel;
use super::osds::{self, OsdSet, OsdState};
use super::packs::Packs;
use super::reconcile::ServiceRanges;
use super::reports::Reports;
use super::snapshots::{self, Roots};
use super::{mirrors, storage, upkeep};
use crate::admin::client::SOURCE_PREFIX;
use anyhow::{Context, anyhow, bail};
use bytes::Bytes;
use holdfast_fs_fuse::{Binding, MountOptions, Mounted, Unmounted, VfsAdapter};
use holdfast_fs_vfs::{Error as VfsError, Vfs};
use holdfast_meta_client::{MetaError, MetaService, NoEvents};
use holdfast_meta_log::raft::mirror::{Place, undecided};
use holdfast_meta_server::{Moved, Service, StripeReaper, superblock};
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::budget::Budget;
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::real::{self, RealClock, RealDisk};
use holdfast_objstore_client::{Cluster, Config as ObjectsConfig, Objects, Returning};
use holdfast_objstore_host::layout::Layout;
use holdfast_objstore_host::lock::Locks;
use holdfast_objstore_host::opening;
use holdfast_objstore_proto::meta::{Command, Owner, Shape};
use holdfast_objstore_proto::{OsdId, StripeMeta};
use holdfast_objstore_repair::{Reconciler, Repair, reconcile};
use parking_lot::Mutex;
use prometheus_client::metrics::info::Info;
use prometheus_client::registry::Registry;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::sync::{oneshot, watch};

/// The bucket that exists after the first start and is what is mounted unless another is named.
pub const HOME: &[u8] = b"home";
/// How long a mount in use may keep the end waiting before it is detached and cut off.
const DETACHED_MAX: Duration = Duration::from_secs(5);

pub struct Plan {
    pub layout: Layout,
    pub mount: Option<MountOptions>,
    /// The bucket to mount.
    pub bucket: String,
    pub disk: Arc<RealDisk>,
    /// Those of the data folders.
    pub locks: Arc<Locks>,
    /// The byte budget.
    pub memory: u64,
    /// Start although the newest metadata may be missing.
    pub accept_stale: bool,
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
    fn of(memory: u64) -> Self {
        Self { memory, files: memory / 2, bodies: memory / 8, metadata: memory / 8 }
    }
}

/// What other threads may use while the data thread runs.
pub struct Running {
    pub layout: Layout,
    pub shares: Shares,
    pub osds: Arc<OsdSet>,
    pub repair: Arc<Repair>,
    pub objects: Arc<Cluster>,
    pub service: Arc<Service>,
    pub reconciler: Arc<Reconciler>,
    pub roots: Arc<Roots>,
    /// What this start rebuilt of the metadata, in a sentence.
    pub rebuilt: Option<String>,
    /// Folders with a state of the metadata that is of a former time, as the start found them.
    stale: Mutex<Vec<PathBuf>>,
    pub lacking: Lacking,
    /// Folders for the metadata of a cluster on block devices that are not there, by place.
    pub metas_gone: Mutex<Vec<Place>>,
    pub vfs: Option<Arc<Vfs>>,
    pub mount: Option<Mount>,
    pub registry: Mutex<Registry>,
    pub debt: debt::Gauges,
    /// The metadata was restored from a backup and no operator has agreed yet that what it does not know is deleted.
    pub unconfirmed: Arc<AtomicBool>,
    /// Once the metadata's state has failed: what is to be done.
    pub way_out: OnceLock<String>,
    /// How the data thread makes concurrent disk calls.
    pub io_engine: &'static str,
    /// The data thread's runtime.
    pub data: tokio::runtime::Handle,
}

/// An OSD that does not hold what it should.
pub struct Loss {
    pub osd: OsdId,
    /// Stripes may still count on it.
    pub needed: bool,
    /// One sentence.
    pub why: String,
}

/// What is known of the mount.
#[derive(Debug, Clone)]
pub struct Mount {
    pub point: PathBuf,
    pub bucket: String,
    pub binding: &'static str,
    pub transport: &'static str,
}

impl Running {
    /// Runs one command for an administrator, in a session of its own, on the data thread.
    pub async fn run(&self, command: Command) -> Result<(), MetaError> {
        let service = self.service.clone();
        let ran = self.data.spawn(async move {
            let meta = service.connect("admin", false, Arc::new(NoEvents)).await?;
            let reply = meta.submit(command).await;
            meta.close_session().await;
            reply.map(drop)
        });
        ran.await.unwrap_or_else(|e| Err(MetaError::Failed(format!("the data thread ended: {e}"))))
    }

    /// `ok`, `degraded` or `failed`, and a sentence for each reason.
    pub fn health(&self) -> (&'static str, Vec<String>) {
        health::health(self, &self.service.status())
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
            (Some(why), _) if !self.repair.may_name(o.id) => {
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
            let (harm, name) = (self.repair.harm(o.id), format!("{} in {}", o.id, o.path.display()));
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
        self.repair.looked_since(osd.came())
    }

    /// What an OSD in service lacks of what it should hold, as far as it is known and not repaired yet.
    pub fn damage(&self, osd: &OsdState) -> Option<String> {
        if self.looked_through(osd) && self.repair.suspects(osd.id) == 0 {
            if osd.repaired() {
                self.repair.forgive(osd.id);
            }
            // What is beyond repair may still be in there.
            if osd.lost_segments() > 0 && self.repair.progress().lost == 0 {
                osd.reuse_lost();
            }
        }
        if osd.rebuilding() {
            return Some("it is new and is being filled from the others".into());
        }
        osd.damage().or_else(|| match self.repair.suspects(osd.id) {
            0 => None,
            // The metadata names what it has long given back: that is not the OSD's fault.
            _ if self.unconfirmed.load(Ordering::Acquire) => None,
            n => Some(format!("{n} of its shards are corrupt or missing and wait for repair")),
        })
    }
}

/// How the data thread's service came to an end by itself.
pub enum End {
    /// Somebody unmounted it.
    Unmounted,
    Failed(String),
}

/// The data thread, from outside.
pub struct Data {
    pub running: Arc<Running>,
    stop: watch::Sender<bool>,
    ended: oneshot::Receiver<End>,
    /// What serving came to.
    over: oneshot::Receiver<anyhow::Result<()>>,
    thread: JoinHandle<std::io::Result<()>>,
}

impl Data {
    /// Completes when the mount is over, or the data thread. Once.
    pub async fn ended(&mut self) -> End {
        (&mut self.ended).await.unwrap_or_else(|_| End::Failed("the data thread ended".into()))
    }

    /// Drains, unmounts, closes.
    pub async fn stop(self) -> anyhow::Result<()> {
        self.stop.send_replace(true);
        let over = self.over.await;
        if let Some(ended) = real::runtime::part(self.thread).await {
            ended.map_err(|_| anyhow!("the data thread panicked"))??;
        }
        over?
    }
}

/// Starts the data thread; returns when the mount answers.
pub async fn start(plan: Plan) -> anyhow::Result<Data> {
    let (stop, stopped) = watch::channel(false);
    let (tell, told) = oneshot::channel();
    let (end, ended) = oneshot::channel();
    let (say, over) = oneshot::channel();
    let thread = real::runtime::spawn_thread("data", move || async { drop(say.send(run(plan, tell, end, stopped).await)) })?;
    match told.await {
        Ok(started) => Ok(Data { running: started?, stop, ended, over, thread }),
        Err(_) => Err(anyhow!("the data thread ended before it was ready")),
    }
}

async fn run(
    plan: Plan,
    tell: oneshot::Sender<anyhow::Result<Arc<Running>>>,
    end: oneshot::Sender<End>,
    stopped: watch::Receiver<bool>,
) -> anyhow::Result<()> {
    let (running, mounted) = match open(plan).await {
        Ok(opened) => opened,
        Err(e) => {
            drop(tell.send(Err(e)));
            return Ok(());
        }
    };
    // Before anybody asks: nothing counts as looked for that was not.
    running.repair.start();
    if tell.send(Ok(running.clone())).is_err() {
        return Ok(());
    }
    let watching = tokio::spawn(upkeep::watch(running.clone()));
    let reconciled = running.clone();
    let reconciling = running.reconciler.clone().run(move || reconciled.osds.list().iter().map(|o| o.service()).collect());
    let reconciling = tokio::spawn(reconciling);
    // Each step is taken whatever became of the one before: nothing that can still be saved is left behind.
    let mut trouble = Vec::new();
    let mut note = |what: &str, result: anyhow::Result<()>| {
        if let Err(e) = result {
            trouble.push(format!("{what}: {e:#}"));
        }
    };
    note("unmounting", serve(&running, mounted, end, stopped).await);
    if let Some(vfs) = &running.vfs {
        note("draining the mount", vfs.shutdown().await.map_err(anyhow::Error::from));
    }
    watching.abort();
    reconciling.abort();
    running.repair.stop().await;
    note("closing the metadata", running.service.shutdown().await.map_err(anyhow::Error::from));
    // It may have been met only now.
    upkeep::look_at_state(&running);
    trouble.extend(running.osds.close(running.service.log_reached()).await);
    anyhow::ensure!(trouble.is_empty(), "{}", trouble.join("; "));
    Ok(())
}

/// Writes down that the metadata's state has moved to another folder, because its own has failed.
fn on_state_moved(osds: Arc<OsdSet>, unconfirmed: Arc<AtomicBool>, cluster: u128) -> Moved {
    let tell = move |dir: &Path| {
        let data = dir.parent().ok_or("it lies in no data folder")?;
        osds.move_home(data).map_err(|e| format!("{e:#}"))
    };
    Moved { cluster: cluster.to_be_bytes(), unconfirmed, tell: Arc::new(tell) }
}

type Opened = (Arc<Running>, Option<Mounted>);

async fn open(plan: Plan) -> anyhow::Result<Opened> {
    let Plan { mut layout, mount, bucket, disk, locks, memory, accept_stale } = plan;
    let shares = Shares::of(memory);
    let clock: Arc<dyn Clock> = Arc::new(RealClock);
    let mut registry = Registry::default();
    disk.metrics().register(registry.sub_registry_with_prefix("holdfast"));
    let kernel = holdfast_objstore_ec::kernel_name();
    tracing::info!("erasure codes use the kernel {kernel}");
    registry.sub_registry_with_prefix("holdfast_ec").register("kernel", "The GF(2^8) kernel in use", Info::new(vec![("kernel", kernel)]));
    let budget = Budget::new(shares.files);
    let (states, late) = opening::open(&layout, disk.clone(), memory).await?;
    let services = states.iter().map(OsdState::service).collect();
    let osds = Arc::new(OsdSet::new(layout.clone(), states, disk.clone(), locks, shares));
    osds.remember(None)?;
    let config = ObjectsConfig { cache_bytes: shares.files / 2, ..ObjectsConfig::default() };
    let reports = Arc::new(Reports::default());
    let objects = Cluster::with_repair(services, budget.clone(), config, reports.clone());
    osds.list().iter().filter(|o| o.draining()).for_each(|o| objects.set_leaving(o.id, true));
    objects.metrics().register(registry.sub_registry_with_prefix("holdfast"));

    let packs = Arc::new(Packs { objects: objects.clone(), code: layout.code });
    let found = snapshots::read(&layout, &*disk);
    let rebuilt = match layout.lost_home() {
        Some(_) => {
            // Before anything is made that the start could not go on with: it would be made again and again.
            if let Some(why) = undecided(&*disk, &mirrors::config(&layout, &*disk, false)).filter(|_| !accept_stale) {
                bail!("{why}");
            }
            let said = snapshots::rebuild(&layout, &disk, &packs, &found).await?;
            tracing::error!("{said}");
            Some(said)
        }
        None => None,
    };
    let unconfirmed = Arc::new(AtomicBool::new(false));
    let moved = on_state_moved(osds.clone(), unconfirmed.clone(), layout.cluster);
    let service = storage::open_metadata(&layout, disk.clone(), clock.clone(), shares, accept_stale, found, moved, &mut registry).await?;
    if layout.level.get() > layout.committed_level {
        // Every cluster file is older than the metadata. They must refuse older releases before any new format is written.
        osds.remember(None)?;
    }
    if rebuilt.is_some() {
        // From now on it counts; before, the next start would have done the same again.
        osds.found_home()?;
        layout = osds.layout();
    }
    unconfirmed.store(superblock::is_restored(&*disk, &layout.meta_dir())?, Ordering::Release);
    let stale = snapshots::stale(&layout, &*disk);
    stale.iter().for_each(|dir| tracing::warn!("{}", snapshots::says_stale(&layout, dir)));
    let roots = Roots::new(disk.clone(), layout.code, osds.list(), unconfirmed.clone());
    service.reap_stripes(Arc::new(Reaper(objects.clone())));
    service.pack_stripes(packs.clone());
    service.make_snapshots(packs, roots.clone(), layout.code);
    objects.set_returning(Arc::new(Retired(service.clone())));
    let ranges = Arc::new(ServiceRanges(service.clone()));
    for osd in osds.list().iter().filter(|o| o.failure().is_none()) {
        // What former sessions still send is refused from the first moment. One that cannot is out of service by now.
        if let Err(e) = reconcile::fence(&*osd.service(), &*ranges).await {
            tracing::warn!("{}: its fences could not be raised: {e}", osd.id);
        }
    }
    ensure_home(&*service, &layout).await?;
    let repair = upkeep::repair(objects.clone(), service.clone(), osds.clone(), clock.clone(), unconfirmed.clone());
    repair.metrics().register(registry.sub_registry_with_prefix("holdfast"));
    reports.attach(repair.sink());
    let debt = debt::Gauges::default();
    debt.register(registry.sub_registry_with_prefix("holdfast"));
    roots.attach(repair.clone());

    let shared: Arc<dyn MetaService> = service.clone();
    let (vfs, mounted, shown) = match mount {
        None => (None, None, None),
        Some(options) => {
            let (vfs, mounted, shown) = open_mount(options, bucket, &layout, shared, objects.clone(), budget, clock).await?;
            vfs.metrics().register(registry.sub_registry_with_prefix("holdfast"));
            (Some(vfs), Some(mounted), Some(shown))
        }
    };
    let metas_gone = osds.metas_gone();
    let running = Running {
        layout,
        shares,
        osds,
        repair,
        objects,
        reconciler: Reconciler::new(ranges),
        service,
        roots,
        rebuilt,
        stale: Mutex::new(stale),
        lacking: Lacking::default(),
        metas_gone: Mutex::new(metas_gone),
        vfs,
        mount: shown,
        registry: Mutex::new(registry),
        debt,
        unconfirmed,
        way_out: OnceLock::new(),
        io_engine: real::runtime::io_engine(),
        data: tokio::runtime::Handle::current(),
    };
    let running = Arc::new(running);
    tokio::spawn(osds::watch(Arc::downgrade(&running)));
    tokio::spawn(osds::leave_out_lost(Arc::downgrade(&running)));
    tokio::spawn(osds::take_in_late(Arc::downgrade(&running), late));
    Ok((running, mounted))
}

async fn open_mount(
    mut options: MountOptions,
    bucket: String,
    layout: &Layout,
    service: Arc<dyn MetaService>,
    objects: Arc<dyn Objects>,
    budget: Budget,
    clock: Arc<dyn Clock>,
) -> anyhow::Result<(Arc<Vfs>, Mounted, Mount)> {
    let kernel = Kernel::default();
    let config = holdfast_fs_vfs::Config::default();
    let name = Bytes::copy_from_slice(bucket.as_bytes());
    let vfs = Vfs::connect(service, objects, name, Arc::new(kernel.clone()), budget, clock, config).await.map_err(|e| match e {
        VfsError::NotFound => {
            anyhow!(
                "there is no bucket {bucket} to mount; start without --bucket and make it: holdfast fs create {bucket} --data {}",
                layout.home().display()
            )
        }
        VfsError::NotSupported => anyhow!("the bucket {bucket} cannot be mounted: it was made over S3 and is flat, its keys are no paths"),
        other => anyhow!("cannot open the bucket {bucket}: {other}"),
    })?;
    options.fsname = format!("{SOURCE_PREFIX}{}", layout.home().display());
    let mounted = holdfast_fs_fuse::mount(&options, Arc::new(VfsAdapter::new(vfs.clone())))?;
    kernel.attach(mounted.notifier());
    let binding = match options.binding {
        Binding::Dev => "dev",
        Binding::Fuser => "fuser",
    };
    let shown = Mount { point: options.mountpoint, bucket, binding, transport: mounted.transport() };
    Ok((vfs, mounted, shown))
}

/// The tree bucket `home`, made on the first start.
async fn ensure_home(service: &dyn MetaService, layout: &Layout) -> anyhow::Result<()> {
    let meta = service.connect("start", false, Arc::new(NoEvents)).await?;
    let name = Bytes::from_static(HOME);
    let there = meta.buckets().await?.iter().any(|b| b.name == name);
    if !there {
        // SAFETY: these calls only read the process's ids.
        let owner = unsafe { Owner { uid: libc::geteuid(), gid: libc::getegid() } };
        meta.submit(Command::CreateBucket { name, shape: Shape::Tree, code: layout.code, owner, mode: 0o755 }).await?;
    }
    meta.close_session().await;
    Ok(())
}

/// Serves the mount until told to stop, then takes it away while it is still served.
async fn serve(
    running: &Running,
    mounted: Option<Mounted>,
    end: oneshot::Sender<End>,
    mut stopped: watch::Receiver<bool>,
) -> anyhow::Result<()> {
    let Some(mounted) = mounted else {
        // A closed channel means that the process is on its way out too.
        let _ = stopped.wait_for(|s| *s).await;
        drop(end);
        return Ok(());
    };
    let unmounter = mounted.unmounter();
    let mut serving = tokio::spawn(mounted.run());
    let over = tokio::select! {
        _ = stopped.wait_for(|s| *s) => None,
        over = &mut serving => Some(over),
    };
    if let Some(over) = over {
        drop(end.send(match over {
            Ok(Ok(())) => End::Unmounted,
            Ok(Err(e)) => End::Failed(format!("the mount failed: {e}")),
            Err(e) => End::Failed(format!("the mount's loop panicked: {e}")),
        }));
        let _ = stopped.wait_for(|s| *s).await;
        return Ok(());
    }
    let mut drained = Ok(());
    if let Some(vfs) = &running.vfs {
        // What can be written is written before users lose the mount.
        drained = vfs.sync_all().await;
        if let Err(e) = &drained {
            tracing::warn!("draining the mount: {e}");
        }
    }
    match unmounter.unmount().await? {
        Unmounted::Detached => {
            tracing::warn!("the mount is in use: it is detached, and its users have {} s to close their files", DETACHED_MAX.as_secs());
            if tokio::time::timeout(DETACHED_MAX, &mut serving).await.is_err() {
                if let Some(vfs) = &running.vfs {
                    let rest = vfs.sync_all().await;
                    if let Err(e) = &rest {
                        tracing::warn!("draining the detached mount: {e}");
                    }
                    drained = drained.and(rest);
                }
                serving.abort();
            }
        }
        Unmounted::Clean | Unmounted::Absent => match serving.await {
            Ok(Ok(())) => {}
            Ok(Err(e)) => tracing::warn!("the mount's loop: {e}"),
            Err(e) => tracing::warn!("the mount's loop: {e}"),
        },
    }
    drained.context("written data is lost")
}

/// Deletes retired stripes for the metadata service.
struct Reaper(Arc<Cluster>);

impl StripeReaper for Reaper {
    fn delete(&self, stripes: Vec<Arc<StripeMeta>>) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move { self.0.delete(stripes).await.map_err(|e| e.to_string()) })
    }
}

/// What is about to be deleted, for writes that find the devices full.
struct Retired(Arc<Service>);

impl Returning for Retired {
    fn pending(&self) -> u64 {
        self.0.returning()
    }
    fn worn(&self) -> u64 {
        self.0.worn_bytes()
    }
    fn rewritten(&self) -> u64 {
        self.0.rewritten_bytes()
    }
    fn hurry(&self) {
        self.0.hurry_returning();
    }
}
