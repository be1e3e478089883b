//! Making an empty folder one of the metadata service.
//!
//! What always holds: only an empty folder is formatted; the superblock says `ready` only once the state and the log are there
//! durably, so that a log which is missing later is a lost one.
//! What it leaves out: undoing half of it; a folder that is half formatted is refused until somebody removes it.

use crate::metrics::Metrics;
use crate::state::{State, StateConfig, Store};
use crate::superblock::{self, ClusterId, Found, inspect};
use holdfast_meta_core::StateError;
use holdfast_meta_log::{Error as LogError, raft};
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::disk::{Disk, DiskError, File, Open};
use std::path::{Path, PathBuf};
use std::sync::Arc;

#[derive(Debug, thiserror::Error)]
pub enum FormatError {
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The folder is not empty.
    #[error("{path} is not empty: refusing to format it")]
    NotEmpty { path: PathBuf },
    #[error(transparent)]
    State(#[from] StateError),
    #[error(transparent)]
    Log(#[from] LogError),
}

/// Formats `dir`, an empty folder or one that does not exist, for the cluster. `log.create` does not matter.
pub async fn format(
    disk: Arc<dyn Disk>,
    dir: &Path,
    cluster: ClusterId,
    clock: Arc<dyn Clock>,
    log: raft::Config,
) -> Result<(), FormatError> {
    let file = begin(&*disk, dir, cluster)?;
    let wal = superblock::wal_path(dir);
    let config = StateConfig::default();
    let state = State::open(Store::open(file, config.cache_bytes, log.log.blocking)?, config, Metrics::default())?;
    let log = raft::open(disk.clone(), vec![wal], raft::Config { create: true, group: None, ..log }, clock, state.clone()).await?;
    let checkpoint = state.checkpoint().await;
    log.shutdown().await;
    checkpoint?;
    state.close().await?;
    superblock::write_ready(&*disk, dir, cluster)?;
    Ok(())
}

/// Formats `dir` for a node that joins an existing group. Its state and log stay empty until the leader adds it as a learner.
pub async fn format_joining(disk: Arc<dyn Disk>, dir: &Path, cluster: ClusterId, log: raft::Config) -> Result<(), FormatError> {
    create_empty(&disk, dir, begin(&*disk, dir, cluster)?, log).await?;
    Ok(superblock::write_ready(&*disk, dir, cluster)?)
}

/// Formats `dir` for a member that has lost its replica. It does not vote until it has everything that it may have acknowledged.
pub async fn format_rejoining(disk: Arc<dyn Disk>, dir: &Path, cluster: ClusterId, log: raft::Config) -> Result<(), FormatError> {
    create_empty(&disk, dir, begin(&*disk, dir, cluster)?, log).await?;
    Ok(superblock::write_rejoining(&*disk, dir, cluster)?)
}

/// Empties a replica that has learnt of a forced recovery on another node, so that it can rejoin. The old state is set aside.
/// The marker goes last, so the next start repeats an interrupted reset.
pub(crate) async fn reset_if_superseded(disk: &Arc<dyn Disk>, dir: &Path, log: &raft::Config) -> Result<(), FormatError> {
    let marker = raft::superseded_marker(&superblock::wal_path(dir));
    if !disk.exists(&marker) {
        return Ok(());
    }
    tracing::warn!(dir = %dir.display(), "the cluster was recovered from another node; this node's metadata is copied again");
    if superblock::has_state(&**disk, dir) {
        superblock::set_state_aside(&**disk, dir)?;
    }
    let file = disk.open(&superblock::state_path(dir), Open::CreateNew)?;
    disk.sync_dir(dir)?;
    create_empty(disk, dir, file, log.clone()).await?;
    disk.remove(&marker)?;
    Ok(disk.sync_dir(dir)?)
}

async fn create_empty(disk: &Arc<dyn Disk>, dir: &Path, state: Arc<dyn File>, log: raft::Config) -> Result<(), FormatError> {
    drop(Store::open(state, StateConfig::default().cache_bytes, log.log.blocking)?);
    // The caller may open the log with the same configuration, and copies must never share an identity.
    let log = raft::Config { id: !log.id, ..log };
    Ok(raft::create_empty(disk.clone(), vec![superblock::wal_path(dir)], log).await?)
}

/// Marks an empty folder as being formatted, and creates the state's file.
fn begin(disk: &dyn Disk, dir: &Path, cluster: ClusterId) -> Result<Arc<dyn File>, FormatError> {
    if inspect(disk, dir)? != Found::Nothing {
        return Err(FormatError::NotEmpty { path: dir.to_owned() });
    }
    disk.create_dir_all(dir)?;
    if let Some(parent) = dir.parent().filter(|p| !p.as_os_str().is_empty()) {
        disk.sync_dir(parent)?;
    }
    superblock::write_begun(disk, dir, cluster)?;
    let wal = superblock::wal_path(dir);
    disk.create_dir_all(&wal)?;
    let file = disk.open(&superblock::state_path(dir), Open::CreateNew)?;
    disk.sync_dir(dir)?;
    Ok(file)
}
