//! Clones and recursive deletions, which run in bounded steps. `docs/design/snapshots.md` describes the design.
//!
//! All progress is in the state, so any leader continues a job. A bucket with a job has a hidden name, under which no session finds it.
//! A clone therefore appears complete or not at all, and a deleted bucket disappears at once.

use super::{clone, deletion, rename};
use crate::state::fail::{Done, Fail, broken, invalid};
use crate::state::feature::{Feature, Features};
use crate::state::kv::rows;
use crate::state::limits::BUCKET_JOBS_MAX;
use crate::state::record::{decode, encode, load};
use crate::state::tx::{Ctx, Tx};
use crate::state::{keys, level};
use crate::tracking::snapshot::Snapshot;
use crate::tracking::usage;
use crate::{KvRead, StateError};
use holdfast_objstore_proto::meta::{BucketChange, MetaError, Name, ProjectId, Reply, Shape, TimeNs};
use holdfast_objstore_proto::{BucketId, InodeId};
use serde::{Deserialize, Serialize};

/// Names, versions or uploads of one step. Other commands wait for a step, which takes a few milliseconds at this size.
pub(super) const STEP_ITEMS: usize = 256;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Job {
    pub bucket: BucketId,
    /// The name that the bucket will have, or had.
    pub name: Name,
    pub started: TimeNs,
    /// The files and directories that are done.
    pub files: u64,
    /// The number of files and directories that the source had when the job started. A snapshot can have another number.
    pub files_expected: u64,
    pub task: Task,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Task {
    Clone(clone::Cloning),
    Delete(deletion::Stage),
}

impl Job {
    /// The snapshot that a clone reads.
    pub fn source(&self) -> Option<&Snapshot> {
        match &self.task {
            Task::Clone(cloning) => Some(&cloning.snapshot),
            Task::Delete(_) => None,
        }
    }
}

/// One directory on the path of a depth-first walk. A job has one row for each level.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Frame {
    pub dir: InodeId,
    /// The directory that is listed: the snapshot's for a clone, and `dir` for a deletion.
    pub source: InodeId,
    pub next_cookie: u64,
}

impl Frame {
    pub(super) fn load(tx: &Tx, bucket: BucketId, depth: u32) -> Result<Self, StateError> {
        load(tx, &keys::job_frame(bucket, depth))?.ok_or_else(|| broken(format!("the job of {bucket} has no directory at depth {depth}")))
    }

    pub(super) fn store(&self, tx: &mut Tx, bucket: BucketId, depth: u32) {
        tx.put(keys::job_frame(bucket, depth), encode(self));
    }
}

pub fn job(kv: &(impl KvRead + ?Sized), bucket: BucketId) -> Result<Option<Job>, StateError> {
    load(kv, &keys::bucket_job(bucket))
}

/// All running jobs, in the order of their buckets' ids.
pub fn jobs(kv: &(impl KvRead + ?Sized)) -> Result<Vec<Job>, StateError> {
    rows(kv, &[keys::BUCKET_JOB], &[keys::BUCKET_JOB + 1], usize::MAX)?.iter().map(|(_, value)| decode(value)).collect()
}

/// A running clone whose snapshot is `wanted`.
pub fn clone_from(kv: &(impl KvRead + ?Sized), wanted: impl Fn(&Snapshot) -> bool) -> Result<Option<Job>, StateError> {
    Ok(jobs(kv)?.into_iter().find(|job| job.source().is_some_and(&wanted)))
}

pub(crate) fn change(tx: &mut Tx, ctx: Ctx, change: &BucketChange) -> Done<Reply> {
    if !level::has_level_4(tx)? {
        return Err(MetaError::NeedsUpgrade.into());
    }
    match change {
        BucketChange::Clone { source, from, name, allow_keys } => return clone::begin(tx, ctx, *source, from, name, None, *allow_keys),
        BucketChange::CloneAsTree { .. } if !level::format_level(tx)?.has(Feature::TreeObjects) => {
            return Err(MetaError::NeedsUpgrade.into());
        }
        BucketChange::CloneAsTree { source, from, name, allow_keys } => {
            return clone::begin(tx, ctx, *source, from, name, Some(Shape::Tree), *allow_keys);
        }
        BucketChange::Delete { bucket, locks_checked_at, keep_keys } => deletion::begin(tx, ctx, *bucket, *locks_checked_at, *keep_keys)?,
        BucketChange::Rename { bucket, name, policy, allow_keys } => rename::rename(tx, *bucket, name, policy.as_ref(), *allow_keys)?,
        BucketChange::Step { bucket } => return Ok(Reply::Reaped { done: step(tx, ctx, *bucket)? }),
    }
    Ok(Reply::Done)
}

/// Returns whether the job has ended.
fn step(tx: &mut Tx, ctx: Ctx, bucket: BucketId) -> Done<bool> {
    let Some(mut job) = job(tx, bucket)? else { return Ok(true) };
    let next = match job.task.clone() {
        Task::Clone(cloning) => match clone::step(tx, ctx, &mut job, cloning) {
            // The key was written after the leader had checked the source. A clone is complete or does not appear.
            Err(Fail::Meta(MetaError::KeyConflict(_))) => {
                tx.reset();
                return deletion::begin(tx, ctx, bucket, 0, true).map(|()| false);
            }
            next => next?.map(Task::Clone),
        },
        Task::Delete(stage) => deletion::step(tx, ctx, &mut job, stage)?.map(Task::Delete),
    };
    let is_done = next.is_none();
    match next {
        Some(task) => store(tx, &Job { task, ..job }),
        None => tx.delete(keys::bucket_job(bucket)),
    }
    Ok(is_done)
}

pub(super) fn store(tx: &mut Tx, job: &Job) {
    tx.put(keys::bucket_job(job.bucket), encode(job));
}

pub(super) fn check_limit(tx: &Tx) -> Done<()> {
    if jobs(tx)?.len() >= BUCKET_JOBS_MAX {
        return invalid(format!("{BUCKET_JOBS_MAX} clones and deletions are running already; try again when some have ended"));
    }
    Ok(())
}

/// The files and directories of a bucket that have a name, as far as they are counted.
pub(super) fn named_files(tx: &Tx, bucket: BucketId) -> Result<u64, StateError> {
    let usage = usage::account(tx, bucket, ProjectId::NONE)?.map(|account| account.usage);
    Ok(usage.map_or(0, |usage| usage.used.files.saturating_sub(usage.unlinked.files)))
}
