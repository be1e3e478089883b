//! The commands that add, change and remove object versions.

use super::{History, Settings, lifecycle, lock};
use crate::commands::bucket;
use crate::commands::object::{self, check_condition, etag_of};
use crate::files::dir;
use crate::state::fail::{Done, invalid};
use crate::state::feature::{Feature, Features};
use crate::state::record::{BucketRecord, Inode, encode};
use crate::state::tx::{Ctx, Tx};
use crate::state::{keys, level};
use holdfast_objstore_proto::meta::{
    Condition, InodeFlags, LOCK_HEADER, MetaError, Name, ObjectInfo, ObjectLock, Reply, RestoredName, Shape, VersionChange, VersionId,
    Versioning,
};
use holdfast_objstore_proto::{BucketId, InodeId};

/// Stores a new inode and its record as the current version of a key. Returns its id, and the inode of a replaced null version.
pub(crate) fn put(
    tx: &mut Tx,
    ctx: Ctx,
    mut settings: Settings,
    mut history: History,
    ino: InodeId,
    inode: &mut Inode,
    info: &ObjectInfo,
) -> Done<(VersionId, Option<InodeId>)> {
    let lock = lock::for_new_version(tx, &settings, info, ctx.now)?;
    let mut info = info.clone();
    info.headers.retain(|(name, _)| name != LOCK_HEADER);
    inode.flags = inode.flags.with(InodeFlags::VERSION);
    dir::put_finished(tx, ino, inode);
    tx.put(keys::info(ino), encode(&info));
    history.push(tx, &mut settings, Some(ino), lock, ctx.now)
}

/// Extends a `Put` reply with the version and its expiry, in a bucket that can have either.
pub(crate) fn with_expiry(
    tx: &Tx,
    settings: &Settings,
    key: &Name,
    info: &ObjectInfo,
    version: Option<VersionId>,
    put: Reply,
) -> Done<Reply> {
    match put {
        Reply::Put { attr, etag, replaced } if version.is_some() || settings.lifecycle.is_some() => {
            let expiry = lifecycle::expiry(tx, settings, key, &attr, info)?;
            Ok(Reply::PutVersion { attr, etag, replaced, version, expiry })
        }
        put => Ok(put),
    }
}

pub(crate) fn etag(tx: &dyn crate::KvRead, ino: Option<InodeId>) -> Done<Option<String>> {
    ino.map(|ino| Ok(etag_of(ino, &dir::inode(tx, ino)?, object::info(tx, ino)?.as_ref()))).transpose()
}

/// `DeleteObject` in a bucket with versioning.
pub(crate) fn add_marker(tx: &mut Tx, ctx: Ctx, id: BucketId, bucket: &BucketRecord, key: &Name, condition: &Condition) -> Done<Reply> {
    let spot = object::locate(tx, bucket, key)?;
    check_condition(condition, etag(tx, spot.found.map(|entry| entry.ino))?)?;
    let (mut settings, mut history) = (Settings::of(tx, id)?, History::load(tx, id, bucket.root, key)?);
    let (version, _) = history.push(tx, &mut settings, None, ObjectLock::default(), ctx.now)?;
    Ok(Reply::MarkerAdded(version))
}

/// In a bucket with versioning, a snapshot restore adds a version or a delete marker. Returns whether it did.
/// From format level 4 on, that has an id of its own even while versioning is suspended, so it destroys no null version.
pub(crate) fn restore(tx: &mut Tx, ctx: Ctx, bucket: BucketId, at: &RestoredName, new: Option<(InodeId, &Inode)>) -> Done<bool> {
    let mut settings = Settings::of(tx, bucket)?;
    if !settings.is_versioned() {
        return Ok(false);
    }
    let lock = match new {
        None => ObjectLock::default(),
        Some((_, inode)) if !inode.flags.intersects(InodeFlags::VERSION) => return invalid("a version has only one key"),
        Some(_) => lock::for_new_version(tx, &settings, &ObjectInfo::default(), ctx.now)?,
    };
    let is_null = settings.versioning != Versioning::Enabled && !level::has_level_4(tx)?;
    History::load(tx, bucket, at.dir, &at.name)?.push_as(tx, &mut settings, (new.map(|(ino, _)| ino), lock), is_null, ctx.now).map(|_| true)
}

/// Applies `ChangeVersion`.
pub(crate) fn change(tx: &mut Tx, ctx: Ctx, id: BucketId, key: &Name, wanted: Option<VersionId>, change: &VersionChange) -> Done<Reply> {
    let (bucket, mut settings) = (bucket::by_id(tx, id)?, Settings::of(tx, id)?);
    match change {
        VersionChange::Retention { .. } | VersionChange::LegalHold(_) if !settings.has_lock => return Err(MetaError::NoObjectLock.into()),
        VersionChange::Delete { .. } if wanted.is_none() => return invalid("a permanent deletion names its version"),
        _ if bucket.shape == Shape::Tree && level::format_level(tx)?.has(Feature::TreeHistory) => {
            return super::tree::change(tx, ctx, id, key, wanted, change);
        }
        _ if change.is_restore() => return invalid("only a tree restores versions; copy the version over its key instead"),
        _ if bucket.shape == Shape::Tree => return invalid("a tree bucket has no versions"),
        _ => {}
    }

    let mut history = History::load(tx, id, bucket.root, key)?;
    let found = history.find(tx, wanted)?;

    if let VersionChange::Delete { condition, governance } = change {
        check_condition(condition, etag(tx, found.and_then(|(_, version)| version.ino))?)?;
        if let Some((_, version)) = &found {
            history.remove(tx, version, *governance, ctx.now)?;
        }
        return Ok(Reply::VersionRemoved { was_marker: found.is_some_and(|(_, version)| version.ino.is_none()) });
    }

    let (version_id, version, ino) = object_of(found, wanted, &settings)?;
    match change {
        VersionChange::Header { name, value } => object::set_header_of(tx, ino, name, value.as_deref())?,
        _ => change_lock(tx, ctx, &mut settings, &mut history, version, change)?,
    }
    Ok(Reply::VersionChanged(settings.is_versioned().then_some(version_id)))
}

/// Applies a change of the retention or of the legal hold.
pub(super) fn change_lock(
    tx: &mut Tx,
    ctx: Ctx,
    settings: &mut Settings,
    history: &mut History,
    mut version: super::Version,
    change: &VersionChange,
) -> Done<()> {
    match change {
        VersionChange::Retention { retention, governance } => {
            lock::check_replacement(tx, &version.lock, *retention, *governance, ctx.now)?;
            version.lock.retention = *retention;
        }
        VersionChange::LegalHold(is_on) => version.lock.legal_hold = Some(*is_on),
        _ => return invalid("not a change of a lock"),
    }
    history.set_lock(tx, settings, version, ctx.now)
}

/// The version that a request found, if it is an object.
pub(crate) fn object_of(
    found: Option<(VersionId, super::Version)>,
    wanted: Option<VersionId>,
    settings: &Settings,
) -> Done<(VersionId, super::Version, InodeId)> {
    match found {
        Some((id, version)) => Ok((id, version, version.ino.ok_or(MetaError::DeleteMarker { version: id, created: version.created })?)),
        None if wanted.is_some_and(|id| id != VersionId::Null || settings.is_versioned()) => Err(MetaError::NoSuchVersion.into()),
        None => Err(MetaError::NotFound.into()),
    }
}
