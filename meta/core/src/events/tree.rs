//! Turns the changes of a tree's paths into events.
//!
//! A rename is one event if it leaves its old path free and its file is finished. Otherwise it is a removal and a creation.

use super::log::{self, NewEvent};
use crate::apply::Ctx;
use crate::fail::{Done, split};
use crate::finished::{self, PathChange, What};
use crate::tx::Tx;
use crate::versions::tree::Recording;
use crate::{bucket, object};
use holdfast_objstore_proto::BucketId;
use holdfast_objstore_proto::events::Action;
use holdfast_objstore_proto::meta::Kind;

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

fn is_free(tx: &Tx, bucket: BucketId, path: &[u8]) -> Done<bool> {
    Ok(!matches!(split(object::entry_at(tx, &bucket::by_id(tx, bucket)?, path))?, Ok(Some(_))))
}
