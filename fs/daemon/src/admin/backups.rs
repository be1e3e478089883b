//! Writes metadata backups to files, for `admin meta backup` and on the schedule of `--meta-backup-dir`.
//!
//! A file appears under its name only when it is complete and durable. Only then does its hold count as a usable backup.

mod foreign;
mod schedule;

use super::methods;
use super::on_mount::refuse_backup_into;
use crate::api;
use crate::node::LocalNode;
use crate::node::images::DEFAULT_KEEP;
use crate::settings::BackupOptions;
use anyhow::{Context, anyhow, ensure};
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::date;
use holdfast_objstore_base::disk::Disk;
use holdfast_objstore_base::real::{RealClock, RealDisk, fscrypt};
use holdfast_objstore_host::layout;
use std::fs::{File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How often the schedule checks the age of the newest file, and the pause after a failure.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
const SUFFIX: &str = ".meta";

pub struct Written {
    /// Without its data.
    pub about: api::BeginBackupReply,
    pub rows: u64,
    pub bytes: u64,
}

/// The leader, as the writer of a backup reaches it.
pub trait Source {
    fn ask<R: api::Rpc>(&mut self, request: R) -> impl Future<Output = anyhow::Result<R::Reply>>;
}

/// A node that has ceased to lead refuses the requests, so only a leader writes scheduled backups.
impl Source for &LocalNode {
    async fn ask<R: api::Rpc>(&mut self, request: R) -> anyhow::Result<R::Reply> {
        Ok((R::REPLY.decode)(&methods::run_on(self, R::PATH, &(R::REQUEST.encode)(&request)).await?)?)
    }
}

/// Writes a backup to a file. Without `keep`, the hold has the default length and gives way.
pub async fn write(
    file: &Path,
    keep: Option<Duration>,
    source: &mut impl Source,
    progress: impl FnMut(&Written),
) -> anyhow::Result<Written> {
    let partial = PathBuf::from(format!("{}.partial-{}", file.display(), std::process::id()));
    let name = std::path::absolute(file)?.display().to_string();
    // A backup holds every name, the contents of small files and the sealed access keys.
    let out = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&partial);
    let out = out.with_context(|| format!("cannot create {}", file.display()))?;
    let publish = || {
        foreign::move_aside(file, &partial)?;
        std::fs::rename(&partial, file).with_context(|| format!("cannot rename the backup to {}", file.display()))
    };
    let directory = file.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let mut written = copy(out, publish, keep, source, progress).await.inspect_err(|_| drop(std::fs::remove_file(&partial)))?;
    File::open(directory)?.sync_all()?;
    complete(&mut written, &name, source).await;
    Ok(written)
}

/// Like [`write`], to a pipe or an open file. The backup counts as complete once `out` has taken all of it.
pub async fn stream(
    out: File,
    keep: Option<Duration>,
    source: &mut impl Source,
    progress: impl FnMut(&Written),
) -> anyhow::Result<Written> {
    let mut written = copy(out, || Ok(()), keep, source, progress).await?;
    complete(&mut written, "(standard output)", source).await;
    Ok(written)
}

/// Releases the hold if anything up to `publish` fails.
async fn copy(
    mut out: File,
    publish: impl FnOnce() -> anyhow::Result<()>,
    keep: Option<Duration>,
    source: &mut impl Source,
    mut progress: impl FnMut(&Written),
) -> anyhow::Result<Written> {
    let mut written = Written { about: Default::default(), rows: 0, bytes: 0 };

    let copied = async {
        written.about = source.ask(api::BeginBackupRequest { keep_s: keep.map(|keep| keep.as_secs_f64().ceil() as u64) }).await?;
        let mut bytes = std::mem::take(&mut written.about.data);
        while !bytes.is_empty() {
            out.write_all(&bytes)?;
            written.bytes += bytes.len() as u64;
            progress(&written);
            api::ReadBackupReply { rows: written.rows, data: bytes } = source.ask(api::ReadBackupRequest { id: written.about.id }).await?;
        }

        if out.metadata()?.is_file() {
            out.sync_all()?;
        }
        publish()
    };

    let Err(error) = copied.await else { return Ok(written) };
    if let Some(hold) = written.about.hold {
        // If this fails too, the hold expires.
        drop(source.ask(api::ReleaseHoldRequest { hold }).await);
    }
    Err(error.context("no backup was made"))
}

async fn complete(written: &mut Written, file: &str, source: &mut impl Source) {
    let Some(hold) = written.about.hold else { return };
    let file = format!("{}:{file}", crate::hostname().unwrap_or_default());
    if let Err(error) = source.ask(api::CompleteBackupRequest { hold }).await {
        tracing::warn!("the backup may not hold its data: {error:#}");
        written.about.expires_ns = None;
    } else if let Err(error) = source.ask(api::NameBackupRequest { hold, file }).await {
        tracing::debug!("the hold does not name its file: {error:#}");
    }
}

/// The cluster file that belongs to a backup. A cluster on block devices has no other copy of it.
pub fn cluster_file(backup: &Path) -> PathBuf {
    PathBuf::from(format!("{}.{}", backup.display(), layout::FILE))
}

/// Returns whether the cluster is on block devices, and the file was therefore copied.
pub fn copy_cluster_file(data: &Path, backup: &Path) -> anyhow::Result<bool> {
    let disk = RealDisk::new();
    if layout::read(&disk, data)?.is_some_and(|file| file.osds.iter().any(|osd| osd.device.is_some()))
        && let Some(bytes) = disk.read_small(&data.join(layout::FILE))?
    {
        // The owner of the directory may have put a link to a secret there since the first read.
        layout::decode(&bytes, &data.join(layout::FILE))?;
        disk.write_small(&cluster_file(backup), &bytes, 0o644)?;
        return Ok(true);
    }
    Ok(false)
}

/// Refuses a directory that cannot take backups, before the process starts.
pub(crate) fn check(options: &BackupOptions, mount: Option<&Path>) -> anyhow::Result<()> {
    // A service starts without the disk of its backups, and `status` warns.
    if crate::storage::service_record::require_filesystem(&options.dir).is_err() {
        return Ok(());
    }

    // The names in a locked directory are hidden until the startup has unlocked it.
    let hidden = || std::path::absolute(&options.dir).ok().filter(|dir| fscrypt::is_locked(dir));
    let dir = std::fs::canonicalize(&options.dir).ok().filter(|dir| dir.is_dir()).or_else(hidden);
    let dir = dir.with_context(|| format!("--meta-backup-dir {} is not an existing directory", options.dir.display()))?;
    let is_inside = mount.and_then(|mount| std::fs::canonicalize(mount).ok()).is_some_and(|mount| dir.starts_with(mount));
    ensure!(!is_inside, "--meta-backup-dir lies in the mount, where a backup would be lost together with the metadata");
    ensure!(options.keep.unwrap_or(DEFAULT_KEEP) >= options.every, "--meta-backup-keep is shorter than --meta-backup-every");
    Ok(())
}

/// Writes backups while this node leads. Every node keeps its directory encrypted and unlocked.
pub(crate) async fn run_schedule(node: Arc<LocalNode>, options: BackupOptions) -> anyhow::Result<()> {
    let worker = node.storage.osds.workers.enter("backups", "backups");
    loop {
        if node.mode.leading().is_ok() || node.storage.osds.encryption.is_wanted() {
            let ((done, result), runtime) = (tokio::sync::oneshot::channel(), tokio::runtime::Handle::current());
            let (node, options) = (node.clone(), options.clone());
            // A thread of its own, because the directory's device may hang.
            let round = move || drop(done.send(runtime.block_on(back_up_if_due(&node, &options))));
            let started = std::thread::Builder::new().name("backup".into()).spawn(round);
            match result.await.unwrap_or_else(|_| Err(anyhow!("its thread ended: {:?}", started.err()))) {
                Ok(rest) => {
                    worker.advance(rest.is_some().into());
                    tokio::time::sleep(rest.unwrap_or_default()).await;
                }
                Err(error) => {
                    tracing::warn!("the scheduled metadata backup failed: {error:#}");
                    worker.fail(format!("{error:#}"));
                }
            }
        }
        tokio::time::sleep(CHECK_INTERVAL.min(options.every / 2)).await;
    }
}

/// If it makes a backup, it returns the pause that must follow.
async fn back_up_if_due(node: &LocalNode, options: &BackupOptions) -> anyhow::Result<Option<Duration>> {
    // The backup must go to the disk that was checked. An open directory cannot be unmounted, and its path is resolved only once.
    let _pinned = File::open(&options.dir);
    let resolved = options.dir.canonicalize().ok();
    let osds = &node.storage.osds;
    let checked = osds.encryption.check_backups(&std::path::absolute(&options.dir)?, &osds.layout(), osds.disk());
    if node.mode.leading().is_err() || options.dir.canonicalize().ok() != resolved {
        return Ok(None);
    }
    checked?;
    let dir = resolved.as_ref().unwrap_or(&options.dir);

    let (prefix, now) = (format!("holdfast-{:08x}-", node.storage.layout.cluster >> 96), RealClock.wall_ns());
    let name_at = |ago: Duration| format!("{prefix}{}{SUFFIX}", date::compact(now.saturating_sub(ago.as_nanos() as u64)));
    let (newest, keep) = (name_at(Duration::ZERO), options.keep.unwrap_or(DEFAULT_KEEP));
    let mut names = RealDisk::new().list(dir)?;
    names.retain(|name| name.starts_with(&prefix));
    // An earlier run was killed while it wrote this one.
    for partial in names.iter().filter(|name| name.contains(".meta.partial-") && **name < name_at(keep)) {
        std::fs::remove_file(dir.join(partial))?;
    }
    names.retain(|name| name.len() == newest.len() && name.ends_with(SUFFIX) && *name <= newest);
    names.sort_unstable_by(|a, b| b.cmp(a));
    if names.first().is_some_and(|last| *last > name_at(options.every)) {
        return Ok(None);
    }
    // A mount of this cluster can appear there at any time.
    refuse_backup_into(dir, &format!("{:032x}", node.storage.layout.cluster)).await?;
    let file = dir.join(&newest);
    let started = Instant::now();
    write(&file, options.keep, &mut &*node, |_| {}).await?;
    let took = started.elapsed();
    copy_cluster_file(node.storage.osds.layout().home(), &file)?;
    let trusted = node.with_service(|service| async move { service.confirm().await.and_then(|()| service.expiry_time()) }).await??;
    let untrusted = Duration::from_nanos(now.saturating_sub(trusted));
    for old in schedule::outdated(options, took, &names, |age| name_at(age.saturating_add(untrusted))) {
        std::fs::remove_file(dir.join(old))?;
        drop(std::fs::remove_file(cluster_file(&dir.join(old))));
    }
    let rest = schedule::rest(options, took);
    if !rest.is_zero() && took + rest > options.every {
        tracing::info!("the metadata backup took {} s, so the next one starts in {} s", took.as_secs(), rest.as_secs());
    }
    Ok(Some(rest))
}
