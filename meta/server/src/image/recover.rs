//! Restarting a Raft group from one stopped survivor, after its majority is lost for good.
//!
//! The folder is marked as unconfirmed before anything else changes, so data that only lost commands referred to is not deleted.
//! An interrupted recovery can be run again.

use super::restore::{RestoreError, incarnation_at, newest};
use crate::metrics::Metrics;
use crate::state::{State, StateConfig, Store, encode_request};
use crate::superblock::{self, ClusterId, Found};
use holdfast_meta_core::{SERVICE_EPOCH, SERVICE_SESSION, StateError};
use holdfast_meta_log::{Error as LogError, StateMachine, raft};
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::disk::{Disk, Open};
use holdfast_objstore_proto::cluster::NodeId;
use holdfast_objstore_proto::meta::{Command, Request};
use std::path::Path;
use std::sync::Arc;

/// The result of [`recover_group`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Recovered {
    /// The index of the survivor's last entry. Later commits are lost.
    pub applied: u64,
    /// The timestamp of the survivor's last command, or 0 if its log holds none.
    pub wall_ns: u64,
    /// The other members, as of the survivor's last checkpoint.
    pub dropped: Vec<NodeId>,
}

/// Makes `log.node` the only member of the group whose metadata is in `dir`, and raises the incarnation.
pub async fn recover_group(
    disk: Arc<dyn Disk>,
    dir: &Path,
    cluster: ClusterId,
    clock: Arc<dyn Clock>,
    log: raft::Config,
) -> Result<Recovered, RestoreError> {
    let refused = |why: &str| Err(LogError::Refused(format!("{} {why}", dir.display())).into());
    match superblock::inspect(&*disk, dir)? {
        Found::Ready(found) if found == cluster => {}
        other => return refused(&other.fault()),
    }
    let wal = superblock::wal_path(dir);
    if disk.exists(&raft::superseded_marker(&wal)) {
        return refused("is outdated: the cluster was already recovered from another node");
    }
    let last = newest(&disk, dir, cluster, &log).await.log;
    let config = StateConfig::default();
    let store = Store::open(disk.open(&superblock::state_path(dir), Open::Existing)?, config.cache_bytes, log.log.blocking)?;
    let state = State::open(store, config, Metrics::default())?;
    let (checkpointed, tail) = state.restore()?;
    if last.is_none() && tail.is_none() {
        return refused("has no copy of the metadata to recover from");
    }
    let mut dropped = tail.map_or(Ok(Vec::new()), |tail| raft::members_of_tail(&tail))?;
    dropped.retain(|node| node.0 != log.node);
    let (logged, wall_ns) = last.map_or((0, 0), |(index, stamp)| (index, stamp.max(0) as u64));

    superblock::write_restored(&*disk, dir, cluster)?;
    let command = Command::RaiseIncarnation { at_least: incarnation_at(clock.wall_ns().max(wall_ns)) };
    let raise = encode_request(&Request { session: SERVICE_SESSION, epoch: SERVICE_EPOCH, seq: 0, acked: 0, command, callers: None })
        .map_err(StateError::new)?;
    let log = raft::Config { create: false, group: None, recover: Some(raise), ..log };
    raft::open(disk, vec![wal], log, clock, state.clone()).await?.shutdown().await;
    state.close().await?;
    Ok(Recovered { applied: logged.max(checkpointed), wall_ns, dropped })
}
