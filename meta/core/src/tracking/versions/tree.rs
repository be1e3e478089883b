//! Versions in a tree. They have the rows of a flat bucket's, with the full path as their key.
//!
//! The tree decides what is current, and the history follows it. A version shares its file's inode until the data is about to change.
//! Nothing here removes a file's version, except the null version that a new one replaces while versioning is suspended.

mod access;
pub(crate) mod clearance;
pub(crate) mod counting;
pub(crate) mod directories;
mod key;
pub(crate) mod openings;
pub(crate) mod records;
mod requests;
mod sharing;
mod undelete;

pub(crate) use access::{may_list, may_search};
pub(crate) use key::Key;
pub use requests::{adds_versions, keeps_tree_versions, separations};
pub(crate) use requests::{change, delete, narrowed_directories, put, restore_by_copy};
pub(crate) use sharing::{attach, detach, is_unseen, separate, separate_some, version_row, versions_of};

use super::{History, Leaving, Settings, lock};
use crate::KvRead;
use crate::files::{dir, paths};
use crate::state::fail::{Done, split};
use crate::state::record::{Inode, load};
use crate::state::tx::{Ctx, Tx};
use crate::state::{keys, level};
use crate::tracking::callers::acting_for;
use crate::tracking::finished::walk::{self, Purpose};
use crate::tracking::finished::{self, QUIET_NS, Watched};
use holdfast_objstore_proto::meta::{Governance, HISTORY_ITEMS_MAX, Name, ObjectInfo, ObjectLock, TimeNs, VersionId, Versioning};
use holdfast_objstore_proto::{BucketId, InodeId};

/// How a command's changes of names enter the history.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Recording {
    #[default]
    Ordinary,
    /// The new version gets this lock.
    Put(ObjectLock),
    /// It destroys nothing: no null version, and no file that has only just been created.
    Restore,
    /// The command has changed the history itself, and the tree follows.
    Done,
    /// S3 or a lifecycle rule deletes a key, so its marker stays whatever follows.
    Delete,
}

/// A name leaves the tree.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Removal {
    /// By the leader's clock.
    pub since: TimeNs,
    /// By the mount's clock, if that is known.
    pub at: TimeNs,
    pub cause: Leaving,
}

impl Removal {
    pub fn dated(since: TimeNs, cause: Leaving) -> Self {
        Self { since, at: since, cause }
    }
}

/// The cause of a departure from `from` for `to`.
pub(crate) fn moved(from: &[u8], to: &[u8]) -> Leaving {
    let common = from.iter().zip(to).take_while(|(a, b)| a == b).count();
    Leaving::Moved { shared: from[..common].iter().rposition(|byte| *byte == b'/').unwrap_or(0) as u16 }
}

/// Adds a version or, without an inode, a delete marker. The lock is the bucket's default unless one is given.
fn push(
    tx: &mut Tx,
    ctx: Ctx,
    bucket: BucketId,
    history: &mut History,
    ino: Option<InodeId>,
    lock: Option<ObjectLock>,
    since: Option<TimeNs>,
) -> Done<()> {
    let mut settings = Settings::of(tx, bucket)?;
    if let Some(ino) = ino.filter(|_| settings.versioning == Versioning::Enabled && tx.tree.recording == Recording::Ordinary) {
        drop_marker_of_save(tx, ctx, history, ino)?;
    }
    let lock = match lock {
        None if ino.is_some() => lock::for_new_version(tx, &settings, &ObjectInfo::default(), ctx.leader_now)?,
        lock => lock.unwrap_or_default(),
    };
    let is_null = settings.versioning != Versioning::Enabled && tx.tree.recording != Recording::Restore;
    history.push_dated(tx, &mut settings, (ino, lock), is_null, since, ctx.leader_now).map(drop)
}

/// An editor saves by moving or removing the old file, and then making `ino`. S3 shows that as one overwrite, which it can undo.
fn drop_marker_of_save(tx: &mut Tx, ctx: Ctx, history: &mut History, ino: InodeId) -> Done<()> {
    let Some(head) = history.head.filter(|head| head.null != Some(head.current.sequence)) else { return Ok(()) };
    let Some(departure) = head.departure_of(&head.current) else { return Ok(()) };
    let inode = dir::inode(tx, ino)?;
    let follows_at_once = [inode.btime, inode.ctime].iter().any(|time| (0..QUIET_NS).contains(&time.saturating_sub(departure.at)));
    if follows_at_once && matches!(departure.cause, Leaving::Removed | Leaving::Moved { .. }) {
        history.remove(tx, &head.current, Governance::Respect, ctx.leader_now)?;
    }
    Ok(())
}

/// Runs `record` unless the key's current version is `ino` already. Returns the id of the current version.
fn follow(
    tx: &mut Tx,
    watched: &Watched,
    key: &Name,
    ino: Option<InodeId>,
    record: impl FnOnce(&mut Tx, &mut History) -> Done<()>,
) -> Done<Option<VersionId>> {
    if !watched.has_versions {
        return Ok(None);
    }
    let mut history = History::in_tree(tx, watched.id, key)?;
    if history.object() != ino && tx.tree.recording != Recording::Done {
        record(tx, &mut history)?;
    }
    Ok(history.current_id())
}

/// Records the file that this command has given the path.
pub(crate) fn keep_arrived(tx: &mut Tx, ctx: Ctx, watched: &Watched, key: &Name, ino: InodeId) -> Done<Option<VersionId>> {
    let lock = if let Recording::Put(lock) = tx.tree.recording { Some(lock) } else { None };
    follow(tx, watched, key, Some(ino), |tx, history| push(tx, ctx, watched.id, history, Some(ino), lock, None))
}

/// Records a file that had the path before this command. A finished one has had it `since` then.
pub(crate) fn keep_found(tx: &mut Tx, ctx: Ctx, watched: &Watched, key: &Name, ino: InodeId, since: TimeNs) -> Done<Option<VersionId>> {
    follow(tx, watched, key, Some(ino), |tx, history| {
        let row = finished::row(tx, ino)?;
        if row.as_ref().is_some_and(|row| row.is_incomplete) && level::has_undelete(tx)? {
            let mut inode = dir::inode(tx, ino)?;
            inode.marks.is_incomplete = true;
            dir::put(tx, ino, &inode);
        }
        let caller = match &row {
            Some(row) => row.caller.clone(),
            None => walk::mover_to(tx, watched.id, key)?,
        };

        let since = match row {
            // The mount's clock only chooses a moment between two times of the leader.
            Some(row) => load::<Inode>(tx.before(), &keys::inode(ino))?.map_or(row.since, |inode| inode.ctime.max(row.since)),
            None if history.head.is_none() && walk::is_adopting(tx, watched.id)? => {
                let mut settings = Settings::of(tx, watched.id)?;
                let mtime = Some(dir::inode(tx, ino)?.mtime);
                let version = (Some(ino), ObjectLock::default());
                return acting_for(tx, caller, |tx| history.push_dated(tx, &mut settings, version, true, mtime, ctx.leader_now)).map(drop);
            }
            None => since,
        };
        acting_for(tx, caller, |tx| push(tx, ctx, watched.id, history, Some(ino), None, Some(since)))
    })
}

/// Records a finished file at those of its paths that a walk has not reached yet.
pub(crate) fn keep_at_all_names(tx: &mut Tx, ctx: Ctx, watched: &Watched, ino: InodeId) -> Done<()> {
    for link in paths::links(tx, ino, &[], if watched.has_versions { HISTORY_ITEMS_MAX } else { 0 })? {
        if let Some(path) = paths::path(tx, watched.record.root, link.dir, &link.name)? {
            // The service may have moved the current version to a copy already. A copy keeps the ETag.
            let recorded = History::in_tree(tx, watched.id, &path)?.object();
            if recorded != Some(ino) && super::etag(tx, recorded)? != super::etag(tx, Some(ino))? {
                keep_found(tx, ctx, watched, &path, ino, ctx.leader_now)?;
            }
        }
    }
    Ok(())
}

/// Adds a delete marker, if the key's current version is a file.
pub(crate) fn mark_removed(tx: &mut Tx, ctx: Ctx, watched: &Watched, key: &Name, removal: Removal) -> Done<Option<VersionId>> {
    follow(tx, watched, key, None, |tx, history| {
        push(tx, ctx, watched.id, history, None, None, Some(removal.since))?;
        history.note_departure(tx, removal.at, removal.cause)
    })
}

/// Whether object lock protects a current version that shares the inode.
pub(crate) fn has_locked_current_version(kv: &dyn KvRead, ino: InodeId, inode: &Inode, now: TimeNs) -> Done<bool> {
    if !Settings::of(kv, inode.bucket)?.has_lock {
        return Ok(false);
    }
    for (key, sequence) in versions_of(kv, ino, HISTORY_ITEMS_MAX + inode.nlink as usize)? {
        if let Some(head) = History::in_tree(kv, inode.bucket, &key)?.head.filter(|head| head.current.sequence == sequence)
            && split(lock::check_removal(kv, &head.current.lock, Governance::Respect, now))?.is_err()
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// A replica receives neither unfinished rows nor walks, so its promotion compares the whole tree with the history.
pub(crate) fn promoted(tx: &mut Tx, ctx: Ctx, bucket: BucketId) -> Done<()> {
    if let Some(watched) = Watched::of(tx, bucket)?.filter(|watched| watched.has_versions) {
        openings::begin_again(tx, ctx, &watched)?;
        walk::queue(tx, ctx, bucket, b"", Purpose::Departure);
        walk::queue(tx, ctx, bucket, b"", Purpose::Promotion);
    }
    Ok(())
}
