//! Operations on the directories of a stopped process.

use crate::api::CheckMetadataReply;
use crate::storage::ownership::{self, Needs, ReturnToOwner};
use crate::storage::{self, files, mirrors};
use anyhow::{Context, bail, ensure};
use holdfast_meta_log::raft;
use holdfast_meta_server::image;
use holdfast_objstore_base::disk::Disk;
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_base::real::{self, RealDisk};
use holdfast_objstore_host::layout::{self, Layout, State};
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
    let file = layout::read(disk, data)?
        .with_context(|| format!("{} is not a Holdfast data directory (it has no {})", data.display(), layout::FILE))?;
    let layout = match file.osds.iter().any(|o| o.device.is_some()) {
        true => devices::examine(disk, &[], vec![layout::absolute(data)?], None, 0)?,
        false => {
            // A place that is not used any more may have the path of another, or be another cluster's.
            let mut dirs = file.dirs.clone();
            if !is_same_directory(data, &dirs[file.index]) {
                // The recorded paths may lead to the cluster that this one was copied from.
                ensure!(
                    dirs.len() == 1,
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

    let is_usable = |dir: &&Path| layout::is_in_use(disk, dir) && !layout.is_foreign(disk, dir) && !layout::takes_no_writes(dir);
    let dirs = Vec::from_iter(layout.dirs.iter().map(PathBuf::as_path).filter(is_usable));
    let _owner = ownership::enter(&layout, &[data.into()], &dirs, || if run == Run::Dry { Needs::NoChange } else { Needs::Nothing })?;
    dirs.iter().try_for_each(|dir| ownership::refuse_roots_files(dir))?;
    let _locks = dirs.iter().map(|dir| lock::take(dir)).collect::<anyhow::Result<_>>()?;
    Ok((layout, Held { _owner, _locks }))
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

/// Returns the previous level.
pub fn upgrade_stopped(data: &Path) -> anyhow::Result<FormatLevel> {
    let disk = RealDisk::new();
    let (mut layout, _locks) = stopped(data, &disk)?;
    ensure!(layout.passed.is_none(), "{} is stale: its OSDs belong to newer metadata; nothing was changed", data.display());
    ensure!(
        layout.member.is_none() || layout.committed_level == FormatLevel::NEWEST,
        "{} belongs to a networked cluster, which is upgraded while all of its nodes run; nothing was changed",
        data.display()
    );
    let mut before = layout.clone();
    storage::refuse(&mut before, &disk)?;
    upgrade::commit_newest(&disk, &before, |change| {
        change(&mut layout);
        layout.write(&disk, State::Ready)?;
        for (id, device) in layout.osds.iter().filter(|_| layout.is_on_devices()) {
            // The read-back decides whether a failed copy stops the upgrade.
            if let Err(e) = layout.write_copy(&disk, device) {
                tracing::warn!("cannot write the cluster file to {id}: {e:#}");
            }
        }
        Ok(layout.clone())
    })?;
    Ok(before.committed_level)
}
