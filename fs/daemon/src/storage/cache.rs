//! `--cache-dir`: the checks at startup, the directory with its lock, the cache's thread, and its part of `status`.
//!
//! The files are in a private subdirectory, so `--cache-dir` may hold other things. The lock is on that subdirectory's descriptor. It ends
//! when the process dies or calls exec, and deleting the files does not release it.

use super::encryption::Encryption;
use crate::settings::CacheOptions;
use anyhow::{Context, bail, ensure};
use holdfast_fs_node::{Condition, Verdict};
use holdfast_objstore_base::budget::Budget;
use holdfast_objstore_base::real::{RealDisk, runtime};
use holdfast_objstore_client::Cluster;
use holdfast_objstore_client::disk_cache::{self, Config, DiskCache, Health, Metrics};
use holdfast_objstore_external::S3Store;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::fs::{DirBuilder, File, OpenOptions, Permissions, TryLockError};
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use std::time::Duration;

pub use holdfast_objstore_client::disk_cache::Status;

const SUBDIRECTORY: &str = "holdfast-cache";
/// A process that was killed may need a moment to release its lock.
const LOCK_ATTEMPTS: u32 = 20;
const LOCK_PAUSE: Duration = Duration::from_millis(100);
/// Startup waits this long for the directory, and again for the index. It then goes on, and reads miss until the disk answers.
const STARTUP_WAIT: Duration = Duration::from_secs(10);

/// A cache that has not started.
pub(crate) struct Plan {
    directory: Directory,
    size_bytes: u64,
}

/// What `holdfast cache` asks of a process. The reply is a [`Status`].
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub enum CacheCommand {
    Status,
    /// Starts or renews the warming with this id.
    Warm(u64),
    /// Also waits until the warmed data is on the disk.
    EndWarming(u64),
}

impl CacheCommand {
    pub(crate) async fn run(self, objects: &Cluster) -> Result<Status, &'static str> {
        let cache = objects.disk_cache().ok_or("this process has no disk cache; start it with --cache-dir DIR")?;
        match self {
            CacheCommand::Status => {}
            CacheCommand::Warm(id) => cache.renew_warming(id),
            CacheCommand::EndWarming(id) => {
                cache.end_warming(id);
                cache.drain().await;
            }
        }
        Ok(cache.status())
    }
}

/// The refusals that need no lock. Writes nothing.
pub(crate) fn check(options: Option<&CacheOptions>, mount: Option<&Path>) -> anyhow::Result<()> {
    let Some(CacheOptions { dir, .. }) = options.cloned() else { return Ok(()) };
    let (shown, mount) = (dir.display().to_string(), mount.map(std::path::absolute).transpose()?);
    let verdict = unless_hung(move || {
        if let Some(point) = mount.filter(|point| lies_in(&dir, point)) {
            bail!("it lies in the mount point {}", point.display());
        }
        holdfast_objstore_host::volatile::refuse_missing_device(&dir)?;
        let (existing, found) = dir.ancestors().find_map(|at| Some((at, at.metadata().ok()?))).context("it has no parent")?;
        ensure!(found.is_dir(), "{} is not a directory", existing.display());
        Ok(())
    });
    verdict.unwrap_or(Ok(())).with_context(|| format!("cannot use --cache-dir {shown}"))
}

/// Whether the files of a cache in `dir` would be on a mount at `point`. Blocks.
pub(crate) fn lies_in(dir: &Path, point: &Path) -> bool {
    let real = holdfast_fs_fuse::canonical(point).unwrap_or_else(|_| resolved(point));
    // The mount point may have a mount whose process is this one, so the names are compared first.
    dir.starts_with(point) || dir.starts_with(&real) || resolved(&dir.join(SUBDIRECTORY)).starts_with(real)
}

/// With the links in its parent resolved, as far as that exists.
fn resolved(path: &Path) -> PathBuf {
    let real = |parent: &Path| Some(parent.canonicalize().ok()?.join(path.strip_prefix(parent).ok()?));
    path.ancestors().skip(1).find_map(real).unwrap_or_else(|| path.into())
}

/// `None` if the disk does not answer. The thread is then left behind.
fn unless_hung<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    let (send, outcome) = mpsc::channel();
    std::thread::Builder::new().name("cache".into()).spawn(move || drop(send.send(work()))).ok()?;
    outcome.recv_timeout(STARTUP_WAIT).ok()
}

impl Plan {
    /// Creates and locks the directory. A mistake in the settings is refused, and a failing disk is not. Blocks.
    pub fn claim(options: Option<CacheOptions>, encryption: &Arc<Encryption>) -> anyhow::Result<Option<Plan>> {
        let Some(options) = options else { return Ok(None) };
        let mut plan = Plan::unclaimed(options.clone(), encryption);
        match unless_hung(move || plan.directory.lock().map(|_| plan)) {
            Some(Ok(plan)) => Ok(Some(plan)),
            Some(Err(error)) if is_mistake(&error) => bail!("cannot use --cache-dir {}: {error}", options.dir.display()),
            _ => Ok(Some(Plan::unclaimed(options, encryption))),
        }
    }

    /// The cache's thread takes the directory when it can. A process that inherits mounts must start whatever has become of it.
    pub fn unclaimed(CacheOptions { dir, size_bytes }: CacheOptions, encryption: &Arc<Encryption>) -> Plan {
        Plan { directory: Directory { dir, encryption: encryption.clone(), locked: None }, size_bytes }
    }

    /// Puts the cache below the readers of `objects`, and waits for its index. Its thread lives as long as the process.
    pub async fn start(
        self,
        cluster: u128,
        memory_bytes: u64,
        budget: &Budget,
        store: Option<&Arc<S3Store>>,
        objects: &Cluster,
    ) -> anyhow::Result<Metrics> {
        let Plan { mut directory, size_bytes } = self;
        let (name, ciphers) = (directory.dir.display().to_string(), store.and_then(|store| store.cache_ciphers()));
        let cache = DiskCache::new(Config { name, size_bytes, memory_bytes, cluster, ciphers });
        // This disk shares no flush domain and no counters with the OSDs, and never blocks a reader's thread.
        let (disk, kept) = (RealDisk::new(), cache.clone());
        disk.never_in_place();
        runtime::spawn_thread("cache", move || async move { kept.run(&disk, &mut directory).await })?;
        let _ = tokio::time::timeout(STARTUP_WAIT, cache.started()).await;
        objects.attach_disk_cache(cache.clone(), budget.charge(cache.memory_bytes()).await);
        Ok(cache.metrics().clone())
    }
}

fn is_mistake(error: &io::Error) -> bool {
    use ErrorKind::{AlreadyExists, NotADirectory, PermissionDenied, ResourceBusy};
    matches!(error.kind(), AlreadyExists | NotADirectory | PermissionDenied | ResourceBusy)
}

struct Directory {
    dir: PathBuf,
    encryption: Arc<Encryption>,
    locked: Option<File>,
}

impl Directory {
    /// Returns a path through the descriptor, which nobody can redirect by renaming a parent.
    fn lock(&mut self) -> io::Result<PathBuf> {
        super::service_record::require_filesystem(&self.dir)?;
        let is_still_there = |locked: &File| locked.metadata().is_ok_and(|found| found.nlink() > 0);
        let locked = match self.locked.take().filter(is_still_there) {
            Some(locked) => locked,
            None => open_and_lock(&self.dir.join(SUBDIRECTORY), &self.encryption)?,
        };
        let dir = PathBuf::from(format!("/proc/self/fd/{}", self.locked.insert(locked).as_raw_fd()));
        [disk_cache::DATA_FILE, disk_cache::INDEX_FILE].into_iter().try_for_each(|name| remove_unless_private(&dir.join(name)))?;
        Ok(dir)
    }
}

/// The directory may have been open to others before it was locked. The cache must not write through a link, or into their file.
fn remove_unless_private(path: &Path) -> io::Result<()> {
    match path.symlink_metadata() {
        Ok(found) if found.is_file() && found.nlink() == 1 && found.uid() == crate::owner().uid && found.mode() & 0o077 == 0 => Ok(()),
        Ok(_) => std::fs::remove_file(path),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

impl disk_cache::Directory for Directory {
    fn claim(&mut self) -> Result<PathBuf, String> {
        self.lock().map_err(|error| format!("its directory cannot be opened: {error}"))
    }
}

fn open_and_lock(path: &Path, encryption: &Encryption) -> io::Result<File> {
    // Other users may keep their caches beside this one.
    path.parent().map_or(Ok(()), std::fs::create_dir_all)?;
    DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    let directory = OpenOptions::new().read(true).custom_flags(libc::O_DIRECTORY | libc::O_NOFOLLOW).open(path)?;
    let owner = directory.metadata()?.uid();
    if owner != crate::owner().uid {
        return Err(io::Error::new(ErrorKind::PermissionDenied, format!("{} belongs to user {owner}", path.display())));
    }
    encryption.protect(path).map_err(|refusal| {
        let text = format!("{}; or else delete {}, which holds only cached data", refusal.reason(), path.display());
        io::Error::new(ErrorKind::PermissionDenied, text)
    })?;
    for _ in 0..LOCK_ATTEMPTS {
        match directory.try_lock() {
            Ok(()) => return directory.set_permissions(Permissions::from_mode(0o700)).map(|()| directory),
            Err(TryLockError::WouldBlock) => std::thread::sleep(LOCK_PAUSE),
            Err(TryLockError::Error(error)) => return Err(error),
        }
    }
    Err(io::Error::new(ErrorKind::ResourceBusy, "another holdfast process uses it; give each process a directory of its own"))
}

pub(crate) fn startup_line(objects: &Cluster) -> Option<String> {
    let status = objects.disk_cache()?.status();
    Some(format!("cache: {} ({} of {} MiB used)", status.dir, status.used_bytes >> 20, status.size_bytes >> 20))
}

/// Lets the next startup find what was read last.
pub(crate) async fn drain(objects: &Cluster) {
    if let Some(cache) = objects.disk_cache() {
        let _ = tokio::time::timeout(STARTUP_WAIT, cache.drain()).await;
    }
}

pub(crate) fn add_status(document: &mut Value, verdict: &mut Verdict, objects: &Cluster) {
    let Some(status) = objects.disk_cache().map(|cache| cache.status()) else { return };
    if status.state != Health::Ok {
        verdict.add("", [Condition::CacheImpaired(status.dir.clone(), status.state.name(), status.why.clone().unwrap_or_default())]);
    }
    document["cache"] = json!(status);
}
