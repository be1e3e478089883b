//! Chunk maps in the state: read, written, cut and freed.
//!
//! A chunk's map is one record until it has more than 64 fragments; then its head says `Split` and the pieces are in one record
//! per 64 KiB block, so that an overwrite rewrites one block's pieces and not the chunk's. The head counts the fragments; at half as many
//! it is one record again.
//! What always holds: a write touches the records it changes, whatever the size of the file; a map that a truncation
//! killed (see [`Inode::dead`]) is never seen, and is freed before its chunk is written again.

use super::PERMIT;
use crate::files::map::{self, CHUNK};
use crate::state::fail::{Done, broken};
use crate::state::keys;
use crate::state::limits::FRAGMENTS_MAX;
use crate::state::record::{Chunk, Inode, Piece, Pieces, decode, encode, load};
use crate::state::tx::Tx;
use crate::storage::stripes::Net;
use crate::{KvRead, StateError};
use bytes::Bytes;
use holdfast_objstore_proto::InodeId;
use std::ops::{ControlFlow, Range};

/// Bytes per record of a split chunk.
pub(crate) const BLOCK: u32 = 64 << 10;
const BLOCKS: u32 = CHUNK / BLOCK;

fn head(kv: &(impl KvRead + ?Sized), ino: InodeId, chunk: u32) -> Result<Option<Chunk>, StateError> {
    load(kv, &keys::chunk(ino, chunk))
}

fn born(head: &Chunk) -> u64 {
    match head {
        Chunk::Whole { born, .. } | Chunk::Split { born, .. } => *born,
    }
}

fn sound(pieces: Vec<Piece>, from: u32, to: u32) -> Result<Vec<Piece>, StateError> {
    if map::is_sound(&pieces, from, to) { Ok(pieces) } else { Err(broken("a chunk's pieces overlap or leave it")) }
}

fn put_whole(tx: &mut Tx, ino: InodeId, chunk: u32, born: u64, pieces: Vec<Piece>) {
    if pieces.is_empty() {
        tx.delete_file_row(PERMIT, keys::chunk(ino, chunk));
    } else if pieces.len() <= FRAGMENTS_MAX {
        tx.put_file_row(PERMIT, keys::chunk(ino, chunk), encode(&Chunk::Whole { born, pieces }));
    } else {
        tx.put_file_row(PERMIT, keys::chunk(ino, chunk), encode(&Chunk::Split { born, fragments: pieces.len() as u32 }));
        for (block, pieces) in map::by_block(&pieces, BLOCK) {
            tx.put_file_row(PERMIT, keys::chunk_block(ino, chunk, block), encode(&Pieces(pieces)));
        }
    }
}

fn block(kv: &(impl KvRead + ?Sized), ino: InodeId, chunk: u32, n: u8) -> Result<Vec<Piece>, StateError> {
    let from = n as u32 * BLOCK;
    match load::<Pieces>(kv, &keys::chunk_block(ino, chunk, n))? {
        Some(Pieces(pieces)) => sound(pieces, from, from + BLOCK),
        None => Ok(Vec::new()),
    }
}

fn put_block(tx: &mut Tx, ino: InodeId, chunk: u32, n: u8, pieces: Vec<Piece>) {
    let key = keys::chunk_block(ino, chunk, n);
    if pieces.is_empty() { tx.delete_file_row(PERMIT, key) } else { tx.put_file_row(PERMIT, key, encode(&Pieces(pieces))) }
}

/// A split chunk while its blocks change.
struct Split {
    ino: InodeId,
    chunk: u32,
    born: u64,
    /// Pieces of all blocks, those that go on over a block's border counted once.
    fragments: u32,
}

impl Split {
    fn change(&mut self, tx: &mut Tx, n: u8, change: impl FnOnce(&mut Vec<Piece>)) -> Done<()> {
        let mut pieces = block(tx, self.ino, self.chunk, n)?;
        // Only where a piece starts matters to its left neighbour, and only where it ends to its right one.
        let (count, first, last) = (pieces.len(), pieces.first().copied(), pieces.last().copied());
        change(&mut pieces);
        let mut after = self.fragments as i64 + pieces.len() as i64 - count as i64;
        let joined = |a: Option<&Piece>, b: Option<&Piece>| matches!((a, b), (Some(a), Some(b)) if map::joins(a, b)) as i64;
        let start = |p: &Piece| (p.start, p.stripe, p.at);
        if n > 0 && first.as_ref().map(start) != pieces.first().map(start) {
            let left = block(tx, self.ino, self.chunk, n - 1)?;
            after += joined(left.last(), first.as_ref()) - joined(left.last(), pieces.first());
        }
        let end = |p: &Piece| (p.end(), p.stripe, p.at + p.len);
        if n as u32 + 1 < BLOCKS && last.as_ref().map(end) != pieces.last().map(end) {
            let right = block(tx, self.ino, self.chunk, n + 1)?;
            after += joined(last.as_ref(), right.first()) - joined(pieces.last(), right.first());
        }
        self.fragments = u32::try_from(after).map_err(|_| broken("a chunk counts too few fragments"))?;
        put_block(tx, self.ino, self.chunk, n, pieces);
        Ok(())
    }

    /// Keeps the count, or changes the form back.
    fn end(self, tx: &mut Tx) -> Done<()> {
        let Split { ino, chunk, born, fragments } = self;
        if fragments as usize > FRAGMENTS_MAX / 2 {
            tx.put_file_row(PERMIT, keys::chunk(ino, chunk), encode(&Chunk::Split { born, fragments }));
            return Ok(());
        }
        let mut all = Vec::new();
        for n in 0..BLOCKS as u8 {
            let pieces = block(tx, ino, chunk, n)?;
            if !pieces.is_empty() {
                pieces.into_iter().for_each(|p| map::append(&mut all, p));
                tx.delete_file_row(PERMIT, keys::chunk_block(ino, chunk, n));
            }
        }
        put_whole(tx, ino, chunk, born, all);
        Ok(())
    }
}

/// Lays `new` over a chunk's map, in order. `number`: the inode's, for a map that begins here.
pub(super) fn write(tx: &mut Tx, ino: InodeId, inode: &Inode, chunk: u32, new: &[Piece], number: u64, net: &mut Net) -> Done<()> {
    let mut found = head(tx, ino, chunk)?;
    let dead = found.as_ref().is_some_and(|h| inode.dead(chunk, born(h)));
    if dead || (matches!(found, Some(Chunk::Split { .. })) && new.iter().any(|p| p.len == CHUNK)) {
        free_one(tx, ino, chunk, net)?;
        found = None;
    }
    match found {
        Some(Chunk::Split { born, fragments }) => {
            let mut split = Split { ino, chunk, born, fragments };
            for (n, parts) in map::by_block(new, BLOCK) {
                split.change(tx, n, |pieces| parts.into_iter().for_each(|p| map::overlay(pieces, p, net)))?;
            }
            split.end(tx)?;
        }
        whole => {
            let (born, mut pieces) = match whole {
                Some(Chunk::Whole { born, pieces }) => (born, sound(pieces, 0, CHUNK)?),
                _ => (number, Vec::new()),
            };
            new.iter().for_each(|p| map::overlay(&mut pieces, *p, net));
            put_whole(tx, ino, chunk, born, pieces);
        }
    }
    tx.is_unsettled |= !net.is_empty();
    Ok(())
}

/// Removes `range` of a chunk.
pub(super) fn cut(tx: &mut Tx, ino: InodeId, inode: &Inode, chunk: u32, range: Range<u32>, net: &mut Net) -> Done<()> {
    let Some(found) = head(tx, ino, chunk)? else { return Ok(()) };
    if inode.dead(chunk, born(&found)) {
        return free_one(tx, ino, chunk, net);
    }
    match found {
        Chunk::Whole { born, pieces } => {
            let mut pieces = sound(pieces, 0, CHUNK)?;
            map::cut(&mut pieces, range.start, range.end, net);
            put_whole(tx, ino, chunk, born, pieces);
        }
        Chunk::Split { born, fragments } => {
            let mut split = Split { ino, chunk, born, fragments };
            for n in range.start / BLOCK..range.end.div_ceil(BLOCK) {
                split.change(tx, n as u8, |pieces| map::cut(pieces, range.start, range.end, net))?;
            }
            split.end(tx)?;
        }
    }
    tx.is_unsettled |= !net.is_empty();
    Ok(())
}

fn free_one(tx: &mut Tx, ino: InodeId, chunk: u32, net: &mut Net) -> Done<()> {
    free(tx, ino, chunk..chunk + 1, &mut Allowance::all(), None, net).map(|_| ())
}

/// Bytes of chunk maps that one step frees, and the rest of the last one: a file written at random has many fragments in few chunks.
pub(crate) const FREED_BYTES: usize = 64 << 10;

/// How much a step may still free; a chunk's map goes whole.
pub(crate) struct Allowance {
    /// Chunk maps to look at.
    pub chunks: u32,
    /// Bytes of them.
    pub bytes: usize,
}

impl Allowance {
    pub fn all() -> Self {
        Self { chunks: u32::MAX, bytes: usize::MAX }
    }

    pub fn is_spent(&self) -> bool {
        self.chunks == 0 || self.bytes == 0
    }
}

/// Frees chunk maps in `range` as far as `left` goes; with `dead_at`, only those born at or before that number. Answers the chunk to go on from; `None`
/// when the range is done.
pub(super) fn free(
    tx: &mut Tx,
    ino: InodeId,
    range: Range<u32>,
    left: &mut Allowance,
    dead_at: Option<u64>,
    net: &mut Net,
) -> Done<Option<u32>> {
    let mut records: Vec<(Vec<u8>, Bytes)> = Vec::new();
    let (mut last, mut next) = (None, None);
    tx.scan(&keys::chunk(ino, range.start), &keys::chunk(ino, range.end), &mut |k, v| {
        let chunk = keys::parse_chunk(k).map(|(_, chunk, _)| chunk);
        if chunk != last {
            if left.is_spent() {
                next = chunk;
                return ControlFlow::Break(());
            }
            left.chunks -= 1;
            last = chunk;
        }
        left.bytes = left.bytes.saturating_sub(v.len());
        records.push((k.to_vec(), Bytes::copy_from_slice(v)));
        ControlFlow::Continue(())
    })?;
    let mut keep = false;
    for (key, value) in records {
        let (_, chunk, block) = keys::parse_chunk(&key).ok_or_else(|| broken("a chunk's key has another form"))?;
        let pieces = match block {
            None => {
                let head: Chunk = decode(&value)?;
                keep = dead_at.is_some_and(|n| born(&head) > n);
                match head {
                    Chunk::Whole { pieces, .. } => pieces,
                    Chunk::Split { .. } => Vec::new(),
                }
            }
            Some(_) => decode::<Pieces>(&value)?.0,
        };
        if !keep {
            pieces.iter().for_each(|p| net.sub(p.stripe, p.len));
            tx.delete_file_row(PERMIT, keys::chunk_row(ino, chunk, block));
        }
    }
    tx.is_unsettled |= !net.is_empty();
    Ok(next)
}

/// Records that [`next`] looks at, at most.
const LOOKED_MAX: u32 = 4096;

/// The first chunk from `from` on that may have a live map: whoever looks for data in a sparse file need not ask for every chunk. Behind many dead ones,
/// of a truncation that is not cleared away yet, it is one of those.
pub(crate) fn next(kv: &(impl KvRead + ?Sized), ino: InodeId, inode: &Inode, from: u32) -> Result<Option<u32>, StateError> {
    let (mut found, mut looked) = (Ok(None), 0);
    let alive = |block: Option<u8>, chunk, v: &[u8]| Ok::<_, StateError>(block.is_none() && !inode.dead(chunk, born(&decode(v)?)));
    kv.scan(&keys::chunk(ino, from), &keys::chunk(ino, u32::MAX), &mut |k, v| {
        looked += 1;
        let parsed = keys::parse_chunk(k).ok_or_else(|| broken("a chunk's key has another form"));
        found = parsed.and_then(|(_, chunk, block)| Ok((alive(block, chunk, v)? || looked > LOOKED_MAX).then_some(chunk)));
        if matches!(found, Ok(None)) { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    found
}

/// The live pieces of at least `bytes` of a chunk, and the bytes that they describe. It reads only the rows of those bytes.
pub(crate) fn read_part(
    kv: &dyn KvRead,
    ino: InodeId,
    inode: &Inode,
    chunk: u32,
    bytes: Range<u32>,
) -> Result<(Range<u32>, Vec<Piece>), StateError> {
    /// The stripe records of this many pieces cost less than another request.
    const FEW: usize = 8;
    let pieces = match head(kv, ino, chunk)?.filter(|head| !inode.dead(chunk, born(head))) {
        None => return Ok((0..CHUNK, Vec::new())),
        Some(Chunk::Whole { pieces, .. }) if pieces.len() <= FEW => return Ok((0..CHUNK, sound(pieces, 0, CHUNK)?)),
        Some(Chunk::Whole { pieces, .. }) => sound(pieces, 0, CHUNK)?,
        Some(Chunk::Split { .. }) => {
            let mut pieces = Vec::new();
            for n in bytes.start / BLOCK..bytes.end.div_ceil(BLOCK) {
                block(kv, ino, chunk, n as u8)?.into_iter().for_each(|piece| map::append(&mut pieces, piece));
            }
            pieces
        }
    };
    let pieces: Vec<_> = pieces.into_iter().filter(|piece| piece.start < bytes.end && bytes.start < piece.end()).collect();
    Ok((pieces.iter().fold(bytes, |all, piece| all.start.min(piece.start)..all.end.max(piece.end())), pieces))
}

/// The live maps of `chunks`, in file order.
pub(crate) fn read(
    kv: &(impl KvRead + ?Sized),
    ino: InodeId,
    inode: &Inode,
    chunks: Range<u32>,
    visit: &mut dyn FnMut(u32, Vec<Piece>) -> Result<(), StateError>,
) -> Result<(), StateError> {
    let mut failed = Ok(());
    // The chunk in hand: its number and what is known of it so far; `None` pieces when it is dead.
    let mut hand: Option<(u32, Option<Vec<Piece>>)> = None;
    let mut step = |k: &[u8], v: &[u8]| -> Result<(), StateError> {
        let (_, chunk, block) = keys::parse_chunk(k).ok_or_else(|| broken("a chunk's key has another form"))?;
        if block.is_none() {
            if let Some((chunk, Some(pieces))) = hand.take() {
                visit(chunk, sound(pieces, 0, CHUNK)?)?;
            }
            let head: Chunk = decode(v)?;
            let alive = !inode.dead(chunk, born(&head));
            let pieces = match head {
                Chunk::Whole { pieces, .. } => pieces,
                Chunk::Split { .. } => Vec::new(),
            };
            hand = Some((chunk, alive.then_some(pieces)));
            return Ok(());
        }
        let Some((_, pieces)) = hand.as_mut().filter(|(c, _)| *c == chunk) else {
            return Err(broken("blocks of a chunk have no head"));
        };
        if let Some(pieces) = pieces {
            decode::<Pieces>(v)?.0.into_iter().for_each(|p| map::append(pieces, p));
        }
        Ok(())
    };
    kv.scan(&keys::chunk(ino, chunks.start), &keys::chunk(ino, chunks.end), &mut |k, v| match step(k, v) {
        Ok(()) => ControlFlow::Continue(()),
        Err(e) => {
            failed = Err(e);
            ControlFlow::Break(())
        }
    })?;
    failed?;
    if let Some((chunk, Some(pieces))) = hand {
        visit(chunk, sound(pieces, 0, CHUNK)?)?;
    }
    Ok(())
}
