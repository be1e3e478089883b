//! The copy of a member's identity on each of its block devices, with which the node outlives its `--meta` directories.
//!
//! A directory is set up again only while another node leads, and only if no former one is present. It gets no replica here:
//! `lost_replica` starts an empty one.

use super::files::{self, NodeFile};
use super::rotation::KeyFile;
use holdfast_objstore_base::disk::{Disk, DiskError};
use holdfast_objstore_base::level::{CurrentLevel, FormatLevel};
use holdfast_objstore_base::real::{self, RealDisk, device};
use holdfast_objstore_host::layout::{self, ClusterFile};
use holdfast_objstore_host::{credentials, devices, lock, pattern, silent};
use holdfast_objstore_proto::cluster::ClusterMap;
use holdfast_objstore_rpc::tls::TlsNetwork;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// An OSD accepts other files beside its own only under this prefix.
const FILE: &str = "superblock.identity";
/// A small file of a volume has at most 64 KiB, which the whole map can exceed.
const ADDRESSES_MAX: usize = 64;
const DEVICE_WAIT: Duration = Duration::from_secs(5);

#[derive(Serialize, Deserialize)]
struct Stored {
    node: NodeFile,
    addresses: Vec<String>,
}

pub fn encode(node: NodeFile, map: &ClusterMap) -> anyhow::Result<Vec<u8>> {
    let addresses = map.nodes.values().filter(|node| node.roles.meta).map(|node| node.address.clone()).take(ADDRESSES_MAX).collect();
    files::encode(&Stored { node, addresses })
}

/// Returns whether every device has the copy. Blocks for a few seconds at most.
pub fn store(disk: &RealDisk, devices: &[PathBuf], bytes: Vec<u8>) -> bool {
    let answers = silent::ask(disk, devices, DEVICE_WAIT, move |disk, device| {
        let path = device.join(FILE);
        disk.read_small(&path).is_ok_and(|stored| stored.as_ref() == Some(&bytes)) || disk.write_small(&path, &bytes, 0o600).is_ok()
    });
    answers.iter().filter(|(_, is_stored)| *is_stored).count() == devices.len()
}

/// A member whose devices are present, and whose `--meta` directories are all missing or empty.
pub struct Homeless {
    disk: RealDisk,
    home: PathBuf,
    cluster_file: ClusterFile,
    stored: Stored,
}

impl Homeless {
    /// Writes nothing. In every other case, the usual examination decides.
    pub fn find(disk: RealDisk, named: &[PathBuf], metas: &[PathBuf]) -> Option<Homeless> {
        let home = layout::absolute(metas.first()?).ok()?;
        let empty = silent::ask(&disk, metas, silent::PATIENCE, |disk, dir| !disk.exists(dir) || layout::was_emptied(disk, dir));
        if empty.iter().filter(|(_, is_empty)| *is_empty).count() < metas.len() {
            return None;
        }
        let named =
            Vec::from_iter(named.iter().filter(|path| device::is_block_device(path)).filter_map(|path| layout::absolute(path).ok()));
        let copies = Vec::from_iter(silent::ask(&disk, &named, DEVICE_WAIT, read).into_iter().filter_map(|(_, copy)| copy));
        let cluster_file = layout::newest(&Vec::from_iter(copies.iter().map(|(file, _)| Some(file.clone()))))?;
        let is_own = |file: &ClusterFile| file.cluster == cluster_file.cluster && file.node() == cluster_file.node();
        let is_former_home = |dir: &PathBuf| match layout::read(&disk, dir) {
            Ok(file) => file.is_some_and(|file| is_own(&file)),
            Err(error) => error.downcast_ref::<DiskError>().is_some_and(DiskError::is_locked),
        };
        let has_former_home = cluster_file.dirs.iter().any(is_former_home);
        if has_former_home || !cluster_file.member?.replicated || !copies.iter().all(|(file, stored)| is_own(file) && !stored.node.removed)
        {
            return None;
        }
        let (_, stored) = copies.into_iter().max_by_key(|(file, stored)| (stored.node.sealing.generation, file.epoch))?;
        Some(Homeless { disk, home, cluster_file, stored })
    }

    /// Sets up the first directory, or returns why the startup has to wait. `seeds` are further addresses of nodes. Blocks.
    pub fn restore(self, seeds: &[String], key_file: Option<&KeyFile>) -> anyhow::Result<Result<(), String>> {
        let Homeless { disk, home, cluster_file, stored: Stored { mut node, addresses } } = self;
        pattern::refuse(&home)?;

        // The other nodes may have been rotated already.
        if let Some(key_file) = key_file {
            node = key_file.apply(node)?;
        }

        let (own, level) = (cluster_file.node(), cluster_file.committed_level().max(FormatLevel::OLDEST_SERVED));
        let map = real::runtime::block_on(async {
            let network = TlsNetwork::at_level(&node.identity, CurrentLevel::new(level))?;
            let map = holdfast_fs_node::map_under_other_leader(&*network, own, [seeds, &addresses[..]].concat()).await;
            network.shutdown();
            anyhow::Ok(map)
        })??;

        let Some(map) = map else {
            return Ok(Err(format!(
                "waiting for a leader to copy the metadata from: the devices belong to {own}, and {} is missing or empty. Bring it back, or \
                 start the other voters. After a rotation of the keys, add --rotate-to. To use a device for a new node instead, {}",
                home.display(),
                devices::ERASE
            )));
        };

        tracing::warn!("{} is missing or empty; this node's identity is restored from its devices", home.display());
        holdfast_objstore_host::unmounted::warn(&home);
        disk.create_data_dir(&home)?;
        let _lock = lock::take(&home)?;
        home.parent().map_or(Ok(()), |parent| disk.sync_dir(parent))?;

        credentials::store(&disk, &home.join("credentials"), &node.keys)?;
        disk.write_small(&home.join(files::IDENTITY), &files::encode(&node)?, 0o600)?;
        disk.write_small(&home.join(files::MAP), &files::encode(&map)?, 0o600)?;

        // Last, so that an interrupted restore is repeated. The higher epoch exposes the former directory if it returns.
        let (format, epoch) = (cluster_file.announced_level().0 + 1, cluster_file.epoch + 1);
        let mut file = ClusterFile { format, epoch, dirs: vec![home.clone()], index: 0, home: 0, metadata_log: None, ..cluster_file };
        file.osds.iter_mut().for_each(|osd| osd.dir = 0);
        disk.write_small(&home.join(layout::FILE), &layout::encode(&file)?, 0o644)?;
        Ok(Ok(()))
    }
}

fn read(disk: &RealDisk, device: &Path) -> Option<(ClusterFile, Stored)> {
    disk.attach_device(device).ok()?;
    let copy = layout::read_at(disk, &device.join(layout::COPY)).ok().flatten().zip(files::read(disk, &device.join(FILE)).ok());
    disk.detach_device(device);
    copy
}
