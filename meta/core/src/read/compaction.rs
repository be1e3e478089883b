//! Decides whether a chunk is worth compacting, and lists the runs to copy.
//!
//! A plan contains only mapped bytes, in file order, so compaction never fills a hole. It leaves out stripes that several files
//! share, because a copy would take more space than it frees, and inline data, which the packer moves first.
//! Bytes that a snapshot or a backup hold would keep are copied only from stripes that the current files have mostly left.

use super::WornRun;
use crate::commands::bucket;
use crate::files::chunk;
use crate::state::fail::{Done, split};
use crate::state::keys;
use crate::state::limits::RUNS_MAX;
use crate::state::record::{Body, Chunk, Inode, Piece, decode, load};
use crate::storage::hold;
use crate::storage::stripes::{self, Found};
use crate::tracking::snapshot::space::{self, SHARED_LIVE_PARTS, Sharing};
use crate::{KvRead, StateError};
use holdfast_objstore_proto::meta::{CHUNK_BYTES, MetaResult, Run};
use holdfast_objstore_proto::{BucketId, Code, InodeId, StripeId};
use std::collections::hash_map::{Entry, HashMap};
use std::ops::ControlFlow;

/// An extent of this size reads at full speed. At either end of a chunk it stays in place, so appends do not recopy the chunk.
const LARGE_EXTENT_BYTES: u32 = 256 << 10;
/// Copying is worth it when it frees one dead byte for this many copied bytes.
const COPIED_PER_DEAD_BYTE: u64 = 5;
/// Fewer dead bytes do not pay for a new stripe and a commit.
const DEAD_BYTES_MIN: u64 = 256 << 10;

/// One chunk of one file. The order is file order.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ChunkId {
    pub ino: InodeId,
    pub index: u32,
}

/// What to copy into one new stripe.
#[derive(Debug)]
pub struct CompactionPlan {
    pub bucket: BucketId,
    pub code: Option<Code>,
    pub runs: Vec<WornRun>,
    /// The chunk has more runs than one command can move.
    pub truncated: bool,
}

/// Where a stripe's bytes are, and how much of the stripe is live.
struct Source {
    found: Found,
    len: u64,
    live: u64,
    /// A backup keeps all of its shards, whatever is copied out of it.
    has_hold: bool,
}

struct Candidate {
    run: WornRun,
    /// This run's share of the dead bytes in its stripe.
    dead_bytes: u64,
}

impl Candidate {
    fn can_stay(&self) -> bool {
        self.run.run.len >= LARGE_EXTENT_BYTES && self.dead_bytes * COPIED_PER_DEAD_BYTE < u64::from(self.run.run.len)
    }
}

/// The plan for `id`, if compaction would merge `fragments_min` extents or free enough dead bytes.
pub fn plan_compaction(kv: &dyn KvRead, id: ChunkId, fragments_min: usize) -> Result<MetaResult<Option<CompactionPlan>>, StateError> {
    split(plan(kv, id, fragments_min))
}

fn plan(kv: &dyn KvRead, id: ChunkId, fragments_min: usize) -> Done<Option<CompactionPlan>> {
    let inode = load::<Inode>(kv, &keys::inode(id.ino))?;
    let Some(inode) = inode.filter(|inode| matches!(inode.body, Body::File { reaping: false, .. })) else { return Ok(None) };
    let mut pieces = Vec::new();
    chunk::read(kv, id.ino, &inode, id.index..id.index.saturating_add(1), &mut |_, found| {
        pieces = found;
        Ok(())
    })?;
    let mut moving = candidates(kv, id, &pieces, Sharing::of(kv, id.ino, &inode, id.index)?)?;
    while moving.pop_if(|last| last.can_stay()).is_some() {}
    moving.drain(..moving.iter().take_while(|first| first.can_stay()).count());
    let truncated = moving.len() > RUNS_MAX;
    moving.truncate(RUNS_MAX);
    if !is_worth_copying(&moving, fragments_min) {
        return Ok(None);
    }
    let runs = moving.into_iter().map(|candidate| candidate.run).collect();
    Ok(Some(CompactionPlan { bucket: inode.bucket, code: bucket::code_for_copies(kv, inode.bucket)?, runs, truncated }))
}

fn is_worth_copying(moving: &[Candidate], fragments_min: usize) -> bool {
    // Extents on both sides of a hole remain two extents, so they do not count.
    let merges = moving.windows(2).filter(|pair| pair[0].run.run.offset + u64::from(pair[0].run.run.len) == pair[1].run.run.offset).count();
    let copied: u64 = moving.iter().map(|candidate| u64::from(candidate.run.run.len)).sum();
    let dead: u64 = moving.iter().map(|candidate| candidate.dead_bytes).sum();
    merges + 1 >= fragments_min.max(2) || dead >= DEAD_BYTES_MIN.max(copied / COPIED_PER_DEAD_BYTE)
}

fn candidates(kv: &dyn KvRead, id: ChunkId, pieces: &[Piece], sharing: Option<Sharing>) -> Result<Vec<Candidate>, StateError> {
    let mut sources = HashMap::new();
    let mut found = Vec::with_capacity(pieces.len());
    for piece in pieces {
        let source = match sources.entry(piece.stripe) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => new.insert(movable_source(kv, piece.stripe, sharing.is_some())?),
        };
        let Some(source) = source else { continue };
        let is_mostly_live = source.live * SHARED_LIVE_PARTS > source.len;
        if is_mostly_live && (source.has_hold || sharing.as_ref().map_or(Ok(false), |sharing| sharing.is_shared(piece))?) {
            continue;
        }
        for (piece, stored_in, at) in source.found.locate(*piece) {
            let offset = u64::from(id.index) * CHUNK_BYTES + u64::from(piece.start);
            let run = Run { ino: id.ino, offset, len: piece.len, from: piece.stripe, from_at: piece.at, at: 0 };
            found.push(Candidate {
                run: WornRun { run, read: (stored_in.clone(), at) },
                dead_bytes: u64::from(piece.len) * (source.len - source.live) / source.live.max(1),
            });
        }
    }
    Ok(found)
}

fn movable_source(kv: &dyn KvRead, id: StripeId, has_snapshots: bool) -> Result<Option<Source>, StateError> {
    let found = stripes::find(kv, id)?;
    let stripe = &found.record;
    let held = if has_snapshots { space::held(kv, id)? } else { 0 };
    let (len, live) = (u64::from(stripe.meta.len), stripe.live.saturating_sub(held));
    if live > len || found.is_staged() {
        return Ok(None);
    }
    let has_hold = hold::is_covered(kv, found.packs.first().map_or(id, |(pack, _)| pack.id))?;
    Ok(Some(Source { has_hold, found, len, live }))
}

/// The erasure code of the bucket that holds `ino`, if both still exist.
pub fn code_of(kv: &dyn KvRead, ino: InodeId) -> Result<MetaResult<Option<Code>>, StateError> {
    match load::<Inode>(kv, &keys::inode(ino))? {
        Some(inode) => split(bucket::code(kv, inode.bucket)),
        None => Ok(Ok(None)),
    }
}

/// Scans about `rows_max` map records, starting at `from`. Returns the chunks with at least `fragments_min` extents, and where to
/// continue (`None` at the end).
pub fn fragmented_chunks(
    kv: &dyn KvRead,
    from: ChunkId,
    fragments_min: usize,
    rows_max: usize,
) -> Result<MetaResult<(Vec<ChunkId>, Option<ChunkId>)>, StateError> {
    let (mut found, mut next, mut rows) = (Vec::new(), Ok(None), 0);
    kv.scan(&keys::chunk(from.ino, from.index), &keys::end_of(&keys::family(keys::CHUNK)), &mut |key, value| {
        rows += 1;
        let Some((ino, index, None)) = keys::parse_chunk(key) else { return ControlFlow::Continue(()) };
        let id = ChunkId { ino, index };
        let fragments = match decode::<Chunk>(value) {
            Ok(Chunk::Whole { pieces, .. }) if rows <= rows_max => pieces.len(),
            Ok(Chunk::Split { fragments, .. }) if rows <= rows_max => fragments as usize,
            stop => {
                next = stop.map(|_| Some(id));
                return ControlFlow::Break(());
            }
        };
        found.extend((fragments >= fragments_min).then_some(id));
        ControlFlow::Continue(())
    })?;
    Ok(Ok((found, next?)))
}
