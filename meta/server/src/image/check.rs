//! Checking the metadata in a folder that nobody serves.
//!
//! What always holds: every record is read and every reference followed; what cannot be read is said, not skipped.
//! What it leaves out: what the log's records behind the newest checkpoint do (a start applies them; checked live it is in the state). That one
//! copy of the log can be read is checked.

use super::format::Head;
use super::restore::log_dirs;
use super::{Export, newest};
use crate::state::Store;
use crate::superblock::{self, ClusterId};
use holdfast_meta_core::StateError;
use holdfast_meta_log::raft;
use holdfast_objstore_base::disk::{Disk, Open};
use holdfast_objstore_base::dump::Line;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Pages kept in memory meanwhile, bytes.
const CACHE_BYTES: usize = 64 << 20;

/// A sentence where no copy of the log is whole: a start takes the first that is.
async fn log_damage(disk: &Arc<dyn Disk>, dirs: &[PathBuf]) -> Option<String> {
    let mut damaged = Vec::new();
    for dir in dirs.iter().filter(|d| raft::has_copy(&**disk, d)) {
        let mut bad = None;
        let mut sink = |line: Line| {
            if line.is_bad() {
                bad.get_or_insert_with(|| line.to_string());
            }
            Ok(())
        };
        if let Err(e) = raft::dump(&**disk, dir, &|line, _| line, &mut sink).await {
            bad = Some(format!("{}: {e}", dir.display()));
        }
        // One without a fault is enough.
        damaged.push(bad?);
    }
    (!damaged.is_empty()).then(|| format!("no copy of the metadata log is whole: {}", damaged.join("; ")))
}

/// The index up to which the durable state reaches, and one sentence for each thing that is not as it should be.
pub async fn check_folder(disk: &Arc<dyn Disk>, dir: &Path, cluster: ClusterId, log: &raft::Config) -> (u64, Vec<String>) {
    let found = newest(disk, dir, cluster, log).await;
    let mut complaints = found.faults;
    complaints.extend(log_damage(disk, &log_dirs(dir, log)).await);
    let path = superblock::state_path(dir);
    if !disk.exists(&path) {
        return (0, complaints);
    }
    let (applied, more) = check_database(disk, dir, cluster, log.log.blocking).await;
    complaints.extend(more);
    if let Some((index, _)) = found.log.filter(|(index, _)| *index < applied) {
        complaints.push(format!("the metadata log ends at command {index}, and the state holds command {applied}"));
    }
    (applied, complaints)
}

/// Like [`check_folder`], without the log.
pub async fn check_database(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    cluster: ClusterId,
    blocking: holdfast_meta_log::Blocking,
) -> (u64, Vec<String>) {
    let opened = disk.open(&superblock::state_path(dir), Open::Existing);
    let (disk, dir) = (disk.clone(), dir.to_path_buf());
    let read = move || -> Result<(u64, Vec<String>), StateError> {
        let file = opened.map_err(|e| StateError::new(e.to_string()))?;
        if file.len().map_err(|e| StateError::new(e.to_string()))? == 0 {
            return Err(StateError::damaged("it is empty"));
        }
        // Kept open as long as its rows are read.
        let store = Store::open(file, CACHE_BYTES, blocking)?;
        let Some((mark, rows)) = store.image()? else { return Ok((0, Vec::new())) };
        let head = Head { cluster, applied: mark.applied, wall_ns: 0, behind: None, tail: mark.tail };
        Ok((head.applied, Export::new(head, rows, Vec::new()).check(&*disk, &dir)?))
    };
    // Not on this thread, which may have a ring to poll.
    let checked = match blocking {
        holdfast_meta_log::Blocking::Here => read(),
        holdfast_meta_log::Blocking::Pool => {
            tokio::task::spawn_blocking(read).await.unwrap_or_else(|e| Err(StateError::new(e.to_string())))
        }
    };
    checked.unwrap_or_else(|e| (0, vec![e.to_string()]))
}

/// [`Export::changes_since`] for a stopped database, with the index of its last command. It blocks, and writes nothing.
pub fn changes_in_database(disk: &dyn Disk, dir: &Path, wall_ns: u64) -> Result<(u64, super::Changes), StateError> {
    let file = disk.open(&superblock::state_path(dir), Open::Existing).map_err(|e| StateError::new(e.to_string()))?;
    let store = Store::open_unchanged(file)?;
    let (mark, rows) = store.image()?.ok_or_else(|| StateError::damaged("it is empty"))?;
    let head = Head { cluster: ClusterId::default(), applied: mark.applied, wall_ns: 0, behind: None, tail: mark.tail };
    Ok((head.applied, Export::new(head, rows, Vec::new()).changes_since(wall_ns)?))
}
