//! A member whose replica of the metadata is gone or damaged.
//!
//! It gets an empty replica, which votes only once it has caught up (`meta/log`), and it keeps its OSDs. That happens only while another
//! node leads. Otherwise a disk that is mounted late on every host would cost all replicas. What remains of the old one is never deleted.

use super::rotation::KeyFile;
use super::{files, mirrors, random_u128, relocation};
use anyhow::{Context, bail, ensure};
use holdfast_meta_log::raft;
use holdfast_meta_server::superblock::{self, Found};
use holdfast_objstore_base::disk::Disk;
use holdfast_objstore_base::real::{self, RealDisk};
use holdfast_objstore_host::layout::{self, Layout, State};
use holdfast_objstore_host::room;
use holdfast_objstore_proto::cluster::MapVersion;
use holdfast_objstore_rpc::tls::TlsNetwork;
use std::path::Path;
use std::sync::Arc;

pub(crate) const RESTART: &str = "restart this node while the other voters run, and it copies the metadata from them";
pub(super) const IF_MOST_ARE_LOST: &str = "If most voters have lost their metadata, keep all directories and run `holdfast cluster recover` \
    on one that has it, or else `holdfast meta restore`";

/// Beside the directory `meta` of a replica that has replaced another: the version of the map that announced it.
pub(super) const VERSION: &str = "replica.version";

/// `None` for a replica that the operator has chosen in a restore or a recovery.
fn version(layout: &Layout, disk: &dyn Disk) -> anyhow::Result<Option<MapVersion>> {
    let is_chosen = superblock::is_restored(disk, &layout.meta_dir())?;
    Ok((!is_chosen).then(|| files::read(disk, &layout.home().join(VERSION)).unwrap_or_default()))
}

/// The replica's version, if a directory is absent that may hold a replacement for it.
pub fn version_in_doubt(layout: &Layout, disk: &dyn Disk) -> anyhow::Result<Option<MapVersion>> {
    if has_replica(layout) && layout.present_dirs(disk).len() < layout.dirs.len() { version(layout, disk) } else { Ok(None) }
}

fn was_replaced(layout: &Layout, disk: &dyn Disk) -> anyhow::Result<bool> {
    Ok(version(layout, disk)?.zip(files::load_map(layout, disk)).is_some_and(|(began, map)| map.has_replaced(layout.node(), began)))
}

fn has_replica(layout: &Layout) -> bool {
    layout.is_replicated() && layout.has_metadata() && layout.backends.etcd.is_none()
}

fn is_lost(layout: &Layout, disk: &dyn Disk) -> anyhow::Result<bool> {
    if !has_replica(layout) {
        return Ok(false);
    }
    if layout.lost_home().is_some() {
        return Ok(true);
    }
    if relocation::is_interrupted(layout, disk) {
        return Ok(false);
    }
    let dir = layout.meta_dir();
    match superblock::inspect(disk, &dir)? {
        Found::Ready(cluster) if cluster == layout.cluster.to_be_bytes() => {
            Ok(!superblock::has_state(disk, &dir) || was_replaced(layout, disk)?)
        }
        found @ (Found::Ready(_) | Found::Newer { .. }) => bail!("{} {}; nothing was changed", dir.display(), found.fault()),
        Found::Nothing | Found::HalfFormatted(_) | Found::HalfRebuilt(_) | Found::Foreign(_) | Found::Damaged(_) => Ok(true),
    }
}

/// Chooses another directory if the replica's filesystem has failed. Writes nothing.
pub(super) fn examine(layout: &mut Layout, disk: &dyn Disk) -> anyhow::Result<()> {
    if layout.lost_home().is_none() && layout::takes_no_writes(layout.home()) {
        layout.lose_home(disk)?;
    }
    is_lost(layout, disk).map(drop)
}

/// Why the startup has to wait, if it does. Fails if no other voter could end the wait. `key_file` is not installed yet. Blocks.
pub fn obstacle(layout: &Layout, disk: &dyn Disk, key_file: Option<&KeyFile>) -> anyhow::Result<Option<String>> {
    if layout.fresh || !is_lost(layout, disk)? || real::runtime::block_on(has_other_leader(layout, disk, key_file))?? {
        return Ok(None);
    }
    let lost = format!("{} is missing or empty, damaged or outdated", layout.lost_home().unwrap_or(layout.home()).join("meta").display());
    let has_other_voters =
        files::load_map(layout, disk).is_some_and(|map| map.nodes.iter().any(|(id, node)| node.voter && *id != layout.node()));
    ensure!(has_other_voters, "{lost}, and no other voter is known; bring it back, or run `holdfast meta restore`; nothing was changed");
    Ok(Some(format!(
        "waiting for a leader to copy the metadata from: {lost}. Bring it back, or start the other voters. After a rotation of the keys, add \
         --rotate-to. {IF_MOST_ARE_LOST}"
    )))
}

async fn has_other_leader(layout: &Layout, disk: &dyn Disk, key_file: Option<&KeyFile>) -> anyhow::Result<bool> {
    let Some(map) = files::load_map(layout, disk) else { return Ok(false) };
    let mut node = files::load_identity(layout, disk)?;
    if let Some(key_file) = key_file {
        node = key_file.apply(node)?;
    }

    let network = TlsNetwork::at_level(&node.identity, layout.level.clone())?;
    let found = holdfast_fs_node::has_other_leader(&*network, layout.node(), &map).await;
    network.shutdown();
    Ok(found)
}

async fn announce(layout: &Layout, disk: &dyn Disk) -> anyhow::Result<MapVersion> {
    let map = files::load_map(layout, disk).context("this node has no cluster map")?;
    let network = TlsNetwork::at_level(&files::load_identity(layout, disk)?.identity, layout.level.clone())?;
    let announced = holdfast_fs_node::announce_replacement(network.clone(), layout.node(), map).await;
    network.shutdown();
    announced.with_context(|| format!("cannot tell the other voters that this node has lost its metadata; {RESTART}"))
}

/// Replaces a lost replica by an empty one. There was no [`obstacle`], and the directories are locked. Blocks.
pub fn replace(layout: &mut Layout, disk: &RealDisk) -> anyhow::Result<()> {
    if !is_lost(layout, disk)? {
        return Ok(());
    }
    let version = real::runtime::block_on(announce(layout, disk))??;
    // Before the directory becomes the home: it may hold an older replica, which must never vote.
    set_aside(disk, layout.home())?;
    disk.write_small(&layout.home().join(VERSION), &files::encode(&version)?, 0o600)?;
    if layout.lost_home().is_some() {
        layout.found_home();
        layout.write(disk, State::Ready)?;
    }
    let dir = layout.meta_dir();
    tracing::warn!("this node has lost its metadata and copies it from the leader into {}; it does not vote until then", dir.display());
    let log = raft::Config {
        node: layout.node().0,
        mirrors: mirrors::config(layout, disk, false),
        ..room::log(layout, disk, random_u128(), true)?
    };
    Ok(real::runtime::block_on(holdfast_meta_server::format_rejoining(Arc::new(disk.clone()), &dir, layout.cluster.to_be_bytes(), log))??)
}

/// Sets a replica aside that cannot be opened, if another node leads. Returns whether the next startup replaces it.
pub(super) async fn give_up(layout: &Layout, disk: &dyn Disk) -> anyhow::Result<bool> {
    if !has_replica(layout) || !has_other_leader(layout, disk, None).await? {
        return Ok(false);
    }
    // An incomplete replica has nothing of its own. If even that cannot be opened, further ones would only fill the disk.
    if superblock::is_rejoining(disk, &layout.meta_dir())? {
        return Ok(false);
    }
    set_aside(disk, layout.home()).map(|()| true)
}

/// Renames the directory `meta` of a data directory, unless it is missing or empty.
pub(super) fn set_aside(disk: &dyn Disk, data: &Path) -> anyhow::Result<()> {
    let dir = data.join("meta");
    if superblock::inspect(disk, &dir)? == Found::Nothing {
        return Ok(());
    }
    let aside =
        (0u32..).map(|number| data.join(format!("meta.before.{number}"))).find(|path| !disk.exists(path)).expect("numbers do not end");
    disk.rename(&dir, &aside).with_context(|| format!("cannot set {} aside; move its contents away", dir.display()))?;
    tracing::warn!("{} holds former metadata; delete it once the health is ok", aside.display());
    Ok(disk.sync_dir(data)?)
}
