//! Snapshots of the metadata in the pool, from outside: their roots beside the OSDs' superblocks, and rebuilding a state that is lost.
//!
//! What always holds: nothing is written for a rebuild before a root, its stripes and a copy of the log were found.
//! What it leaves out: when snapshots are made and what is in them (`meta/server`).

use super::mirrors;
use anyhow::bail;
use holdfast_fs_node::{Condition, Packs};
use holdfast_meta_log::raft::{self, Span};
use holdfast_meta_server::image::{self, Lost, ROOT_FILE, Rebuilt, Root};
use holdfast_meta_server::{SnapshotStatus, superblock};
use holdfast_objstore_base::disk::{Disk, Open};
use holdfast_objstore_base::real::RealDisk;
use holdfast_objstore_host::layout::{self, Layout};
use holdfast_objstore_osd::log;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The roots that the OSDs of a cluster have, newest first.
pub fn read(layout: &Layout, disk: &dyn Disk) -> Vec<Root> {
    image::read_roots(disk, layout.osds.iter().map(|(_, path)| path.clone()), layout.cluster.to_be_bytes())
}

/// Takes the roots away: the metadata is another from now on.
pub fn forget(layout: &Layout, disk: &dyn Disk) {
    for path in layout.osds.iter().map(|(_, path)| path.join(ROOT_FILE)).filter(|p| disk.exists(p)) {
        if let Err(e) = disk.remove(&path) {
            tracing::warn!("{}: {e}", path.display());
        }
    }
}

/// A rebuild of the metadata database at startup.
pub struct Rebuild {
    /// What happened to the former database.
    pub lost: String,
    /// The same in the released words.
    released: String,
    pub dir: PathBuf,
    rows: u64,
    applied: u64,
}

impl Rebuild {
    /// The released sentence of `metadata.rebuilt`.
    pub fn sentence(&self) -> String {
        let Rebuild { released: lost, dir, rows, applied, .. } = self;
        format!(
            "{lost}: its state is rebuilt in {} ({rows} records up to command {applied}, and what the log holds behind it)",
            dir.display()
        )
    }
}

/// Rebuilds the state of the metadata where the layout says, from the newest snapshot that can be read.
pub async fn rebuild(layout: &Layout, disk: &Arc<RealDisk>, packs: &Packs, roots: &[Root]) -> anyhow::Result<Rebuild> {
    let was = layout.lost_home().unwrap_or(layout.home());
    let held = |state: &str, released: &str| {
        let was = was.display();
        (format!("{was} held the metadata database and {state}"), format!("{was} {released}, and it kept the cluster's metadata"))
    };
    let (lost, released) = match layout::read(&**disk, was) {
        _ if disk.silent(was).is_some() => held("does not answer", "does not answer"),
        _ if disk.exists(was) && layout::takes_no_writes(was) => held("is not writable", "takes no writes"),
        Ok(Some(_)) => {
            let dir = was.join("meta").display().to_string();
            (format!("{dir} has lost the metadata database"), format!("{dir} has lost the state of the cluster's metadata"))
        }
        _ => held("is missing or empty", "is missing or empty"),
    };
    let shared: Arc<dyn Disk> = disk.clone();
    let copies = mirrors::config(layout, &**disk, false);
    let Some(Span { last, .. }) = raft::span(&shared, &copies).await else {
        bail!(
            "{lost}; no copy of the metadata log can be read elsewhere: bring it back and start again, or restore a backup with `holdfast meta restore`; nothing was changed"
        );
    };
    let (dir, cluster, blocking) = (layout.meta_dir(), layout.cluster.to_be_bytes(), log::Config::wal().blocking);
    match (Lost { disk: shared, dir: dir.clone(), cluster, last, blocking }).rebuild(packs, roots).await {
        Ok(Rebuilt { rows, applied }) => Ok(Rebuild { lost, released, dir, rows, applied }),
        Err(why) => {
            let room = crowding(&**disk, &dir)
                .map_or(String::new(), |path| format!("; to free space there, move {} elsewhere first", path.display()));
            bail!("{lost}; the database could not be rebuilt from the OSDs ({why}): bring it back and start again{room}")
        }
    }
}

/// The state given up last, where it takes more than its device has left for another.
fn crowding(disk: &dyn Disk, dir: &Path) -> Option<PathBuf> {
    let kept = superblock::given_up(disk, dir)?;
    let bytes = disk.open(&kept, Open::Existing).ok()?.len().ok()?;
    (disk.space(dir).ok()?.free < bytes).then_some(kept)
}

/// Whether a start that finds the state lost can make it anew: the copies of the log have to go on where the newest root ends.
pub async fn reach(layout: &Layout, disk: &Arc<RealDisk>, newest: u64) -> bool {
    let shared: Arc<dyn Disk> = disk.clone();
    let copies = mirrors::config(layout, &**disk, false);
    raft::span(&shared, &copies).await.is_some_and(|log| log.first <= newest + 1 && newest <= log.last)
}

/// Folders that hold a state of the metadata of a former time.
pub fn stale(layout: &Layout, disk: &dyn Disk) -> Vec<PathBuf> {
    let others = layout.dirs.iter().filter(|d| !layout.is_foreign(disk, d)).map(|d| d.join("meta")).filter(|d| *d != layout.meta_dir());
    others.filter(|d| superblock::has_state(disk, d)).collect()
}

/// What is to be said of one.
pub fn says_stale(layout: &Layout, dir: &Path) -> Condition {
    Condition::StaleDatabase(dir.display().to_string(), layout.meta_dir().display().to_string())
}

/// For `status`.
pub fn shown(status: &SnapshotStatus) -> Value {
    json!({ "number": status.number, "applied": status.applied, "images": status.pieces, "bytes": status.bytes,
            "log_bytes_behind": status.behind_bytes, "covers": status.covers, "why": status.why })
}

#[cfg(test)]
mod tests {
    #[test]
    fn reformatting_an_osd_knows_the_name_of_the_snapshot_root() {
        assert_eq!(holdfast_objstore_host::osd::ROOT_FILE, super::ROOT_FILE);
    }
}
