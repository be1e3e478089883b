//! `holdfast up --check`: the refusals of a startup, without the startup.

use super::startup;
use crate::frontends::{gateway, mount};
use crate::settings::{Options, secrets};
use crate::storage::store;
use holdfast_objstore_base::real::RealDisk;
use holdfast_objstore_host::lock;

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
            "the settings are valid; a process is running in {}, so they were not compared with the directories",
            dir.display()
        ));
    }
    let (layout, ..) = startup::examine(options, to_mount.as_ref(), &RealDisk::new())?;
    if layout.fresh {
        secrets::root_key()?;
    }
    Ok(format!("the settings are valid; a startup would {} the data directories", if layout.fresh { "format" } else { "open" }))
}
