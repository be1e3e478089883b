//! Charges the old versions that share an inode, such as those that renames leave behind. Needs format level 8.
//!
//! An inode is charged once, for its file or else for one of its versions. Every further old version counts as a file without bytes,
//! because it costs rows and no data. Its `VERSION_OF` row then has a value, so the versions from before level 8 stay as they were.

use super::sharing::{version_row, version_rows};
use crate::files::dir;
use crate::state::fail::Done;
use crate::state::feature::{Feature, Features};
use crate::state::record::Inode;
use crate::state::tx::Tx;
use crate::tracking::usage;
use crate::{KvRead, format_level};
use holdfast_objstore_proto::meta::{Name, ProjectId};
use holdfast_objstore_proto::{BucketId, InodeId};

const COUNTED: &[u8] = &[1];
/// Bounds the rows that one change reads. An inode with more versions can be charged one file too many.
const COMPARED_MAX: usize = 64;

pub(crate) fn is_counted(value: &[u8]) -> bool {
    value == COUNTED
}

/// The version has become noncurrent, or a counted one has moved to this inode.
pub(crate) fn count(tx: &mut Tx, ino: InodeId, key: &[u8], sequence: u64) -> Done<()> {
    if !format_level(tx)?.has(Feature::CountedRenames) {
        return Ok(());
    }

    let inode = dir::inode(tx, ino)?;
    let is_alone = inode.nlink == 0 && version_rows(tx, ino, 2)?.len() == 1;
    if is_alone || usage::account(tx, inode.bucket, ProjectId::NONE)?.is_none() {
        return Ok(());
    }

    set(tx, inode.bucket, version_row(ino, key, sequence), true)?;
    exempt_one(tx, ino, &inode)
}

/// The version is current again, or is about to leave the inode. Returns whether it was counted.
pub(crate) fn uncount(tx: &mut Tx, bucket: BucketId, ino: InodeId, key: &[u8], sequence: u64) -> Done<bool> {
    set(tx, bucket, version_row(ino, key, sequence), false)
}

/// Lets the charge of a nameless inode cover its newest version, if it covers no other.
pub(super) fn exempt_one(tx: &mut Tx, ino: InodeId, inode: &Inode) -> Done<()> {
    if inode.nlink > 0 {
        return Ok(());
    }

    let mut rows = version_rows(tx, ino, COMPARED_MAX + 1)?;
    if rows.len() <= COMPARED_MAX
        && rows.iter().all(|(_, value)| is_counted(value))
        && let Some((newest, _)) = rows.pop()
    {
        set(tx, inode.bucket, newest, false)?;
    }
    Ok(())
}

/// Returns whether the row has changed.
fn set(tx: &mut Tx, bucket: BucketId, row: Vec<u8>, counts: bool) -> Done<bool> {
    if tx.get(&row)?.is_none_or(|value| is_counted(&value) == counts) {
        return Ok(false);
    }

    tx.put(row, if counts { Name::from_static(COUNTED) } else { Name::new() });
    tx.ledger.note_shared_version(bucket, counts);
    Ok(true)
}
