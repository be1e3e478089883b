//! Keeps clients away from the working tree of a replica.

use super::Site;
use crate::state::fail::Done;
use crate::state::keys;
use crate::state::record::{Inode, load};
use crate::state::tx::Tx;
use crate::{KvRead, StateError};
use holdfast_objstore_proto::BucketId;
use holdfast_objstore_proto::meta::{Command, MetaError, RestoreStep, SnapshotTag};

/// The id under which S3 reads a bucket. For a replica, that is its newest complete point.
pub(crate) fn readable(kv: &dyn KvRead, bucket: BucketId) -> Result<BucketId, StateError> {
    Ok(Site::of(kv, bucket)?.and_then(|site| site.shown).map_or(bucket, |number| SnapshotTag::of_number(number).bucket()))
}

pub(crate) fn check_writable(kv: &dyn KvRead, bucket: BucketId) -> Done<()> {
    if readable(kv, bucket)? == bucket {
        return Ok(());
    }
    // A client's reply is stored in a row, so every release must produce this exact text.
    Err(MetaError::BucketState("the bucket is a read-only replica; use one of its points, or promote it".into()).into())
}

/// Refuses a client's change of a replica. Its S3 settings, which are hidden attributes, remain the operator's.
pub(crate) fn check_command(tx: &mut Tx, command: &Command) -> Done<()> {
    use Command as C;
    let ino = match command {
        C::PutObject(put) | C::PutObjectWithUmask(put, _) => return check_bucket(tx, put.bucket),
        C::Expire(step) => return check_bucket(tx, step.bucket),
        C::DeleteObject { bucket, .. }
        | C::DeleteObjectWithAgent { bucket, .. }
        | C::SetObjectHeader { bucket, .. }
        | C::CreateUpload { bucket, .. }
        | C::CompleteUpload { bucket, .. }
        | C::CompleteUploadWithUmask { bucket, .. }
        | C::Protect { bucket, .. }
        | C::NoteReads { bucket, .. }
        | C::ChangeVersion { bucket, .. } => return check_bucket(tx, *bucket),
        C::Create { dir, .. } | C::CreateUnnamed { dir, .. } | C::Link { dir, .. } | C::Unlink { dir, .. } | C::Rmdir { dir, .. } => *dir,
        C::Rename { from_dir, .. } | C::RenameWithWhiteout { from_dir, .. } => *from_dir,
        C::SetAttr { ino, .. } | C::SetAttrAs { ino, .. } | C::Truncate { ino, .. } => *ino,
        C::Publish(publish) | C::Write(_, publish) => publish.ino,
        C::ChangeRange(change) => change.ino,
        C::SetXattr(change) if !change.is_hidden() => change.ino,
        C::Restore(step) => match &**step {
            RestoreStep::Copy { at, .. } | RestoreStep::Link { at, .. } | RestoreStep::Remove { at } => at.dir,
            RestoreStep::Attributes { ino, .. } => *ino,
        },
        _ => return Ok(()),
    };

    if may_have_replicas(tx)?
        && let Some(inode) = load::<Inode>(tx, &keys::inode(ino))?
        && readable(tx, inode.bucket)? != inode.bucket
    {
        return Err(MetaError::NotPermitted.into());
    }
    Ok(())
}

fn check_bucket(tx: &mut Tx, bucket: BucketId) -> Done<()> {
    if may_have_replicas(tx)? { check_writable(tx, bucket) } else { Ok(()) }
}

/// A replica always has a snapshot, and the commit reads this counter anyway.
fn may_have_replicas(tx: &mut Tx) -> Result<bool, StateError> {
    Ok(tx.totals()?.snapshots > 0)
}
