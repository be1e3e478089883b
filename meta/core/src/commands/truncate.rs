//! Truncate: sets a file's size, at a cost that does not grow with what it cuts off.
//!
//! The chunk that holds the new end is cut at once, and up to 16 chunks behind it are freed. What lies further is left in place
//! under a *cut*: chunk maps in its range born at or before the truncation's number are dead. Readers do not see them, a write into
//! such a chunk frees its old map first, and a hidden orphan makes the reaper free the rest.

use crate::commands::publish::check_number;
use crate::files::contents::{self, Edited, Intent, file_to_change};
use crate::state::fail::Done;
use crate::state::feature::{Feature, Features};
use crate::state::limits::FILE_BYTES_MAX;
use crate::state::tx::{Ctx, Tx};
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::ANY_NUMBER;
use holdfast_objstore_proto::meta::{MetaError, Reply, TimeNs};

pub(crate) fn truncate(tx: &mut Tx, ctx: Ctx, ino: InodeId, number: u64, size: u64, mtime: TimeNs) -> Done<Reply> {
    let inode = file_to_change(tx, ino)?;
    let number = if number == ANY_NUMBER && crate::format_level(tx)?.has(Feature::Shares) { inode.number + 1 } else { number };
    check_number(&inode, number)?;
    if size > FILE_BYTES_MAX {
        return Err(MetaError::FileTooLarge.into());
    }
    let intent = if size == 0 { Intent::Empty } else { Intent::Write };
    let attr = contents::change(tx, ctx, ino, inode, intent, |tx, file| {
        file.resize(tx, size)?;
        Ok(Some(Edited { mtime, ctime: ctx.now, claimed: Default::default() }))
    })?;
    Ok(Reply::Attr(attr))
}
