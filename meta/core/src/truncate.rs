//! Truncate: sets a file's size, at a cost that does not grow with what it cuts off.
//!
//! The chunk that holds the new end is cut at once, and up to 16 chunks behind it are freed. What lies further is left in place
//! under a *cut*: chunk maps in its range born at or before the truncation's number are dead. Readers do not see them, a write into
//! such a chunk frees its old map first, and a hidden orphan makes the reaper free the rest.

use crate::apply::Ctx;
use crate::chunk::{Allowance, FREED_BYTES};
use crate::fail::Done;
use crate::limits::{CUT_CHUNKS_NOW, CUTS_MAX, FILE_BYTES_MAX};
use crate::map::CHUNK;
use crate::publish::{check_number, file_to_change};
use crate::record::{Body, Cut, Inode};
use crate::stripes::{self, Net};
use crate::tx::Tx;
use crate::{chunk, dir, object, orphan};
use holdfast_objstore_base::level::Feature;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::ANY_NUMBER;
use holdfast_objstore_proto::meta::{MetaError, Reply, TimeNs};

pub(crate) fn truncate(tx: &mut Tx, ctx: Ctx, ino: InodeId, number: u64, size: u64, mtime: TimeNs) -> Done<Reply> {
    let mut inode = file_to_change(tx, ino)?;
    let number = if number == ANY_NUMBER && crate::format_level(tx)?.has(Feature::Shares) { inode.number + 1 } else { number };
    check_number(&inode, number)?;
    if size > FILE_BYTES_MAX {
        return Err(MetaError::FileTooLarge.into());
    }
    if size == 0 {
        crate::finished::before_emptying(tx, ctx, ino, &mut inode)?;
    }
    crate::finished::before_write(tx, ctx, ino, &mut inode)?;
    let mut net = Net::default();
    if size < inode.size {
        shrink(tx, ino, &mut inode, number, size, &mut net)?;
        inode.mapped = orphan::mapped_after(&inode, &net)?;
        stripes::settle(tx, ctx, &net, Default::default())?;
    }
    inode.number = number;
    inode.size = size;
    inode.mtime = mtime;
    inode.changed(tx, ctx.now);
    crate::xattr::drop_capability(tx, ino, &mut inode)?;
    dir::put(tx, ino, &inode);
    object::data_changed(tx, ino)?;
    Ok(Reply::Attr(inode.attr(ino)))
}

/// Unmaps what lies beyond `size`. The caller sets the size and the mapped bytes, settles the stripes and stores the inode.
pub(crate) fn shrink(tx: &mut Tx, ino: InodeId, inode: &mut Inode, number: u64, size: u64, net: &mut Net) -> Done<()> {
    if size >= inode.size {
        return Ok(());
    }
    let (mut from, rest) = ((size / CHUNK as u64) as u32, (size % CHUNK as u64) as u32);
    if rest > 0 {
        chunk::cut(tx, ino, inode, from, rest..CHUNK, net)?;
        from += 1;
    }
    let old_end = inode.size.div_ceil(CHUNK as u64) as u32;
    let to = inode.cuts().last().map_or(old_end, |c| c.to.max(old_end));
    let mut now = Allowance { chunks: CUT_CHUNKS_NOW, bytes: FREED_BYTES };
    let left = if from < to { chunk::free(tx, ino, from..to, &mut now, None, net)? } else { None };
    if let Body::File { cuts, .. } = &mut inode.body {
        cuts.retain(|c| c.from < from);
        if let Some(last) = cuts.last_mut() {
            last.to = last.to.min(from);
        }
        if let Some(from) = left {
            cuts.push(Cut { from, to, number });
        }
    }
    if inode.cuts().len() > CUTS_MAX {
        orphan::reap_a_cut(tx, ino, inode, net)?;
    }
    orphan::keep_tail(tx, ino, inode)
}
