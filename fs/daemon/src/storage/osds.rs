//! The OSDs of this machine, and what changes them on real directories and devices. `fs/node` has the steps of a change.

mod change;
mod in_memory;
mod places;
mod record;
mod reserve;
mod upgrade;

pub use change::{settle, take_back};
pub use holdfast_fs_node::osds::{Change, OsdAuthority, OsdHost, OsdTable};
pub use holdfast_objstore_host::state::OsdState;

use super::encryption::Encryption;
use super::snapshots;
use crate::settings::Shares;
use holdfast_fs_node::osds::{DiskWatch, Roots};
use holdfast_meta_log::Blocking;
use holdfast_meta_log::raft::mirror::Place;
use holdfast_meta_server::superblock;
use holdfast_objstore_base::real::RealDisk;
use holdfast_objstore_host::layout::Layout;
use holdfast_objstore_host::lock::Locks;
use holdfast_objstore_host::opening::Late;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Changes and watches the local OSDs while the process runs.
pub struct OsdManager {
    pub osds: Arc<OsdSet>,
    roots: Arc<Roots>,
    authority: Arc<dyn OsdAuthority>,
    /// Folders with a state of the metadata that is of a former time, as the start found them.
    stale: Mutex<Vec<PathBuf>>,
    /// Folders for the metadata of a cluster on block devices that are not there, by place.
    pub metas_gone: Mutex<Vec<Place>>,
    /// The directory with the metadata at startup, as it is named and without links.
    first_home: (PathBuf, PathBuf),
}

impl OsdManager {
    /// `layout` is the layout at startup. Blocks.
    pub fn new(layout: &Layout, osds: Arc<OsdSet>, roots: Arc<Roots>, authority: Arc<dyn OsdAuthority>) -> Arc<OsdManager> {
        reserve::keep(layout, osds.disk());
        let stale = snapshots::stale(layout, osds.disk());
        stale.iter().for_each(|dir| tracing::warn!("{}", snapshots::says_stale(layout, dir)));
        let first_home = (layout.home().into(), holdfast_objstore_host::mounts::resolved(layout.home()));
        Arc::new(OsdManager { stale: Mutex::new(stale), metas_gone: Mutex::new(osds.metas_gone()), first_home, osds, roots, authority })
    }

    /// Starts the watchers on the data thread. They end when the manager is dropped.
    pub fn start(self: &Arc<Self>, late: Late) {
        tokio::spawn(places::watch(Arc::downgrade(self)));
        tokio::spawn(change::leave_out_lost(Arc::downgrade(self)));
        tokio::spawn(change::take_in_late(Arc::downgrade(self), late));
        if super::service_record::Record::of_process().is_some() {
            tokio::spawn(change::take_in_mounted(Arc::downgrade(self)));
        }
    }

    /// What lies in folders and is not used, a sentence each. The state may have moved into one since the start.
    pub fn stale(&self) -> Vec<holdfast_fs_node::Condition> {
        let layout = self.osds.layout();
        self.stale.lock().iter().filter(|dir| **dir != layout.meta_dir()).map(|dir| snapshots::says_stale(&layout, dir)).collect()
    }

    /// Forgets those of them that somebody has cleared up. Blocks.
    fn look_at_stale(&self) {
        let known = self.stale.lock().clone();
        if !known.is_empty() {
            let there: Vec<PathBuf> = known.into_iter().filter(|dir| superblock::has_state(self.osds.disk(), dir)).collect();
            *self.stale.lock() = there;
        }
    }
}

/// The table of the local OSDs, with their real disk.
pub struct OsdSet {
    pub table: Arc<OsdTable>,
    pub(super) disk: Arc<RealDisk>,
    pub encryption: Arc<Encryption>,
    pub watch: DiskWatch,
    /// Of the data folders.
    locks: Arc<Locks>,
    shares: Shares,
    /// Where OSDs are still being opened since the start.
    late: Mutex<BTreeSet<PathBuf>>,
    /// The periodic work of the process.
    pub workers: holdfast_objstore_base::worker::Workers,
}

impl OsdSet {
    pub fn new(
        layout: Layout,
        states: Vec<OsdState>,
        disk: Arc<RealDisk>,
        encryption: Arc<Encryption>,
        locks: Arc<Locks>,
        shares: Shares,
    ) -> OsdSet {
        let late = Mutex::new(states.iter().filter(|s| s.is_late()).map(|s| s.path.clone()).collect());
        let files = Box::new(record::Files { disk: disk.clone(), writing: Arc::default() });
        let table = OsdTable::new(layout, states, files);
        let watch = DiskWatch::new(table.clone(), disk.clone(), Blocking::Pool);
        OsdSet { table, watch, disk, encryption, locks, shares, late, workers: Default::default() }
    }

    /// Releases the lock of a data directory.
    pub fn unlock(&self, dir: &Path) {
        self.locks.release(dir);
    }

    pub fn disk(&self) -> &RealDisk {
        &self.disk
    }
}

impl Deref for OsdSet {
    type Target = OsdTable;

    fn deref(&self) -> &OsdTable {
        &self.table
    }
}
