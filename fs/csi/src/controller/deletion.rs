//! Deleting a volume only renames its bucket, because the driver cannot tell a PersistentVolume from an exact copy of it.
//!
//! A snapshot records the time of the deletion. The bucket is purged once that is old enough and its last CSI snapshot is gone.

use super::{Controller, snapshots};
use crate::cluster::{Admin, MOUNT_TOKEN_PREFIX};
use crate::parse::{self, DELETED_SUFFIX, SNAPSHOT_PREFIX};
use crate::server::required;
use crate::{Result, csi};
use holdfast_fs_daemon::api;
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::expiry::{CLOCK_DOUBT, Sightings};
use holdfast_objstore_base::real::RealClock;
use parking_lot::Mutex;
use std::convert::Infallible;
use std::time::Duration;
use tonic::Status;

/// The name of that snapshot. [`parse::stored_name`] never returns it.
pub(super) const MARKER: &str = "csi-volume.deleted";
const SWEEP_INTERVAL_MAX: Duration = Duration::from_secs(3600);
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// The deleted volumes by bucket and time of deletion. The leader's clock has stamped that time, and either clock may be wrong.
pub(super) struct Deleted(Mutex<Sightings<(String, u64)>>);

impl Deleted {
    pub(super) fn new(keep: Duration) -> Self {
        Self(Mutex::new(Sightings::new(keep, CLOCK_DOUBT)))
    }
}

/// What the snapshots of a bucket say about its deletion.
struct Remains {
    deleted_ns: Option<u64>,
    has_csi_snapshots: bool,
}

impl Remains {
    async fn of(admin: &mut Admin, bucket: &str) -> Result<Remains> {
        let all = snapshots::list(admin, bucket).await?;
        Ok(Remains {
            deleted_ns: all.iter().find(|snapshot| snapshot.name == MARKER).map(|marker| marker.created_ns.unsigned_abs()),
            has_csi_snapshots: all.iter().any(|snapshot| snapshot.name.starts_with(SNAPSHOT_PREFIX) && snapshot.name != MARKER),
        })
    }
}

impl Controller {
    pub(super) async fn delete_volume(&self, request: csi::Id) -> Result<csi::Empty> {
        // The provisioner also calls this for a static volume with the policy Delete.
        let id = required("volume id", &request.id)?;
        let Some(name) = self.whole_bucket(id).ok().filter(|name| parse::created_id(name) == id) else {
            tracing::info!("the driver has not created the volume {id:?}, so its data stays");
            return Ok(csi::Empty {});
        };

        let _volume = self.volumes.lock(name).await;
        let mut admin = self.cluster.connect().await?;
        // This fails while the bucket is mounted, so no token that is in use gets revoked.
        let Some(plan) = admin.find(api::PlanBucketDeletionRequest { name: name.into() }).await? else { return Ok(csi::Empty {}) };
        revoke_mount_tokens(&mut admin, name).await?;

        let keeps_nothing = self.options.keep_deleted.is_zero();
        if plan.unfinished_clone || (keeps_nothing && !Remains::of(&mut admin, name).await?.has_csi_snapshots) {
            return purge(&mut admin, name).await.map(|()| csi::Empty {});
        }

        let deleted = format!("{name}{DELETED_SUFFIX}");
        if admin.find(api::GetBucketRequest { name: deleted.clone() }).await?.is_some() {
            return Err(Status::failed_precondition(format!("{deleted} holds an earlier volume of this name; rename or delete it")));
        }

        // A volume that was brought back may still have the marker of its first deletion.
        admin.find(api::DeleteSnapshotRequest { bucket: name.into(), name: MARKER.into() }).await?;
        admin.call(api::CreateSnapshotRequest { bucket: name.into(), name: MARKER.into() }).await?;
        admin.call(api::RenameBucketRequest { name: name.into(), new_name: deleted.clone(), allow_keys: false }).await?;
        tracing::info!("the volume {name} is deleted; until it is purged, `holdfast bucket rename {deleted} {name}` brings it back");
        Ok(csi::Empty {})
    }

    /// The caller holds the volume's lock. Release 0.3.0 left no marker, and kept a bucket only for its snapshots.
    pub(super) async fn purge_after_snapshot(&self, admin: &mut Admin, deleted: &str) -> Result<()> {
        let remains = Remains::of(admin, deleted).await?;
        if !remains.has_csi_snapshots && remains.deleted_ns.is_none_or(|at| self.is_due(deleted, at)) {
            purge(admin, deleted).await?;
        }
        Ok(())
    }

    pub(super) async fn purge_deleted_volumes(&self) -> Infallible {
        let keep = self.options.keep_deleted;
        let interval = if keep.is_zero() { SWEEP_INTERVAL_MAX } else { keep.clamp(Duration::from_secs(1), SWEEP_INTERVAL_MAX) };
        loop {
            let swept = tokio::time::timeout(SWEEP_INTERVAL_MAX, self.sweep()).await;
            let pause = match swept.unwrap_or_else(|_| Err(Status::deadline_exceeded("the cluster does not answer"))) {
                Ok(()) => interval,
                Err(status) => {
                    tracing::warn!("cannot look for deleted volumes yet: {}", status.message());
                    interval.min(RETRY_INTERVAL)
                }
            };
            tokio::time::sleep(pause).await;
        }
    }

    /// A bucket without the marker may be a user's own, and stays.
    async fn sweep(&self) -> Result<()> {
        let mut admin = self.cluster.connect().await?;
        for api::Bucket { name, .. } in admin.call(api::ListBucketsRequest {}).await?.buckets {
            let Some(volume) = name.strip_suffix(DELETED_SUFFIX).filter(|volume| self.own_volume(volume).is_ok()) else { continue };
            let _volume = self.volumes.lock(volume).await;
            let remains = Remains::of(&mut admin, &name).await?;
            if remains.deleted_ns.is_some_and(|at| self.is_due(&name, at))
                && !remains.has_csi_snapshots
                && let Err(status) = purge(&mut admin, &name).await
            {
                tracing::warn!("cannot purge {name} yet: {}", status.message());
            }
        }
        self.deleted.0.lock().end_sweep();
        Ok(())
    }

    fn is_due(&self, bucket: &str, deleted_ns: u64) -> bool {
        let is_overdue = Duration::from_nanos(RealClock.wall_ns().saturating_sub(deleted_ns)) >= self.options.keep_deleted;
        self.deleted.0.lock().is_due((bucket.into(), deleted_ns), is_overdue, &RealClock)
    }
}

async fn purge(admin: &mut Admin, bucket: &str) -> Result<()> {
    admin.find(api::DeleteBucketRecursivelyRequest { name: bucket.into(), keep_keys: false }).await?;
    tracing::info!("the bucket {bucket} is purged");
    Ok(())
}

/// Those that a node plugin has left behind, as when its machine was lost.
async fn revoke_mount_tokens(admin: &mut Admin, bucket: &str) -> Result<()> {
    for token in admin.call(api::ListTokensRequest {}).await?.tokens {
        let buckets = token.scope.and_then(|scope| scope.buckets);
        if token.name.starts_with(MOUNT_TOKEN_PREFIX) && buckets.is_some_and(|buckets| buckets.names == [bucket]) {
            admin.call(api::RevokeTokenRequest { id: token.id }).await?;
        }
    }
    Ok(())
}
