//! Operations on the directories of a stopped process.

use crate::api::CheckMetadataReply;
use crate::storage::ownership::{self, Needs, ReturnToOwner};
use crate::storage::{self, files, migrate, mirrors};
use anyhow::{Context, bail, ensure};
use holdfast_meta_log::raft;
use holdfast_meta_server::image;
use holdfast_objstore_base::disk::Disk;
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_base::real::{self, RealDisk};
use holdfast_objstore_host::layout::{self, ClusterFile, Layout, State};
use holdfast_objstore_host::{devices, lock, room, upgrade};
use holdfast_objstore_rpc::tls::TlsNetwork;
use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The directories of a stopped process. Their files return to their owner before the locks end.
pub struct Held {
    _owner: Option<ReturnToOwner>,
    _locks: Vec<lock::Lock>,
}

/// The cluster of a data folder that no process serves, with its folders locked. Root continues as their owner.
pub fn stopped(data: &Path, disk: &RealDisk) -> anyhow::Result<(Layout, Held)> {
    stopped_for(Run::Real, data, disk)
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Run {
    Real,
    /// No file changes its owner.
    Dry,
}

/// [`stopped`] for a command with `--dry-run`.
pub fn stopped_for(run: Run, data: &Path, disk: &RealDisk) -> anyhow::Result<(Layout, Held)> {
    let file = read_file(data, disk)?;
    let layout = match file.osds.iter().any(|o| o.device.is_some()) {
        true => devices::examine(disk, &[], vec![layout::absolute(data)?], None, 0)?,
        false => {
            // A place that is not used any more may have the path of another, or be another cluster's.
            let mut dirs = file.dirs.clone();
            if !is_same_directory(data, &dirs[file.index]) {
                // The recorded paths may lead to the cluster that this one was copied from.
                ensure!(
                    !has_left_others(data, &file),
                    "{} was moved or copied from {}; start the cluster once with all of its directories, or move them back; nothing was changed",
                    data.display(),
                    dirs[file.index].display()
                );
                dirs = vec![data.to_path_buf()];
            }
            let mut seen = BTreeSet::new();
            dirs.retain(|d| seen.insert(d.clone()) && !layout::is_of_another(disk, d, &file.cluster));
            layout::examine(disk, &dirs, None, None, 0)?
        }
    };

    let held = hold(run, data, &layout, disk)?;
    Ok((layout, held))
}

fn read_file(data: &Path, disk: &RealDisk) -> anyhow::Result<ClusterFile> {
    layout::read(disk, data)?.with_context(|| format!("{} is not a Holdfast data directory (it has no {})", data.display(), layout::FILE))
}

/// Whether `data` is one of several directories with OSDs, and is no longer where its cluster file says.
fn has_left_others(data: &Path, file: &ClusterFile) -> bool {
    file.dirs.len() > 1 && file.osds.iter().all(|osd| osd.device.is_none()) && !is_same_directory(data, &file.dirs[file.index])
}

/// Locks the usable directories of `layout`. Root continues as their owner.
pub(super) fn hold(run: Run, data: &Path, layout: &Layout, disk: &RealDisk) -> anyhow::Result<Held> {
    let is_usable = |dir: &&Path| layout::is_in_use(disk, dir) && !layout.is_foreign(disk, dir) && !layout::takes_no_writes(dir);
    let dirs = Vec::from_iter(layout.dirs.iter().map(PathBuf::as_path).filter(is_usable));
    let _owner = ownership::enter(layout, &[data.into()], &dirs, || if run == Run::Dry { Needs::NoChange } else { Needs::Nothing })?;
    dirs.iter().try_for_each(|dir| ownership::refuse_roots_files(dir))?;
    let _locks = dirs.iter().map(|dir| lock::take(dir)).collect::<anyhow::Result<_>>()?;
    Ok(Held { _owner, _locks })
}

/// Refuses to replace the metadata of a member while another voter runs. Blocks.
pub fn refuse_beside_voters(layout: &Layout, disk: &RealDisk) -> anyhow::Result<()> {
    let Some(map) = files::load_map(layout, disk).filter(|_| layout.member.is_some()) else {
        if layout.is_replicated() {
            tracing::warn!("this node has lost its {}, so it cannot ask the other voters; make sure that all are stopped", files::MAP);
        }
        return Ok(());
    };
    let identity = files::load_identity(layout, disk)?.identity;
    let running = real::runtime::block_on(async {
        let network = TlsNetwork::at_level(&identity, layout.level.clone())?;
        let running = holdfast_fs_node::running_voters(&*network, layout.node(), &map).await;
        network.shutdown();
        anyhow::Ok(running)
    })??;
    ensure!(
        running.is_empty(),
        "other voters are running: {}. This command would discard their changes too. If only this node's metadata is damaged, join this \
         host again with an empty directory and remove the old node with `holdfast node remove`. To take the whole cluster back, stop \
         all voters first; nothing was changed",
        running.join(", ")
    );
    Ok(())
}

fn is_same_directory(a: &Path, b: &Path) -> bool {
    let identity = |path: &Path| std::fs::metadata(path).ok().map(|m| (m.dev(), m.ino()));
    identity(a) == identity(b)
}

pub fn log_config(layout: &Layout, disk: &RealDisk) -> anyhow::Result<raft::Config> {
    ensure!(layout.has_metadata(), "this node has no metadata; run the command on a node with the meta role");
    let own = files::load_map(layout, disk).and_then(|mut map| map.nodes.remove(&layout.node()));
    Ok(raft::Config {
        node: layout.node().0,
        address: own.map(|node| node.address).unwrap_or_default(),
        mirrors: mirrors::config(layout, disk, false),
        ..room::log(layout, disk, storage::random_u128(), false)?
    })
}

pub fn check_stopped(data: &Path) -> anyhow::Result<CheckMetadataReply> {
    let disk = RealDisk::new();
    let (layout, _locks) = stopped(data, &disk)?;
    if let Some(lost) = layout.lost_home() {
        bail!(
            "{} held the metadata database but is missing or empty: bring it back, or start holdfast to rebuild the database in {}",
            lost.display(),
            layout.home().display()
        );
    }

    let log = log_config(&layout, &disk)?;
    let map = files::load_map(&layout, &disk).filter(|_| layout.member.is_some() && layout.backends.etcd.is_none());
    let is_spare = map.is_some_and(|map| map.nodes.get(&layout.node()).is_some_and(|node| !node.voter));
    let disk: Arc<dyn Disk> = Arc::new(disk);

    let (dir, cluster) = (layout.meta_dir(), layout.cluster.to_be_bytes());
    let (applied, complaints) = match layout.backends.etcd {
        Some(_) => real::runtime::block_on(image::check_database(&disk, &dir, cluster, log.log.blocking))?,
        None => real::runtime::block_on(image::check_folder(&disk, &dir, cluster, &log))?,
    };

    // A node that has never voted has an empty log, which is no damage.
    if is_spare && applied == 0 {
        bail!("this node is not a voter and needs no copy of the metadata; run the check on a voter");
    }
    Ok(CheckMetadataReply { applied, complaints, ..Default::default() })
}

/// The outcome of an upgrade.
pub struct Upgraded {
    pub previous: FormatLevel,
    pub level: FormatLevel,
    /// Only the files of one node of a networked cluster have changed.
    pub is_one_node: bool,
}

/// Raises a single process to the newest level. A node, or a process that lacks a disk or its metadata, is only migrated.
pub fn upgrade_stopped(data: &Path) -> anyhow::Result<Upgraded> {
    let disk = RealDisk::new();
    let file = read_file(data, &disk)?;
    if file.committed_level() < FormatLevel::OLDEST_SERVED && has_left_others(data, &file) {
        let is_one_node = file.member.is_some();
        return Ok(Upgraded { previous: migrate::moved_directory(data, file, &disk)?, level: FormatLevel::OLDEST_SERVED, is_one_node });
    }

    let (mut layout, _locks) = stopped(data, &disk)?;
    let previous = layout.committed_level;
    migrate::directories(&mut layout, data, &disk)?;

    let migrated = Upgraded { previous, level: layout.committed_level, is_one_node: layout.member.is_some() };
    if migrated.is_one_node {
        return Ok(migrated);
    }

    let mut before = layout.clone();
    let usable = refuse_stale(&layout, data).and_then(|()| storage::refuse(&mut before, &disk));
    if previous < migrated.level && (usable.is_err() || upgrade::check(&disk, &before).is_err()) {
        return Ok(migrated);
    }
    usable?;

    upgrade::commit_newest(&disk, &before, |change| edit_files(&mut layout, &disk, change))?;
    Ok(Upgraded { level: FormatLevel::NEWEST, ..migrated })
}

fn refuse_stale(layout: &Layout, data: &Path) -> anyhow::Result<()> {
    ensure!(layout.passed.is_none(), "{} is stale: its OSDs belong to newer metadata; nothing was changed", data.display());
    Ok(())
}

/// Changes the layout, and writes it to the directories and devices. The caller reads the copies back.
pub(super) fn edit_files(layout: &mut Layout, disk: &RealDisk, change: &dyn Fn(&mut Layout)) -> anyhow::Result<Layout> {
    change(layout);
    layout.write(disk, State::Ready)?;

    for (id, device) in layout.osds.iter().filter(|_| layout.is_on_devices()) {
        if let Err(e) = layout.write_copy(disk, device) {
            tracing::warn!("cannot write the cluster file to {id}: {e:#}");
        }
    }
    Ok(layout.clone())
}
