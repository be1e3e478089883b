//! The only way for a command to change the data or the size of a file. Each kind of writer has one entry.
//!
//! | Entry | Writer | Versions and events |
//! |---|---|---|
//! | [`change`] | A mount | The former contents become a version, and the file is unfinished |
//! | [`fill`] | A PUT or a copy, before anyone sees the file | They follow when the file gets its name |
//! | [`receive`] | A round of replication | The source sends the versions |

use super::chunk::{self, Allowance, FREED_BYTES};
use super::map::CHUNK;
use super::{dir, orphan, xattr};
use crate::KvRead;
use crate::commands::bucket::job::{self, Task};
use crate::commands::object;
use crate::commands::replication::Receiving;
use crate::state::fail::{Done, invalid};
use crate::state::keys;
use crate::state::limits::{CUT_CHUNKS_NOW, CUTS_MAX};
use crate::state::record::{Body, Cut, Inode, Piece, load};
use crate::state::tx::{Ctx, Tx};
use crate::storage::stripes::{self, Claimed, Net};
use crate::tracking::usage::Charge;
use crate::tracking::{finished, versions};
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{Attr, InodeFlags, MetaError, TimeNs};
use std::ops::Range;

/// A file whose contents are changing. Only the entries of this module make one.
pub(crate) struct Editor<'a> {
    pub inode: &'a mut Inode,
    ino: InodeId,
    /// The number that the file has after this change.
    number: u64,
    net: &'a mut Net,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Intent {
    Write,
    /// The command truncates the file to nothing, so its former contents are complete even if it is still open.
    Empty,
}

/// The outcome of an edit that has changed the file.
pub(crate) struct Edited {
    pub mtime: TimeNs,
    pub ctime: TimeNs,
    /// The stripes that came with the command.
    pub claimed: Claimed,
}

/// Runs `edit` between the steps that every write of a mount needs. Released logs depend on their order.
/// The file keeps its attributes if `edit` returns `None`.
pub(crate) fn change(
    tx: &mut Tx,
    ctx: Ctx,
    ino: InodeId,
    mut inode: Inode,
    intent: Intent,
    edit: impl FnOnce(&mut Tx, &mut Editor) -> Done<Option<Edited>>,
) -> Done<Attr> {
    versions::check_mutable(&inode)?;
    if intent == Intent::Empty {
        finished::before_emptying(tx, ctx, ino, &mut inode)?;
    }
    finished::before_write(tx, ctx, ino, &mut inode)?;

    let number = inode.number + 1;
    let mut net = Net::default();
    if let Some(edited) = edit(tx, &mut Editor { inode: &mut inode, ino, number, net: &mut net })? {
        inode.mapped = orphan::mapped_after(&inode, &net)?;
        stripes::settle(tx, ctx, &net, edited.claimed)?;

        inode.number = number;
        inode.mtime = edited.mtime;
        inode.changed(tx, edited.ctime);
        xattr::drop_capability(tx, ino, &mut inode)?;
        dir::put(tx, ino, &inode);
        object::data_changed(tx, ino)?;
    }

    Ok(inode.attr(ino))
}

/// Maps one chunk of a file that no client sees yet. The caller counts the mapped bytes, settles `net` and stores the inode.
pub(crate) fn fill(tx: &mut Tx, ino: InodeId, inode: &Inode, chunk: u32, pieces: &[Piece], net: &mut Net) -> Done<()> {
    let is_hidden = inode.stored.is_none()
        || inode.flags.intersects(InodeFlags::UNNAMED)
        || versions::tree::is_unseen(inode)
        || job::job(tx, inode.bucket)?.is_some_and(|job| matches!(job.task, Task::Clone(_)));
    if !is_hidden {
        return invalid("only a file that no client sees yet can be filled");
    }
    chunk::write(tx, ino, inode, chunk, pieces, 0, net)
}

/// Edits a file in the working tree of a replica. The caller settles `net` and stores the inode.
pub(crate) fn receive(
    tx: &mut Tx,
    _: Receiving,
    ino: InodeId,
    inode: &mut Inode,
    net: &mut Net,
    edit: impl FnOnce(&mut Tx, &mut Editor) -> Done<()>,
) -> Done<()> {
    let before = net.total();
    inode.number += 1;
    edit(tx, &mut Editor { number: inode.number, inode, ino, net })?;
    inode.mapped = inode.mapped.saturating_add_signed(net.total() - before);
    Ok(())
}

impl Editor<'_> {
    /// Lays `pieces` over a chunk, in order.
    pub fn write(&mut self, tx: &mut Tx, chunk: u32, pieces: &[Piece]) -> Done<()> {
        chunk::write(tx, self.ino, self.inode, chunk, pieces, self.number, self.net)
    }

    /// Turns `bytes` of a chunk into a hole.
    pub fn cut(&mut self, tx: &mut Tx, chunk: u32, bytes: Range<u32>) -> Done<()> {
        chunk::cut(tx, self.ino, self.inode, chunk, bytes, self.net)
    }

    /// Turns whole chunks into holes. Returns the next chunk if the allowance has run out.
    pub fn free(&mut self, tx: &mut Tx, chunks: Range<u32>, mut allowance: Allowance) -> Done<Option<u32>> {
        chunk::free(tx, self.ino, chunks, &mut allowance, None, self.net)
    }

    /// Frees chunks that earlier truncations have left to the reaper.
    pub fn reap_cuts(&mut self, tx: &mut Tx, allowance: Allowance) -> Done<()> {
        orphan::reap_cuts(tx, self.ino, self.inode, allowance, self.net)
    }

    /// Sets the size, and charges it to the file's quotas.
    pub fn resize(&mut self, tx: &mut Tx, size: u64) -> Done<()> {
        shrink(tx, self.ino, self.inode, self.number, size, self.net)?;
        self.inode.size = size;
        self.inode.marks.is_released = false;
        let charge = Charge::of(self.inode);
        tx.ledger.note(self.ino, self.inode.stored, charge);
        self.inode.stored = charge;
        Ok(())
    }
}

/// A file that data can change in.
pub(crate) fn file(kv: &(impl KvRead + ?Sized), ino: InodeId) -> Done<Inode> {
    let inode: Inode = load(kv, &keys::inode(ino))?.ok_or(MetaError::Stale)?;
    match inode.body {
        Body::File { reaping: false, .. } => Ok(inode),
        Body::File { reaping: true, .. } => Err(MetaError::Stale.into()),
        Body::Dir { .. } => Err(MetaError::IsDir.into()),
        _ => invalid("not a regular file"),
    }
}

/// The same for a command that changes the data.
pub(crate) fn file_to_change(kv: &(impl KvRead + ?Sized), ino: InodeId) -> Done<Inode> {
    let inode = file(kv, ino)?;
    versions::check_mutable(&inode)?;
    Ok(inode)
}

/// Unmaps what lies beyond `size`. `truncate.rs` describes the cuts that it leaves.
fn shrink(tx: &mut Tx, ino: InodeId, inode: &mut Inode, number: u64, size: u64, net: &mut Net) -> Done<()> {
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
