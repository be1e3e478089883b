//! The first start: everything a cluster's folders hold, written so that a half-done format is recognised.

use crate::storage;
use anyhow::Context;
use holdfast_objstore_base::disk::Disk;
use holdfast_objstore_base::real::{self, RealDisk};
use holdfast_objstore_host::credentials::Credentials;
use holdfast_objstore_host::layout::{Layout, State};
use holdfast_objstore_host::{credentials, devices};

/// Formats OSDs, metadata and credentials. The cluster file says `formatting` until all of it is durable.
/// `finish` adds the files of a member.
pub fn format(
    layout: &mut Layout,
    disk: &RealDisk,
    keys: &Credentials,
    finish: impl FnOnce(&Layout) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    format_with(layout, disk, keys, |layout| {
        devices::format(layout, disk)?;
        storage::format(layout, disk)?;
        finish(layout)
    })
}

/// `fill` writes everything but the cluster file and the credentials.
pub fn format_with(
    layout: &mut Layout,
    disk: &RealDisk,
    keys: &Credentials,
    fill: impl FnOnce(&Layout) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    layout.write(disk, State::Formatting)?;
    fill(layout)?;
    credentials::store(disk, &layout.credentials(), keys)?;
    for dir in &layout.dirs {
        disk.sync_dir(dir)?;
        if let Some(parent) = dir.parent() {
            disk.sync_dir(parent).with_context(|| format!("cannot sync {}", parent.display()))?;
        }
    }
    layout.write(disk, State::Ready)?;
    // From now on a folder without its cluster file is a lost one.
    layout.fresh = false;
    Ok(())
}

pub fn new_keys() -> Credentials {
    let mut random = [0; 60];
    real::random_bytes(&mut random);
    credentials::generate(random)
}
