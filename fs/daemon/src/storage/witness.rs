//! The files that expose stale metadata; see docs/dev/stale-metadata.md.

use super::files;
use super::osds::OsdSet;
use holdfast_fs_node::{History, Refusal, Witness, WitnessFiles};
use holdfast_meta_server::superblock::STALE;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::disk::Disk;
use serde::Serialize;
use std::path::PathBuf;
use std::sync::Arc;

/// Beside the directory `meta`, so that it outlives a deleted database.
pub const HISTORY: &str = "history";

/// A missing or damaged file counts as empty. Blocks.
pub(crate) fn open(osds: &Arc<OsdSet>) -> Arc<Witness> {
    let (layout, disk) = (osds.layout(), osds.disk());
    let history = files::read(disk, &layout.home().join(HISTORY)).unwrap_or_default();
    Witness::new(Arc::new(Files(osds.clone())), history, files::read(disk, &layout.meta_dir().join(STALE)).ok())
}

struct Files(Arc<OsdSet>);

impl Files {
    async fn write(&self, path: PathBuf, value: impl Serialize) -> Result<(), String> {
        let (osds, bytes) = (self.0.clone(), files::encode(&value).map_err(|e| e.to_string())?);
        let written = tokio::task::spawn_blocking(move || osds.disk().write_small(&path, &bytes, 0o600)).await;
        written.map_err(|e| e.to_string())?.map_err(|e| e.to_string())
    }
}

impl WitnessFiles for Files {
    fn store_history(&self, history: History) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(self.write(self.0.layout().home().join(HISTORY), history))
    }

    fn store_refusal(&self, refusal: Refusal) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(self.write(self.0.layout().meta_dir().join(STALE), refusal))
    }
}
