//! Restores a path or a bucket from a snapshot while the bucket is in use.
//!
//! It takes a snapshot first, and applies the differences between the two snapshots name by name. Each file is replaced atomically.
//! A name that someone changes meanwhile is left alone, so the new snapshot has everything that the restore replaces.
//! A pass that changes nothing comes first. It finds the reasons to refuse, the hard links and the quotas, and is also the dry run.

mod pass;
mod plan;
mod steps;

pub use plan::{RestoreAction, RestoreCounts, RestorePlan};

use crate::service::Service;
use crate::service::core::Core;
use crate::service::effects::Effect;
use holdfast_meta_client::{MetaService, NoEvents};
use holdfast_meta_core::snapshot::diff::Diff;
use holdfast_meta_core::snapshot::{self, Snapshot};
use holdfast_objstore_base::date;
use holdfast_objstore_proto::meta::{Bucket, DAY_NS, MetaError, MetaResult, Name, SnapshotChange, TimeNs};
use pass::{Findings, Scope};
use steps::Steps;

/// How long the snapshot that can undo a restore is kept.
const BEFORE_KEEP_NS: TimeNs = 7 * DAY_NS;

#[derive(Debug)]
pub struct SnapshotRestore {
    /// The state before the restore.
    pub before: Snapshot,
    /// When that snapshot is deleted.
    pub before_expires: Option<TimeNs>,
    /// Its `quotas` are those that were set.
    pub plan: RestorePlan,
    /// After an error, part of the path is restored.
    pub outcome: MetaResult<RestoreCounts>,
}

impl Service {
    /// An empty `path` is the whole bucket. `NotFound` if the snapshot does not exist, and `Invalid` if the restore is refused.
    pub async fn restore_snapshot(&self, bucket: &Name, name: &[u8], path: &Name) -> MetaResult<SnapshotRestore> {
        let (core, bucket) = (&self.core, self.core.bucket(bucket)?);
        let source = core.snapshot_named(bucket.id, name)?;
        let _source = core.pins.pin(&source);
        let (path, warnings) = core.check_restore(&bucket, &source, path)?;

        let before = self.snapshot_before_restore(&bucket).await?;
        let pinned = core.pins.pin(&before);
        let before_expires = core.view_applied(|kv| snapshot::expiry_of(kv, &before).map(Ok))?;

        let mut scope = Scope::new(core, &bucket, Diff::new(&source, Some(&before)), path);
        let Findings { mut plan, links, has_work, .. } = match scope.survey().await {
            Ok(findings) => findings,
            Err(error) => {
                drop(pinned);
                // If this fails too, the snapshot expires.
                drop(core.delete_snapshot(&before).await);
                return Err(error);
            }
        };
        plan.warn(warnings);

        let mut outcome = Ok(plan.counts.clone());
        if has_work {
            let steps = Steps::new(core, self.connect("restore", false, std::sync::Arc::new(NoEvents)).await?);
            outcome = scope.apply(&steps, links).await;
            steps.close().await;
        }

        self.set_quotas_again(&bucket, &mut plan).await;
        Ok(SnapshotRestore { before, before_expires, plan, outcome })
    }

    /// What a restore would do now. It changes nothing and takes no snapshot.
    pub async fn plan_restore(&self, bucket: &Name, name: &[u8], path: &Name) -> MetaResult<RestorePlan> {
        let (core, bucket) = (&self.core, self.core.bucket(bucket)?);
        let source = core.snapshot_named(bucket.id, name)?;
        let _source = core.pins.pin(&source);
        let (path, warnings) = core.check_restore(&bucket, &source, path)?;
        // The mounts commit what they have queued.
        drop(core.freeze(bucket.id).await?);
        let mut plan = Scope::new(core, &bucket, Diff::new(&source, None), path).survey().await?.plan;
        plan.warn(warnings);
        Ok(plan)
    }

    async fn snapshot_before_restore(&self, bucket: &Bucket) -> MetaResult<Snapshot> {
        let stem = format!("before-restore-{}", date::compact(self.core.clock.wall_ns()));
        let mut names = (1..).map(|n| if n == 1 { stem.clone() } else { format!("{stem}-{n}") });
        let name: Name = names.find(|name| self.core.snapshot_named(bucket.id, name.as_bytes()).is_err()).unwrap_or_default().into();
        let create = SnapshotChange::CreateBeforeRestore { bucket: bucket.id, name: name.clone(), keep_ns: BEFORE_KEEP_NS };
        let before = self.core.clone().take_snapshot(bucket.id, name, create).await;
        self.core.effects.publish(Effect::SchedulesChanged);
        before
    }

    async fn set_quotas_again(&self, bucket: &Bucket, plan: &mut RestorePlan) {
        for (path, limits) in std::mem::take(&mut plan.quotas) {
            let why = match self.set_quota(&bucket.name, path.clone(), limits.bytes, limits.files).await {
                Ok(true) => {
                    plan.quotas.push((path, limits));
                    continue;
                }
                Ok(false) => "the bucket is still being counted".into(),
                Err(MetaError::Invalid(why)) => why,
                Err(error) => error.to_string(),
            };
            plan.warnings.push(format!("the quota on /{} was not set again: {why}", String::from_utf8_lossy(&path)));
        }
    }
}

impl Core {
    /// Returns the components of the path, and warnings.
    fn check_restore(&self, bucket: &Bucket, source: &Snapshot, path: &Name) -> MetaResult<(Vec<Name>, Vec<String>)> {
        let now = TimeNs::try_from(self.clock.wall_ns()).unwrap_or(TimeNs::MAX);
        Ok((
            self.view(|kv| snapshot::restorable(kv, bucket, source, path))?,
            self.view(|kv| snapshot::restore_warnings(kv, bucket.id, now))?,
        ))
    }
}
