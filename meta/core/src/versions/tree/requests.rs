//! The requests of S3 and of `holdfast versions restore` in a tree, and what the service must do before it proposes a command.
//!
//! A key that ends with a slash is a directory. It has only a null version, as every key has without versioning.

use super::sharing::{is_unseen, selected};
use super::undelete::{self, Requester};
use super::{Key, Recording, records, separate, versions_of};
use crate::apply::Ctx;
use crate::fail::{Done, broken, split};
use crate::finished::{self, Watched};
use crate::record::{Inode, encode, load};
use crate::tx::Tx;
use crate::versions::change::change_lock;
use crate::versions::{History, Settings, Version, etag, lock, object_of};
use crate::{KvRead, StateError, dir, keys, object};
use holdfast_objstore_proto::meta::{
    CHUNK_BYTES, Change, Command, Condition, LOCK_HEADER, MetaError, Name, ObjectInfo, Reply, Selection, Separation, VersionChange,
    VersionId,
};
use holdfast_objstore_proto::{BucketId, InodeId};

/// `apply` copies the map of a file of this size by itself.
const SMALL_FILE_BYTES: u64 = CHUNK_BYTES;

fn versioned(kv: &dyn KvRead, bucket: BucketId, key: &[u8]) -> Result<Option<Watched>, StateError> {
    Ok(Watched::of(kv, bucket)?.filter(|watched| watched.has_versions && !key.ends_with(b"/")))
}

/// Records the object that a PUT has just given its name.
pub(crate) fn put(tx: &mut Tx, ctx: Ctx, bucket: BucketId, key: &Name, ino: InodeId, info: &ObjectInfo) -> Done<Option<VersionId>> {
    tx.tree.recording = Recording::Put(lock::for_new_version(tx, &Settings::of(tx, bucket)?, info, ctx.now)?);
    let mut info = info.clone();
    info.headers.retain(|(name, _)| name != LOCK_HEADER);
    tx.put(keys::info(ino), encode(&info));
    finished::settle(tx, ctx)?;
    Ok(History::in_tree(tx, bucket, key)?.current_id())
}

/// `DeleteObject` with versioning. As on AWS, it adds a marker even if the key has no file.
pub(crate) fn delete(tx: &mut Tx, ctx: Ctx, bucket: BucketId, key: &Name, condition: &Condition) -> Done<Reply> {
    let is_path = key.len() <= crate::limits::KEY_BYTES_MAX && object::why_no_path(key).is_none();
    let Some(watched) = versioned(tx, bucket, key)?.filter(|_| is_path) else { return object::unlink(tx, ctx, bucket, key, condition) };
    let mut found = Key::load(tx, bucket, &watched.record, key)?;
    found.record(tx, ctx, &watched)?;
    object::unlink(tx, ctx, bucket, key, condition)?;
    if found.file.is_none() {
        super::push(tx, ctx, bucket, &mut found.history, None, None, None)?;
    }
    finished::settle(tx, ctx)?;
    Ok(Reply::MarkerAdded(History::in_tree(tx, bucket, key)?.current_id().ok_or_else(|| broken("a deletion has left no marker"))?))
}

fn change_null(tx: &mut Tx, ctx: Ctx, bucket: BucketId, key: &Name, wanted: Option<VersionId>, change: &VersionChange) -> Done<Reply> {
    match change {
        _ if matches!(wanted, Some(VersionId::Sequence(_))) => Err(MetaError::NoSuchVersion.into()),
        VersionChange::Delete { condition, .. } => object::unlink(tx, ctx, bucket, key, condition),
        VersionChange::Header { name, value } => {
            object::set_header(tx, bucket, key, name, value.as_deref()).map(|_| Reply::VersionChanged(None))
        }
        _ => Err(MetaError::KeyConflict("only a file has versions and locks".into()).into()),
    }
}

/// Applies `ChangeVersion`.
pub(crate) fn change(
    tx: &mut Tx,
    ctx: Ctx,
    bucket: BucketId,
    path: &Name,
    wanted: Option<VersionId>,
    change: &VersionChange,
) -> Done<Reply> {
    let is_visible = !records::is_record(path) || matches!(change, VersionChange::Restore { .. });
    let Some(watched) = versioned(tx, bucket, path)?.filter(|_| is_visible) else {
        return change_null(tx, ctx, bucket, path, wanted, change);
    };
    let mut key = Key::load(tx, bucket, &watched.record, path)?;
    if !matches!(change, VersionChange::Restore { .. }) && key.is_ambiguous(tx, wanted)? {
        return Err(MetaError::Invalid("this provisional id fits several versions; list them for their final ids".into()).into());
    }
    let mut found = key.find(tx, wanted)?;
    if found.is_some() && found == key.pending && !matches!(change, VersionChange::Header { .. }) {
        key.record(tx, ctx, &watched)?;
        found = key.current();
    }
    if let VersionChange::Delete { condition, governance } = change {
        object::check_condition(condition, etag(tx, found.and_then(|(_, version)| version.ino))?)?;
        let Some((_, version)) = found else { return Ok(Reply::VersionRemoved { was_marker: false }) };
        let was_current = key.is_current(&version);
        key.history.remove(tx, &version, *governance, ctx.now)?;
        if was_current {
            follow_history(tx, ctx, &watched, &key.history)?;
        }
        records::drop_implicit(tx, ctx, bucket, path)?;
        return Ok(Reply::VersionRemoved { was_marker: version.ino.is_none() });
    }
    let mut settings = Settings::of(tx, bucket)?;
    let (id, version, mut ino) = object_of(found, wanted, &settings)?;
    match change {
        VersionChange::Header { name, value } => {
            if let Some(others) = parted_by_header(tx, &key, &version, ino)? {
                separate(tx, ctx, ino, &others)?;
                ino = History::in_tree(tx, bucket, path)?.at(tx, version.sequence)?.and_then(|moved| moved.ino).unwrap_or(ino);
            }
            object::set_header_of(tx, ino, name, value.as_deref())?;
        }
        VersionChange::Restore { .. } if key.is_current(&version) => return Err(MetaError::Exists.into()),
        &VersionChange::Restore { overwrites, began } => {
            tx.tree.recording = Recording::Restore;
            key.record(tx, ctx, &watched)?;
            undelete::place(tx, ctx, &watched, path, &version, Requester::Administrator { overwrites, began })?;
        }
        _ => change_lock(tx, ctx, &mut settings, &mut key.history, version, change)?,
    }
    Ok(Reply::VersionChanged(Some(id)))
}

/// Makes the tree show the key's current version, after the one above it was deleted.
fn follow_history(tx: &mut Tx, ctx: Ctx, watched: &Watched, history: &History) -> Done<()> {
    tx.tree.recording = Recording::Done;
    match history.head.filter(|head| head.current.ino.is_some()) {
        Some(head) => undelete::place(tx, ctx, watched, history.key(), &head.current, Requester::S3)?,
        None => drop(object::unlink(tx, ctx, watched.id, history.key(), &Condition::default())?),
    }
    finished::settle(tx, ctx)
}

/// Tags and S3 ACLs belong to the inode. These versions must leave it, so that a change reaches only `version`.
fn parted_by_header(kv: &dyn KvRead, key: &Key, version: &Version, ino: InodeId) -> Done<Option<Selection>> {
    if key.is_current(version) {
        return Ok(Some(Selection::Noncurrent));
    }
    let is_shared = dir::inode(kv, ino)?.nlink > 0 || versions_of(kv, ino, 2)?.len() > 1;
    Ok(is_shared.then(|| Selection::One { key: key.history.key().clone(), sequence: version.sequence }))
}

fn parted_by_change(kv: &dyn KvRead, command: &Command) -> Done<Option<(InodeId, Selection)>> {
    let Command::ChangeVersion { bucket, key: path, version, change } = command else { return Ok(None) };
    let Some(watched) = versioned(kv, *bucket, path)? else { return Ok(None) };
    let key = Key::load(kv, *bucket, &watched.record, path)?;
    let Some((_, version)) = key.find(kv, *version)? else { return Ok(None) };
    let returning = match (change, version.ino) {
        (VersionChange::Header { .. }, Some(ino)) => return Ok(parted_by_header(kv, &key, &version, ino)?.map(|others| (ino, others))),
        (VersionChange::Delete { .. }, _) if key.is_current(&version) => key.history.below(kv, version.sequence, 1)?.pop(),
        (VersionChange::Restore { .. }, _) if !key.is_current(&version) => Some(version),
        _ => None,
    };
    let Some(Version { ino: Some(ino), sequence, .. }) = returning else { return Ok(None) };
    Ok((!is_unseen(&dir::inode(kv, ino)?)).then(|| (ino, Selection::One { key: path.clone(), sequence })))
}

/// The separations of large files that `command` would otherwise make in one piece.
pub fn separations(kv: &dyn KvRead, command: &Command) -> Result<Vec<Separation>, StateError> {
    // A Publish has the file's size, so a small file costs no read. A Write may have only its own end.
    let published = command.publishes().filter(|publish| publish.size > SMALL_FILE_BYTES).map(|publish| publish.ino);
    let emptied = command.steps().iter().filter(|step| matches!(step.change, Change::Empty { .. })).map(|step| step.change.subject());
    let changed = match command {
        Command::Truncate { ino, .. } => Some(*ino),
        Command::ChangeRange(range) => Some(range.ino),
        Command::Write(_, write) if write.size <= SMALL_FILE_BYTES => Some(write.ino),
        _ => None,
    };
    let written = published.chain(emptied).chain(changed).map(|ino| (ino, Selection::All));
    let mut needed = Vec::new();
    for (ino, versions) in written.chain(split(parted_by_change(kv, command))?.unwrap_or_default()) {
        if let Some(inode) = load::<Inode>(kv, &keys::inode(ino))?.filter(|inode| inode.marks.has_versions && inode.size > SMALL_FILE_BYTES)
            && crate::replication::readable(kv, inode.bucket)? == inode.bucket
            && split(selected(kv, ino, &inode, &versions, 1))?.is_ok_and(|selected| !selected.is_empty())
        {
            needed.push(Separation { ino, number: inode.number, versions, progress: None });
        }
    }
    Ok(needed)
}

pub fn keeps_tree_versions(kv: &dyn KvRead, bucket: BucketId) -> Result<bool, StateError> {
    Ok(Settings::of(kv, bucket)?.is_versioned() && crate::finished::Watched::of(kv, bucket)?.is_some())
}

/// Whether `command` removes a name in a tree with versions, and so makes the metadata grow.
pub fn adds_versions(kv: &dyn KvRead, command: &Command) -> Result<bool, StateError> {
    let (Command::Unlink { dir, .. } | Command::Rmdir { dir, .. } | Command::Rename { from_dir: dir, .. }) = command else {
        return Ok(false);
    };
    let Some(directory) = load::<Inode>(kv, &keys::inode(*dir))? else { return Ok(false) };
    Ok(Settings::of(kv, directory.bucket)?.is_versioned())
}
