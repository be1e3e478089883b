//! The local copies of the metadata as disks come and go: the log, the database, and the snapshots on the OSDs.
//!
//! The caller decides how many there are to be.

use crate::service::Service;
use crate::service::core::Kept;
use crate::service::errors::state_error;
use holdfast_meta_core::is_reencoding;
use holdfast_meta_log::raft::mirror::Place;
use holdfast_meta_log::{Devices, Mirror};
use holdfast_objstore_proto::meta::{CodeChange, Command, MetaResult, Reply};
use holdfast_objstore_proto::{BucketId, Code};
use std::path::PathBuf;

/// What protects the metadata on this host.
#[derive(Debug, Clone, Default)]
pub struct LocalCopies {
    /// One entry for each disk that may hold a copy of the log.
    pub log: Vec<Mirror>,
    pub makes_snapshots: bool,
    /// The newest snapshot and the log can rebuild the database.
    pub is_covered: bool,
    /// `None` until the first snapshot.
    pub snapshots: Option<SnapshotBucket>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SnapshotBucket {
    pub id: BucketId,
    pub code: Code,
    pub is_reencoding: bool,
}

impl Service {
    /// It lists no buckets, so it can be polled.
    pub fn local_copies(&self) -> LocalCopies {
        let status = self.work.snapshot_status();
        let (makes_snapshots, is_covered) = (status.is_some(), status.is_some_and(|status| status.covers));
        LocalCopies { log: self.core.log.mirrors(), makes_snapshots, is_covered, snapshots: self.snapshot_bucket() }
    }

    /// A follower answers from what it has applied.
    fn snapshot_bucket(&self) -> Option<SnapshotBucket> {
        let found = self.core.state.view(|kv| {
            let Ok(bucket) = holdfast_meta_core::read::bucket(kv, super::buckets::SYSTEM_BUCKET)? else { return Ok(None) };
            Ok(Some(SnapshotBucket { id: bucket.id, code: bucket.code, is_reencoding: is_reencoding(kv, bucket.id)? }))
        });
        found.ok().flatten()
    }

    /// Has the copies of the log follow the devices there are now; answers folders that it still relies on although they were not to be kept.
    pub async fn log_follows(&self, now: Devices) -> Vec<PathBuf> {
        if let Some(kept) = self.core.kept.clone().filter(|kept| !matches!(kept, Kept::Ballast(_))) {
            let of = |places: &[Place]| -> Vec<PathBuf> {
                let folders = places.iter().filter_map(|p| now.folders.get(*p as usize));
                folders.filter_map(|f| Some(f.dir.parent()?.to_owned())).collect()
            };
            let dirs = if self.core.has_several_voters() { Vec::new() } else { of(&now.devices) };
            let (renewed, count) = (of(&now.renewed), now.copies.saturating_sub(1));
            // It may wait for a device.
            let _ = tokio::task::spawn_blocking(move || copy_database(&kept, dirs, &renewed, count)).await;
        }
        self.core.log.devices(now).await
    }

    /// Turns on [`Config::later_snapshots`](crate::Config::later_snapshots), unless they are on. If this returns true,
    /// [`Service::make_snapshots`] starts the worker. Not cancel-safe.
    pub async fn allow_snapshots(&self) -> MetaResult<bool> {
        let Some(mut config) = self.core.config.later_snapshots.clone().filter(|_| !self.core.has_several_voters()) else {
            return Ok(false);
        };
        if self.work.snapshot_status().is_some() {
            return Ok(true);
        }

        // A checkpoint in progress has not noted its rows. Once it has ended, the second call asks for a snapshot of all rows.
        let state = &self.core.state;
        state.begin_cover(&mut config).map_err(state_error)?;
        state.checkpoint().await.map_err(state_error)?;
        state.begin_cover(&mut config).map_err(state_error)?;

        self.work.expect_snapshots(config);
        if self.core.has_several_voters() {
            self.work.retire_snapshots();
        }
        Ok(true)
    }

    /// The code of the first snapshot, if there is none yet.
    pub fn begin_snapshots_in(&self, code: Code) {
        self.work.set_first_snapshot_code(code);
    }

    /// Gives new snapshots this code. Repair re-encodes the stored ones.
    pub async fn reencode_snapshots(&self, bucket: SnapshotBucket, code: Code) -> MetaResult<()> {
        match self.propose(Command::ChangeCodes(CodeChange::Bucket(bucket.id, code))).await? {
            Reply::Error(error) => Err(error),
            _ => Ok(()),
        }
    }
}

/// Blocks.
fn copy_database(kept: &Kept, dirs: Vec<PathBuf>, renewed: &[PathBuf], count: usize) {
    if let Kept::Solitary(file) = kept
        && count > 0
        && dirs.len() > 1
        && let Err(error) = file.become_twin(dirs.clone())
    {
        tracing::warn!("the metadata database gets no copies: {error}");
    }
    if let Some(twin) = kept.twin() {
        twin.raise_count(count);
        twin.keep_in(dirs, renewed);
    }
}
