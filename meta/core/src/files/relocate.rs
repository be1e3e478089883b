//! Relocation: runs of files that lie on mostly dead stripes are mapped to a copy in a new stripe, so that the old ones end.
//!
//! What always holds: a run is moved only where the file still maps it to the bytes that were copied, so a write, a truncation or a
//! deletion meanwhile wins; a file's attributes, numbers and grants know nothing of it, for what the file says does not change.
//! Whoever has the old map finds the old stripe gone and reads the map again.
//! What it leaves out: staged bytes (they are packed first), parts of uploads (nothing of them dies before they are joined).

use crate::StateError;
use crate::files::chunk;
use crate::files::map::{self, CHUNK};
use crate::state::fail::{Done, broken, invalid};
use crate::state::keys;
use crate::state::limits::RUNS_MAX;
use crate::state::record::{Body, Inode, Piece, StripeRecord, load};
use crate::state::tx::{Ctx, Tx};
use crate::storage::stripes::{self, Net};
use crate::tracking::snapshot::space::{self, SHARED_LIVE_PARTS, Sharing};
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{CHUNK_BYTES, Relocate, Reply, Run};
use std::collections::BTreeSet;

/// What becomes of a run that other files or snapshots share.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Shared {
    /// Its file gets a copy of its own.
    Moves,
    /// The planner leaves such runs out, but a clone, a copy or a snapshot can come while the new stripe is being built.
    Stays,
}

/// The chunk a run lies in.
fn place(run: &Run) -> Done<(InodeId, u32)> {
    let chunk = u32::try_from(run.offset / CHUNK_BYTES);
    let start = run.offset % CHUNK_BYTES;
    match chunk {
        Ok(chunk) if run.len > 0 && start + run.len as u64 <= CHUNK as u64 => Ok((run.ino, chunk)),
        _ => invalid("a run to relocate is empty, leaves its chunk, or lies beyond every file"),
    }
}

fn check(r: &Relocate) -> Done<()> {
    if r.runs.is_empty() || r.runs.len() > RUNS_MAX {
        return invalid(format!("a Relocate has 1 to {RUNS_MAX} runs"));
    }
    let mut end = 0u64;
    for run in &r.runs {
        if (run.at as u64) < end || run.from == r.stripe.id || run.from_at.checked_add(run.len).is_none() {
            return invalid("runs of a Relocate are in order and do not overlap");
        }
        end = run.at as u64 + run.len as u64;
    }
    if end > r.stripe.len as u64 { invalid("a run leaves the new stripe") } else { Ok(()) }
}

pub(crate) fn relocate(tx: &mut Tx, ctx: Ctx, r: &Relocate, shared: Shared) -> Done<Reply> {
    check(r)?;
    let claimed = stripes::claim(tx, ctx, r.bucket, std::slice::from_ref(&r.stripe), &[])?;
    let (mut net, mut moved) = (Net::default(), 0);
    let mut rest = &r.runs[..];
    while let Some(first) = rest.first() {
        let at = place(first)?;
        let mut count = 0;
        for run in rest {
            if place(run)? != at {
                break;
            }
            count += 1;
        }
        let (here, others) = rest.split_at(count);
        moved += relocate_in(tx, r, at, here, shared, &mut net)?;
        rest = others;
    }
    stripes::settle(tx, ctx, &net, claimed)?;
    Ok(Reply::Packed { moved })
}

/// The runs of one chunk; how many are moved.
fn relocate_in(tx: &mut Tx, r: &Relocate, (ino, chunk): (InodeId, u32), runs: &[Run], shared: Shared, net: &mut Net) -> Done<u32> {
    let Some(inode) = load::<Inode>(tx, &keys::inode(ino))? else { return Ok(0) };
    if !matches!(inode.body, Body::File { reaping: false, .. }) {
        return Ok(0);
    }
    let mut now: Vec<Piece> = Vec::new();
    chunk::read(tx, ino, &inode, chunk..chunk.saturating_add(1), &mut |_, pieces| {
        now = pieces;
        Ok(())
    })?;
    if shared == Shared::Stays {
        let copied = BTreeSet::from_iter(runs.iter().map(|run| run.from));
        now.retain(|piece| copied.contains(&piece.stripe));
        now = without_shared(tx, now, Sharing::of(tx, ino, &inode, chunk)?)?;
    }
    let (mut new, mut moved) = (Vec::new(), 0);
    for run in runs {
        let start = (run.offset % CHUNK_BYTES) as u32;
        let before = new.len();
        for p in map::within(&now, start, start + run.len) {
            // The same bytes: of the same stripe, as far into it as the run was copied from.
            let into = p.start - start;
            if p.stripe == run.from && p.at == run.from_at + into {
                new.push(Piece { start: p.start, len: p.len, stripe: r.stripe.id, at: run.at + into });
            }
        }
        moved += (new.len() > before) as u32;
    }
    new.sort_by_key(|p| p.start);
    if new.windows(2).any(|w| w[0].end() > w[1].start) {
        return invalid("runs of a Relocate overlap in their file");
    }
    if !new.is_empty() {
        let mut merged = Vec::new();
        new.into_iter().for_each(|p| map::append(&mut merged, p));
        crate::tracking::snapshot::rewrite_in_place(tx, ino, &inode, chunk)?;
        chunk::write(tx, ino, &inode, chunk, &merged, inode.number, net)?;
    }
    Ok(moved)
}

/// Removes what no planner would copy now. A stricter rule would have the same runs planned and discarded for ever.
fn without_shared(tx: &Tx, pieces: Vec<Piece>, sharing: Option<Sharing>) -> Result<Vec<Piece>, StateError> {
    let mut unshared = Vec::new();
    for piece in pieces {
        let record =
            load::<StripeRecord>(tx, &keys::stripe(piece.stripe))?.ok_or_else(|| broken("a map names a stripe without a record"))?;
        let len = u64::from(record.meta.len);
        let live = record.live.saturating_sub(space::held(tx, piece.stripe)?);

        let is_in_snapshot = match &sharing {
            Some(sharing) if live * SHARED_LIVE_PARTS > len => sharing.is_shared(&piece)?,
            _ => false,
        };
        if live <= len && !is_in_snapshot {
            unshared.push(piece);
        }
    }
    Ok(unshared)
}
