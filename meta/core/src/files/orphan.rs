//! What waits to be freed: inodes without names, chunks beyond a truncation, parts of abandoned uploads.
//!
//! What always holds: each is listed under an inode id (a hidden one for tails and parts, which nobody can hold open); the
//! service sends `ReapOrphan` for it until it is done; each such command does a bounded piece of work.

use super::PERMIT;
use crate::commands::upload;
use crate::files::chunk::{Allowance, FREED_BYTES};
use crate::files::{chunk, dir};
use crate::sessions::ids;
use crate::state::fail::{Done, broken};
use crate::state::keys;
use crate::state::limits::REAP_CHUNKS_MAX;
use crate::state::record::{Body, Inode, Orphan, encode, load};
use crate::state::tx::{Ctx, Tx};
use crate::storage::stripes::{self, Net};
use crate::{KvRead, StateError};
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::Reply;

/// Lists an inode whose last name went away.
pub(crate) fn add_inode(tx: &mut Tx, ino: InodeId) {
    tx.put(keys::orphan(ino), encode(&Orphan::Inode));
}

/// Lists something else under a hidden id of its own.
pub(crate) fn add_hidden(tx: &mut Tx, orphan: &Orphan) -> Done<InodeId> {
    let hidden = ids::own_inode(tx)?;
    tx.put(keys::orphan(hidden), encode(orphan));
    Ok(hidden)
}

pub(crate) fn mapped_after(inode: &Inode, net: &Net) -> Result<u64, StateError> {
    inode.mapped.checked_add_signed(net.total()).ok_or_else(|| broken("mapped bytes of an inode fell below zero"))
}

/// Makes the hidden orphan of a file's cuts be there while there are any, and not otherwise. The caller stores the inode.
pub(super) fn keep_tail(tx: &mut Tx, ino: InodeId, inode: &mut Inode) -> Done<()> {
    let Body::File { cuts, tail, .. } = &mut inode.body else { return Ok(()) };
    match (cuts.is_empty(), *tail) {
        (false, None) => *tail = Some(add_hidden(tx, &Orphan::Tail { of: ino })?),
        (true, Some(hidden)) => {
            tx.delete(keys::orphan(hidden));
            *tail = None;
        }
        _ => {}
    }
    Ok(())
}

/// Frees dead chunks, the newest cut's first, as far as `left` goes. The caller stores the inode.
pub(super) fn reap_cuts(tx: &mut Tx, ino: InodeId, inode: &mut Inode, mut left: Allowance, net: &mut Net) -> Done<()> {
    while !left.is_spent()
        && let Body::File { cuts, .. } = &mut inode.body
        && let Some(cut) = cuts.last_mut()
    {
        let before = left.chunks;
        let next = chunk::free(tx, ino, cut.from..cut.to, &mut left, Some(cut.number), net)?;
        // A cut with nothing under it costs a look, too.
        left.chunks = left.chunks.min(before - 1);
        match next {
            Some(next) => cut.from = next,
            None => drop(cuts.pop()),
        }
    }
    keep_tail(tx, ino, inode)
}

/// Frees all that the narrowest cut killed.
pub(super) fn reap_a_cut(tx: &mut Tx, ino: InodeId, inode: &mut Inode, net: &mut Net) -> Done<()> {
    let Body::File { cuts, .. } = &mut inode.body else { return Ok(()) };
    let Some(narrowest) = (0..cuts.len()).min_by_key(|n| cuts[*n].to - cuts[*n].from) else { return Ok(()) };
    let cut = cuts.remove(narrowest);
    chunk::free(tx, ino, cut.from..cut.to, &mut Allowance::all(), Some(cut.number), net).map(|_| ())
}

pub(crate) fn reap(tx: &mut Tx, ctx: Ctx, ino: InodeId, chunks_max: u32) -> Done<Reply> {
    let chunks_max = chunks_max.clamp(1, REAP_CHUNKS_MAX);
    let left = Allowance { chunks: chunks_max, bytes: FREED_BYTES };
    let done = match load(tx, &keys::orphan(ino))? {
        None => true,
        Some(Orphan::Inode) => reap_inode(tx, ctx, ino, left)?,
        Some(Orphan::Tail { of }) => {
            let mut net = Net::default();
            let mut inode: Inode = load(tx, &keys::inode(of))?.ok_or_else(|| broken(format!("the tail of {of} outlived it")))?;
            reap_cuts(tx, of, &mut inode, left, &mut net)?;
            inode.mapped = mapped_after(&inode, &net)?;
            dir::put(tx, of, &inode);
            stripes::settle(tx, ctx, &net, Default::default())?;
            inode.cuts().is_empty()
        }
        Some(Orphan::Parts { of }) => {
            let done = upload::reap_parts(tx, ctx, of, chunks_max)?;
            if done {
                tx.delete(keys::orphan(ino));
            }
            done
        }
    };
    Ok(Reply::Reaped { done })
}

fn reap_inode(tx: &mut Tx, ctx: Ctx, ino: InodeId, mut left: Allowance) -> Done<bool> {
    let mut inode: Inode = load(tx, &keys::inode(ino))?.ok_or_else(|| broken(format!("{ino} is an orphan without a record")))?;
    if let Body::File { reaping, .. } = &mut inode.body {
        *reaping = true;
        let mut net = Net::default();
        let next = chunk::free(tx, ino, 0..u32::MAX, &mut left, None, &mut net)?;
        inode.mapped = mapped_after(&inode, &net)?;
        stripes::settle(tx, ctx, &net, Default::default())?;
        if next.is_some() {
            dir::put(tx, ino, &inode);
            return Ok(false);
        }
    }
    if let Body::File { tail: Some(hidden), .. } = inode.body {
        tx.delete(keys::orphan(hidden));
    }
    for key in [keys::info(ino), keys::xattrs(ino), keys::read_time(ino)] {
        if tx.get(&key)?.is_some() {
            tx.delete(key);
        }
    }
    if inode.is_dir() {
        crate::tracking::versions::tree::records::directory_freed(tx, ino)?;
    }
    crate::commands::replication::files::inode_freed(tx, inode.bucket, ino)?;
    tx.delete_file_row(PERMIT, keys::inode(ino));
    tx.ledger.note(ino, inode.stored, None);
    tx.delete(keys::orphan(ino));
    tx.delta.inodes -= 1;
    Ok(true)
}
