//! Stores the root of the metadata snapshots beside the superblock of every OSD in service.
//!
//! A root counts as published only when more OSDs have it than may be lost.

use bytes::Bytes;
use holdfast_meta_log::Blocking;
use holdfast_meta_server::SnapshotStore;
use holdfast_meta_server::image::{self, ROOT_FILE};
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::disk::{self, Disk};
use holdfast_objstore_host::state::OsdState;
use holdfast_objstore_proto::{DeviceId, OsdId, StripeMeta};
use holdfast_objstore_repair::Repair;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

/// An OSD that takes longer to store a root is passed by.
const PATIENCE: Duration = Duration::from_secs(20);

/// Where roots are kept.
pub struct Roots {
    disk: Arc<dyn Disk>,
    blocking: Blocking,
    /// See `Layout::metadata_parity`.
    parity: AtomicU8,
    osds: Mutex<Vec<Arc<OsdState>>>,
    newest: Mutex<Option<Bytes>>,
    /// OSDs that one is being written to: were two under way, the older could come out on top.
    writing: Arc<Mutex<BTreeSet<OsdId>>>,
    unconfirmed: Arc<AtomicBool>,
    /// Knows which shards lack although their OSD is in service.
    repair: Mutex<Weak<Repair>>,
}

impl Roots {
    pub fn new(disk: Arc<dyn Disk>, blocking: Blocking, parity: u8, osds: Vec<Arc<OsdState>>, unconfirmed: Arc<AtomicBool>) -> Arc<Self> {
        Arc::new(Self {
            disk,
            blocking,
            parity: parity.into(),
            osds: Mutex::new(osds),
            newest: Mutex::default(),
            writing: Arc::default(),
            unconfirmed,
            repair: Mutex::default(),
        })
    }

    /// From now on what repair knows of stripes counts.
    pub fn attach(&self, repair: &Arc<Repair>) {
        *self.repair.lock() = Arc::downgrade(repair);
    }

    pub(super) fn raise_parity(&self, parity: u8) {
        self.parity.fetch_max(parity, Ordering::Relaxed);
    }

    /// The root that this process published last.
    pub fn newest(&self) -> Option<Bytes> {
        self.newest.lock().clone()
    }

    /// The OSDs are others now: those that are new get the newest root.
    pub fn changed(self: &Arc<Self>, osds: Vec<Arc<OsdState>>) {
        *self.osds.lock() = osds;
        let (this, newest) = (self.clone(), self.newest());
        if let Some(root) = newest {
            tokio::spawn(async move {
                if let Err(why) = this.store(root).await {
                    tracing::warn!("the root of the metadata snapshot: {why}");
                }
            });
        }
    }

    async fn store(&self, root: Bytes) -> Result<(), String> {
        let states: Vec<Arc<OsdState>> = self.osds.lock().iter().filter(|o| o.failure().is_none()).cloned().collect();
        let mut tasks = tokio::task::JoinSet::new();

        for state in &states {
            if !self.writing.lock().insert(state.id) {
                continue;
            }
            let (disk, path, id, root, writing) =
                (self.disk.clone(), state.path.join(ROOT_FILE), state.id, root.clone(), self.writing.clone());
            let device = state.device();
            let write = move || {
                let stored = disk::replace(&*disk, &path, &root, 0o644);
                writing.lock().remove(&id);
                stored.inspect_err(|e| tracing::warn!("{}: {e}", path.display())).is_ok().then_some(device)
            };
            match self.blocking {
                Blocking::Pool => tasks.spawn_blocking(write),
                Blocking::Here => tasks.spawn(std::future::ready(write())),
            };
        }

        let mut have = Vec::new();
        let all = async {
            while let Some(stored) = tasks.join_next().await {
                have.extend(stored.ok().flatten());
            }
        };
        // What hangs goes on by itself.
        let _ = tokio::time::timeout(PATIENCE, all).await;
        tasks.detach_all();

        // Those of one device are lost together.
        let devices = |of: &mut dyn Iterator<Item = Option<DeviceId>>| of.collect::<BTreeSet<_>>().len();
        let (on, all) = (devices(&mut have.iter().copied()), devices(&mut states.iter().map(|s| s.device())));
        for (have, of, what) in [(have.len(), states.len(), "OSDs"), (on, all, "devices")] {
            let need = image::roots_needed(self.parity.load(Ordering::Relaxed), of);
            if have < need {
                return Err(format!("{have} {what} have the root, and {need} must"));
            }
        }
        Ok(())
    }
}

impl SnapshotStore for Roots {
    fn publish(&self, root: Bytes) -> BoxFuture<'_, Result<(), String>> {
        *self.newest.lock() = Some(root.clone());
        Box::pin(self.store(root))
    }

    fn unconfirmed(&self) -> bool {
        self.unconfirmed.load(Ordering::Acquire)
    }

    fn is_readable(&self, stripe: &StripeMeta) -> bool {
        self.repair.lock().upgrade().is_none_or(|r| r.is_readable(stripe))
    }
}
