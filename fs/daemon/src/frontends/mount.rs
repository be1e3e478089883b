//! A FUSE mount of one bucket, for `holdfast up --mount` and `holdfast mount`.

mod access_times;
pub mod added;
pub(crate) mod archives;
mod code;
pub(crate) mod restart;
pub mod stopped;

use super::Backend;
use super::kernel::Kernel;
use crate::api::Kind;
use crate::settings::AfterLoss;
use crate::supervision::SharedMemory;
use anyhow::{Context, anyhow, bail};
use bytes::Bytes;
use holdfast_fs_fuse::{
    Binding, Filesystem, FlatAdapter, LoopError, MountOptions, Mounted, OnLoss, Pauser, Place, RunError, SyncCover, Unmounted, Unmounter,
    VfsAdapter, WindDown,
};
use holdfast_fs_node::Client;
use holdfast_fs_vfs::ledger::Ledger;
use holdfast_fs_vfs::{Config, ConnectError, Error as VfsError, FlatView, Legacy, Loss, Vfs};
use holdfast_objstore_base::real::{RealClock, RealDisk};
use holdfast_objstore_host::layout::Layout;
use holdfast_objstore_proto::meta::Shape;
use holdfast_objstore_proto::parity::Parity;
use parking_lot::Mutex;
use restart::{Inherited, Keeping};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::OnceCell;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, sleep, timeout};

/// `holdfast:` and the first data folder: what a mount shows as its source, so that a mount point leads to its process.
pub const SOURCE_PREFIX: &str = "holdfast:";

/// How long a mount in use may keep the end waiting before it is detached and cut off.
const DETACHED_MAX: Duration = Duration::from_secs(5);
/// A mount with nothing to write stops after this long without a leader. Its session expires by itself.
const LEADERLESS_MAX: Duration = Duration::from_secs(10);
const WRITTEN_POLL: Duration = Duration::from_millis(100);
const UNAVAILABLE: &str = "the cluster is unavailable";

/// The kernel has ended the connection, and the mount is still in place.
#[derive(Debug)]
pub(crate) struct Aborted(PathBuf);

impl std::fmt::Display for Aborted {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} was aborted while in use, as by `umount -f`, and gives errors until it is mounted again", self.0.display())
    }
}

impl std::error::Error for Aborted {}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Plan {
    /// 0 for the mount that the command line names.
    pub id: u64,
    /// Inode numbers mean nothing in another cluster.
    pub cluster: u128,
    pub options: MountOptions,
    pub bucket: String,
    /// The data directory or the remote bucket, for the mount table.
    pub source: String,
    /// Replaces the source, because mount(8) recognises a mount by the text in /etc/fstab.
    pub label: Option<String>,
    /// What to tell the user if the bucket does not exist.
    pub create_hint: String,
    /// The token of a remote mount. Only that token can take over the session, and its file may be gone by then.
    pub token: Option<String>,
}

/// Makes everything written so far durable: on the mount at the canonical path `point`, or on all if it is empty.
pub(crate) async fn sync(mut mounts: Vec<Mount>, point: String) -> Result<(), String> {
    mounts.retain(|mount| point.is_empty() || mount.canonical_point == Path::new(&point));
    if mounts.is_empty() {
        return Err(if point.is_empty() { "this process has no mount".into() } else { format!("{point} is not a mount of this process") });
    }
    // The CSI mounter syncs all mounts of a process before it ends them, and a stopped one has nothing to wait for.
    mounts.retain(|mount| !point.is_empty() || !mount.vfs.is_stopped());
    futures::future::join_all(mounts.into_iter().map(Mount::sync)).await.into_iter().collect()
}

/// What a mount shows. `status` lists these as `mount_views`.
#[derive(Clone, Serialize, Deserialize)]
pub struct MountView {
    /// Canonical.
    pub point: String,
    pub bucket: String,
    /// The names that lead from the bucket's root to the mounted directory.
    pub subdir: Vec<String>,
    /// The name of the directory of snapshots, if the mount has one.
    pub snapdir: Option<String>,
    /// The snapshot that is mounted instead of the bucket.
    pub snapshot: Option<String>,
    /// `major:minor`, which all bind mounts of the mount share.
    pub device: Option<String>,
}

/// The Holdfast mount that shows on a canonical path. It reads only the mount table, so a hung mount does not block it.
pub(crate) fn table_entry(point: &Path) -> Option<holdfast_objstore_base::real::MountLine> {
    // The last mount on a point is the one that shows.
    holdfast_objstore_base::real::mounts().ok()?.into_iter().rfind(|mount| mount.at == point).filter(holdfast_fs_fuse::is_holdfast)
}

/// What other threads may use of a mount.
#[derive(Clone)]
pub struct Mount {
    pub point: PathBuf,
    /// Resolved once, because a walk through an automount point waits while the automounter mounts or unmounts it.
    pub canonical_point: PathBuf,
    pub bucket: String,
    pub view: MountView,
    pub vfs: Arc<Vfs>,
    binding: &'static str,
    transport: &'static str,
    sync_cover: SyncCover,
    runtime: Handle,
    /// Weak, because the mount must end with its server.
    unmounter: Weak<Unmounter>,
    /// `None` unless a supervisor keeps the mount.
    pauser: Option<Pauser>,
    place: Place,
    /// The last mount point that [`Mount::located`] has found.
    last_point: Arc<Mutex<PathBuf>>,
    /// The loss of the mount that `--after-loss remount` has replaced with this one, until a sync has reported it.
    unreported: Arc<Mutex<Option<Loss>>>,
}

impl Mount {
    /// Updates the paths, in case a directory above the mount point was renamed. It reads the mount table.
    pub(crate) fn located(mut self) -> Self {
        if let Some(found) = self.place.find().filter(|_| self.vfs.is_mounted()) {
            *self.last_point.lock() = found;
        }
        let point = self.last_point.lock().clone();
        if point != self.canonical_point {
            self.view.point = point.display().to_string();
            self.point = point.clone();
            self.canonical_point = point;
        }
        self
    }

    pub fn startup_report(&self) -> Vec<String> {
        let mut lines = vec![format!("mount: {}", self.point.display()), format!("sync: {}", self.describe_sync().1)];
        if self.vfs.bucket().shape == Shape::Flat {
            lines.push(format!("read-only: {} is a flat bucket; an object `a` is hidden if other keys start with `a/`", self.bucket));
            lines.push(format!(
                "read-only: for a writable copy, run `holdfast bucket clone {} NEW --shape tree`; after `holdfast cluster set \
                 --new-buckets tree`, buckets that are created over S3 mount read-write",
                self.bucket
            ));
        }
        lines
    }

    pub fn status(&self) -> Value {
        json!({ "point": self.point, "binding": self.binding, "transport": self.transport })
    }

    /// How the mount keeps the promise of sync(2): a word for programs, and a sentence.
    fn describe_sync(&self) -> (&'static str, String) {
        match &self.sync_cover {
            SyncCover::Syncfs => ("syncfs", "covers all files".into()),
            SyncCover::Close(why) => {
                ("close", format!("does not reach this mount ({why}), so close and rename commit; open files need fsync"))
            }
            SyncCover::Waived => ("none", "covers nothing, because of -o nosyncfs".into()),
        }
    }

    pub fn sync_status(&self) -> Value {
        let (by, text) = self.describe_sync();
        json!({ "mount": self.point.display().to_string(), "by": by, "text": text })
    }

    /// The mount point, if the kernel's NFS server uses this mount although it continues after a loss.
    pub fn unsafe_export(&self) -> Option<Value> {
        self.vfs.hides_losses_from_nfs().then(|| self.point.display().to_string().into())
    }

    /// How often this mount has discarded data after `write` had accepted it. `None` if it never has.
    pub fn dropped_writes(&self) -> Option<Value> {
        let errors = self.vfs.dropped_writes();
        (errors > 0 && !self.vfs.is_stopped()).then(|| {
            let lost = self.vfs.lost_paths();
            json!({
                "mount": self.point.display().to_string(),
                "errors": errors,
                "unreadable_files": self.vfs.unreadable_files(),
                "lost_count": lost.count,
                "lost_paths": lost.paths,
            })
        })
    }

    /// `None` unless accepted writes wait for space.
    pub fn awaiting_space(&self) -> Option<Value> {
        self.vfs.awaits_space().then(|| json!({ "mount": self.point.display().to_string(), "bytes": self.vfs.unsynced_bytes() }))
    }

    /// After a failure the mount keeps writing its former code, and repair re-encodes those stripes.
    pub(crate) async fn reload_code(self) {
        if let Ok(Err(e)) = self.runtime.spawn(async move { self.vfs.reload_code().await }).await {
            tracing::warn!("a mount could not read the new code of its bucket: {e}");
        }
    }

    async fn sync(self) -> Result<(), String> {
        let vfs = self.vfs.clone();
        let drained = self.runtime.spawn(async move { vfs.syncfs().await }).await;
        if let Some(loss) = self.vfs.loss() {
            return Err(stopped::describe(&self, &loss));
        }
        if let Some(loss) = self.unreported.lock().take() {
            self.vfs.set_crash_report(false);
            return Err(stopped::describe_replaced(&self, &loss));
        }
        drained.map_err(|e| format!("the data thread ended: {e}"))?.map_err(|e| format!("some data could not be written: {e}"))
    }
}

/// The task that answers the kernel.
pub(crate) struct Server {
    pub mount: Mount,
    pub wind_down: WindDown,
    unmounter: Arc<Unmounter>,
    cluster: Option<Arc<Client>>,
    /// `None` once the task has ended.
    task: Option<JoinHandle<anyhow::Result<()>>>,
    after_loss: AfterLoss,
    /// The sync at unmount has failed. The process goes on, and reports this when the mount is stopped.
    lost_writes: Option<anyhow::Error>,
    /// The result of [`Vfs::shutdown`], which runs once.
    shutdown: Arc<OnceCell<Result<(), VfsError>>>,
    /// The task of [`Self::close_session_when_written`].
    closing: JoinSet<()>,
}

/// A session and its vfs, which the kernel does not use yet.
struct Opened {
    plan: Plan,
    vfs: Arc<Vfs>,
    kernel: Kernel,
    /// `None` without a supervisor.
    ledger: Option<Arc<SharedMemory>>,
}

impl Opened {
    async fn connect(mut plan: Plan, backend: &Backend, legacy: Option<Arc<Legacy>>) -> anyhow::Result<Self> {
        let Plan { options, bucket, source, label, create_hint, .. } = &mut plan;
        let Backend { meta, objects, budget, config, .. } = backend.clone();
        check_timeout(options, config.outage_timeout)?;
        if options.parity == Parity::Nodes && objects.parity() != Parity::Nodes {
            bail!(Kind::Invalid.because(
                "parity=nodes needs a remote mount of a cluster with OSDs; a local mount has no link to relieve, and an S3 store has no parity"
            ));
        }

        let kernel = Kernel::default();
        let name = Bytes::copy_from_slice(bucket.as_bytes());
        let (snapdir, subdir) = (options.snapdir.clone().map(Bytes::from), options.subdir.iter().cloned().map(Bytes::from).collect());
        let is_kept = backend.supervisor.is_some() && options.binding == Binding::Dev;
        let ledger = is_kept.then(SharedMemory::create).transpose().context("cannot create the handover state")?.map(Arc::new);

        let on_loss = options.on_loss.or(backend.recovery.options.on_loss);
        let config = Config {
            stops_after_crash: on_loss != Some(OnLoss::Continue),
            stops_after_eviction: on_loss == Some(OnLoss::Stop),
            reports_to_authors: on_loss.is_none(),
            starts_read_only: options.read_only || options.snapshot.is_some(),
            dirsync: options.dirsync,
            syncclose: options.syncclose,
            write_behind: options.write_behind,
            cache_rw: options.cache_rw,
            snapdir,
            subdir,
            snapshot: options.snapshot.clone().map(Bytes::from),
            ledger: ledger.clone().map_or_else(Ledger::default, |memory| Ledger::new(memory)),
            legacy,
            archives: backend.archives.clone().map(|archives| Arc::new(archives.of_mount(&options.mountpoint)) as _),
            ..config
        };

        let vfs = Vfs::connect(meta, objects, name, Arc::new(kernel.clone()), budget, Arc::new(RealClock), config).await;
        let vfs = vfs.map_err(|e| match e {
            ConnectError::Failed(VfsError::NotFound) => {
                Kind::NotFound.because(format!("there is no bucket {bucket} to mount; {create_hint}")).into()
            }
            ConnectError::Failed(VfsError::NotPermitted) => Kind::Denied
                .because(format!("the token does not allow the bucket {bucket}; a token never covers a bucket that was created again"))
                .into(),
            ConnectError::Failed(VfsError::Stale) if let Some(name) = &options.snapshot => {
                Kind::NotFound.because(format!("{bucket} has no snapshot named {name}; see `holdfast snapshot list {bucket}`")).into()
            }
            ConnectError::Failed(VfsError::NotDir) => Kind::NotFound
                .because(format!(
                    "there is no directory {} in the bucket {bucket}; symbolic links are not followed",
                    options.subdir.join("/")
                ))
                .into(),
            ConnectError::Failed(VfsError::NotSupported) if !options.subdir.is_empty() => {
                Kind::Invalid.because(format!("{bucket} is a flat bucket, which has no subdirectories to mount")).into()
            }
            other => anyhow!("cannot open the bucket {bucket}: {other}"),
        })?;

        options.fsname = label.clone().unwrap_or_else(|| format!("{SOURCE_PREFIX}{source}"));
        options.read_only |= vfs.mounted_snapshot().is_some() || vfs.bucket().shape == Shape::Flat;
        vfs.set_notes_reads(options.atime && !options.read_only);
        Ok(Self { plan, vfs, kernel, ledger })
    }

    async fn filesystem(&self, backend: &Backend, legacy: Option<&Legacy>) -> anyhow::Result<(Arc<dyn Filesystem>, WindDown)> {
        let files = VfsAdapter::new(self.vfs.clone()).with_metrics(backend.fuse.clone());
        let files = if self.plan.options.root_squash { files.with_root_squash() } else { files };
        let wind_down = files.wind_down();
        if self.vfs.bucket().shape == Shape::Tree || self.vfs.is_stopped() {
            return Ok((Arc::new(files), wind_down));
        }
        let view = FlatView::new(self.vfs.clone()).await?;
        legacy.iter().for_each(|legacy| view.adopt(legacy));
        Ok((Arc::new(FlatAdapter { view, files }), wind_down))
    }
}

impl Server {
    /// Mounts the bucket and serves it on the data thread.
    pub async fn start(plan: Plan, backend: &Backend) -> anyhow::Result<Server> {
        backend.data.spawn(Self::open(plan, None, backend.clone())).await.context("the data thread ended")?
    }

    /// Mounts afresh in the place of a stopped mount.
    pub async fn replace(stopped: Inherited, backend: &Backend) -> anyhow::Result<Server> {
        let mut plan = stopped.plan.clone();
        plan.options.automount_link = None;
        let loss = stopped.legacy.loss.clone();
        let server = backend.data.spawn(Self::open(plan, Some(stopped), backend.clone())).await.context("the data thread ended")??;
        let unreported = loss.filter(|loss| loss.inodes > 0 && server.after_loss == AfterLoss::Remount);
        server.mount.vfs.set_crash_report(unreported.is_some());
        *server.mount.unreported.lock() = unreported;
        Ok(server)
    }

    async fn open(plan: Plan, replaced: Option<Inherited>, backend: Backend) -> anyhow::Result<Server> {
        let opened = Opened::connect(plan, &backend, None).await?;
        if let Some(stopped) = &replaced {
            opened.vfs.inherit_losses(&stopped.legacy).await;
        }
        let (filesystem, wind_down) = opened.filesystem(&backend, None).await?;
        let helpers = backend.helpers.first(opened.plan.options.helper_threads()).await?;
        // This thread may already serve other mounts.
        let supervisor = backend.supervisor.clone();
        let wanted = MountOptions { supervisor: supervisor.as_ref().map(|link| link.history.pid), ..opened.plan.options.clone() };
        let mounting = tokio::task::spawn_blocking(move || {
            // As late as possible, because without root, programs see the directory below the mount in between.
            if let Some((replaced, supervisor)) = replaced.zip(supervisor) {
                replaced.make_way(&supervisor);
            }
            holdfast_fs_fuse::mount(&wanted, filesystem)
        });
        let mut mounted = mounting.await??;
        let kept = restart::keep(&opened, &mut mounted, &backend)?;
        opened.kernel.attach(mounted.notifier(), mounted.refresher());
        Ok(Self::serve(opened, mounted, wind_down, helpers, kept, &backend))
    }

    fn serve(
        opened: Opened,
        mounted: Mounted,
        wind_down: WindDown,
        helpers: Vec<Handle>,
        kept: Option<Keeping>,
        backend: &Backend,
    ) -> Server {
        let (Opened { plan: Plan { options, bucket, .. }, vfs, .. }, cluster) = (opened, backend.cluster.clone());
        let binding = match options.binding {
            Binding::Dev => "dev",
            Binding::Fuser => "fuser",
        };

        let sync_cover = mounted.sync_cover().clone();
        if matches!(sync_cover, SyncCover::Close(_)) {
            vfs.commit_at_close();
        }

        let code_updates = code::keep_current(vfs.clone(), cluster.clone());
        let (canonical_point, transport) = (mounted.path().into(), mounted.transport());

        let snapdir = options.snapdir.filter(|_| options.subdir.is_empty() && options.snapshot.is_none());
        let view = MountView {
            point: mounted.path().display().to_string(),
            device: table_entry(mounted.path()).map(|entry| entry.device),
            bucket: bucket.clone(),
            subdir: options.subdir,
            snapdir,
            snapshot: options.snapshot,
        };
        let (point, runtime, unmounter, pauser) =
            (options.mountpoint, Handle::current(), Arc::new(mounted.unmounter()), kept.as_ref().map(|kept| kept.pauser.clone()));
        let mount = Mount {
            point,
            canonical_point,
            bucket,
            view,
            vfs,
            binding,
            transport,
            sync_cover,
            runtime,
            unmounter: Arc::downgrade(&unmounter),
            pauser,
            place: mounted.place().clone(),
            last_point: Arc::new(Mutex::new(mounted.path().into())),
            unreported: Arc::default(),
        };

        let (addresses, stop) =
            (restart::note_addresses(mount.vfs.clone(), cluster.clone()), stopped::watch(mount.clone(), backend.clone()));
        let mut beside = JoinSet::new();
        let remounts = access_times::follow_remounts(mount.vfs.clone(), mount.view.device.clone());
        beside.spawn(futures::future::join4(code_updates, addresses, stop, remounts));

        let served = run_until_unmounted(mounted, helpers, mount.clone());
        let run = async move {
            let _until_the_end = kept;
            tokio::select! {
                biased;
                ended = served => ended,
                _ = beside.join_next() => bail!("a task of the mount has ended"),
            }
        };

        let after_loss = backend.recovery.options.after_loss;
        let (task, shutdown, closing) = (Some(tokio::spawn(run)), Arc::default(), JoinSet::new());
        Server { mount, wind_down, unmounter, cluster, task, after_loss, lost_writes: None, shutdown, closing }
    }

    /// Completes once, when the mount is gone. An unmount from outside gives `Ok`. Cancel-safe.
    pub async fn ended(&mut self) -> anyhow::Result<()> {
        let Some(task) = &mut self.task else { return std::future::pending().await };
        let outcome = task.await;
        self.task = None;
        let Err(error) = outcome.context("the mount's loop panicked")? else { return Ok(()) };
        match error.downcast::<RunError>() {
            Ok(RunError::Loop(LoopError::Sync(error))) => {
                let lost = anyhow::Error::new(error).context(describe_lost_writes(&self.mount.vfs));
                tracing::error!("unmounting {}: {lost:#}", self.mount.point.display());
                self.lost_writes = Some(lost);
                Ok(())
            }
            Ok(error) => Err(error).context("the mount failed"),
            Err(aborted) => Err(aborted),
        }
    }

    /// For a process that goes on after [`Self::ended`]. The bucket counts as mounted until the session is closed.
    pub fn close_session_when_written(&mut self) {
        let (vfs, shutdown) = (self.mount.vfs.clone(), self.shutdown.clone());
        let close = async move {
            // A shutdown gives up on writes that stall. They can wait for as long as the process runs.
            while vfs.has_unsynced() {
                sleep(WRITTEN_POLL).await;
            }
            shutdown.get_or_init(|| vfs.shutdown()).await;
        };
        self.closing.spawn_on(close, &self.mount.runtime);
    }

    /// Drains and unmounts. It gives up when a networked cluster stays unavailable.
    pub async fn stop(mut self) -> anyhow::Result<()> {
        let (runtime, vfs) = (self.mount.runtime.clone(), self.mount.vfs.clone());
        let stopping = runtime.spawn(async move {
            let Some(cluster) = self.cluster.clone() else { return self.drain().await };
            let (vfs, mut waits) = (self.mount.vfs.clone(), 0);
            // Waiting for space counts as progress.
            let remaining = || {
                waits += u64::from(vfs.stop_awaits_space());
                u64::MAX - vfs.metrics().write_progress() - waits
            };
            tokio::select! {
                why = cluster.expelled() => self.abandon(&why).await,
                drained = self.drain() => drained,
                () = leaderless(&cluster, &vfs) => self.abandon(UNAVAILABLE).await,
                () = stalled(vfs.stop_timeout() + 2 * DETACHED_MAX, Duration::from_secs(1), remaining) => self.abandon(UNAVAILABLE).await,
            }
        });
        let stopped = stopping.await.context("the data thread ended")?;

        if stopped.is_err() && vfs.is_leased() {
            runtime.spawn(async move { vfs.save_closed_files().await }).await.context("the data thread ended")?;
        }
        stopped
    }

    async fn drain(&mut self) -> anyhow::Result<()> {
        let unmounted = self.unmount().await.context("unmounting");
        let drained = self.shutdown.get_or_init(|| self.mount.vfs.shutdown()).await.context("draining the mount");
        crate::all_of([unmounted, self.lost_writes.take().map_or(Ok(()), Err), drained])
    }

    async fn unmount(&mut self) -> anyhow::Result<()> {
        let Some(task) = self.task.as_ref().map(JoinHandle::abort_handle) else { return Ok(()) };

        if self.mount.vfs.is_stopped() && self.after_loss == AfterLoss::Exit {
            // The dead mount keeps programs out of the directory below it, until the next process replaces it.
            self.unmounter.disarm();
            task.abort();
            self.task = None;
            return Ok(());
        }

        // What can be written is written before users lose the mount.
        let mut drained = self.mount.vfs.sync_all().await.inspect_err(|e| tracing::warn!("draining the mount: {e}"));

        if matches!(self.unmounter.unmount().await?, Unmounted::Detached) {
            tracing::warn!("the mount is in use: it is detached, and its users have {} s to close their files", DETACHED_MAX.as_secs());
        }
        // Even after a clean unmount, a bind mount or another mount namespace can keep the connection open.
        match timeout(DETACHED_MAX, self.ended()).await {
            Ok(Ok(())) => {}
            Ok(Err(e)) => tracing::warn!("the mount's loop: {e:#}"),
            Err(_) => {
                let rest = self.mount.vfs.sync_all().await.inspect_err(|e| tracing::warn!("draining the detached mount: {e}"));
                drained = drained.and(rest);
                task.abort();
                self.task = None;
            }
        }

        drained.with_context(|| describe_lost_writes(&self.mount.vfs))
    }

    /// Stops serving; dropping the server then aborts the mount. It is an error unless nothing was left to write.
    async fn abandon(&mut self, why: &str) -> anyhow::Result<()> {
        if let Some(task) = self.task.take() {
            task.abort();
            let _ = task.await;
            if self.wind_down.refuses_changes() && !self.mount.vfs.has_unsynced() && self.mount.vfs.dropped_writes() == 0 {
                return Ok(());
            }
        } else if matches!(timeout(Duration::from_secs(1), self.mount.vfs.sync_all()).await, Ok(Ok(()))) {
            return self.lost_writes.take().map_or(Ok(()), Err);
        }
        bail!("the mount could not be drained because {why}; writes that were not synced may be lost")
    }
}

/// The mounts of a process that is stopping. It keeps none of them alive.
#[derive(Default)]
pub struct Stopping(Vec<Weak<Vfs>>);

impl Stopping {
    pub(crate) fn of(mounts: &[Mount]) -> Self {
        Self(mounts.iter().map(|mount| Arc::downgrade(&mount.vfs)).collect())
    }

    /// Whether the stop of one of them waits for space.
    pub fn awaits_space(&self) -> bool {
        self.0.iter().filter_map(Weak::upgrade).any(|vfs| vfs.stop_awaits_space())
    }

    /// Call it before the process exits without draining. It waits only for this machine's disk.
    pub async fn save_closed_files(&self) {
        let remote = Vec::from_iter(self.0.iter().filter_map(Weak::upgrade).filter(|vfs| vfs.is_leased()));
        futures::future::join_all(remote.iter().map(|vfs| vfs.save_closed_files())).await;
    }
}

/// Explains a failed final sync. That sync also reports earlier losses of which no program has heard.
fn describe_lost_writes(vfs: &Vfs) -> String {
    match vfs.last_loss_age().filter(|_| !vfs.has_unsynced()) {
        Some(age) => format!(
            "writes that were not synced were lost while the mount was running, most recently {} s ago, and no program received the error; \
             the log's warnings `written data is lost` list their inodes",
            age.as_secs()
        ),
        None if vfs.awaits_space() => "writes that were not synced are lost, because the disks have no space for them".into(),
        None => "writes that were not synced are lost".into(),
    }
}

/// The error is a [`RunError`] or [`Aborted`].
async fn run_until_unmounted(mounted: Mounted, helpers: Vec<Handle>, mount: Mount) -> anyhow::Result<()> {
    let unmounter = mounted.unmounter();
    mounted.run_with(helpers).await.inspect_err(|_| mount.vfs.set_unmounted())?;
    loop {
        let unmounter = unmounter.clone();
        match tokio::task::spawn_blocking(move || unmounter.is_left_dead()).await? {
            false => {
                mount.vfs.set_unmounted();
                return Ok(());
            }
            // On a kernel that cannot repeat requests, a stopped mount has no connection.
            true if mount.vfs.is_stopped() => {}
            true => bail!(Aborted(mount.point)),
        }
    }
}

/// Completes when `remaining` has not fallen for `limit`.
async fn stalled(limit: Duration, poll: Duration, mut remaining: impl FnMut() -> u64) {
    let (mut before, mut idle) = (remaining(), Duration::ZERO);
    while idle < limit {
        sleep(poll).await;
        let now = remaining();
        idle = if now < before { Duration::ZERO } else { idle + poll };
        before = now;
    }
}

/// Completes when no leader has answered for [`LEADERLESS_MAX`], or for the stop timeout while changes would be lost.
async fn leaderless(cluster: &Client, vfs: &Vfs) {
    let mut seen = Instant::now();
    while seen.elapsed() < if vfs.has_unsynced() { vfs.stop_timeout() } else { LEADERLESS_MAX } {
        sleep(Duration::from_millis(200)).await;
        if cluster.reaches_leader() {
            seen = Instant::now();
        }
    }
}

pub(crate) fn check_timeout(options: &MountOptions, timeout: Option<Duration>) -> anyhow::Result<()> {
    if timeout.is_some() && matches!(options.binding, Binding::Fuser) {
        bail!(Kind::Invalid.because("--outage-timeout needs binding=dev, because the fuser binding cannot end a waiting request"));
    }
    Ok(())
}

/// A mount over a data folder, or within one, would hide what it is made of. `point` is canonical.
pub(crate) fn keep_apart(point: &Path, layout: &Layout, disk: &RealDisk) -> anyhow::Result<()> {
    let real = |p: &Path| std::fs::canonicalize(p).unwrap_or_else(|_| p.to_path_buf());
    for dir in layout.dirs.iter().filter(|d| disk.silent(d).is_none()).map(|d| real(d)) {
        if dir.starts_with(point) || point.starts_with(&dir) {
            bail!(
                "the mount point {} and the data directory {} overlap; choose another mount point; nothing was changed",
                point.display(),
                dir.display()
            );
        }
    }
    Ok(())
}

/// The mount options that `-o` gives.
pub fn options(given: &[String], point: &Path) -> anyhow::Result<MountOptions> {
    let mut options = holdfast_fs_fuse::parse_options(&given.join(",")).map_err(anyhow::Error::msg)?;
    options.mountpoint = std::path::absolute(point)?;
    Ok(options)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_drain_is_abandoned_only_when_it_stops_progressing() {
        let mut samples = [9u64, 9, 8, 8, 7, 7, 7, 0].into_iter();
        stalled(Duration::from_millis(2), Duration::from_millis(1), || samples.next().unwrap_or(0)).await;
        assert_eq!(samples.next(), Some(0));
    }
}
