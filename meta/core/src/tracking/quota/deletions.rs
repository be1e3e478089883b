//! Takes deleted files off their quotas before the reaper frees them. Needs format level 9.
//!
//! An orphan counts because a mount may have it open, which only the leader knows. A released orphan keeps its data, and can still be
//! opened. It counts again when it is resized, so no program can write past a limit through it.

use crate::files::dir;
use crate::state::fail::{Done, invalid};
use crate::state::feature::{Feature, Features};
use crate::state::keys;
use crate::state::limits::REAP_ORPHANS_MAX;
use crate::state::record::{Inode, load};
use crate::state::tx::Tx;
use crate::tracking::usage::Charge;
use crate::{KvRead, StateError, format_level};
use holdfast_objstore_proto::meta::{AccountId, QuotaOwner};
use holdfast_objstore_proto::{BucketId, InodeId};

/// Whether the format level has released orphans.
pub fn are_released(kv: &dyn KvRead) -> Result<bool, StateError> {
    Ok(format_level(kv)?.has(Feature::ReleasedOrphans))
}

fn charged_orphan(kv: &dyn KvRead, ino: InodeId) -> Result<Option<Inode>, StateError> {
    Ok(load::<Inode>(kv, &keys::inode(ino))?.filter(|inode| Charge::of(inode).is_some_and(|charge| charge.is_unlinked)))
}

/// Those of `orphans` that count for one of these accounts of `bucket`.
pub fn charged_among(kv: &dyn KvRead, bucket: BucketId, accounts: &[AccountId], orphans: &[InodeId]) -> Result<Vec<InodeId>, StateError> {
    let counts_for = |inode: &Inode, account: &AccountId| match *account {
        AccountId::Bucket => true,
        AccountId::Directory(project) => inode.project == project,
        AccountId::Owner(owner) => [QuotaOwner::User(inode.uid), QuotaOwner::Group(inode.gid)].contains(&owner),
    };

    let mut charged = Vec::new();
    for &ino in orphans {
        if charged_orphan(kv, ino)?.is_some_and(|inode| inode.bucket == bucket && accounts.iter().any(|id| counts_for(&inode, id))) {
            charged.push(ino);
        }
    }
    Ok(charged)
}

/// Skips the inodes that are no orphans any more.
pub(super) fn release(tx: &mut Tx, inos: &[InodeId]) -> Done<()> {
    format_level(tx)?.require(Feature::ReleasedOrphans)?;
    if inos.len() > REAP_ORPHANS_MAX {
        return invalid(format!("a command releases at most {REAP_ORPHANS_MAX} orphans"));
    }

    for &ino in inos {
        if let Some(mut inode) = charged_orphan(tx, ino)? {
            inode.marks.is_released = true;
            dir::put(tx, ino, &inode);
        }
    }
    Ok(())
}
