//! Follows what happens at each path of a watched tree, and when a mount has finished writing a file.
//!
//! A file has an *unfinished* row from its creation or first write until the leader has seen it closed and unchanged.
//! `dir.rs` notes every change of a name, whichever command makes it. `docs/design/snapshots.md` describes the design.

mod names;
pub(crate) mod walk;

pub use crate::files::paths::is_indexing;
pub(crate) use names::{Changes, note_name, settle};
pub use walk::{next_walk, pending_move};

use crate::commands::{bucket, replication};
use crate::files::{dir, paths};
use crate::state::fail::{Done, invalid, split};
use crate::state::feature::{Feature, Features};
use crate::state::kv::rows;
use crate::state::record::{BucketRecord, Inode, decode, encode, load};
use crate::state::tx::{Ctx, Tx};
use crate::state::{keys, level};
use crate::tracking::callers::acting_for;
use crate::tracking::events::record_path_change as report;
use crate::tracking::versions::{History, Settings, tree};
use crate::{KvRead, StateError, format_level};
use holdfast_objstore_proto::caller::Caller;
use holdfast_objstore_proto::meta::{HISTORY_ITEMS_MAX, HistoryChange, Kind, MetaResult, Name, Reply, Selection, Shape, TimeNs, VersionId};
use holdfast_objstore_proto::{BucketId, InodeId, SessionId};
use serde::{Deserialize, Serialize};

/// A file finishes once it has been unchanged for this long. One that is removed sooner after its creation leaves no version.
pub const QUIET_NS: TimeNs = 2_000_000_000;
/// A file that has finished this often within [`BUSY_WINDOW_NS`] then finishes once in [`BUSY_PAUSE_NS`]. That bounds `echo >> log`.
pub const BUSY_FINISHES: usize = 10;
pub const BUSY_WINDOW_NS: TimeNs = 3600 * 1_000_000_000;
pub const BUSY_PAUSE_NS: TimeNs = 300 * 1_000_000_000;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unfinished {
    /// The leader's time of the first change.
    pub since: TimeNs,
    pub writer: SessionId,
    /// It has never been finished.
    pub is_new: bool,
    /// No event has told of a file at its path.
    is_unreported: bool,
    pub is_incomplete: bool,
    /// For a file with many names: the number of the data that is being finished, and the row of the next name.
    progress: Option<(u64, Name)>,
    /// The last writer, from format level 10 on. Without one, the record ends before this field.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "holdfast_objstore_proto::caller::if_present")]
    pub caller: Option<Caller>,
}

/// A tree that takes writes, and that keeps versions or events.
#[derive(Clone)]
pub(crate) struct Watched {
    pub id: BucketId,
    pub record: BucketRecord,
    pub has_versions: bool,
}

/// What has happened at one path. One command reports all departures before its arrivals.
pub(crate) struct PathChange<'a> {
    /// Without a slash at either end.
    pub path: &'a Name,
    pub ino: InodeId,
    pub kind: Kind,
    pub what: What<'a>,
    /// The version or the delete marker that is current now.
    pub version: Option<VersionId>,
}

pub(crate) enum What<'a> {
    Finished,
    /// A PUT, a link, a restore, an entry below a renamed directory, or a new entry that is no file.
    Created,
    Removed,
    /// A file has left a path at which it had never finished.
    Discarded,
    /// `MovedHere` follows, unless the file is unfinished.
    MovedAway,
    MovedHere {
        from: &'a Name,
    },
}

pub(crate) fn is_watched(kv: &dyn KvRead, bucket: BucketId) -> Result<bool, StateError> {
    Ok(Settings::of(kv, bucket)?.is_versioned() || crate::tracking::events::is_recording(kv, bucket)?)
}

impl Watched {
    /// `None` for a flat bucket, a replica and a bucket that is being deleted.
    pub fn of(kv: &dyn KvRead, id: BucketId) -> Result<Option<Watched>, StateError> {
        if !is_watched(kv, id)? || replication::readable(kv, id)? != id {
            return Ok(None);
        }
        let Some(record) = split(bucket::by_id(kv, id))?.ok().filter(|record| record.shape == Shape::Tree) else { return Ok(None) };
        Ok(Some(Watched { id, record, has_versions: Settings::of(kv, id)?.is_versioned() }))
    }
}

pub fn row(kv: &dyn KvRead, ino: InodeId) -> Result<Option<Unfinished>, StateError> {
    load(kv, &keys::unfinished(ino))
}

/// Up to `max` unfinished files from `from` on. The inode of one may be gone.
pub fn unfinished(kv: &dyn KvRead, from: InodeId, max: usize) -> Result<Vec<(InodeId, Unfinished)>, StateError> {
    let page = rows(kv, &keys::unfinished(from), &[keys::UNFINISHED + 1], max)?;
    page.iter().map(|(key, value)| Ok((InodeId(keys::tail_u64(key).unwrap_or_default()), decode(value)?))).collect()
}

/// What has no version and no event yet. Each count ends at 10,000.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Backlog {
    pub files: u64,
    pub walks: u64,
    pub oldest: Option<TimeNs>,
}

pub fn backlog(kv: &dyn KvRead) -> Result<Backlog, StateError> {
    const COUNTED_MAX: usize = 10_000;
    let files = unfinished(kv, InodeId(0), COUNTED_MAX)?;
    let walks = walk::queued_times(kv, COUNTED_MAX)?;
    let oldest = files.iter().map(|(_, row)| &row.since).chain(&walks).min().copied();
    Ok(Backlog { files: files.len() as u64, walks: walks.len() as u64, oldest })
}

fn begin(tx: &mut Tx, ctx: Ctx, ino: InodeId, is_new: bool) {
    let row = Unfinished {
        since: ctx.leader_now,
        writer: ctx.session,
        is_new,
        is_unreported: is_new,
        is_incomplete: false,
        progress: None,
        caller: tx.request.caller.clone(),
    };
    tx.put(keys::unfinished(ino), encode(&row));
    tx.effects.has_tree_work = true;
}

/// An event has told of an earlier file at this file's path.
pub(crate) fn count_as_reported(tx: &mut Tx, ino: InodeId) -> Done<()> {
    if let Some(row) = row(tx, ino)?.filter(|row| row.is_unreported) {
        tx.put(keys::unfinished(ino), encode(&Unfinished { is_unreported: false, ..row }));
    }
    Ok(())
}

/// A mount gives an inode its first name.
pub(crate) fn note_creation(tx: &mut Tx, ctx: Ctx, ino: InodeId, inode: &Inode) -> Done<()> {
    if inode.kind() == Kind::File && names::watched(tx, inode.bucket)?.is_some() {
        begin(tx, ctx, ino, true);
    }
    Ok(())
}

/// Call it before a mount's command changes a file's data. The file's versions move to a copy. The caller stores the inode.
pub(crate) fn before_write(tx: &mut Tx, ctx: Ctx, ino: InodeId, inode: &mut Inode) -> Done<()> {
    if inode.nlink > 0
        && let Some(watched) = names::watched(tx, inode.bucket)?
    {
        let mut found = row(tx, ino)?;
        // A session that has ended has no open file.
        if let Some(writer) = found.as_ref().map(|row| row.writer).filter(|writer| *writer != ctx.session)
            && tx.get(&keys::session(writer))?.is_none()
        {
            finish_if_quiet(tx, ctx, ino, inode)?;
            found = row(tx, ino)?;
        }

        match found {
            Some(row) => {
                // A file that has been emptied holds nothing of the writer that was cut off.
                let is_incomplete = row.is_incomplete && inode.size > 0;
                let caller = tx.request.caller.clone();
                if (row.writer, row.is_incomplete, &row.caller) != (ctx.session, is_incomplete, &caller) {
                    tx.put(keys::unfinished(ino), encode(&Unfinished { writer: ctx.session, is_incomplete, caller, ..row }));
                }
            }
            None => {
                tree::keep_at_all_names(tx, ctx, &watched, ino)?;
                *inode = dir::inode(tx, ino)?;
                begin(tx, ctx, ino, false);
            }
        }
    }

    if inode.marks.has_versions {
        tree::separate(tx, ctx, ino, &Selection::All)?;
        *inode = dir::inode(tx, ino)?;
    }
    inode.marks.is_incomplete = false;
    Ok(())
}

/// Call it before [`before_write`] if the command empties the file. The contents are then complete, whoever has the file open.
pub(crate) fn before_emptying(tx: &mut Tx, ctx: Ctx, ino: InodeId, inode: &mut Inode) -> Done<()> {
    if inode.nlink > 0
        && inode.size > 0
        && let Some(watched) = names::watched(tx, inode.bucket)?.filter(|watched| watched.has_versions)
        && row(tx, ino)?.is_some()
        && !is_busy(tx, &watched, ino, ctx.leader_now)?
    {
        finish_if_quiet(tx, ctx, ino, inode)?;
    }
    Ok(())
}

/// Does the work of the leader's worker, which may be late.
fn finish_if_quiet(tx: &mut Tx, ctx: Ctx, ino: InodeId, inode: &mut Inode) -> Done<()> {
    if ctx.now.abs_diff(inode.mtime) >= QUIET_NS.unsigned_abs() && level::has_undelete(tx)? {
        let mut names_left = HISTORY_ITEMS_MAX;
        finish(tx, ctx, ino, inode.number, &mut names_left)?;
        *inode = dir::inode(tx, ino)?;
    }
    Ok(())
}

/// Whether the file is unfinished in a tree with versions, its data has this number, and it may get another version now.
pub fn awaits_version(kv: &dyn KvRead, ino: InodeId, number: u64, now: TimeNs) -> Result<MetaResult<bool>, StateError> {
    if row(kv, ino)?.is_some()
        && let Some(inode) = load::<Inode>(kv, &keys::inode(ino))?.filter(|inode| inode.number == number)
        && let Some(watched) = Watched::of(kv, inode.bucket)?.filter(|watched| watched.has_versions)
    {
        return split(is_busy(kv, &watched, ino, now).map(|is_busy| !is_busy));
    }
    Ok(Ok(false))
}

fn is_busy(kv: &dyn KvRead, watched: &Watched, ino: InodeId, now: TimeNs) -> Done<bool> {
    let Some(link) = paths::links(kv, ino, &[], 1)?.pop() else { return Ok(false) };
    let Some(path) = paths::path(kv, watched.record.root, link.dir, &link.name)? else { return Ok(false) };
    let recent = History::in_tree(kv, watched.id, &path)?.below(kv, u64::MAX, BUSY_FINISHES)?;
    let is_within = |at: usize, period| recent.get(at).is_some_and(|version| (0..period).contains(&now.saturating_sub(version.created)));
    Ok(is_within(BUSY_FINISHES - 1, BUSY_WINDOW_NS) && is_within(0, BUSY_PAUSE_NS))
}

/// Call it before a file's mode, owner, mtime or extended attributes change. Only its current versions follow such a change.
/// If one of those is locked, none follows, and the file gets a new version as after a write.
pub(crate) fn before_access_change(tx: &mut Tx, ctx: Ctx, ino: InodeId, inode: &mut Inode) -> Done<()> {
    if !inode.marks.has_versions || inode.kind() != Kind::File {
        return Ok(());
    }
    if inode.nlink > 0 && level::has_undelete(tx)? && tree::has_locked_current_version(tx, ino, inode, ctx.leader_now)? {
        let is_incomplete = inode.marks.is_incomplete;
        before_write(tx, ctx, ino, inode)?;
        inode.marks.is_incomplete = is_incomplete;
    } else {
        tree::separate(tx, ctx, ino, &Selection::Noncurrent)?;
        *inode = dir::inode(tx, ino)?;
    }
    Ok(())
}

fn mark_incomplete(tx: &mut Tx, files: &[InodeId]) -> Done<Reply> {
    for &ino in files {
        if let Some(row) = row(tx, ino)? {
            tx.put(keys::unfinished(ino), encode(&Unfinished { is_incomplete: true, ..row }));
        }
    }
    Ok(Reply::Done)
}

pub(crate) fn change(tx: &mut Tx, ctx: Ctx, change: &HistoryChange) -> Done<Reply> {
    format_level(tx)?.require(Feature::TreeHistory)?;
    let items = match change {
        HistoryChange::Finish(files) => files.len(),
        HistoryChange::MarkIncomplete(files) => files.len(),
        HistoryChange::Purge { versions, .. } => versions.len(),
        _ => 0,
    };
    if items > HISTORY_ITEMS_MAX {
        return invalid(format!("the command has more than {HISTORY_ITEMS_MAX} items"));
    }

    match change {
        HistoryChange::IndexNames => paths::continue_pass(tx),
        HistoryChange::Finish(files) => {
            let mut names_left = HISTORY_ITEMS_MAX;
            let mut count = 0;
            for &(ino, number) in files {
                count += u32::from(names_left > 0 && finish(tx, ctx, ino, number, &mut names_left)?);
            }
            Ok(Reply::Expired { count })
        }
        HistoryChange::MarkIncomplete(files) => mark_incomplete(tx, files),
        HistoryChange::WriteRefused(ino) => mark_incomplete(tx, &[*ino]),
        HistoryChange::Walk { from } => walk::step(tx, ctx, from),
        HistoryChange::Separate(separation) => tree::separate_some(tx, ctx, separation),
        HistoryChange::Purge { bucket, versions } => crate::tracking::versions::purge::apply(tx, ctx, *bucket, versions),
    }
}

/// Returns whether the file's row is gone.
fn finish(tx: &mut Tx, ctx: Ctx, ino: InodeId, number: u64, names_left: &mut usize) -> Done<bool> {
    let Some(row) = row(tx, ino)? else { return Ok(false) };
    if let Ok(mut inode) = split(dir::inode(tx, ino))?
        && let Some(watched) = names::watched(tx, inode.bucket)?
    {
        if inode.number != number {
            return Ok(false);
        }
        if row.is_incomplete {
            inode.marks.is_incomplete = true;
            dir::put(tx, ino, &inode);
        }

        let from = row.progress.as_ref().filter(|(of, _)| *of == number).map_or(&[][..], |(_, from)| from);
        for link in paths::links(tx, ino, from, *names_left + 1)? {
            if *names_left == 0 {
                tx.put(
                    keys::unfinished(ino),
                    encode(&Unfinished { progress: Some((number, link.row.into())), is_unreported: false, ..row }),
                );
                return Ok(false);
            }
            *names_left -= 1;
            let Some(path) = paths::path(tx, watched.record.root, link.dir, &link.name)? else { continue };
            let version = tree::keep_found(tx, ctx, &watched, &path, ino, ctx.leader_now)?;
            let change = PathChange { path: &path, ino, kind: Kind::File, what: What::Finished, version };
            acting_for(tx, row.caller.clone(), |tx| report(tx, ctx, watched.id, &change))?;
        }
    }

    tx.delete(keys::unfinished(ino));
    Ok(true)
}
