//! The mounts of `holdfast up`: that of `--mount`, and those that `holdfast mount DATA_DIR` adds.
//! Each is one more session on the data thread.

use super::restart::{self, Inherited};
use super::{Mount, Plan, Server};
use crate::api::Kind;
use crate::frontends::Backend;
use crate::storage::cache;
use crate::storage::osds::OsdSet;
use anyhow::ensure;
use holdfast_fs_fuse::MountOptions;
use holdfast_fs_vfs::MountGroup;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::text::shell_word;
use holdfast_objstore_base::told::Told;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use tokio::sync::Notify;

const MOUNTS_MAX: usize = 64;

#[derive(Serialize, Deserialize)]
pub enum MountCommand {
    /// Replies [`Added`].
    Add(NewMount),
    /// Replies once the mount has ended and is drained.
    Wait(u64),
    /// Unmounts, then replies like `Wait`.
    Remove(u64),
}

#[derive(Serialize, Deserialize)]
pub struct NewMount {
    /// Absolute.
    pub point: PathBuf,
    pub bucket: String,
    pub options: Vec<String>,
    /// Replaces the source in the mount table.
    pub label: Option<String>,
    /// The caller's [`mount_namespace`].
    pub namespace: Option<PathBuf>,
    /// Set for an automount point, whose `point` is canonical.
    #[serde(default)]
    pub automount_link: Option<PathBuf>,
}

#[derive(Serialize, Deserialize)]
pub struct Added {
    pub id: u64,
    /// Lines for the user.
    pub report: Vec<String>,
}

pub fn mount_namespace() -> Option<PathBuf> {
    std::fs::read_link("/proc/self/ns/mnt").ok()
}

pub(crate) struct Mounts {
    pub backend: Backend,
    pub group: Arc<MountGroup>,
    /// A mount point must not overlap the data directories.
    osds: Arc<OsdSet>,
    /// The data directory that the mount table shows as the source.
    source: String,
    /// The mount of `--mount`.
    first: OnceLock<Mount>,
    entries: Mutex<BTreeMap<u64, Arc<Entry>>>,
    /// Held while a mount is added.
    admission: tokio::sync::Mutex<Admission>,
}

#[derive(Default)]
struct Admission {
    last_id: u64,
    closed: bool,
}

struct Entry {
    mount: Mount,
    stop: Notify,
    outcome: Told<Option<Result<(), String>>>,
}

impl Entry {
    async fn ended(&self) -> anyhow::Result<()> {
        self.outcome.until(Clone::clone).await.map_err(anyhow::Error::msg)
    }
}

impl Mounts {
    pub fn new(mut backend: Backend, osds: Arc<OsdSet>, home: &Path) -> Arc<Mounts> {
        let (group, source) = (MountGroup::new(backend.budget.clone()), home.display().to_string());
        backend.config.group = Some(group.clone());
        let (first, entries, admission) = Default::default();
        Arc::new(Mounts { backend, group, osds, source, first, entries, admission })
    }

    /// Serves `--mount`. The caller stops it.
    pub async fn start_first(&self, options: MountOptions, bucket: String) -> anyhow::Result<Server> {
        let source = self.source.clone();
        let create_hint =
            format!("start without --bucket and create it: holdfast bucket create {} --data {}", shell_word(&bucket), shell_word(&source));
        let server = Server::start(
            Plan { id: 0, cluster: self.osds.layout().cluster, options, bucket, source, label: None, create_hint, token: None },
            &self.backend,
        )
        .await?;
        self.first.get_or_init(|| server.mount.clone());
        Ok(server)
    }

    /// Continues the mounts of the previous process. Returns that of `--mount`, which the caller stops.
    pub async fn resume(
        self: &Arc<Self>,
        inherited: Vec<Inherited>,
        serve_admin: impl Fn() -> ServeAdmin,
    ) -> anyhow::Result<Option<Server>> {
        let mut admission = self.admission.lock().await;
        Ok(self.enter(restart::resume(inherited, &self.backend).await?, &mut admission, serve_admin))
    }

    /// Mounts a stopped mount afresh. Returns it if it is that of `--mount`.
    pub async fn replace(self: &Arc<Self>, stopped: Inherited, serve_admin: impl Fn() -> ServeAdmin) -> anyhow::Result<Option<Server>> {
        let mut admission = self.admission.lock().await;
        let (id, server) = (stopped.plan.id, Server::replace(stopped, &self.backend).await?);
        Ok(self.enter(vec![(id, server)], &mut admission, serve_admin))
    }

    fn enter(
        self: &Arc<Self>,
        servers: Vec<(u64, Server)>,
        admission: &mut Admission,
        serve_admin: impl Fn() -> ServeAdmin,
    ) -> Option<Server> {
        let mut first = None;
        for (id, server) in servers {
            if id == 0 {
                self.first.get_or_init(|| server.mount.clone());
                first = Some(server);
            } else {
                admission.last_id = admission.last_id.max(id);
                self.watch(id, server, serve_admin());
            }
        }
        first
    }

    /// No mount is added while the result lives.
    pub async fn hold_still(&self) -> impl Sized {
        self.admission.lock().await
    }

    fn watch(self: &Arc<Self>, id: u64, server: Server, serve_admin: ServeAdmin) {
        let entry = Arc::new(Entry { mount: server.mount.clone(), stop: Notify::new(), outcome: Told::new(None) });
        self.entries.lock().insert(id, entry.clone());
        let admin = serve_admin(&entry.mount.point);
        tokio::spawn(serve(self.clone(), id, entry, server, admin));
    }

    pub fn list(&self) -> Vec<Mount> {
        self.first.get().cloned().into_iter().chain(self.entries.lock().values().map(|entry| entry.mount.clone())).collect()
    }

    pub fn has_added(&self) -> bool {
        !self.entries.lock().is_empty()
    }

    /// Drains and unmounts the added mounts, and refuses new ones.
    pub async fn stop_added(&self) -> anyhow::Result<()> {
        self.admission.lock().await.closed = true;
        let entries: Vec<_> = self.entries.lock().values().cloned().collect();
        entries.iter().for_each(|entry| entry.stop.notify_one());
        crate::all_of(futures::future::join_all(entries.iter().map(|entry| entry.ended())).await)
    }
}

/// Serves the admin socket of a mount point until it is dropped.
pub(crate) type ServeAdmin = Box<dyn FnOnce(&Path) -> BoxFuture<'static, anyhow::Result<()>> + Send>;

impl MountCommand {
    pub(crate) async fn run(self, mounts: Arc<Mounts>, serve_admin: ServeAdmin) -> anyhow::Result<Option<Added>> {
        let id = match self {
            // In a task, so that a caller who hangs up leaves no half-made mount.
            Self::Add(new) => return Ok(Some(tokio::spawn(add(mounts, new, serve_admin)).await??)),
            Self::Wait(id) | Self::Remove(id) => id,
        };
        let Some(entry) = mounts.entries.lock().get(&id).cloned() else { return Ok(None) };
        if matches!(self, Self::Remove(_)) {
            entry.stop.notify_one();
        }
        entry.ended().await.map(|()| None)
    }
}

async fn add(mounts: Arc<Mounts>, new: NewMount, serve_admin: ServeAdmin) -> anyhow::Result<Added> {
    if new.namespace != mount_namespace() {
        return Err(Kind::Invalid
            .because(format!("`holdfast up` runs in another mount namespace; {}", way_to_mount(&mounts, &new)))
            .into());
    }
    let options = MountOptions { automount_link: new.automount_link, ..super::options(&new.options, &new.point)? };
    let others = mounts.clone();
    let options = tokio::task::spawn_blocking(move || check_point(&others, options)).await?.map_err(|why| Kind::Invalid.of(why))?;
    let mut admission = mounts.admission.lock().await;
    ensure!(!admission.closed, "`holdfast up` is stopping");
    ensure!(mounts.list().len() < MOUNTS_MAX, "one process serves at most {MOUNTS_MAX} mounts");
    let create_hint = format!("create it: holdfast bucket create {} --data {}", shell_word(&new.bucket), shell_word(&mounts.source));
    admission.last_id += 1;
    let (id, source) = (admission.last_id, mounts.source.clone());
    let plan =
        Plan { id, cluster: mounts.osds.layout().cluster, options, bucket: new.bucket, source, label: new.label, create_hint, token: None };
    let server = Server::start(plan, &mounts.backend).await?;
    let added = Added { id, report: server.mount.startup_report() };
    mounts.watch(id, server, serve_admin);
    Ok(added)
}

/// The sandbox of a packaged node cannot mount, but its bucket can be mounted over the network.
fn way_to_mount(mounts: &Mounts, new: &NewMount) -> String {
    let map = mounts.backend.cluster.as_ref().map(|cluster| cluster.map());
    let Some(node) = map.as_ref().and_then(|map| map.nodes.get(&mounts.osds.layout().node())) else {
        return "run this command there".into();
    };

    let bucket = shell_word(&new.bucket);
    let token = shell_word(format!("{}.token", new.bucket));
    let data = shell_word(&mounts.source);
    let source = shell_word(format!("{}/{}", node.address, new.bucket));
    let point = shell_word(&new.point);
    let options = String::from_iter(new.options.iter().map(|option| format!(" -o {}", shell_word(option))));
    format!(
        "mount the bucket over the network instead, with these commands or with the unit holdfast-mount@:\n  \
         holdfast token create --client --bucket {bucket} --data {data} > {token}\n  \
         holdfast mount {source} {point} --token-file {token} --background{options}"
    )
}

/// Returns the options with a canonical mount point. Blocks.
fn check_point(mounts: &Mounts, mut options: MountOptions) -> anyhow::Result<MountOptions> {
    let point = holdfast_fs_fuse::check_mountpoint(&options)?;
    super::keep_apart(&point, &mounts.osds.layout(), mounts.osds.disk())?;
    if let Some(cache) = mounts.backend.objects.disk_cache() {
        let dir = PathBuf::from(cache.status().dir);
        ensure!(!cache::lies_in(&dir, &point), "the disk cache in {} would lie in this mount; choose another mount point", dir.display());
    }
    // The data thread would wait for itself when it aborts a mount below another.
    for other in mounts.list().into_iter().map(|mount| mount.located().canonical_point).filter(|other| *other != point) {
        let is_nested = point.starts_with(&other) || other.starts_with(&point);
        ensure!(!is_nested, "{} and the mount {} contain each other; choose another mount point", point.display(), other.display());
    }
    options.mountpoint = point;
    Ok(options)
}

async fn serve(mounts: Arc<Mounts>, id: u64, entry: Arc<Entry>, mut server: Server, admin: impl Future<Output = anyhow::Result<()>>) {
    let served = tokio::select! {
        outcome = server.ended() => outcome,
        outcome = admin => outcome,
        () = entry.stop.notified() => Ok(()),
    };
    let stopped = server.stop().await;
    let outcome = crate::all_of([served, stopped]).map_err(|e| format!("{}: {e:#}", entry.mount.point.display()));
    mounts.entries.lock().remove(&id);
    entry.outcome.tell(|ended| *ended = Some(outcome.inspect_err(|why| tracing::error!("{why}"))));
}
