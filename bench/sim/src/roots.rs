//! The roots of the metadata's snapshots, kept as `fs/daemon` does: beside the superblock of every OSD in service.

use crate::cluster::osd_folder;
use bytes::Bytes;
use holdfast_meta_server::SnapshotStore;
use holdfast_meta_server::image::{Piece, ROOT_FILE, Root, roots_needed};
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::disk::Disk;
use holdfast_objstore_proto::shard::ShardService;
use holdfast_objstore_proto::{Code, StripeMeta};
use holdfast_objstore_repair::Repair;
use parking_lot::Mutex;
use std::sync::{Arc, OnceLock, Weak};

/// Where roots are kept.
pub struct Roots {
    disk: Arc<dyn Disk>,
    code: Code,
    services: Arc<Mutex<Vec<Arc<dyn ShardService>>>>,
    newest: Mutex<Option<Bytes>>,
    /// Those the start found.
    found: Vec<Root>,
    repair: OnceLock<Weak<Repair>>,
}

impl Roots {
    pub fn new(disk: Arc<dyn Disk>, code: Code, services: Arc<Mutex<Vec<Arc<dyn ShardService>>>>, found: Vec<Root>) -> Arc<Self> {
        Arc::new(Self { disk, code, services, newest: Mutex::default(), found, repair: OnceLock::new() })
    }

    /// From now on what repair knows of stripes counts.
    pub fn attach(&self, repair: &Arc<Repair>) {
        // Nothing else can have been set: roots are new with each start.
        let _ = self.repair.set(Arc::downgrade(repair));
    }

    /// The OSDs are others now: those that are new get the newest root.
    pub fn changed(&self) {
        let newest = self.newest.lock().clone();
        if let Some(root) = newest {
            // Too few is told by the next that is published.
            let _ = self.store(&root);
        }
    }

    /// The newest one that was published in this life.
    pub fn newest(&self) -> Option<Root> {
        self.newest.lock().as_ref().and_then(|b| Root::decode(b).ok())
    }

    /// The images that may be there: those that the newest root names. With one OSD that takes shards no stripe can be written, so there is
    /// nothing in the stead of what the start found, and that stays.
    pub fn images(&self, open: usize) -> Vec<Piece> {
        match self.newest() {
            Some(root) => root.pieces,
            None if open < 2 => {
                let mut all: Vec<Piece> = self.found.iter().flat_map(|r| r.pieces.clone()).collect();
                all.sort_by_key(|p| p.applied);
                all.dedup_by_key(|p| p.applied);
                all
            }
            None => Vec::new(),
        }
    }

    fn store(&self, root: &[u8]) -> Result<(), String> {
        let osds: Vec<usize> = self.services.lock().iter().filter(|s| s.failure().is_none()).map(|s| s.osd().0 as usize).collect();
        let have = osds.iter().filter(|d| self.disk.write_small(&osd_folder(**d).join(ROOT_FILE), root, 0o644).is_ok()).count();
        let need = roots_needed(self.code.m, osds.len());
        if have >= need { Ok(()) } else { Err(format!("{have} OSDs have the root, and {need} must")) }
    }
}

impl SnapshotStore for Roots {
    fn publish(&self, root: Bytes) -> BoxFuture<'_, Result<(), String>> {
        *self.newest.lock() = Some(root.clone());
        Box::pin(std::future::ready(self.store(&root)))
    }

    fn unconfirmed(&self) -> bool {
        false
    }

    fn is_readable(&self, stripe: &StripeMeta) -> bool {
        self.repair.get().and_then(Weak::upgrade).is_none_or(|r| r.is_readable(stripe))
    }
}
