//! The files that expose stale metadata; see docs/design/metadata.md.

use super::files;
use super::osds::OsdSet;
use holdfast_fs_node::{History, Refusal, Witness, WitnessFiles};
use holdfast_meta_server::superblock::STALE;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::disk::Disk;
use holdfast_objstore_base::real::RealClock;
use serde::Serialize;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::UNIX_EPOCH;

/// Beside the directory `meta`, so that it outlives a deleted database.
pub const HISTORY: &str = "history";

/// A missing or damaged file counts as empty. Blocks.
pub(crate) fn open(osds: &Arc<OsdSet>) -> Arc<Witness> {
    let (layout, disk) = (osds.layout(), osds.disk());
    let history = files::read(disk, &layout.home().join(HISTORY)).unwrap_or_default();
    let modified = std::fs::metadata(layout.home().join(HISTORY)).and_then(|file| file.modified()).ok();
    let stored_ns = modified.and_then(|time| u64::try_from(time.duration_since(UNIX_EPOCH).ok()?.as_nanos()).ok());
    let witness_files = Files { osds: osds.clone(), history_stored_ns: AtomicU64::new(stored_ns.unwrap_or(0)) };
    Witness::new(Arc::new(witness_files), history, files::read(disk, &layout.meta_dir().join(STALE)).ok())
}

struct Files {
    osds: Arc<OsdSet>,
    /// Zero if there is no such file.
    history_stored_ns: AtomicU64,
}

impl Files {
    async fn write(&self, path: PathBuf, value: impl Serialize) -> Result<(), String> {
        let (osds, bytes) = (self.osds.clone(), files::encode(&value).map_err(|e| e.to_string())?);
        let written = tokio::task::spawn_blocking(move || osds.disk().write_small(&path, &bytes, 0o600)).await;
        written.map_err(|e| e.to_string())?.map_err(|e| e.to_string())
    }
}

impl WitnessFiles for Files {
    fn store_history(&self, history: History) -> BoxFuture<'_, Result<(), String>> {
        self.history_stored_ns.store(RealClock.wall_ns(), Ordering::Relaxed);
        Box::pin(self.write(self.osds.layout().home().join(HISTORY), history))
    }

    fn history_stored_ns(&self) -> Option<u64> {
        // A time in the future comes from a clock that was wrong.
        Some(self.history_stored_ns.load(Ordering::Relaxed)).filter(|stored_ns| (1..=RealClock.wall_ns()).contains(stored_ns))
    }

    fn store_refusal(&self, refusal: Refusal) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(self.write(self.osds.layout().meta_dir().join(STALE), refusal))
    }
}
