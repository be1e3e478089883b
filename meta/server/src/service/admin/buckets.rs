//! The operator's commands that clone, rename and recursively delete buckets. The worker in `work/buckets` runs the jobs that they start.
//!
//! A mount keeps the root of its bucket open. Deleting and renaming claim that root, so neither needs to recall anything.

use crate::service::Service;
use crate::service::core::Core;
use crate::service::effects::Effect;
use crate::service::sessions::grace::Subject;
use bytes::Bytes;
use holdfast_meta_core::bucket::deletion::{self, LockSearch};
use holdfast_meta_core::bucket::job::{self, Job};
use holdfast_meta_core::bucket::paths::{PathCheck, UnfitKeys};
use holdfast_meta_core::bucket::shared;
use holdfast_meta_core::{KvRead, StateError, access_keys_for, read, snapshot};
use holdfast_objstore_base::date;
use holdfast_objstore_base::detach::Detach;
use holdfast_objstore_proto::BucketId;
use holdfast_objstore_proto::access::AccessKey;
use holdfast_objstore_proto::meta::{
    Amount, Bucket, BucketChange, CloneFrom, Command, MetaError, MetaResult, Name, PolicyChange, Reply, Shape, TimeNs, XATTR_BUCKET_POLICY,
};
use std::sync::Arc;

/// The bucket that images lie in. No session sees it: S3 takes no name with such a beginning.
pub(crate) const SYSTEM_BUCKET: &[u8] = b".metadata";

/// Whether sessions do not see a bucket of this name.
pub(crate) fn is_system_name(name: &[u8]) -> bool {
    name.starts_with(b".")
}

/// A running clone or recursive deletion.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BucketJob {
    /// The id of its bucket, which no other job ever has. A clone that is deleted before it is complete keeps it.
    pub id: BucketId,
    pub bucket: Name,
    /// The bucket and the snapshot that a clone reads. `None` for a deletion.
    pub source: Option<(Name, Name)>,
    pub started: TimeNs,
    pub files: u64,
    /// An estimate.
    pub files_expected: u64,
    /// Why its last step failed. The leader keeps trying.
    pub failure: Option<String>,
}

/// What becomes of the S3 keys that list a name when the bucket of that name changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ListedKeys {
    /// None gains access: a deletion takes the name out of them, and a clone or a rename is refused.
    Guard,
    /// They have access to whichever bucket has the name.
    Allow,
}

/// What a recursive deletion destroys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeletionPlan {
    /// `None` while the bucket is being counted.
    pub contents: Option<Amount>,
    pub snapshots: usize,
    pub keys: Vec<AccessKey>,
    /// The bucket is a clone that is not complete.
    pub is_unfinished_clone: bool,
}

impl Service {
    /// Starts a clone of a snapshot, or of the present state. If the same clone is running already, it returns that one.
    ///
    /// `NotFound` without such a snapshot, and `BucketExists` or `BucketState` if the name is taken.
    pub async fn clone_bucket(&self, source: &Name, snapshot: Option<Name>, name: Name, keys: ListedKeys) -> MetaResult<BucketId> {
        self.clone_bucket_as(self.core.bucket(source)?.shape, source, snapshot, name, keys).await
    }

    /// The same with a chosen shape. `KeyConflict` if a flat bucket has [keys that do not fit](Service::unfit_keys) a tree.
    pub async fn clone_bucket_as(
        &self,
        shape: Shape,
        source: &Name,
        snapshot: Option<Name>,
        name: Name,
        keys: ListedKeys,
    ) -> MetaResult<BucketId> {
        let core = self.core.clone();
        let Bucket { id: source, name: source_name, shape: source_shape, .. } = core.bucket(source)?;
        let becomes_tree = match (source_shape, shape) {
            (Shape::Tree, Shape::Flat) => return Err(MetaError::Invalid("a tree cannot be cloned into a flat bucket".into())),
            _ => source_shape != shape,
        };

        // The present state of a replica is its newest point.
        let shown = self.read(|kv| holdfast_meta_core::replication::shown(kv, source))?;
        let snapshot = snapshot.or(shown.map(|point| point.snapshot.name));

        let is_same = |job: &Job| match &job.task {
            job::Task::Clone(running) if running.snapshot.bucket == source => {
                snapshot.as_ref() == (!running.is_temporary).then_some(&running.snapshot.name)
            }
            _ => false,
        };
        if let Some(running) = core.unfinished_clone(&name)?.filter(is_same)
            && self.read(|kv| read::bucket_by_id(kv, running.bucket))?.is_some_and(|clone| clone.shape == shape)
        {
            return Ok(running.bucket);
        }

        if !core.may_grow() {
            return Err(MetaError::NoSpace);
        }
        if becomes_tree {
            let unfit = self.unfit_keys(&source_name, snapshot.as_ref()).await?;
            if let Some((key, why)) = unfit.listed.first() {
                let key = String::from_utf8_lossy(key);
                return Err(MetaError::KeyConflict(format!("a tree cannot hold {} of the keys, such as {key:?}: {why}", unfit.count)));
            }
        }

        let own_name = format!("clone-{}-{}", String::from_utf8_lossy(&name), date::compact(core.clock.wall_ns()));
        let from = snapshot.map_or_else(|| CloneFrom::Now { snapshot: own_name.into() }, CloneFrom::Snapshot);

        // Detached, because the bucket must stay frozen until the command has an outcome.
        let start = async move {
            let _frozen = if matches!(from, CloneFrom::Now { .. }) { Some(core.freeze(source).await?) } else { None };
            let allow_keys = keys == ListedKeys::Allow;
            let change = match becomes_tree {
                true => BucketChange::CloneAsTree { source, from, name, allow_keys },
                false => BucketChange::Clone { source, from, name, allow_keys },
            };
            match core.change_bucket(change).await? {
                Reply::Bucket(clone) => Ok(clone.id),
                other => Err(MetaError::Failed(format!("a clone was answered with {other:?}"))),
            }
        };
        Detach::begin(&self.core.runtime, start).await
    }

    /// The keys of a bucket or of its snapshot that a tree cannot hold. `NotFound` without such a snapshot.
    pub async fn unfit_keys(&self, bucket: &Name, snapshot: Option<&Name>) -> MetaResult<UnfitKeys> {
        let bucket = self.core.bucket(bucket)?;
        let find = |name: &Name| self.read(|kv| snapshot::by_name(kv, bucket.id, name))?.ok_or(MetaError::NotFound);
        let mut check = PathCheck::new(bucket.root, snapshot.map(find).transpose()?);
        while bucket.shape == Shape::Flat && !check.is_done() {
            self.core.view(|kv| check.step(kv))?;
            tokio::task::yield_now().await;
        }
        Ok(check.unfit)
    }

    /// Makes the checks of [`Service::delete_bucket`], and changes nothing.
    pub async fn plan_deletion(&self, name: &Name) -> MetaResult<DeletionPlan> {
        let core = &self.core;
        let contents = |id| self.usage(id).map(|usage| usage.used.zip(usage.unlinked, u64::saturating_sub));
        if let Some(clone) = core.unfinished_clone(name)? {
            return Ok(DeletionPlan { contents: contents(clone.bucket), snapshots: 0, keys: Vec::new(), is_unfinished_clone: true });
        }
        let bucket = core.bucket(name)?;
        core.check_deletion(&bucket).await?;
        let (snapshots, keys) = (self.snapshots(name)?.len(), self.keys_for(name)?);
        Ok(DeletionPlan { contents: contents(bucket.id), snapshots, keys, is_unfinished_clone: false })
    }

    /// Frees the name, and starts to delete the bucket's contents and snapshots. It works on a full cluster.
    /// If no bucket has the name and a deletion of it is running, it returns that one.
    ///
    /// `BucketInUse` if the bucket is mounted. `Invalid` if it has a locked version, or a restore or a clone reads it.
    pub async fn delete_bucket(&self, name: &Name, keys: ListedKeys) -> MetaResult<BucketId> {
        let (core, keep_keys) = (self.core.clone(), keys == ListedKeys::Allow);
        let bucket = match core.bucket(name) {
            Err(MetaError::NoSuchBucket) => return core.delete_hidden(name).await,
            found => found?,
        };
        let locks_checked_at = core.check_deletion(&bucket).await?;
        core.vacate_root(bucket.root).await;
        let start = async move {
            let _unmounted = core.claim_root(bucket.root)?;
            core.change_bucket(BucketChange::Delete { bucket: bucket.id, locks_checked_at, keep_keys }).await.map(|_| bucket.id)
        };
        Detach::begin(&self.core.runtime, start).await
    }

    /// `rewrite` turns the bucket's S3 policy, if it has one, into the same policy for the new name, or says why it cannot.
    ///
    /// `BucketInUse` if the bucket is mounted.
    pub async fn rename_bucket(
        &self,
        old: &Name,
        name: Name,
        keys: ListedKeys,
        rewrite: impl FnOnce(&[u8]) -> Result<Bytes, String>,
    ) -> MetaResult<()> {
        let core = self.core.clone();
        let bucket = core.bucket(old)?;
        let policy = match core.view(|kv| read::xattrs(kv, bucket.root))?.0.remove(XATTR_BUCKET_POLICY) {
            Some(old) => Some(PolicyChange { new: rewrite(&old).map_err(MetaError::Invalid)?, old }),
            None => None,
        };
        core.pass_grace(None, Subject::Bucket(bucket.id)).await?;
        core.vacate_root(bucket.root).await;
        let rename = async move {
            let _unmounted = core.claim_root(bucket.root)?;
            let allow_keys = keys == ListedKeys::Allow;
            core.change_bucket(BucketChange::Rename { bucket: bucket.id, name, policy, allow_keys }).await.map(drop)
        };
        Detach::begin(&self.core.runtime, rename).await
    }

    /// From the applied state, in the order of the buckets' ids.
    pub fn bucket_jobs(&self) -> MetaResult<Vec<BucketJob>> {
        let describe = |kv: &dyn KvRead, job: Job| -> Result<BucketJob, StateError> {
            let source = match job.source() {
                Some(snapshot) => read::bucket_by_id(kv, snapshot.bucket)?.map(|source| (source.name, snapshot.name.clone())),
                None => None,
            };
            let Job { bucket: id, name, started, files, files_expected, .. } = job;
            Ok(BucketJob { id, bucket: name, source, started, files, files_expected, failure: self.work.job_failure(id) })
        };
        self.core.view_applied(|kv| job::jobs(kv)?.into_iter().map(|job| describe(kv, job)).collect::<Result<_, _>>().map(Ok))
    }

    /// A bucket that users can see.
    pub fn bucket(&self, name: &Name) -> MetaResult<Bucket> {
        self.core.bucket(name)
    }

    /// The S3 keys that list a bucket by this name.
    pub fn keys_for(&self, bucket: &Name) -> MetaResult<Vec<AccessKey>> {
        self.read(|kv| access_keys_for(kv, bucket))
    }

    /// Whether the bucket is a clone that took data from its source.
    pub fn is_clone(&self, bucket: BucketId) -> MetaResult<bool> {
        self.read(|kv| shared::has_any(kv, bucket))
    }
}

impl Core {
    async fn change_bucket(&self, change: BucketChange) -> MetaResult<Reply> {
        self.propose_own(Command::Bucket(change)).await.inspect(|_| self.effects.publish(Effect::BucketJobStarted))
    }

    /// The job has ended or was turned into a deletion. If it was a clone with a snapshot of its own, that snapshot is deleted now.
    pub(crate) fn after_clone(self: &Arc<Self>, job: &Job) {
        if let job::Task::Clone(cloning) = &job.task
            && cloning.is_temporary
        {
            self.recall_snapshot(cloning.snapshot.tag());
        }
    }

    /// The running clone that has reserved this name.
    fn unfinished_clone(&self, name: &Name) -> MetaResult<Option<Job>> {
        Ok(self.view(|kv| job::jobs(kv).map(Ok))?.into_iter().find(|job| job.name == name && job.source().is_some()))
    }

    /// Turns an unfinished clone into a deletion, or finds a deletion that is running.
    async fn delete_hidden(self: &Arc<Self>, name: &Name) -> MetaResult<BucketId> {
        let Some(clone) = self.unfinished_clone(name)? else {
            let deletion = self.view(|kv| job::jobs(kv).map(Ok))?.into_iter().rfind(|job| job.name == name);
            return deletion.map(|job| job.bucket).ok_or(MetaError::NoSuchBucket);
        };
        // The clone can be complete by the time that the command is applied, and must not be mounted then.
        let root = self.view(|kv| Ok(read::bucket_by_id(kv, clone.bucket)?.ok_or(MetaError::NoSuchBucket)))?.root;
        let core = self.clone();
        let start = async move {
            let _unmounted = core.claim_root(root)?;
            core.change_bucket(BucketChange::Delete { bucket: clone.bucket, locks_checked_at: 0, keep_keys: true }).await?;
            core.after_clone(&clone);
            Ok(clone.bucket)
        };
        Detach::begin(&self.runtime, start).await
    }

    /// Returns the sequence number at which the bucket had no locked version.
    async fn check_deletion(&self, bucket: &Bucket) -> MetaResult<u64> {
        // The mounts of an earlier leader have not reported their open roots before that.
        self.pass_grace(None, Subject::Bucket(bucket.id)).await?;
        if self.opens.holders(bucket.root).into_iter().any(|holder| !self.lingers(holder)) {
            return Err(MetaError::BucketInUse);
        }
        self.view(|kv| deletion::check_deletable(kv, bucket.id))?;
        let snapshots = self.view(|kv| snapshot::list(kv, bucket.id, u64::MAX, usize::MAX).map(Ok))?;
        if snapshots.iter().any(|snapshot| self.pins.is_pinned(snapshot)) {
            return Err(MetaError::Invalid("a restore or a diff is using a snapshot of the bucket; try again when it has ended".into()));
        }
        let mut search = self.view(|kv| LockSearch::new(kv, bucket.id).map(Ok))?;
        while !search.is_done() {
            self.view(|kv| search.step(kv, self.wall_time()))?;
            tokio::task::yield_now().await;
        }
        Ok(search.checked_at)
    }
}
