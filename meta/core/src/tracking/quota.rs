//! Sets and removes the limits of buckets and directory trees, and keeps names from crossing the border of a tree.
//!
//! Files have no parent pointer, so the inodes of a limited tree carry its project id. Removing a quota deletes only its rows. The id
//! stays in the inodes and means nothing from then on. Directory quotas do not nest.

pub mod deletions;
pub(crate) mod links;
pub(crate) mod live_only;
pub mod owners;
mod paths;
mod read;
pub(crate) mod walk;

pub use crate::commands::apply::quota_shortage as shortage;
pub use crate::tracking::usage::{Account, account};
pub use live_only::version_usage;
pub use paths::Paths;
pub use read::{Work, accounts, flags, is_limited, project_at, view, view_for, work, work_except};

use crate::commands::{bucket, object};
use crate::files::dir;
use crate::sessions::ids;
use crate::state::fail::{Done, Fail, invalid, split};
use crate::state::feature::{Feature, Features};
use crate::state::limits::{PROJECTS_MAX, TARGET_BYTES_MAX};
use crate::state::record::{Body, BucketRecord, Inode, encode};
use crate::state::tx::{Ctx, Tx};
use crate::state::{keys, level};
use crate::tracking::usage::{Enforced, census, put_account};
use crate::{KvRead, StateError, format_level};
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_proto::meta::{
    Command, Kind, Limits, MetaError, Name, ProjectId, QuotaChange, Reply, Shape, VersionChange, Versioning,
};
use holdfast_objstore_proto::{BucketId, InodeId};
use serde::{Deserialize, Serialize};

/// The path at which a directory quota was last set. The directory may have been renamed since.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct QuotaPath(pub Name);

/// The quotas that may refuse a command.
pub(crate) fn enforced(kv: &dyn KvRead, ctx: Ctx, command: &Command) -> Result<Enforced, StateError> {
    if ctx.is_queued || !command.may_exceed_quota() {
        return Ok(Enforced::default());
    }

    let all = Enforced { bucket: true, directories: true, owners: true, ignores_unlinked: false };
    Ok(match command {
        // A change of a file's owner adds nothing to its bucket that the caller has asked for.
        Command::SetAttr { .. } | Command::SetAttrAs { .. } => Enforced { owners: true, ..Enforced::default() },
        // The version that a deletion uncovers has counted for the bucket all along, unless its quota leaves versions out.
        Command::ChangeVersion { bucket, change: VersionChange::Delete { .. }, .. } => {
            if format_level(kv)?.has(Feature::QuotaCallers) {
                Enforced { bucket: live_only::is_set(kv, *bucket)?, ..all }
            } else {
                Enforced::default()
            }
        }
        Command::ChangeVersion { .. } => Enforced { ignores_unlinked: !deletions::are_released(kv)?, ..all },
        _ => all,
    })
}

pub(crate) fn change(tx: &mut Tx, ctx: Ctx, change: &QuotaChange) -> Done<Reply> {
    level::require_level_3(tx)?;
    match change {
        QuotaChange::Set { bucket, path, bytes, files } => set(tx, *bucket, path, (*bytes, *files))?,
        QuotaChange::BeginCensus => census::begin(tx)?,
        QuotaChange::Count => {
            match census::is_running(tx)? {
                true => census::step(tx)?,
                false => walk::step(tx, &[keys::QUOTA_WALK])?,
            }
            links::sweep(tx)?;
            return Ok(Reply::Reaped { done: !is_counting(tx)? });
        }
        QuotaChange::Counted { bucket, project } => mark_counted(tx, *bucket, *project)?,
        QuotaChange::SetOwners { bucket, changes } => owners::set(tx, ctx, *bucket, changes)?,
        QuotaChange::CountOwners { bucket, rows_max } => return owners::step(tx, *bucket, *rows_max),
        QuotaChange::Release { inos } => deletions::release(tx, inos)?,
        QuotaChange::NoteGatewayUser { uid } => owners::note_gateway_user(tx, *uid)?,
        QuotaChange::SetBucket { bucket, bytes, files, basis } => live_only::set(tx, *bucket, (*bytes, *files), *basis)?,
    }
    Ok(Reply::Done)
}

fn is_counting(kv: &dyn KvRead) -> Result<bool, StateError> {
    Ok(census::is_running(kv)? || walk::has_rows(kv, &[keys::QUOTA_WALK])? || links::is_sweeping(kv)?)
}

fn counted_account(tx: &Tx, bucket: BucketId) -> Done<Account> {
    let whole = account(tx, bucket, ProjectId::NONE)?.filter(|account| account.is_counted);
    Ok(whole.ok_or_else(|| MetaError::Retry("the files of the bucket are still being counted".into()))?)
}

fn set(tx: &mut Tx, bucket: BucketId, path: &Name, (bytes, files): (Option<u64>, Option<u64>)) -> Done<()> {
    let record = bucket::by_id(tx, bucket)?;
    let mut whole = counted_account(tx, bucket)?;
    let changed = |old: Limits| old.changed(bytes, files);
    let ino = directory_at(tx, &record, path)?;

    if ino == record.root {
        whole.usage.limits = changed(whole.usage.limits);
        if !whole.usage.limits.is_set() {
            live_only::clear(tx, bucket)?;
        }
        put_account(tx, bucket, ProjectId::NONE, &whole);
        return Ok(());
    }

    crate::commands::replication::check_writable(tx, bucket)?;
    let mut top = dir::open(tx, ino)?;
    if let Some(mut own) = account(tx, bucket, top.project)?.filter(|account| account.root == ino) {
        own.usage.limits = changed(own.usage.limits);
        if !own.usage.limits.is_set() {
            links::begin_sweep(tx)?;
            return remove(tx, bucket, top.project);
        }
        put_account(tx, bucket, top.project, &own);
        tx.put(keys::quota_path(bucket, top.project), encode(&QuotaPath(path.clone())));
        return Ok(());
    }

    let mut new = Account::new(ino, false);
    new.usage.limits = changed(Limits::default());
    if !new.usage.limits.is_set() {
        return Ok(());
    }
    if whole.projects >= PROJECTS_MAX {
        return invalid(format!("a bucket has at most {PROJECTS_MAX} directory quotas"));
    }
    check_not_nested(tx, ino, &top)?;

    let project = ProjectId(ids::own_inode(tx)?.0);
    whole.projects += 1;
    put_account(tx, bucket, ProjectId::NONE, &whole);
    put_account(tx, bucket, project, &new);
    tx.put(keys::quota_path(bucket, project), encode(&QuotaPath(path.clone())));

    // A directory that a PUT made must not vanish with its last key any more.
    if let Body::Dir { explicit, .. } = &mut top.body {
        *explicit = true;
    }
    walk::tag(tx, ino, top, project);
    // A small tree is counted at once.
    walk::step(tx, &keys::quota_walks(bucket, project))?;
    mark_counted(tx, bucket, project)
}

/// Gives a restored directory its quota again, unless that would be nested or exceed the bucket's number of quotas.
pub(crate) fn reinstate(tx: &mut Tx, bucket: BucketId, path: &Name, limits: Limits) -> Result<(), StateError> {
    split(set(tx, bucket, path, (limits.bytes, limits.files))).map(drop)
}

fn check_not_nested(tx: &Tx, ino: InodeId, top: &Inode) -> Done<()> {
    let mut other = Some(enclosing(tx, ino, top)?).filter(|project| !project.is_none());
    // Without subdirectories, a directory has two links.
    if other.is_none() && top.nlink > 2 {
        for (_, project, account) in accounts(tx, Some(top.bucket))? {
            if crate::commands::namespace::is_within(tx, account.root, ino)? {
                other = Some(project);
                break;
            }
        }
    }
    let Some(other) = other else { return Ok(()) };
    let other = paths::stored(tx, top.bucket, other)?;
    invalid(format!("directory quotas cannot be nested, and /{} has one", String::from_utf8_lossy(&other)))
}

fn mark_counted(tx: &mut Tx, bucket: BucketId, project: ProjectId) -> Done<()> {
    if let Some(account) = account(tx, bucket, project)?
        && !project.is_none()
        && !walk::has_rows(tx, &keys::quota_walks(bucket, project))?
    {
        put_account(tx, bucket, project, &Account { is_counted: true, ..account });
    }
    Ok(())
}

pub(crate) fn remove_directory_quotas(tx: &mut Tx, bucket: BucketId) -> Done<()> {
    for (_, project, _) in accounts(tx, Some(bucket))?.into_iter().filter(|(_, project, _)| !project.is_none()) {
        remove(tx, bucket, project)?;
    }
    Ok(links::begin_sweep(tx)?)
}

fn remove(tx: &mut Tx, bucket: BucketId, project: ProjectId) -> Done<()> {
    tx.delete(keys::account(bucket, project));
    tx.delete(keys::quota_path(bucket, project));
    if let Some(whole) = account(tx, bucket, ProjectId::NONE)? {
        put_account(tx, bucket, ProjectId::NONE, &Account { projects: whole.projects.saturating_sub(1), ..whole });
    }
    Ok(())
}

/// `path` has no empty component, unless it is empty.
fn directory_at(kv: &(impl KvRead + ?Sized), bucket: &BucketRecord, path: &[u8]) -> Done<InodeId> {
    if path.is_empty() {
        return Ok(bucket.root);
    }
    if bucket.shape == Shape::Flat {
        return invalid("a bucket that was created over S3 has no directories; limit the whole bucket");
    }
    if path.len() > TARGET_BYTES_MAX {
        return Err(MetaError::NameTooLong.into());
    }
    path.split(|byte| *byte == b'/').try_fold(bucket.root, |dir, name| {
        crate::files::rules::check_name(name)?;
        let entry = dir::find(kv, dir, name)?.ok_or(MetaError::NotFound)?;
        if entry.kind == Kind::Dir { Ok(entry.ino) } else { Err(MetaError::NotDir.into()) }
    })
}

/// The inode's project, if its quota still exists.
pub(crate) fn project_of(kv: &(impl KvRead + ?Sized), inode: &Inode) -> Result<ProjectId, StateError> {
    let exists = !inode.project.is_none() && kv.get(&keys::account(inode.bucket, inode.project))?.is_some();
    Ok(if exists { inode.project } else { ProjectId::NONE })
}

/// The project whose tree contains a directory, even if the count has not reached that directory yet.
fn enclosing(kv: &(impl KvRead + ?Sized), mut ino: InodeId, directory: &Inode) -> Done<ProjectId> {
    if account(kv, directory.bucket, ProjectId::NONE)?.is_none_or(|whole| whole.projects == 0) {
        return Ok(ProjectId::NONE);
    }
    let mut directory = directory.clone();
    loop {
        let (project, parent) = (project_of(kv, &directory)?, dir::parent_of(&directory)?);
        if !project.is_none() || parent == ino {
            return Ok(project);
        }
        (ino, directory) = (parent, dir::open(kv, parent)?);
    }
}

/// The project that an object under `key` would belong to, and the size of the object that it would unlink. Neither is looked up without quotas.
pub(crate) fn project_of_key(kv: &(impl KvRead + ?Sized), bucket: BucketId, key: &Name) -> Result<(ProjectId, Option<u64>), StateError> {
    let find = || -> Done<(ProjectId, Option<u64>)> {
        let spot = object::locate(kv, &bucket::by_id(kv, bucket)?, key)?;
        let is_versioned = crate::tracking::versions::Settings::of(kv, bucket)?.versioning == Versioning::Enabled;
        let keeps_old = is_versioned && !live_only::is_set(kv, bucket)?;
        let old = spot.found.filter(|entry| entry.kind == Kind::File && !keeps_old).map(|entry| dir::inode(kv, entry.ino)).transpose()?;
        Ok((project_of(kv, &dir::open(kv, spot.dir)?)?, old.map(|old| old.size)))
    };
    match is_limited(kv, bucket)?.then(find) {
        Some(Ok(found)) => Ok(found),
        Some(Err(Fail::State(error))) => Err(error),
        None | Some(Err(Fail::Meta(_))) => Ok((ProjectId::NONE, None)),
    }
}

/// A rename between two directories must stay within a limited tree, or outside all of them. Mounts check that with [`view`].
pub(crate) fn check_move(tx: &Tx, from: (InodeId, &Inode), to: (InodeId, &Inode)) -> Done<()> {
    let stays = from.0 == to.0 || enclosing(tx, from.0, from.1)? == enclosing(tx, to.0, to.1)?;
    if stays { Ok(()) } else { Err(MetaError::CrossesQuota.into()) }
}

/// The same for a new link, which `inode` includes. From format level 5 on, a file gets further names wherever it has one.
pub(crate) fn check_link(tx: &Tx, file: InodeId, inode: &Inode, (ino, directory): (InodeId, &Inode)) -> Done<()> {
    let (own, wanted) = (project_of(tx, inode)?, enclosing(tx, ino, directory)?);
    // The count may not have reached a file of the tree yet.
    let is_counting = own != wanted && account(tx, inode.bucket, wanted)?.is_some_and(|account| !account.is_counted);
    if own == wanted || (own.is_none() && is_counting) {
        return Ok(());
    }
    let names = links::names(tx, file, inode)?;
    let has_uncounted_name = names.contains_key(&own) && names.values().sum::<u32>() + 1 < inode.nlink;
    let has_name_there = names.contains_key(&wanted) || (has_uncounted_name && (wanted.is_none() || is_counting));
    if has_name_there && format_level(tx)?.has(Feature::LinksWithinQuotas) { Ok(()) } else { Err(MetaError::CrossesQuota.into()) }
}

/// A directory has lost its name, and with it its quota.
pub(crate) fn directory_removed(tx: &mut Tx, ino: InodeId, directory: &Inode) -> Done<()> {
    if !directory.project.is_none()
        && let Some(account) = account(tx, directory.bucket, directory.project)?.filter(|account| account.root == ino)
    {
        crate::tracking::snapshot::quotas::remember(tx, ino, directory, account.usage.limits)?;
        remove(tx, directory.bucket, directory.project)?;
    }
    Ok(())
}

pub(crate) fn bucket_created(tx: &mut Tx, bucket: BucketId, root: InodeId) -> Done<()> {
    if format_level(tx)? >= FormatLevel::V3 {
        put_account(tx, bucket, ProjectId::NONE, &Account::new(root, true));
    }
    Ok(())
}

/// The bucket is empty, so it has no directory quotas.
pub(crate) fn bucket_deleted(tx: &mut Tx, bucket: BucketId) -> Done<()> {
    if account(tx, bucket, ProjectId::NONE)?.is_some() {
        owners::remove_all(tx, bucket)?;
        live_only::clear(tx, bucket)?;
        tx.delete(keys::account(bucket, ProjectId::NONE));
    }
    Ok(())
}
