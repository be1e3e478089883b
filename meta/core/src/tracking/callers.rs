//! Who has made a change. A transaction has one caller at a time, which its events and versions store.
//!
//! Work that is left for later keeps its caller in its own row: an unfinished file has its last writer, and a walk has the one who has
//! moved the directory. `docs/design/events.md` describes the design.

use crate::state::feature::{Feature, Features};
use crate::state::keys;
use crate::state::record::{Inode, encode, load};
use crate::state::tx::Tx;
use crate::tracking::finished::is_watched;
use crate::{KvRead, StateError, format_level};
use holdfast_objstore_proto::caller::Caller;
use holdfast_objstore_proto::meta::{Command, HistoryChange, RestoreStep};
use holdfast_objstore_proto::{BucketId, InodeId};

/// Whether `command` changes a bucket with events or versions, at a level that has callers. The leader logs no caller otherwise.
pub fn are_recorded(kv: &dyn KvRead, command: &Command) -> Result<bool, StateError> {
    let Some(bucket) = bucket_of(kv, command)? else { return Ok(false) };
    Ok(is_watched(kv, bucket)? && format_level(kv)?.has(Feature::Callers))
}

fn bucket_of(kv: &dyn KvRead, command: &Command) -> Result<Option<BucketId>, StateError> {
    use Command as C;
    let of_inode = |ino: InodeId| load::<Inode>(kv, &keys::inode(ino)).map(|found| found.map(|inode| inode.bucket));
    match command {
        C::PutObject(put) | C::PutObjectWithUmask(put, _) => Ok(Some(put.bucket)),
        C::Expire(step) => Ok(Some(step.bucket)),
        C::DeleteObject { bucket, .. }
        | C::DeleteObjectWithAgent { bucket, .. }
        | C::CompleteUpload { bucket, .. }
        | C::CompleteUploadWithUmask { bucket, .. }
        | C::ChangeVersion { bucket, .. }
        | C::History(HistoryChange::Purge { bucket, .. }) => Ok(Some(*bucket)),

        C::Create { dir, .. } | C::Link { dir, .. } | C::Unlink { dir, .. } | C::Rmdir { dir, .. } => of_inode(*dir),
        C::Rename { from_dir, .. } | C::RenameWithWhiteout { from_dir, .. } => of_inode(*from_dir),
        C::SetAttr { ino, .. } | C::SetAttrAs { ino, .. } | C::Truncate { ino, .. } => of_inode(*ino),
        C::Publish(publish) | C::Write(_, publish) => of_inode(publish.ino),
        C::ChangeRange(change) => of_inode(change.ino),
        C::SetXattr(change) => of_inode(change.ino),
        C::Restore(step) => match &**step {
            RestoreStep::Copy { at, .. } | RestoreStep::Link { at, .. } | RestoreStep::Remove { at } => of_inode(at.dir),
            RestoreStep::Attributes { ino, .. } => of_inode(*ino),
        },
        // A mount has one bucket. The subject of its first step may have been freed.
        C::Batch(steps) => steps.iter().find_map(|step| of_inode(step.change.subject()).transpose()).transpose(),
        _ => Ok(None),
    }
}

/// Runs a part of a command that completes the change of another caller.
pub(crate) fn acting_for<T>(tx: &mut Tx, caller: Option<Caller>, work: impl FnOnce(&mut Tx) -> T) -> T {
    let own = std::mem::replace(&mut tx.request.caller, caller);
    let result = work(tx);
    tx.request.caller = own;
    result
}

/// `head` is the number of the key's head, here and below.
pub(crate) fn of_version(kv: &dyn KvRead, bucket: BucketId, head: u64, sequence: u64) -> Result<Option<Caller>, StateError> {
    load(kv, &keys::version_caller(bucket, head, sequence))
}

pub(crate) fn note_version(tx: &mut Tx, bucket: BucketId, head: u64, sequence: u64) {
    if let Some(value) = tx.request.caller.as_ref().map(encode) {
        tx.put(keys::version_caller(bucket, head, sequence), value);
    }
}

pub(crate) fn forget_version(tx: &mut Tx, bucket: BucketId, head: u64, sequence: u64) -> Result<(), StateError> {
    let key = keys::version_caller(bucket, head, sequence);
    if tx.get(&key)?.is_some() {
        tx.delete(key);
    }
    Ok(())
}
