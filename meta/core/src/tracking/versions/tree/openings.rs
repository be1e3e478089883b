//! When each directory of a tree with versions was last opened to further users.
//!
//! A user who can list a directory now could also list it at every time since its last opening. That tells which former names a
//! restore may report. The root's row also ends the time of which nothing is known, so a tree without one vouches for no name.

use super::access::{Access, READ, SEARCH};
use crate::state::fail::Done;
use crate::state::feature::{Feature, Features};
use crate::state::keys;
use crate::state::record::{Inode, encode, load};
use crate::state::tx::{Ctx, Tx};
use crate::tracking::finished::Watched;
use crate::tracking::versions::{History, Settings, Version};
use crate::{KvRead, StateError, format_level};
use holdfast_objstore_proto::meta::TimeNs;
use holdfast_objstore_proto::{BucketId, InodeId};
use serde::{Deserialize, Serialize};

/// A point in a bucket's history. A clock can jump, and a walk numbers its markers late, so neither field suffices alone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Moment {
    sequence: u64,
    /// By the leader's clock.
    time: TimeNs,
}

fn last(kv: &dyn KvRead, directory: InodeId) -> Result<Option<Moment>, StateError> {
    load(kv, &keys::opening(directory))
}

/// The stored moment never goes back.
fn raise(tx: &mut Tx, directory: InodeId, moment: Moment) -> Done<()> {
    let old = last(tx, directory)?.unwrap_or(moment);
    tx.put(keys::opening(directory), encode(&Moment { sequence: old.sequence.max(moment.sequence), time: old.time.max(moment.time) }));
    Ok(())
}

fn note(tx: &mut Tx, bucket: BucketId, directory: InodeId, time: TimeNs) -> Done<()> {
    let settings = Settings::of(tx, bucket)?;
    if settings.is_versioned() && format_level(tx)?.has(Feature::TeamRestores) {
        raise(tx, directory, Moment { sequence: settings.last_sequence, time })?;
    }
    Ok(())
}

/// Call it after a command has stored an existing inode whose owner, mode or ACL it may have changed.
pub(crate) fn note_rights(tx: &mut Tx, ctx: Ctx, ino: InodeId, inode: &Inode) -> Done<()> {
    if !inode.is_dir() || !Settings::of(tx, inode.bucket)?.is_versioned() || !format_level(tx)?.has(Feature::TeamRestores) {
        return Ok(());
    }

    let (old, new) = (Access::of(tx.before(), ino)?, Access::of(tx, ino)?);
    if new.uid != old.uid || new.exceeds(&old, READ | SEARCH) {
        note(tx, inode.bucket, ino, ctx.leader_now)?;
    }
    Ok(())
}

/// Call it before a command's removals enter the history. Earlier ones may be from a level that noted no openings.
pub(crate) fn begin(tx: &mut Tx, ctx: Ctx, watched: &Watched) -> Done<()> {
    if last(tx, watched.record.root)?.is_none() {
        note(tx, watched.id, watched.record.root, ctx.leader_now.saturating_sub(1))?;
    }
    Ok(())
}

/// A replica has received its source's versions, but no openings.
pub(super) fn begin_again(tx: &mut Tx, ctx: Ctx, watched: &Watched) -> Done<()> {
    note(tx, watched.id, watched.record.root, ctx.leader_now)
}

/// A record stands for the directory `from`, and perhaps for others too.
pub(super) fn pass_on(tx: &mut Tx, from: InodeId, record: InodeId) -> Done<()> {
    match last(tx, from)? {
        Some(moment) => raise(tx, record, moment),
        None => Ok(()),
    }
}

/// When the name that had the version left its path. `None` if it has not, or if the tree has no record of its openings.
pub(super) fn departure(kv: &dyn KvRead, root: InodeId, history: &History, version: &Version) -> Done<Option<Moment>> {
    if last(kv, root)?.is_none() {
        return Ok(None);
    }

    let mut found = None;
    let mut marker: Option<Version> = None;
    for older in history.newest_first(kv, u64::MAX) {
        let older = older?;
        if older.sequence < version.sequence {
            break;
        }
        if let Some(marker) = marker {
            found = Some(Moment { sequence: marker.sequence, time: marker.created.min(older.superseded.unwrap_or(marker.created)) });
        }
        marker = Some(older).filter(|older| older.ino.is_none());
    }
    Ok(found)
}

/// Whether the directory, or the one that a record stands for, may have been opened at that moment or later.
pub(super) fn is_opened_since(kv: &dyn KvRead, directory: InodeId, moment: Moment) -> Done<bool> {
    Ok(last(kv, directory)?.is_some_and(|opening| opening.sequence >= moment.sequence || opening.time >= moment.time))
}
