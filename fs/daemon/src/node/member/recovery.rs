//! `holdfast cluster recover`: makes a stopped node the only voter.

use crate::storage::{self, files, offline};
use anyhow::ensure;
use holdfast_meta_server::image;
use holdfast_objstore_base::disk::Disk;
use holdfast_objstore_base::real::{self, RealClock, RealDisk};
use holdfast_objstore_host::layout::Layout;
use std::path::Path;
use std::sync::Arc;

/// A stopped node, locked and checked.
pub struct Recovery {
    layout: Layout,
    disk: RealDisk,
    other_voters: Vec<String>,
    _locks: offline::Held,
}

impl Recovery {
    pub fn prepare(run: offline::Run, data: &Path) -> anyhow::Result<Recovery> {
        let disk = RealDisk::new();
        let (mut layout, _locks) = offline::stopped_for(run, data, &disk)?;
        ensure!(layout.backends.etcd.is_none(), "a cluster on etcd needs no majority of its nodes; start this one; nothing was changed");
        ensure!(layout.member.is_some(), "{} is not a node of a networked cluster; nothing was changed", data.display());
        ensure!(layout.has_metadata(), "this node has no metadata; run the command on a surviving voter; nothing was changed");
        files::load_identity(&layout, &disk)?;
        storage::refuse(&mut layout, &disk)?;
        offline::refuse_beside_voters(&layout, &disk)?;
        let others =
            files::load_map(&layout, &disk).into_iter().flat_map(|map| map.nodes).filter(|(id, node)| node.voter && *id != layout.node());
        let other_voters = others.map(|(_, node)| format!("{} ({})", node.host, node.address)).collect();
        Ok(Recovery { layout, disk, other_voters, _locks })
    }

    /// The other voters in the last known map.
    pub fn other_voters(&self) -> String {
        if self.other_voters.is_empty() { "none known".into() } else { self.other_voters.join(", ") }
    }

    /// The index and wall-clock time of the last command in the local log.
    pub fn newest_command(&self) -> anyhow::Result<Option<(u64, u64)>> {
        let (log, disk): (_, Arc<dyn Disk>) = (offline::log_config(&self.layout, &self.disk)?, Arc::new(self.disk.clone()));
        let found = real::runtime::block_on(image::newest(&disk, &self.layout.meta_dir(), self.layout.cluster.to_be_bytes(), &log))?;
        Ok(found.log.map(|(index, wall_ns)| (index, u64::try_from(wall_ns).unwrap_or(0))))
    }

    /// Returns the index of the last command kept.
    pub fn run(self) -> anyhow::Result<u64> {
        // A voter may have started while the operator read the question.
        offline::refuse_beside_voters(&self.layout, &self.disk)?;
        let (log, dir) = (offline::log_config(&self.layout, &self.disk)?, self.layout.meta_dir());
        let recovering =
            image::recover_group(Arc::new(self.disk.clone()), &dir, self.layout.cluster.to_be_bytes(), Arc::new(RealClock), log);
        Ok(real::runtime::block_on(recovering)??.applied)
    }
}
