//! `holdfast up --check`: the refusals of a startup, without the startup.

use super::startup;
use crate::frontends::{gateway, mount};
use crate::settings::{Options, secrets};
use crate::storage::store;
use anyhow::{Context, ensure};
use holdfast_objstore_base::real::RealDisk;
use holdfast_objstore_host::layout::Layout;
use holdfast_objstore_host::lock;
use std::path::Path;

/// Writes nothing. Returns a sentence on what a startup would find.
pub fn check(options: &Options) -> anyhow::Result<String> {
    store::check_flags(options)?;
    let to_mount = options.mount.as_ref().map(|point| mount::options(&options.options, point)).transpose()?;
    to_mount.iter().try_for_each(|mount| mount::check_timeout(mount, options.limits.timeout))?;
    options.backups.iter().try_for_each(|backups| crate::node::backups::check(backups, options.mount.as_deref()))?;
    gateway::check_files(&options.gateway, options.mount.as_deref())?;
    options.etcd.client()?;
    // The running process has the ports, the mount point and the devices.
    if let Some(dir) = options.dirs.iter().chain(&options.meta).find(|dir| lock::is_held(dir)) {
        return Ok(format!(
            "a process is running in {}, so only the flags and their files were checked, not the directories, addresses or tokens",
            dir.display()
        ));
    }
    // With the mount, this would detach a dead one. Programs would then write into the directory below it.
    let disk = RealDisk::new();
    let (layout, ..) = startup::examine(options, None, &disk)?;
    if let Some(point) = &options.mount {
        check_point(point, &layout, &disk)?;
    }
    if layout.fresh {
        secrets::root_key()?;
    }
    Ok(format!("the settings are valid; a startup would {} the data directories", if layout.fresh { "format" } else { "open" }))
}

fn check_point(point: &Path, layout: &Layout, disk: &RealDisk) -> anyhow::Result<()> {
    match std::fs::metadata(point).and_then(|found| Ok((found.is_dir(), point.canonicalize()?))) {
        // A startup replaces the mount that a crash has left.
        Err(e) if e.raw_os_error() == Some(libc::ENOTCONN) => Ok(()),
        found => {
            let (is_directory, real) = found.with_context(|| format!("cannot use the mount point {}", point.display()))?;
            ensure!(is_directory, "the mount point {} is not a directory", point.display());
            mount::keep_apart(&real, layout, disk)
        }
    }
}
