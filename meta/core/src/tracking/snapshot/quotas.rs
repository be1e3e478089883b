//! Remembers the limits of a removed directory, so that a restore which brings the directory back can set them again.
//!
//! The limits exist only as a saved row of the directory. They therefore go with the last snapshot that contains it.

use super::saved;
use crate::state::record::{Inode, decode, encode, load};
use crate::state::tx::Tx;
use crate::state::{keys, level};
use crate::tracking::quota;
use crate::{KvRead, StateError};
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::Limits;

fn key(ino: InodeId) -> Vec<u8> {
    keys::key(keys::ENDED_QUOTA, &[&ino.0.to_be_bytes()])
}

/// The quota of a directory ends because the directory is removed.
pub(crate) fn remember(tx: &mut Tx, ino: InodeId, directory: &Inode, limits: Limits) -> Result<(), StateError> {
    if level::has_level_4(tx)?
        && let Some(newest) = super::newest(tx, directory.bucket)?
        && let Some(snapshot) = saved::last_seen(tx.before(), ino, newest)?
    {
        saved::put(tx, &key(ino), snapshot, Some(encode(&limits)));
    }
    Ok(())
}

/// The limits that are set on exactly this directory now.
pub fn current_limits(kv: &dyn KvRead, ino: InodeId) -> Result<Option<Limits>, StateError> {
    let Some(inode) = load::<Inode>(kv, &keys::inode(ino))?.filter(|inode| !inode.project.is_none()) else { return Ok(None) };
    Ok(quota::account(kv, inode.bucket, inode.project)?.filter(|account| account.root == ino).map(|account| account.usage.limits))
}

/// The limits that a directory of a snapshot has now, or had when it was removed.
pub(super) fn last_limits(kv: &dyn KvRead, ino: InodeId, snapshot: u64) -> Result<Option<Limits>, StateError> {
    match current_limits(kv, ino)? {
        None => saved::row_at(kv, &key(ino), snapshot)?.map(|value| decode(&value)).transpose(),
        limits => Ok(limits),
    }
}
