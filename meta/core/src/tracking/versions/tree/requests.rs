//! The requests of S3 and of `holdfast versions restore` in a tree, and what the service must do before it proposes a command.
//!
//! A key that ends with a slash is a directory. It has only a null version, unless [`directories`] keeps more.

use super::access::Access;
use super::clearance::{self, Requester};
use super::sharing::{is_unseen, selected};
use super::undelete;
use super::{Key, Recording, directories, records, separate, versions_of};
use crate::commands::object;
use crate::files::dir;
use crate::state::fail::{Done, broken, split};
use crate::state::record::{Inode, encode, load};
use crate::state::tx::{Ctx, Tx};
use crate::state::{keys, level};
use crate::tracking::events;
use crate::tracking::finished::{self, Watched};
use crate::tracking::versions::change::change_lock;
use crate::tracking::versions::{History, Leaving, Settings, Version, etag, lock, object_of};
use crate::{KvRead, StateError};
use holdfast_objstore_proto::meta::{
    CHUNK_BYTES, Change, Command, Condition, Governance, Kind, LOCK_HEADER, MetaError, Name, ObjectInfo, ObjectLock, Reply, Selection,
    Separation, VersionChange, VersionId,
};
use holdfast_objstore_proto::{BucketId, InodeId};

/// `apply` copies the map of a file of this size by itself.
const SMALL_FILE_BYTES: u64 = CHUNK_BYTES;

fn versioned(kv: &dyn KvRead, bucket: BucketId, key: &[u8]) -> Result<Option<Watched>, StateError> {
    Ok(Watched::of(kv, bucket)?.filter(|watched| watched.has_versions && !key.ends_with(b"/")))
}

/// The same, but it also accepts the key of a directory that has a version.
fn versioned_key(kv: &dyn KvRead, bucket: BucketId, key: &Name) -> Done<Option<Watched>> {
    if !directories::is_key(key) {
        return Ok(versioned(kv, bucket, key)?);
    }
    match directories::versioned(kv, bucket)? {
        Some(watched) if Key::load(kv, bucket, &watched.record, key)?.current().is_some() => Ok(Some(watched)),
        _ => Ok(None),
    }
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

/// Prepares a copy of the version `id` to its own key: the missing directories return. Returns the rights of the new file.
pub(crate) fn restore_by_copy(tx: &mut Tx, ctx: Ctx, bucket: BucketId, key: &Name, id: &str) -> Done<Option<Access>> {
    let Some(watched) = versioned(tx, bucket, key)? else { return Ok(None) };
    let id = u64::from_str_radix(id, 16).map_or(VersionId::Null, VersionId::Sequence);
    let (_, version) = Key::load(tx, bucket, &watched.record, key)?.find(tx, Some(id))?.ok_or(MetaError::NoSuchVersion)?;
    undelete::make_room_for_copy(tx, ctx, &watched, key, &version).map(Some)
}

/// The existing directories whose rights a restore narrows.
pub(crate) fn narrowed_directories(
    kv: &dyn KvRead,
    bucket: BucketId,
    key: &Name,
    id: Option<VersionId>,
    change: &VersionChange,
) -> Done<Vec<InodeId>> {
    let Some(requester) = Requester::of(change).filter(|requester| requester.narrows()) else { return Ok(Vec::new()) };
    let Some(watched) = versioned(kv, bucket, key)? else { return Ok(Vec::new()) };
    let found = Key::load(kv, bucket, &watched.record, key)?;
    let Some((_, version)) = found.find(kv, id)? else { return Ok(Vec::new()) };
    let verdict = clearance::check(kv, bucket, &watched.record, &found.history, &version, requester)?;
    Ok(verdict.map_or(Vec::new(), |clearance| clearance.narrowed.into_iter().map(|(ino, _)| ino).collect()))
}

/// `DeleteObject` with versioning. As on AWS, it adds a marker even if the key has no file.
pub(crate) fn delete(tx: &mut Tx, ctx: Ctx, bucket: BucketId, key: &Name, condition: &Condition) -> Done<Reply> {
    let is_path = key.len() <= crate::state::limits::KEY_BYTES_MAX && object::why_no_path(key).is_none();
    let Some(watched) = versioned_key(tx, bucket, key)?.filter(|_| is_path) else { return object::unlink(tx, ctx, bucket, key, condition) };
    let mut found = Key::load(tx, bucket, &watched.record, key)?;
    // The gateway removes an empty directory that is no object, if the reply says that nothing was there.
    if found.file.is_none() && directories::is_key(key) && object::find(tx, &watched.record, key)?.is_some() {
        return object::unlink(tx, ctx, bucket, key, condition);
    }
    found.record(tx, ctx, &watched)?;
    tx.tree.recording = Recording::Delete;
    object::unlink(tx, ctx, bucket, key, condition)?;
    if found.file.is_none() || directories::is_key(key) {
        super::push(tx, ctx, bucket, &mut found.history, None, None, None)?;
        events::record_marker_without_file(tx, ctx, &watched, &found.history)?;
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
    let is_visible = if change.is_restore() { !directories::is_key(path) } else { !records::is_record(path) };
    let Some(watched) = versioned_key(tx, bucket, path)?.filter(|_| is_visible) else {
        return change_null(tx, ctx, bucket, path, wanted, change);
    };

    let mut key = Key::load(tx, bucket, &watched.record, path)?;
    if !change.is_restore() && key.is_ambiguous(tx, wanted)? {
        return Err(MetaError::Invalid("this provisional id fits several versions; list them for their final ids".into()).into());
    }
    let mut found = key.find(tx, wanted)?;

    if found.is_some() && found == key.pending && !matches!(change, VersionChange::Header { .. }) {
        key.record(tx, ctx, &watched)?;
        found = key.current();
    }

    if let VersionChange::Delete { condition, governance } = change {
        object::check_condition(condition, etag(tx, found.and_then(|(_, version)| version.ino))?)?;
        let Some((id, version)) = found else { return Ok(Reply::VersionRemoved { was_marker: false }) };
        let was_current = key.is_current(&version);
        key.history.remove(tx, &version, *governance, ctx.now)?;
        events::record_deleted_version(tx, ctx, bucket, path, id, was_current && version.ino.is_some())?;

        if was_current {
            follow_history(tx, ctx, &watched, &mut key.history, version.ino.is_none())?;
        }
        if let Some(head) = key.history.head
            && head.departure_of(&head.current).is_some_and(|departure| departure.cause == Leaving::Blocked)
            && key.history.below(tx, head.current.sequence, 1)?.is_empty()
        {
            key.history.remove(tx, &head.current, Governance::Respect, ctx.now)?;
            events::record_deleted_version(tx, ctx, bucket, path, head.id(&head.current), false)?;
        }

        records::drop_implicit(tx, ctx, bucket, path)?;
        return Ok(Reply::VersionRemoved { was_marker: version.ino.is_none() });
    }

    let mut settings = Settings::of(tx, bucket)?;
    let (id, version, mut ino) = object_of(found, wanted, &settings)?;

    match change {
        VersionChange::Header { name, value } if directories::is_key(path) => {
            object::set_header_of(tx, ino, name, value.as_deref())?;
            if key.is_current(&version) {
                object::set_header(tx, bucket, path, name, value.as_deref())?;
            }
        }
        VersionChange::Header { name, value } => {
            if let Some(others) = parted_by_header(tx, &key, &version, ino)? {
                separate(tx, ctx, ino, &others)?;
                ino = History::in_tree(tx, bucket, path)?.at(tx, version.sequence)?.and_then(|moved| moved.ino).unwrap_or(ino);
            }
            object::set_header_of(tx, ino, name, value.as_deref())?;
        }
        _ if change.is_restore() && key.is_current(&version) => return Err(MetaError::Exists.into()),
        _ if let Some(requester) = Requester::of(change) => {
            tx.tree.recording = Recording::Restore;
            key.record(tx, ctx, &watched)?;
            undelete::place(tx, ctx, &watched, path, &version, requester)?;
        }
        _ => change_lock(tx, ctx, &mut settings, &mut key.history, version, change)?,
    }
    Ok(Reply::VersionChanged(Some(id)))
}

/// Makes the tree show the key's current version, after the one above it was deleted.
///
/// If the tree cannot take that version, the deletion still succeeds, and a new marker hides the version. That marker goes with the key's
/// last version, so a client that deletes everything that it has listed leaves nothing.
fn follow_history(tx: &mut Tx, ctx: Ctx, watched: &Watched, history: &mut History, was_marker: bool) -> Done<()> {
    tx.tree.recording = Recording::Done;
    let key = history.key().clone();
    let uncovered = history.head.map(|head| head.current).filter(|version| version.ino.is_some());
    let is_blocked = match uncovered {
        Some(_) if !level::has_undelete(tx)? => false,
        Some(_) if was_marker => collides_with_objects(tx, watched, &key)?,
        Some(version) => clearance::check(tx, watched.id, &watched.record, history, &version, Requester::S3)?.is_err(),
        None => false,
    };
    match uncovered {
        Some(version) if !is_blocked => undelete::place(tx, ctx, watched, &key, &version, Requester::S3)?,
        _ => drop(object::unlink(tx, ctx, watched.id, &key, &Condition::default())?),
    }
    finished::settle(tx, ctx)?;
    *history = History::in_tree(tx, watched.id, &key)?;
    if is_blocked {
        let mut settings = Settings::of(tx, watched.id)?;
        history.push_as(tx, &mut settings, (None, ObjectLock::default()), false, ctx.now)?;
        history.note_departure(tx, ctx.now, Leaving::Blocked)?;
    }
    Ok(())
}

/// Whether a file lies on the way to `key`, or a directory with contents has its name. Only a mount makes any other obstacle.
fn collides_with_objects(kv: &dyn KvRead, watched: &Watched, key: &[u8]) -> Done<bool> {
    let mut parent = watched.record.root;
    let mut names = key.split(|byte| *byte == b'/').peekable();
    while let Some(name) = names.next() {
        match dir::find(kv, parent, name)? {
            Some(entry) if entry.kind == Kind::Dir => parent = entry.ino,
            found => return Ok(names.peek().is_some() && found.is_some_and(|entry| entry.kind == Kind::File)),
        }
    }
    Ok(dir::open(kv, parent)?.size > 0 || object::info(kv, parent)?.is_some())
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
        _ if change.is_restore() && !key.is_current(&version) => Some(version),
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
            && crate::commands::replication::readable(kv, inode.bucket)? == inode.bucket
            && split(selected(kv, ino, &inode, &versions, 1))?.is_ok_and(|selected| !selected.is_empty())
        {
            needed.push(Separation { ino, number: inode.number, versions, progress: None });
        }
    }
    Ok(needed)
}

pub fn keeps_tree_versions(kv: &dyn KvRead, bucket: BucketId) -> Result<bool, StateError> {
    Ok(Settings::of(kv, bucket)?.is_versioned() && crate::tracking::finished::Watched::of(kv, bucket)?.is_some())
}

/// Whether `command` renames in a tree with versions, and so makes the metadata grow. A removal frees about as many rows as it adds.
pub fn adds_versions(kv: &dyn KvRead, command: &Command) -> Result<bool, StateError> {
    let Command::Rename { from_dir: dir, .. } = command else { return Ok(false) };
    let Some(directory) = load::<Inode>(kv, &keys::inode(*dir))? else { return Ok(false) };
    Ok(Settings::of(kv, directory.bucket)?.is_versioned())
}
