//! Versions of the key `directory/`. They exist only with object lock, and from format level 7 on.
//!
//! A directory keeps changing, so each version is an empty, nameless file with a copy of the directory's object record.
//! Only S3 adds such versions. A directory object that has reached its path in another way is pending until S3 changes the key.

use super::Key;
use crate::commands::object;
use crate::files::{dir, rules};
use crate::sessions::ids;
use crate::state::fail::Done;
use crate::state::record::{Body, Inode, encode};
use crate::state::tx::{Ctx, Tx};
use crate::state::{keys, level};
use crate::tracking::finished::Watched;
use crate::tracking::versions::{History, Settings, lock};
use crate::{KvRead, StateError};
use holdfast_objstore_proto::meta::{Kind, Name, ObjectInfo, ObjectLock, Owner, TimeNs, VersionId};
use holdfast_objstore_proto::{BucketId, InodeId};

pub(crate) fn is_key(key: &[u8]) -> bool {
    key.ends_with(b"/")
}

pub(crate) fn have_versions(kv: &dyn KvRead, settings: &Settings) -> Result<bool, StateError> {
    Ok(settings.has_lock && level::has_undelete(kv)?)
}

/// The tree, if it takes writes and its directory keys have versions.
pub(crate) fn versioned(kv: &dyn KvRead, bucket: BucketId) -> Result<Option<Watched>, StateError> {
    if have_versions(kv, &Settings::of(kv, bucket)?)? { Watched::of(kv, bucket) } else { Ok(None) }
}

/// The inode that S3 shows for a directory: that of the current version if their records agree, and otherwise the directory's own.
pub(super) fn shown(kv: &dyn KvRead, history: &History, directory: InodeId) -> Done<Option<InodeId>> {
    let Some(info) = object::info(kv, directory)? else { return Ok(None) };
    match history.object() {
        Some(version) if object::info(kv, version)?.is_some_and(|recorded| recorded.headers == info.headers) => Ok(Some(version)),
        _ => Ok(Some(directory)),
    }
}

/// Records a pending directory object. It gets no lock, like an object from before the default retention.
pub(super) fn keep_found(tx: &mut Tx, ctx: Ctx, bucket: BucketId, history: &mut History, directory: InodeId) -> Done<InodeId> {
    let mtime = dir::open(tx, directory)?.mtime;
    let copy = copy_of(tx, directory, mtime)?;
    let mut settings = Settings::of(tx, bucket)?;
    let is_null = history.head.is_none();
    let version = (Some(copy), ObjectLock::default());
    crate::tracking::callers::acting_for(tx, None, |tx| {
        history.push_dated(tx, &mut settings, version, is_null, Some(mtime), ctx.leader_now)
    })?;
    Ok(copy)
}

/// Keeps what a PUT is about to replace.
pub(crate) fn before_put(tx: &mut Tx, ctx: Ctx, watched: &Watched, key: &Name) -> Done<()> {
    Key::load(tx, watched.id, &watched.record, key)?.record(tx, ctx, watched)
}

/// Records the object record that a PUT has just given the directory. `requested` may ask for a lock.
pub(crate) fn put(tx: &mut Tx, ctx: Ctx, bucket: BucketId, key: &Name, directory: InodeId, requested: &ObjectInfo) -> Done<VersionId> {
    let mut settings = Settings::of(tx, bucket)?;
    let lock = lock::for_new_version(tx, &settings, requested, ctx.now)?;
    let now = settings.stamp(tx, ctx.now)?;
    let copy = copy_of(tx, directory, now)?;
    let (id, _) = History::in_tree(tx, bucket, key)?.push(tx, &mut settings, Some(copy), lock, ctx.now)?;
    Ok(id)
}

fn copy_of(tx: &mut Tx, directory: InodeId, time: TimeNs) -> Done<InodeId> {
    let attr = dir::open(tx, directory)?.attr(directory);
    let info = object::info(tx, directory)?.unwrap_or_default();
    let ino = ids::own_inode(tx)?;
    let new = rules::New { ino, kind: Kind::File, mode: 0, owner: Owner { uid: attr.uid, gid: attr.gid }, rdev: 0, target: &[] };
    dir::put_finished(tx, ino, &Inode { nlink: 0, ..Inode::new(rules::new_attr(&attr, &new, time)?, Body::file()) });
    tx.put(keys::info(ino), encode(&info));
    Ok(ino)
}

/// Gives the directory the object record of a version that has become current again.
pub(super) fn uncover(tx: &mut Tx, ctx: Ctx, directory: InodeId, version: InodeId) -> Done<()> {
    let info = object::info(tx, version)?.unwrap_or_default();
    let mut inode = dir::open(tx, directory)?;
    inode.changed(tx, ctx.now);
    dir::put(tx, directory, &inode);
    tx.put(keys::info(directory), encode(&info));
    Ok(())
}
