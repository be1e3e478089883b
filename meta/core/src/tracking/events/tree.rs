//! Turns the changes of a tree's paths into events.
//!
//! A rename is one event if it leaves its old path free and its file is finished. Otherwise it is a removal and a creation.

use super::deletions;
use super::log::{self, NewEvent};
use crate::commands::{bucket, object};
use crate::files::paths;
use crate::format_level;
use crate::state::fail::{Done, split};
use crate::state::feature::{Feature, Features};
use crate::state::record::Dentry;
use crate::state::tx::{Ctx, Tx};
use crate::tracking::finished::{self, PathChange, Watched, What};
use crate::tracking::versions::tree::Recording;
use holdfast_objstore_proto::BucketId;
use holdfast_objstore_proto::events::Action;
use holdfast_objstore_proto::meta::{Kind, Name};

pub(crate) fn record_path_change(tx: &mut Tx, ctx: Ctx, bucket: BucketId, change: &PathChange) -> Done<()> {
    if !log::is_recording(tx, bucket)? {
        return Ok(());
    }

    let PathChange { path, ino, kind, mut version, .. } = *change;
    let action = match change.what {
        What::MovedAway if finished::row(tx, ino)?.is_none() && is_free(tx, bucket, path)? => return Ok(()),
        What::MovedHere { from } if is_free(tx, bucket, from)? => Action::Renamed { from: from.clone() },
        What::Created if tx.tree.recording == Recording::Done => Action::Uncovered,
        What::Finished | What::Created | What::MovedHere { .. } => Action::Created,
        // The deletion of the version has recorded it.
        What::Removed | What::Discarded if tx.tree.recording == Recording::Done && kind == Kind::File && deletions::covers(tx, path)? => {
            return Ok(());
        }
        What::Discarded => Action::Discarded,
        What::Removed | What::MovedAway if version.is_some() && tx.tree.recording != Recording::Done => Action::MarkerCreated,
        What::Removed | What::MovedAway => {
            version = None;
            Action::Removed
        }
    };

    let has_arrived = matches!(action, Action::Created | Action::Uncovered | Action::Renamed { .. });
    let is_object = match kind {
        Kind::Dir if has_arrived => object::info(tx, ino)?.is_some(),
        // The removal of `directory/` stands for the keys that move away with it.
        Kind::Dir => matches!(change.what, What::MovedAway) || object::info(tx.before(), ino)?.is_some(),
        other => other == Kind::File,
    };
    let content = if has_arrived && is_object { Some(ino) } else { None };
    log::append(tx, ctx, bucket, NewEvent { action, path: path.clone(), kind, is_object, content, version })
}

/// Tells listeners that an entry is no longer at a path that it had before a directory above it was renamed.
pub(crate) fn record_left_with_directory(tx: &mut Tx, ctx: Ctx, watched: &Watched, former: Name, entry: Dentry) -> Done<()> {
    let is_object = entry.kind == Kind::File || entry.kind == Kind::Dir && object::info(tx.before(), entry.ino)?.is_some();
    if !is_object || former.len() > paths::PATH_BYTES_MAX {
        return Ok(());
    }
    if !format_level(tx)?.has(Feature::EventDetails) || !log::is_recording(tx, watched.id)? {
        return Ok(());
    }
    match split(object::entry_at(tx, &watched.record, &former))? {
        // The key exists again. Listeners still know the earlier file, so they must hear if this one goes before it has finished.
        Ok(Some(Dentry { ino, kind: Kind::File, .. })) if entry.kind == Kind::File => return finished::count_as_reported(tx, ino),
        Ok(Some(Dentry { ino, kind: Kind::Dir, .. })) if entry.kind == Kind::Dir && object::info(tx, ino)?.is_some() => return Ok(()),
        _ => {}
    }
    let event = NewEvent { action: Action::LeftWithDirectory, path: former, kind: entry.kind, is_object, content: None, version: None };
    log::append(tx, ctx, watched.id, event)
}

fn is_free(tx: &Tx, bucket: BucketId, path: &[u8]) -> Done<bool> {
    Ok(!matches!(split(object::entry_at(tx, &bucket::by_id(tx, bucket)?, path))?, Ok(Some(_))))
}
