//! Keeps S3 clients from taking the name `.snapshots`, because an entry of that name hides the snapshots on every mount.
//!
//! The leader checks this before it proposes a command, so the log applies as it always did.

use crate::commands::bucket;
use crate::files::dir;
use crate::state::fail::{Done, split};
use crate::state::keys;
use crate::state::kv::rows;
use crate::{KvRead, StateError, read};
use holdfast_objstore_proto::BucketId;
use holdfast_objstore_proto::meta::{Command, MetaError, MetaResult};

const NAME: &[u8] = b".snapshots";
const PREFIX: &[u8] = b".snapshots/";

/// `KeyConflict` if the command would create that name in a bucket that has snapshots. A bucket that already has the name may go on using it.
pub fn check_reserved_key(kv: &dyn KvRead, command: &Command) -> Result<MetaResult<()>, StateError> {
    match command {
        Command::PutObject(put) | Command::PutObjectWithUmask(put, _) => split(check(kv, put.bucket, &put.key)),
        Command::CreateUpload { bucket, key, .. } => split(check(kv, *bucket, key)),
        Command::CompleteUpload { bucket, upload, .. } | Command::CompleteUploadWithUmask { bucket, upload, .. } => {
            // The command itself reports a missing upload.
            read::upload_parts(kv, *bucket, *upload, 0, 1)?.map_or(Ok(Ok(())), |(upload, _)| split(check(kv, *bucket, &upload.key)))
        }
        _ => Ok(Ok(())),
    }
}

fn check(kv: &dyn KvRead, bucket: BucketId, key: &[u8]) -> Done<()> {
    if (key != NAME && !key.starts_with(PREFIX)) || super::newest(kv, bucket)?.is_none() {
        return Ok(());
    }
    let root = bucket::by_id(kv, bucket)?.root;
    let below = keys::dentry(root, PREFIX);
    if dir::find(kv, root, NAME)?.is_some() || !rows(kv, &below, &keys::end_of(&below), 1)?.is_empty() {
        return Ok(());
    }
    Err(MetaError::KeyConflict("the name '.snapshots' is reserved while the bucket has snapshots".into()).into())
}
