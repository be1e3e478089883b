//! The space that snapshots hold, and the pieces that background rewriting cannot move for free.
//!
//! A stripe's live bytes include the references of saved rows. Its `HELD` row says how many of them those are.

use super::view::View;
use super::{Snapshot, saved};
use crate::files::{chunk, map};
use crate::state::keys;
use crate::state::record::{Inode, Piece, StripeRecord, encode, load};
use crate::state::tx::Tx;
use crate::{KvRead, StateError};
use holdfast_objstore_proto::{InodeId, StripeId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Saved rows that one call of [`unique_bytes`] looks at.
const ROWS_MAX: usize = 256;
/// Bytes that a snapshot or a hold would keep are copied once at most one part of this many of their stripe is in use. The copies then
/// take at most half of what was overwritten. Never copying them would let a rolling schedule pin every stripe for good.
/// All voters must agree on the value.
pub(crate) const SHARED_LIVE_PARTS: u64 = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Held(pub u64);

/// The bytes of saved rows that refer to the stripe.
pub(crate) fn held(kv: &(impl KvRead + ?Sized), id: StripeId) -> Result<u64, StateError> {
    Ok(load::<Held>(kv, &keys::held(id))?.map_or(0, |held| held.0))
}

/// The bytes of a stripe that only snapshots refer to. References are sums, so dead bytes of the stripe may be included.
pub(crate) fn only_in_snapshots(len: u32, live: u64, held: u64) -> u64 {
    held.min(u64::from(len).saturating_sub(live.saturating_sub(held)))
}

/// Records that a stripe's live bytes changed from `live_before`, and by how much its saved references changed.
pub(crate) fn account(tx: &mut Tx, record: &StripeRecord, live_before: u64, held_change: i64) -> Result<(), StateError> {
    if tx.totals()?.snapshots == 0 {
        return Ok(());
    }
    let (id, len) = (record.meta.id, record.meta.len);
    let before = held(tx, id)?;
    let mut after = before;
    super::add(&mut after, held_change)?;
    match after {
        _ if held_change == 0 => {}
        0 => tx.delete(keys::held(id)),
        _ => tx.put(keys::held(id), encode(&Held(after))),
    }
    let change = only_in_snapshots(len, record.live, after) as i64 - only_in_snapshots(len, live_before, before) as i64;
    super::add(&mut tx.totals()?.snapshot_bytes, change)
}

/// Tells for the pieces of one chunk whether a snapshot would keep the old bytes after a move.
pub(crate) struct Sharing<'a> {
    kv: &'a dyn KvRead,
    ino: InodeId,
    chunk: u32,
    /// The snapshot that would save the chunk's rows, and whether the chunk is split. `None` if nothing would be saved.
    saves: Option<(u64, bool)>,
}

impl<'a> Sharing<'a> {
    /// `None` if the bucket has no snapshots.
    pub fn of(kv: &'a dyn KvRead, ino: InodeId, inode: &Inode, chunk: u32) -> Result<Option<Self>, StateError> {
        let Some(newest) = super::newest(kv, inode.bucket)? else { return Ok(None) };
        let (head, mut saves) = (keys::chunk(ino, chunk), None);
        if saved::has_old_value(kv, &head)? {
            saves = saved::last_seen(kv, ino, newest)?.zip(kv.get(&head)?.map(|head| saved::is_split(&head)));
        }
        Ok(Some(Self { kv, ino, chunk, saves }))
    }

    pub fn is_shared(&self, piece: &Piece) -> Result<bool, StateError> {
        let is_unsaved = |(snapshot, is_split)| {
            let block = (piece.start / chunk::BLOCK) as u8;
            let row = if is_split { keys::chunk_block(self.ino, self.chunk, block) } else { keys::chunk(self.ino, self.chunk) };
            saved::has_version(self.kv, &row, snapshot..u64::MAX).map(|is_saved| !is_saved)
        };
        Ok(held(self.kv, piece.stripe)? > 0 || self.saves.map_or(Ok(false), is_unsaved)?)
    }
}

/// Where [`unique_bytes`] continues.
#[derive(Debug, Clone)]
pub struct SpaceCursor(Vec<u8>);

/// Part of the data bytes that neither the snapshot's neighbours nor the current files have. Deleting the snapshot frees those.
/// The whole sum takes time in proportion to what changed before the next snapshot.
pub fn unique_bytes(kv: &dyn KvRead, snapshot: &Snapshot, from: Option<SpaceCursor>) -> Result<(u64, Option<SpaceCursor>), StateError> {
    let from = from.map_or(vec![keys::CHUNK], |cursor| cursor.0);
    let rows = saved::keys_under(kv, snapshot.number, &from, ROWS_MAX)?;
    let more = rows.last().filter(|last| rows.len() == ROWS_MAX && last[0] == keys::CHUNK);
    let previous = super::previous(kv, snapshot.bucket, snapshot.number)?;
    let mut unique: BTreeMap<StripeId, u64> = BTreeMap::new();
    for key in rows.iter().filter(|key| key.first() == Some(&keys::CHUNK)) {
        let Some((ino, chunk, None)) = keys::parse_chunk(key) else { continue };
        let map_at = |number| map_of(&View::at(kv, snapshot.bucket, number), ino, chunk);
        let mut own = map_at(snapshot.number)?;
        for neighbour in previous.into_iter().chain([snapshot.number + 1]) {
            own = without(&own, &map_at(neighbour)?);
        }
        own.iter().for_each(|piece| *unique.entry(piece.stripe).or_default() += u64::from(piece.len));
    }
    let mut sum = 0;
    for (id, bytes) in unique {
        // Another file can share the stripe.
        if let Some(record) = load::<StripeRecord>(kv, &keys::stripe(id))? {
            sum += bytes.min(only_in_snapshots(record.meta.len, record.live, held(kv, id)?));
        }
    }
    Ok((sum, more.map(|last| SpaceCursor([last, &[0][..]].concat()))))
}

fn map_of(view: &View, ino: InodeId, chunk: u32) -> Result<Vec<Piece>, StateError> {
    load::<Inode>(view, &keys::inode(ino))?.map_or(Ok(Vec::new()), |inode| map_in(view, ino, &inode, chunk))
}

pub(crate) fn map_in(view: &dyn KvRead, ino: InodeId, inode: &Inode, chunk: u32) -> Result<Vec<Piece>, StateError> {
    let mut map = Vec::new();
    chunk::read(view, ino, inode, chunk..chunk.saturating_add(1), &mut |_, pieces| {
        map = pieces;
        Ok(())
    })?;
    Ok(map)
}

/// The parts of `own` that `other` does not map to the same bytes.
pub(crate) fn without(own: &[Piece], other: &[Piece]) -> Vec<Piece> {
    let mut rest = Vec::new();
    for piece in own {
        let part = |start: u32, end: u32| Piece { start, len: end - start, stripe: piece.stripe, at: piece.at + (start - piece.start) };
        let mut start = piece.start;
        for same in map::within(other, piece.start, piece.end()).filter(|found| *found == part(found.start, found.end())) {
            rest.extend((start < same.start).then(|| part(start, same.start)));
            start = same.end();
        }
        rest.extend((start < piece.end()).then(|| part(start, piece.end())));
    }
    rest
}
