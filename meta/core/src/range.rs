//! ChangeRange: extends a file, punches a hole in it, or maps part of it to the stripes of another file.

use crate::apply::Ctx;
use crate::chunk::{Allowance, FREED_BYTES};
use crate::fail::{Done, invalid};
use crate::limits::{FILE_BYTES_MAX, RANGE_CHUNKS_MAX, RANGE_EXTENTS_MAX};
use crate::record::Inode;
use crate::snapshot::reads::of_inode;
use crate::stripes::{self, Net};
use crate::tx::Tx;
use crate::{KvRead, chunk, dir, map, object, orphan, publish, xattr};
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{CHUNK_BYTES, ChangeRange, Extent, MetaError, RangeContent, Reply};
use std::ops::Range;

pub(crate) fn change(tx: &mut Tx, ctx: Ctx, change: &ChangeRange) -> Done<Reply> {
    let ChangeRange { ino, offset: start, .. } = *change;
    let mut inode = publish::file_to_change(tx, ino)?;
    let end = start.checked_add(change.len).filter(|end| *end <= FILE_BYTES_MAX).ok_or(MetaError::FileTooLarge)?;
    crate::finished::before_write(tx, ctx, ino, &mut inode)?;
    let mut net = Net::default();
    let reached = match change.content {
        RangeContent::Unchanged => end,
        RangeContent::Hole => unmap(tx, ino, &inode, start..end, &mut net)?,
        RangeContent::Copy { source, offset } => {
            let (extents, len) = of_inode(tx, source, |kv, source, _| {
                let original = publish::file(kv, source)?;
                if original.bucket != inode.bucket || change.keep_size {
                    return invalid("a copy stays in its bucket and cannot keep the size");
                }
                extents_in(kv, source, &original, offset..original.size.min(offset.saturating_add(change.len)))
            })?;
            let reached = unmap(tx, ino, &inode, start..start + len, &mut net)?;
            let moved = extents.into_iter().map(|extent| Extent { offset: start + (extent.offset - offset), ..extent });
            // `unmap` stops early only at a chunk border.
            for (&index, pieces) in map::by_chunk(moved).range(..reached.div_ceil(CHUNK_BYTES) as u32) {
                chunk::write(tx, ino, &inode, index, pieces, inode.number + 1, &mut net)?;
            }
            reached
        }
    };
    if reached > start {
        inode.mapped = orphan::mapped_after(&inode, &net)?;
        stripes::settle(tx, ctx, &net, Default::default())?;
        if !change.keep_size {
            inode.size = inode.size.max(reached);
        }
        inode.number += 1;
        inode.mtime = change.mtime;
        inode.changed(tx, change.mtime);
        xattr::drop_capability(tx, ino, &mut inode)?;
        dir::put(tx, ino, &inode);
        object::data_changed(tx, ino)?;
    }
    Ok(Reply::RangeChanged { attr: inode.attr(ino), len: reached - start })
}

/// The chunk in which `range` starts, and the part of the range within it.
fn first_chunk(range: Range<u64>) -> (u32, Range<u32>) {
    let index = range.start / CHUNK_BYTES;
    (index as u32, (range.start % CHUNK_BYTES) as u32..(range.end - index * CHUNK_BYTES).min(CHUNK_BYTES) as u32)
}

/// Turns the start of `range` into a hole. Returns the end of that hole.
fn unmap(tx: &mut Tx, ino: InodeId, inode: &Inode, range: Range<u64>, net: &mut Net) -> Done<u64> {
    let mut at = range.start;
    while at < range.end {
        let (index, part) = first_chunk(at..range.end);
        if part != (0..map::CHUNK) {
            at += part.len() as u64;
            chunk::cut(tx, ino, inode, index, part, net)?;
            continue;
        }
        let whole = index..(range.end / CHUNK_BYTES) as u32;
        at = u64::from(whole.end) * CHUNK_BYTES;
        if let Some(next) = chunk::free(tx, ino, whole, &mut Allowance { chunks: RANGE_CHUNKS_MAX, bytes: FREED_BYTES }, None, net)? {
            return Ok(u64::from(next) * CHUNK_BYTES);
        }
    }
    Ok(range.end)
}

/// The extents at the start of `range`, and the length of the part that was read.
fn extents_in(kv: &dyn KvRead, ino: InodeId, inode: &Inode, range: Range<u64>) -> Done<(Vec<Extent>, u64)> {
    let (mut extents, mut at) = (Vec::new(), range.start);
    let end = range.end.min(at.saturating_add(u64::from(RANGE_CHUNKS_MAX) * CHUNK_BYTES));
    while at < end && extents.len() < RANGE_EXTENTS_MAX {
        let (index, part) = first_chunk(at..end);
        chunk::read(kv, ino, inode, index..index + 1, &mut |_, pieces| {
            extents.extend(map::within(&pieces, part.start, part.end).map(|piece| Extent {
                offset: u64::from(index) * CHUNK_BYTES + u64::from(piece.start),
                len: piece.len,
                stripe: piece.stripe,
                stripe_offset: piece.at,
            }));
            Ok(())
        })?;
        at += part.len() as u64;
    }
    Ok((extents, at - range.start))
}
