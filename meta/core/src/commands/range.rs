//! ChangeRange: extends a file, punches a hole in it, or maps part of it to the stripes of another file.

use crate::KvRead;
use crate::files::chunk::{Allowance, FREED_BYTES};
use crate::files::contents::{self, Edited, Editor, Intent};
use crate::files::{chunk, map};
use crate::state::fail::{Done, invalid};
use crate::state::limits::{FILE_BYTES_MAX, RANGE_CHUNKS_MAX, RANGE_EXTENTS_MAX};
use crate::state::record::Inode;
use crate::state::tx::{Ctx, Tx};
use crate::tracking::snapshot::reads::of_inode;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{CHUNK_BYTES, ChangeRange, Extent, MetaError, RangeContent, Reply};
use std::ops::Range;

pub(crate) fn change(tx: &mut Tx, ctx: Ctx, change: &ChangeRange) -> Done<Reply> {
    let ChangeRange { ino, offset: start, .. } = *change;
    let inode = contents::file_to_change(tx, ino)?;
    let end = start.checked_add(change.len).filter(|end| *end <= FILE_BYTES_MAX).ok_or(MetaError::FileTooLarge)?;
    let mut reached = start;
    let attr = contents::change(tx, ctx, ino, inode, Intent::Write, |tx, file| {
        reached = remap(tx, file, change, start..end)?;
        if reached == start {
            return Ok(None);
        }
        if !change.keep_size && reached > file.inode.size {
            file.resize(tx, reached)?;
        }
        Ok(Some(Edited { mtime: change.mtime, ctime: change.mtime, claimed: Default::default() }))
    })?;
    Ok(Reply::RangeChanged { attr, len: reached - start })
}

/// Gives the start of the range its new content. Returns the end of that part.
fn remap(tx: &mut Tx, file: &mut Editor, change: &ChangeRange, Range { start, end }: Range<u64>) -> Done<u64> {
    Ok(match change.content {
        RangeContent::Unchanged => end,
        RangeContent::Hole => unmap(tx, file, start..end)?,
        RangeContent::Copy { source, offset } => {
            let (extents, len) = of_inode(tx, source, |kv, source, _| {
                let original = contents::file(kv, source)?;
                if original.bucket != file.inode.bucket || change.keep_size {
                    return invalid("a copy stays in its bucket and cannot keep the size");
                }
                extents_in(kv, source, &original, offset..original.size.min(offset.saturating_add(change.len)))
            })?;
            let reached = unmap(tx, file, start..start + len)?;
            let moved = extents.into_iter().map(|extent| Extent { offset: start + (extent.offset - offset), ..extent });
            // `unmap` stops early only at a chunk border.
            for (&index, pieces) in map::by_chunk(moved).range(..reached.div_ceil(CHUNK_BYTES) as u32) {
                file.write(tx, index, pieces)?;
            }
            reached
        }
    })
}

/// The chunk in which `range` starts, and the part of the range within it.
fn first_chunk(range: Range<u64>) -> (u32, Range<u32>) {
    let index = range.start / CHUNK_BYTES;
    (index as u32, (range.start % CHUNK_BYTES) as u32..(range.end - index * CHUNK_BYTES).min(CHUNK_BYTES) as u32)
}

/// Turns the start of `range` into a hole. Returns the end of that hole.
fn unmap(tx: &mut Tx, file: &mut Editor, range: Range<u64>) -> Done<u64> {
    let mut at = range.start;
    while at < range.end {
        let (index, part) = first_chunk(at..range.end);
        if part != (0..map::CHUNK) {
            at += part.len() as u64;
            file.cut(tx, index, part)?;
            continue;
        }
        let whole = index..(range.end / CHUNK_BYTES) as u32;
        at = u64::from(whole.end) * CHUNK_BYTES;
        if let Some(next) = file.free(tx, whole, Allowance { chunks: RANGE_CHUNKS_MAX, bytes: FREED_BYTES })? {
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
