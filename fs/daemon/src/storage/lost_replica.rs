//! A voter whose metadata is gone.
//!
//! It has forgotten its votes and its log, so it must not return to the group that knew them. A restore or a recovery on another node
//! begins a new group, which it can enter empty. It then keeps its OSDs, which the restored metadata needs.

use super::{REJOIN, files, format_metadata};
use anyhow::ensure;
use holdfast_meta_server::superblock::{self, Found};
use holdfast_objstore_base::disk::Disk;
use holdfast_objstore_base::real::{self, RealDisk};
use holdfast_objstore_host::layout::{Layout, State};
use holdfast_objstore_rpc::tls::TlsNetwork;

pub(super) const IF_ALL_ARE_LOST: &str = "If no voter has its metadata, keep the data directories: run `holdfast admin meta restore` on one \
                                          node and start it, then start the others without their `meta` directories";

fn is_lost(layout: &Layout, disk: &dyn Disk) -> anyhow::Result<bool> {
    let has_replica = layout.is_replicated() && layout.has_metadata() && layout.backends.etcd.is_none();
    Ok(has_replica && (layout.lost_home().is_some() || superblock::inspect(disk, &layout.meta_dir())? == Found::Nothing))
}

/// Refuses a node without its metadata, unless a restored node leads the cluster. Changes nothing. Blocks.
pub(super) fn refuse(layout: &Layout, disk: &dyn Disk) -> anyhow::Result<()> {
    if !is_lost(layout, disk)? {
        return Ok(());
    }
    let dir = layout.lost_home().unwrap_or(layout.home()).join("meta");
    ensure!(
        has_restored_leader(layout, disk)?,
        "{} is missing or empty; bring it back, or {REJOIN}. {IF_ALL_ARE_LOST}; nothing was changed",
        dir.display()
    );
    // The founder of a cluster can have copies of its former log there.
    for other in layout.present_dirs(disk).into_iter().map(|dir| dir.join("meta")) {
        ensure!(
            superblock::inspect(disk, &other)? == Found::Nothing,
            "{} has metadata from before the restore; move it out of the data directory and start again; nothing was changed",
            other.display()
        );
    }
    Ok(())
}

fn has_restored_leader(layout: &Layout, disk: &dyn Disk) -> anyhow::Result<bool> {
    let Some(map) = files::load_map(layout, disk) else { return Ok(false) };
    let identity = files::load_identity(layout, disk)?.identity;
    real::runtime::block_on(async {
        let network = TlsNetwork::at_level(&identity, layout.level.clone())?;
        let found = holdfast_fs_node::has_restored_leader(&*network, layout.node(), &map).await;
        network.shutdown();
        Ok(found)
    })?
}

/// Gives such a node an empty replica for the restored leader to fill. The directories must be locked. Blocks.
pub fn replace(layout: &mut Layout, disk: &RealDisk) -> anyhow::Result<()> {
    if !is_lost(layout, disk)? {
        return Ok(());
    }
    refuse(layout, disk)?;
    if layout.lost_home().is_some() {
        // First, so that the lost directory does not count if it returns.
        layout.found_home();
        layout.write(disk, State::Ready)?;
    }
    tracing::warn!("this node has no metadata, and copies it from the node that was restored or recovered");
    format_metadata(layout, disk)
}
