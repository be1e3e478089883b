//! Reads of usage and quotas.

use super::{Account, account, directory_at, enclosing, is_counting, live_only, owners, project_of, project_of_key};
use crate::commands::bucket;
use crate::files::dir;
use crate::state::fail::{broken, split};
use crate::state::record::{Body, Inode, decode, load};
use crate::state::{keys, kv};
use crate::tracking::usage::census;
use crate::{KvRead, StateError};
use holdfast_objstore_proto::meta::{InodeFlags, MetaResult, Owner, ProjectId, QuotaTarget, QuotaView};
use holdfast_objstore_proto::{BucketId, InodeId};

/// What the leader has to do next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Work {
    BeginCensus,
    Count,
    /// All inodes of the tree have the id. Mounts may still have cached that some have none.
    MarkCounted(BucketId, ProjectId),
    CountOwners(BucketId),
}

pub fn work(kv: &dyn KvRead) -> Result<Option<Work>, StateError> {
    work_except(kv, |_| false)
}

/// The same without [`Work::MarkCounted`] in the buckets that are `busy`.
pub fn work_except(kv: &dyn KvRead, busy: impl Fn(BucketId) -> bool) -> Result<Option<Work>, StateError> {
    if census::must_begin(kv)? {
        return Ok(Some(Work::BeginCensus));
    }
    if is_counting(kv)? {
        return Ok(Some(Work::Count));
    }
    let uncounted =
        accounts(kv, None)?.into_iter().find(|(bucket, project, account)| !project.is_none() && !account.is_counted && !busy(*bucket));
    match uncounted {
        Some((bucket, project, _)) => Ok(Some(Work::MarkCounted(bucket, project))),
        None => Ok(owners::unfinished(kv)?.map(Work::CountOwners)),
    }
}

/// The accounts of one bucket or of all. A bucket's own account comes before those of its directories.
pub fn accounts(kv: &dyn KvRead, bucket: Option<BucketId>) -> Result<Vec<(BucketId, ProjectId, Account)>, StateError> {
    let prefix = bucket.map_or_else(|| vec![keys::ACCOUNT], |bucket| keys::key(keys::ACCOUNT, &[&bucket.0.to_be_bytes()]));
    let mut found = Vec::new();
    for (key, value) in kv::rows(kv, &prefix, &keys::end_of(&prefix), usize::MAX)? {
        let ids = key[1..].first_chunk::<4>().zip(keys::tail_u64(&key));
        let (bucket, project) = ids.ok_or_else(|| broken("an account's key is cut short"))?;
        found.push((BucketId(u32::from_be_bytes(*bucket)), ProjectId(project), decode(&value)?));
    }
    Ok(found)
}

/// Whether the bucket, or any of its directories, users or groups, has a quota.
pub fn is_limited(kv: &(impl KvRead + ?Sized), bucket: BucketId) -> Result<bool, StateError> {
    Ok(flags(kv, bucket)?.intersects(InodeFlags::QUOTA))
}

/// What a write delegation says about the quotas of its bucket.
pub fn flags(kv: &(impl KvRead + ?Sized), bucket: BucketId) -> Result<InodeFlags, StateError> {
    Ok(match account(kv, bucket, ProjectId::NONE)? {
        Some(whole) if whole.owners.is_some() => InodeFlags::QUOTA.with(InodeFlags::OWNER_QUOTAS),
        Some(whole) if whole.projects > 0 || whole.usage.limits.is_set() => InodeFlags::QUOTA,
        _ => InodeFlags::NONE,
    })
}

/// The id of the quota that is set on exactly this path, if there is one.
pub fn project_at(kv: &dyn KvRead, bucket: BucketId, path: &[u8]) -> Result<MetaResult<Option<ProjectId>>, StateError> {
    split(bucket::by_id(kv, bucket).and_then(|record| {
        let ino = directory_at(kv, &record, path)?;
        let project = dir::open(kv, ino)?.project;
        Ok(account(kv, bucket, project)?.filter(|account| account.root == ino && account.usage.limits.is_set()).map(|_| project))
    }))
}

/// A directory belongs to its tree's quota before the count has reached it. Mounts rely on that when they queue a move.
fn project_of_inode(kv: &dyn KvRead, ino: InodeId) -> Result<ProjectId, StateError> {
    let Some(inode) = load::<Inode>(kv, &keys::inode(ino))? else { return Ok(ProjectId::NONE) };
    if inode.nlink == 0 || !matches!(inode.body, Body::Dir { .. }) {
        return project_of(kv, &inode);
    }
    split(enclosing(kv, ino, &inode))?.or_else(|_| project_of(kv, &inode))
}

/// A target that does not exist in the bucket has only the bucket's quota.
pub fn view(kv: &dyn KvRead, bucket: BucketId, target: &QuotaTarget) -> Result<QuotaView, StateError> {
    view_for(kv, bucket, target, None)
}

/// The same with the quotas of a file's `owner`. For a key, `owner` is the one who puts it.
pub fn view_for(kv: &dyn KvRead, bucket: BucketId, target: &QuotaTarget, owner: Option<Owner>) -> Result<QuotaView, StateError> {
    let Some(whole) = account(kv, bucket, ProjectId::NONE)? else { return Ok(QuotaView::default()) };
    let (project, mut replaced_bytes) = match target {
        QuotaTarget::Key(key) => project_of_key(kv, bucket, key)?,
        QuotaTarget::Inode(_) | QuotaTarget::Project(_) if whole.projects == 0 => (ProjectId::NONE, None),
        QuotaTarget::Project(project) => (*project, None),
        QuotaTarget::Inode(ino) => (project_of_inode(kv, *ino)?, None),
    };
    let is_live_only = whole.usage.limits.is_set() && live_only::is_set(kv, bucket)?;
    let usage = if is_live_only { live_only::version_usage(kv, bucket)?.limited_part(whole.usage) } else { whole.usage };
    if let QuotaTarget::Inode(ino) = target
        && whole.usage.limits.bytes.is_some()
        && !is_live_only
    {
        let is_kept = |inode: &Inode| inode.bucket == bucket && inode.marks.has_versions && inode.nlink > 0;
        replaced_bytes = load::<Inode>(kv, &keys::inode(*ino))?.filter(is_kept).map(|inode| inode.size);
    }
    let directory = if project.is_none() { None } else { account(kv, bucket, project)?.map(|account| (project, account.usage)) };
    let owner = owner.filter(|_| whole.owners.is_some_and(|progress| progress.is_enforced()));
    let owners = owner.map(|owner| owners::view(kv, bucket, target, owner)).transpose()?;
    Ok(QuotaView { bucket: usage, directory, replaced_bytes, is_reaping: false, owners })
}
