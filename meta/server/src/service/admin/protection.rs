//! The operator's commands for snapshots and backup holds. The workers in `work/retention` do the rest.

use crate::image::Export;
use crate::service::core::Core;
use crate::service::delegations::freeze::Lingerers;
use crate::service::effects::Effect;
use crate::service::{OpenError, OverdueSchedule, Service};
use crate::superblock::ClusterId;
use holdfast_meta_core::hold::{self, BackupHold};
use holdfast_meta_core::snapshot::{self, Schedule, Snapshot, Totals};
use holdfast_meta_core::{read, replication};
use holdfast_objstore_base::detach::Detach;
use holdfast_objstore_proto::meta::{Command, HoldChange, MetaError, MetaResult, Name, Reply, SnapshotChange, TimeNs};
use holdfast_objstore_proto::{BucketId, StripeId};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

/// What snapshots and backups hold.
#[derive(Debug, Clone, Default)]
pub struct Protection {
    pub totals: Totals,
    /// The newest hold whose backup was completed.
    pub newest_backup: Option<BackupHold>,
    pub overdue: Vec<OverdueSchedule>,
}

/// The numbers of the snapshots that restores and diffs are using, once for each use.
#[derive(Default)]
pub(crate) struct Pins {
    pinned: Mutex<Vec<u64>>,
}

/// Keeps a snapshot from being deleted.
pub(crate) struct Pinned<'a>(&'a Pins, u64);

impl Drop for Pinned<'_> {
    fn drop(&mut self) {
        let mut pinned = self.0.pinned.lock();
        if let Some(at) = pinned.iter().position(|number| *number == self.1) {
            pinned.swap_remove(at);
        }
    }
}

impl Pins {
    pub fn pin(&self, snapshot: &Snapshot) -> Pinned<'_> {
        self.pinned.lock().push(snapshot.number);
        Pinned(self, snapshot.number)
    }

    pub fn is_pinned(&self, snapshot: &Snapshot) -> bool {
        self.pinned.lock().contains(&snapshot.number)
    }
}

fn nanos(duration: Duration) -> TimeNs {
    TimeNs::try_from(duration.as_nanos()).unwrap_or(TimeNs::MAX)
}

/// A backup matters most when the log is in trouble. It therefore goes on without an optional hold that fails or takes too long.
async fn hold_step<T>(is_optional: bool, step: impl Future<Output = MetaResult<T>>) -> MetaResult<Option<T>> {
    const WAIT_MAX: Duration = Duration::from_secs(10);
    if !is_optional {
        return step.await.map(Some);
    }
    let outcome = tokio::time::timeout(WAIT_MAX, step).await.unwrap_or_else(|_| Err(MetaError::Retry("the log does not commit".into())));
    Ok(outcome.inspect_err(|error| tracing::warn!(%error, "a metadata backup does not hold its data")).ok())
}

impl Service {
    /// The snapshot contains every operation that had completed when this was called. `Exists` if the name is taken.
    pub async fn create_snapshot(&self, bucket: &Name, name: Name) -> MetaResult<Snapshot> {
        self.core.clone().create_snapshot(self.core.bucket(bucket)?.id, name, None).await
    }

    /// Works on a full cluster. The space returns in the background.
    pub async fn delete_snapshot(&self, bucket: &Name, name: &[u8]) -> MetaResult<()> {
        self.core.delete_snapshot(&self.core.snapshot_named(self.core.bucket(bucket)?.id, name)?).await
    }

    /// Newest first.
    pub fn snapshots(&self, bucket: &Name) -> MetaResult<Vec<Snapshot>> {
        let bucket = self.core.bucket(bucket)?.id;
        self.read(|kv| snapshot::list(kv, bucket, u64::MAX, usize::MAX))
    }

    /// When a snapshot that a restore has taken, or a point of a replica, is deleted.
    pub fn snapshot_expiry(&self, snapshot: &Snapshot) -> MetaResult<Option<TimeNs>> {
        let of_point = self.read(|kv| replication::point_expiry(kv, snapshot))?;
        Ok(self.read(|kv| snapshot::expiry_of(kv, snapshot))?.or(of_point))
    }

    /// The data bytes that deleting only this snapshot would free. It reads the rows that changed before the next snapshot.
    pub async fn snapshot_bytes(&self, snapshot: &Snapshot) -> MetaResult<u64> {
        let (mut sum, mut cursor) = (0, None);
        loop {
            let (bytes, next) = self.read(|kv| snapshot::unique_bytes(kv, snapshot, cursor.take()))?;
            (sum, cursor) = (sum + bytes, next);
            tokio::task::yield_now().await;
            if cursor.is_none() {
                return Ok(sum);
            }
        }
    }

    /// Sets the schedule with this interval, or removes it if there is no `keep`.
    pub async fn schedule_snapshots(&self, bucket: &Name, every: Duration, keep: Option<Duration>) -> MetaResult<()> {
        let (bucket, every_ns, keep_ns) = (self.core.bucket(bucket)?.id, nanos(every), keep.map(nanos));
        self.core.protect(Command::Snapshot(SnapshotChange::Schedule { bucket, every_ns, keep_ns })).await?;
        self.core.effects.publish(Effect::SchedulesChanged);
        Ok(())
    }

    pub fn snapshot_schedules(&self, bucket: &Name) -> MetaResult<Vec<Schedule>> {
        let bucket = self.core.bucket(bucket)?.id;
        Ok(self.read(|kv| snapshot::schedules(kv))?.into_iter().filter(|schedule| schedule.bucket == bucket).collect())
    }

    /// Captures a backup, and holds its data for `keep` unless that is zero. The caller runs one backup at a time.
    /// A hold that `gives_way` ends early when space is short, and is left out if the metadata cannot record it.
    pub async fn back_up(&self, cluster: ClusterId, keep: Duration, gives_way: bool) -> Result<(Export, Option<BackupHold>), OpenError> {
        if keep.is_zero() {
            return Ok((self.export(cluster).await?, None));
        }
        let begin = async {
            let only_one = self.core.capturing.lock().await;
            self.core.begin_hold(keep, gives_way).await.map(|id| (id, only_one))
        };
        let Some((id, _only_one)) = hold_step(gives_way, begin).await? else {
            return Ok((self.export(cluster).await?, None));
        };
        let export = self.export(cluster).await;
        let end = if export.is_ok() { HoldChange::Seal { id } } else { HoldChange::Release { id } };
        match hold_step(gives_way, self.change_hold(end)).await {
            Ok(Some(())) => {}
            // `NotFound`: it has already expired.
            Ok(None) | Err(MetaError::NotFound) => return Ok((export?, None)),
            Err(error) => return Err(error.into()),
        }
        let holds = self.core.view_applied(|kv| hold::holds(kv).map(Ok))?;
        Ok((export?, holds.into_iter().find(|hold| hold.id == id && !hold.is_released)))
    }

    /// `NotFound` if the hold has ended.
    pub async fn change_hold(&self, change: HoldChange) -> MetaResult<()> {
        self.core.protect(Command::Hold(change)).await.map(drop)
    }

    /// The backup's client is gone. Ends the hold, unless the client has reported the backup as complete.
    pub async fn abandon_hold(&self, id: u64) -> MetaResult<()> {
        self.confirm().await?;
        match self.holds()?.iter().any(|hold| hold.id == id && !hold.is_complete) {
            true => self.change_hold(HoldChange::Release { id }).await,
            false => Ok(()),
        }
    }

    /// The wall clock in nanoseconds, less a forward jump that is not trusted yet.
    pub fn expiry_time(&self) -> MetaResult<u64> {
        let now = TimeNs::try_from(self.core.clock.wall_ns()).unwrap_or(TimeNs::MAX);
        Ok(self.read(|kv| read::for_expiry(kv, now))?.max(0).unsigned_abs())
    }

    /// For a stripe of restored metadata whose shards are gone. Returns whether a file or a snapshot needs it.
    ///
    /// A backup contains the holds of older backups, and some have expired since. The missing stripe proves that, before the time that has
    /// passed is trusted. Such a hold ends here.
    pub async fn account_for_missing(&self, stripe: StripeId) -> MetaResult<bool> {
        let now = TimeNs::try_from(self.core.clock.wall_ns()).unwrap_or(TimeNs::MAX);
        while let Some(hold) = self.read(|kv| hold::overdue_keeper(kv, stripe, now))? {
            match self.change_hold(if hold.is_released { HoldChange::Purge } else { HoldChange::Release { id: hold.id } }).await {
                Ok(()) | Err(MetaError::NotFound) => self.core.effects.publish(Effect::StripesRetired),
                Err(error) => return Err(error),
            }
        }
        // A hold that ended early, or that is not due yet, stays for the operator to release.
        if self.read(|kv| hold::overdue_keeper(kv, stripe, TimeNs::MAX))?.is_some() {
            return Ok(false);
        }
        let bucket = self.stripe(stripe)?.filter(|stripe| !stripe.is_bare()).and(self.stripe_bucket(stripe)?);
        // The metadata's own snapshots are made again.
        bucket.map_or(Ok(false), |bucket| self.ctx.is_system(bucket).map(|is_system| !is_system))
    }

    /// Newest first.
    pub fn holds(&self) -> MetaResult<Vec<BackupHold>> {
        Ok(self.read(|kv| hold::holds(kv))?.into_iter().filter(|hold| !hold.is_released).collect())
    }

    /// The host and the path of a hold's backup, if they were recorded.
    pub fn backup_file(&self, hold: u64) -> MetaResult<Option<String>> {
        self.read(|kv| hold::file_of(kv, hold))
    }

    /// From the applied state, so it also answers on a follower.
    pub fn protection(&self) -> Protection {
        let read = self.core.state.view(|kv| {
            let overdue = self.work.overdue_schedules(kv)?;
            Ok(Protection { totals: snapshot::totals(kv)?, newest_backup: hold::newest_complete(kv)?, overdue })
        });
        read.unwrap_or_default()
    }

    /// Whether a backup hold would free space for a write that finds none.
    pub fn has_yielding_holds(&self) -> bool {
        self.work.holds_can_give_way()
    }
}

impl Core {
    /// The caller locks `capturing` until it has sealed the hold.
    pub(crate) async fn begin_hold(&self, keep: Duration, gives_way: bool) -> MetaResult<u64> {
        self.confirm().await?;
        // The caller of an unsealed hold has failed.
        for unsealed in self.view_applied(|kv| hold::holds(kv).map(Ok))?.into_iter().filter(|hold| hold.end.is_none()) {
            self.protect(Command::Hold(HoldChange::Seal { id: unsealed.id })).await?;
        }
        match self.protect(Command::Hold(HoldChange::Begin { keep_ns: nanos(keep), gives_way })).await? {
            Reply::Hold(id) => Ok(id),
            other => Err(MetaError::Failed(format!("a hold was answered with {other:?}"))),
        }
    }

    pub(crate) async fn protect(&self, command: Command) -> MetaResult<Reply> {
        let had_time = self.view_applied(|kv| read::trusted_time(kv).map(Ok))?.is_some();
        let reply = self.propose_own(command).await;
        if !had_time {
            // The passing of time must be reported from now on.
            self.effects.publish(Effect::ExpiriesChanged);
        }
        self.effects.publish(Effect::RetentionChanged);
        reply
    }

    pub(crate) fn snapshot_named(&self, bucket: BucketId, name: &[u8]) -> MetaResult<Snapshot> {
        self.view(|kv| Ok(snapshot::by_name(kv, bucket, name)?.ok_or(MetaError::NotFound)))
    }

    pub(crate) async fn create_snapshot(
        self: Arc<Self>,
        bucket: BucketId,
        name: Name,
        scheduled: Option<(TimeNs, i64)>,
    ) -> MetaResult<Snapshot> {
        self.take_snapshot(bucket, name.clone(), SnapshotChange::Create { bucket, name, scheduled }).await
    }

    pub(crate) async fn take_snapshot(self: Arc<Self>, bucket: BucketId, name: Name, create: SnapshotChange) -> MetaResult<Snapshot> {
        if !self.may_grow() {
            return Err(MetaError::NoSpace);
        }
        // Detached, because the bucket must stay frozen until the command has an outcome.
        let runtime = self.runtime.clone();
        let create = async move {
            let is_scheduled = matches!(create, SnapshotChange::Create { scheduled: Some(_), .. });
            let _frozen = self.freeze_beside(bucket, if is_scheduled { Lingerers::Pass } else { Lingerers::Evict }).await?;
            self.protect(Command::Snapshot(create)).await?;
            self.view_applied(|kv| Ok(snapshot::by_name(kv, bucket, &name)?.ok_or(MetaError::NotFound)))
        };
        Detach::begin(&runtime, create).await
    }

    pub(crate) async fn delete_snapshot(self: &Arc<Self>, snapshot: &Snapshot) -> MetaResult<()> {
        if self.pins.is_pinned(snapshot) {
            return Err(MetaError::Invalid("a restore or a diff is using this snapshot; delete it when that has ended".into()));
        }
        let pins = self.view_applied(|kv| replication::all_pins(kv, Some(snapshot.bucket)).map(Ok))?;
        let mut holds = pins.iter().filter(|pins| replication::held_by(pins.token).is_some());
        if holds.any(|pins| pins.points.iter().any(|(_, number)| *number == snapshot.number)) {
            return Err(MetaError::Invalid(
                "this snapshot is pinned, or is the newest beside a pinned one; run `holdfast replica release` first".into(),
            ));
        }
        self.protect(Command::Snapshot(SnapshotChange::Delete { bucket: snapshot.bucket, name: snapshot.name.clone() })).await?;
        self.recall_snapshot(snapshot.tag());
        Ok(())
    }
}
