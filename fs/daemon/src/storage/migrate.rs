//! Brings stopped directories of any format level to the lowest level at which a cluster serves.
//!
//! Only the cluster files change. At the next startup every voter replays its log under the rules of the old level, and the leader then
//! logs the raise before it serves. A startup takes the highest level of all cluster files, so the first file that is written commits
//! the migration. A cluster that has lost disks or its database can therefore be migrated, and is repaired afterwards.

use super::{files, offline};
use anyhow::{Context, ensure};
use holdfast_objstore_base::disk::Disk;
use holdfast_objstore_base::level::{CurrentLevel, FormatLevel};
use holdfast_objstore_base::real::{self, RealDisk};
use holdfast_objstore_base::text::shell_word;
use holdfast_objstore_host::layout::{self, ClusterFile, Layout, StoredLevel};
use holdfast_objstore_host::{silent, upgrade};
use holdfast_objstore_rpc::tls::TlsNetwork;
use std::path::{Path, PathBuf};
use std::time::Duration;

const TARGET: FormatLevel = FormatLevel::OLDEST_SERVED;
/// How a cluster below [`TARGET`] gets there while it runs.
const WITHOUT_A_STOP: &str = "run `holdfast admin upgrade` while release 0.8.0 serves it";

/// Refuses the startup of directories that need a migration.
pub(crate) fn refuse_startup(layout: &Layout) -> anyhow::Result<()> {
    let (level, home) = (layout.committed_level, layout.home().display());
    let scope = if layout.member.is_some() { "Stop all nodes, and on each of them run" } else { "Run" };

    ensure!(
        level >= TARGET,
        "{home} is at format level {level}, and this release needs level {TARGET}. {scope} `holdfast admin upgrade --data {}`, which \
         cannot be undone; nothing was changed",
        shell_word(layout.home())
    );
    Ok(())
}

/// Refuses to succeed the process that serves `dirs`, if they need a migration. Takes no lock. Blocks.
pub(crate) fn refuse_succession(dirs: &[PathBuf], disk: &RealDisk) -> anyhow::Result<()> {
    let files = silent::ask(disk, dirs, silent::PATIENCE, |disk, dir| layout::read(disk, dir).ok().flatten());
    let levels = files.into_iter().filter_map(|(dir, file)| Some((file?.committed_level(), dir)));
    let Some((level, dir)) = levels.max_by_key(|(level, _)| *level) else { return Ok(()) };

    ensure!(
        level >= TARGET,
        "the cluster is at format level {level}, and this release needs level {TARGET}. Either {WITHOUT_A_STOP}, or stop it and run \
         `holdfast admin upgrade --data {}`; nothing was changed",
        shell_word(dir)
    );
    Ok(())
}

/// Refuses to work with a running cluster that needs a migration. The oldest releases do not report their `level`.
pub fn refuse_cluster(level: Option<u64>) -> anyhow::Result<()> {
    ensure!(
        level >= Some(TARGET.0.into()),
        "the cluster is below format level {TARGET}, which this release needs. Either {WITHOUT_A_STOP}, or stop all of its nodes and run \
         that command on each"
    );
    Ok(())
}

/// The level of a new directory whose metadata comes from a store, where it was saved at `stored`.
pub(crate) fn level_after_recovery(stored: FormatLevel) -> FormatLevel {
    stored.max(TARGET)
}

/// How long a running cluster at `level` may leave its store untouched after it has written a recovery root, if it has no heartbeat there.
pub(crate) fn pause_after_recovery_root(level: FormatLevel) -> Duration {
    // Below level 6, an idle cluster only renews its root every minute.
    if level < FormatLevel::V6 { Duration::from_secs(75) } else { Duration::ZERO }
}

/// Migrates a directory that has moved away from the other directories of its node. Returns its former level. Blocks.
///
/// The recorded paths may lead to the cluster that it was copied from, so only `data` changes. The others follow at the next startup.
pub(super) fn moved_directory(data: &Path, file: ClusterFile, disk: &RealDisk) -> anyhow::Result<FormatLevel> {
    let cluster = u128::from_str_radix(&file.cluster, 16).context("the cluster file has no valid id")?;
    let code = file.code.parse().map_err(anyhow::Error::msg)?;
    let mut alone = layout::finish(false, cluster, code, vec![layout::absolute(data)?], Vec::new());
    alone.member = file.member;

    let _held = offline::hold(offline::Run::Real, data, &alone, disk)?;
    refuse_beside_older_nodes(&alone, disk)?;
    raise_one_file(data, disk)?;
    Ok(file.committed_level())
}

/// Migrates the locked directories and the devices of a node. `data` is the directory that the operator has named. Blocks.
pub(super) fn directories(layout: &mut Layout, data: &Path, disk: &RealDisk) -> anyhow::Result<()> {
    if layout.committed_level >= TARGET {
        return Ok(());
    }
    refuse_beside_older_nodes(layout, disk)?;

    // Only the devices show that the directory is stale, so their copies must stay.
    if layout.passed.is_some() {
        raise_one_file(data, disk)?;
        layout.committed_level = TARGET;
        return Ok(());
    }

    upgrade::commit(TARGET, |change| offline::edit_files(layout, disk, change)).context("the upgrade did not finish; run it again")?;
    ensure!(read(data, disk)?.committed_level() >= TARGET, "cannot update {} in {}", layout::FILE, data.display());

    let unwritten = upgrade::copies_below(disk, layout, TARGET);
    if !unwritten.is_empty() {
        tracing::warn!("cannot update {} in {unwritten}; the next startup that finds a directory or device upgrades it", layout::FILE);
    }
    Ok(())
}

fn read(data: &Path, disk: &RealDisk) -> anyhow::Result<ClusterFile> {
    layout::read(disk, data)?.with_context(|| format!("{} has no {}", data.display(), layout::FILE))
}

fn raise_one_file(data: &Path, disk: &RealDisk) -> anyhow::Result<()> {
    let file = read(data, disk)?;
    let announced = file.announced_level().max(TARGET).0;
    let level = Some(StoredLevel { announced, committed: file.committed_level().max(TARGET).0 });

    let bytes = layout::encode(&ClusterFile { format: announced + 1, level, ..file })?;
    Ok(disk.write_small(&data.join(layout::FILE), &bytes, 0o644)?)
}

/// A migrated node would cut older releases off, and raise the level of the others without the checks of a running cluster.
fn refuse_beside_older_nodes(layout: &Layout, disk: &RealDisk) -> anyhow::Result<()> {
    let Some(map) = layout.member.and_then(|_| files::load_map(layout, disk)) else { return Ok(()) };
    let identity = files::load_identity(layout, disk)?.identity;

    let running = real::runtime::block_on(async {
        let network = TlsNetwork::at_level(&identity, CurrentLevel::new(TARGET))?;
        let running = holdfast_fs_node::unmigrated_nodes(&*network, layout.node(), &map).await;
        network.shutdown();
        anyhow::Ok(running)
    })??;

    ensure!(
        running.is_empty(),
        "other nodes still run below format level {TARGET}: {}. Stop all nodes first; nothing was changed",
        running.join(", ")
    );
    Ok(())
}
