//! The events of S3's deletions in a versioned tree. They name the same versions, in the same order, as in a flat bucket.
//!
//! A change of a path cannot tell those, so the deletion itself records them.

use super::log::{self, NewEvent};
use crate::commands::object;
use crate::state::fail::{Done, split};
use crate::state::feature::{Feature, Features};
use crate::state::tx::{Ctx, Tx};
use crate::tracking::finished::Watched;
use crate::tracking::versions::History;
use crate::tracking::versions::tree::directories;
use crate::{KvRead, StateError, format_level};
use holdfast_objstore_proto::BucketId;
use holdfast_objstore_proto::events::Action;
use holdfast_objstore_proto::meta::{Kind, Name, VersionId};

/// Whether this module records the deletion of a version of `key`.
pub(super) fn covers(kv: &dyn KvRead, key: &[u8]) -> Result<bool, StateError> {
    Ok(!directories::is_key(key) && format_level(kv)?.has(Feature::UniformEvents))
}

/// Call it before an older version takes the path. `was_listed`: the version was the current object.
pub(crate) fn record_deleted_version(tx: &mut Tx, ctx: Ctx, bucket: BucketId, key: &Name, id: VersionId, was_listed: bool) -> Done<()> {
    record(tx, ctx, bucket, key, if was_listed { Action::Removed } else { Action::VersionRemoved }, Some(id))
}

/// A DELETE has added a marker to a key that had no file.
pub(crate) fn record_marker_without_file(tx: &mut Tx, ctx: Ctx, watched: &Watched, history: &History) -> Done<()> {
    // A consumer would take the event for the removal of the directory or the link that has the path.
    if let Ok(Some(_)) = split(object::entry_at(tx, &watched.record, history.key()))? {
        return Ok(());
    }
    record(tx, ctx, watched.id, history.key(), Action::MarkerCreated, history.current_id())
}

fn record(tx: &mut Tx, ctx: Ctx, bucket: BucketId, key: &Name, action: Action, version: Option<VersionId>) -> Done<()> {
    if !log::is_recording(tx, bucket)? || !covers(tx, key)? {
        return Ok(());
    }
    log::append(tx, ctx, bucket, NewEvent { action, path: key.clone(), kind: Kind::File, is_object: true, content: None, version })
}
