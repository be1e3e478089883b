//! `holdfast up --check`: the refusals of a startup, without the startup.

use super::{buckets, recovery, startup};
use crate::frontends::{gateway, mount};
use crate::settings::{Options, secrets};
use crate::storage::encryption::Encryption;
use crate::storage::rotation::KeyFile;
use crate::storage::service_record::Record;
use crate::storage::{cache, migrate, ownership, store};
use anyhow::{Context, ensure};
use holdfast_objstore_base::real::RealDisk;
use holdfast_objstore_host::lock;
use std::path::{Path, PathBuf};

/// Writes nothing. Returns a sentence on what a startup would find.
pub fn check(options: &Options) -> anyhow::Result<String> {
    check_with(None, options)
}

/// Like [`check`]. For the directories of a service, it also refuses what that service would refuse.
pub fn check_as_service(options: &Options) -> anyhow::Result<String> {
    check_with(Record::about(options).as_ref(), options)
}

fn check_with(record: Option<&Record>, options: &Options) -> anyhow::Result<String> {
    record.iter().try_for_each(|record| record.require_a_disk(options))?;
    cache::check(options.cache.as_ref(), options.mount.as_deref())?;
    check_flags_and_files(options)?;

    let encryption = Encryption::new(&options.disk_keys, false)?;
    let disk = encryption.disk();
    let key_file = options.rotate_to.as_deref().map(KeyFile::read).transpose()?;

    // The running process has the ports, the mount point and the devices.
    if let Some(dir) = options.dirs.iter().chain(&options.meta).find(|dir| lock::is_held(dir)) {
        startup::unlock(options, &encryption, &disk)?;
        refuse_old_level(options, &disk)?;
        key_file.iter().try_for_each(|file| file.is_pending_in(dir).map(drop))?;
        return Ok(format!(
            "a process is running in {}, so only the flags and their files were checked, not the directories, addresses or tokens",
            dir.display()
        ));
    }

    record.iter().try_for_each(|record| startup::require_database_disk(record, options, &encryption))?;
    if let Some(plan) = recovery::Plan::examine(options, &encryption, key_file.as_ref())? {
        return Ok(format!("a startup would recover {}", plan.describe()));
    }
    if startup::homeless(options, &encryption).is_some() {
        return Ok("the --meta directory is missing or empty; a startup would restore it from the devices and the other nodes".into());
    }

    let (layout, _, etcd, candidate) = startup::examine_as_service(record, options, None, &encryption, &disk)?;
    startup::check_key_file(key_file.as_ref(), &layout, etcd.as_ref(), candidate.as_ref(), &disk)?;
    if let Some(point) = options.mount.as_deref().map(usable_mount_point).transpose()?.flatten() {
        mount::keep_apart(&point, &layout, &disk)?;
    }

    if !layout.fresh {
        return Ok("the settings are valid; a startup would open the existing cluster".into());
    }
    secrets::root_key()?;
    let joins = options.network.as_ref().is_some_and(|network| !network.join.is_empty());
    let outcome = match etcd.is_some_and(|plan| plan.recovered.is_some()) {
        true => "recover the cluster from etcd",
        false if joins => "join the cluster as a new node",
        false => "create a new cluster",
    };
    let devices = if layout.is_on_devices() { ", and format the devices" } else { "" };
    Ok(format!("the settings are valid; a startup would {outcome}{devices}"))
}

/// The trial before a planned restart. It runs beside the serving process, which has the directories and the ports.
pub fn check_restart(options: &Options) -> anyhow::Result<()> {
    check_flags_and_files(options)?;
    if options.disk_keys.key_file.is_some() {
        let encryption = Encryption::new(&options.disk_keys, true)?;
        startup::unlock(options, &encryption, &encryption.disk())?;
    }

    refuse_old_level(options, &RealDisk::new())?;
    refuse_rotation(options)?;
    ownership::try_successor(options, |log| gateway::open_access_log(log).map(drop))?;
    store::Plan::open(&options.store, None, options.memory, options.limits).map(drop)
}

fn refuse_old_level(options: &Options, disk: &RealDisk) -> anyhow::Result<()> {
    migrate::refuse_succession(&[&options.meta[..], &options.dirs[..]].concat(), disk)
}

/// A successor ignores `--rotate-to`, because it keeps its mounts, and because the file of a finished rotation may be gone.
fn refuse_rotation(options: &Options) -> anyhow::Result<()> {
    let Some(key_file) = options.rotate_to.as_deref().and_then(|path| KeyFile::read(path).ok()) else { return Ok(()) };
    let is_pending = options.meta.iter().chain(&options.dirs).find_map(|dir| key_file.is_pending_in(dir).ok());
    ensure!(is_pending != Some(true), "a reload cannot rotate the keys; stop all mounts and nodes, and start them again");
    Ok(())
}

fn check_flags_and_files(options: &Options) -> anyhow::Result<()> {
    store::check_flags(options)?;
    buckets::check(&options.new_buckets)?;
    let to_mount = options.mount.as_ref().map(|point| mount::options(&options.options, point)).transpose()?;
    to_mount.iter().try_for_each(|mount| mount::check_timeout(mount, options.limits.timeout))?;
    options.backups.iter().try_for_each(|backups| crate::admin::backups::check(backups, options.mount.as_deref()))?;
    gateway::check_files(&options.gateway, options.mount.as_deref())?;
    options.gateway.oidc_file.as_deref().map(crate::sign_in::Rules::read).transpose()?;
    options.etcd.client().map(drop)
}

/// The canonical mount point, or `None` if it has the mount that a crash has left. Mounting replaces that one.
pub fn usable_mount_point(point: &Path) -> anyhow::Result<Option<PathBuf>> {
    match std::fs::metadata(point).and_then(|found| Ok((found.is_dir(), point.canonicalize()?))) {
        Err(e) if e.raw_os_error() == Some(libc::ENOTCONN) => Ok(None),
        found => {
            let (is_directory, real) = found.with_context(|| format!("cannot use the mount point {}", point.display()))?;
            ensure!(is_directory, "the mount point {} is not a directory", point.display());
            Ok(Some(real))
        }
    }
}
