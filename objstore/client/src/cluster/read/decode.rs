//! Reconstructing pieces of shards from the same blocks of other shards.
//!
//! What always holds: only shards of the record's digest are decoded together, only the block range that is needed is fetched, and what the
//! read has in hand already is not fetched again.
//! What it leaves out: writing what was reconstructed back; that is repair's.

use super::{Faults, note};
use crate::cluster::Cluster;
use crate::cluster::health::hedges::ReadHedge;
use crate::demand::is_maintenance;
use bytes::Bytes;
use futures::stream::{FuturesUnordered, StreamExt};
use holdfast_objstore_base::buf::AlignedBuf;
use holdfast_objstore_base::failpoint;
use holdfast_objstore_base::units::BLOCK;
use holdfast_objstore_ec as ec;
use holdfast_objstore_ec::layout::Piece;
use holdfast_objstore_proto::StripeMeta;
use holdfast_objstore_proto::stripe::STRIPE_BYTES_MAX;
use smallvec::SmallVec;
use std::ops::Range;
use std::time::Duration;

/// A piece that was read.
pub(crate) struct Have {
    pub piece: Piece,
    pub bytes: Bytes,
}

/// Wanted pieces whose blocks overlap: they are decoded together, from the same blocks of other shards.
struct Group {
    blocks: Range<u32>,
    /// Indices of the wanted pieces.
    pieces: SmallVec<usize, 4>,
}

impl Cluster {
    /// The wanted pieces in order, or `None` when too few other shards can be had. `avoid` has a bit for each shard that need not be asked
    /// again; faults of the others are noted.
    pub(crate) async fn decode(
        &self,
        stripe: &StripeMeta,
        want: &[Piece],
        have: &[Have],
        mut avoid: u64,
        faults: &mut Faults,
    ) -> Option<Vec<Bytes>> {
        self.metrics.degraded_reads.inc();
        let mut decoded: Vec<Bytes> = vec![Bytes::new(); want.len()];
        for group in groups(want) {
            let shards: SmallVec<usize, 4> = group.pieces.iter().map(|at| want[*at].shard).collect();
            let source_bytes = (usize::from(stripe.code.k).saturating_sub(have.len()) * group.blocks.len()) as u64;
            let _memory = if source_bytes > STRIPE_BYTES_MAX.into() { Some(self.decode_memory.charge(source_bytes).await) } else { None };
            let found = self.decode_blocks(stripe, &shards, group.blocks.clone(), have, avoid, faults).await?;
            let run = group.blocks.len();
            for (nth, at) in group.pieces.iter().enumerate() {
                let start = nth * run + (want[*at].offset - group.blocks.start) as usize;
                decoded[*at] = found.slice(start..start + want[*at].len as usize);
            }
            avoid = faults.iter().fold(avoid, |bits, (s, _)| bits | 1 << s);
        }
        Some(decoded)
    }

    /// The block range of each of `shards`, one after the other.
    pub(crate) async fn decode_blocks(
        &self,
        stripe: &StripeMeta,
        shards: &[usize],
        blocks: Range<u32>,
        have: &[Have],
        avoid: u64,
        faults: &mut Faults,
    ) -> Option<Bytes> {
        let (k, len) = (stripe.code.k as usize, blocks.len());
        let mut sources: SmallVec<Option<Bytes>, 16> = std::iter::repeat_n(None, stripe.code.n()).collect::<SmallVec<_, _>>();
        for h in have.iter().filter(|h| h.piece.offset <= blocks.start && h.piece.offset + h.piece.len >= blocks.end) {
            let start = (blocks.start - h.piece.offset) as usize;
            sources[h.piece.shard] = Some(h.bytes.slice(start..start + len));
        }
        let mut found = sources.iter().flatten().count();
        let mut order = self.preference(stripe, 0);
        order.retain(|s| avoid >> *s & 1 == 0 && sources[*s as usize].is_none());
        // A wanted one that was not asked is missing by the record; it may have arrived since.
        order.sort_by_key(|s| shards.contains(&(*s as usize)));
        let mut unanswered = bits(&order);
        let mut order = order.into_iter();
        let ask = |shard: u8| {
            let at = blocks.start;
            async move { (shard, self.get(stripe, shard, at, len as u32).await) }
        };
        let mut asked: FuturesUnordered<_> = order.by_ref().take(k.saturating_sub(found)).map(ask).collect();
        // No client waits for background work, so it reads more than K shards only for a device that has stopped.
        let patience = if is_maintenance() { self.config.hedge_max * 2 } else { Duration::ZERO };
        let mut hedge = ReadHedge::new(self, stripe, len as u32, self.read_hedge(stripe).map(|hedge| hedge.max(patience)));
        let mut hedged = false;
        while found < k {
            tokio::select! {
                biased;
                answer = asked.next() => match answer? {
                    (shard, Ok(bytes)) => {
                        sources[shard as usize] = Some(bytes);
                        found += 1;
                        unanswered &= !(1 << shard);
                    }
                    (shard, Err(fault)) => {
                        note(faults, shard, fault);
                        unanswered &= !(1 << shard);
                        asked.extend(order.next().map(ask));
                    }
                },
                () = hedge.due(unanswered & !bits(order.as_slice())), if !hedged => {
                    failpoint::reached("client.decode_hedged");
                    hedged = true;
                    asked.extend(order.by_ref().map(ask));
                }
            }
        }
        let mut out = AlignedBuf::zeroed(shards.len() * len);
        {
            let from: SmallVec<Option<&[u8]>, 16> = sources.iter().map(|s| s.as_deref()).collect();
            let mut to: SmallVec<&mut [u8], 4> = out.chunks_exact_mut(len).collect();
            ec::reconstruct(stripe.codec, stripe.code, &from, shards, &mut to).expect("k shards are at hand");
        }
        self.metrics.decoded_bytes.inc_by(out.len() as u64);
        Some(out.freeze())
    }
}

fn bits(shards: &[u8]) -> u64 {
    shards.iter().fold(0, |bits, shard| bits | 1 << shard)
}

/// The blocks that hold a piece.
fn blocks_of(piece: &Piece) -> Range<u32> {
    let block = BLOCK as u32;
    piece.offset / block * block..(piece.offset + piece.len).div_ceil(block) * block
}

/// Joins pieces whose blocks overlap. (Two ends of neighbouring shards do not: together they would span whole shards.)
fn groups(want: &[Piece]) -> Vec<Group> {
    let mut by_start: SmallVec<usize, 4> = (0..want.len()).collect();
    by_start.sort_by_key(|at| want[*at].offset);
    let mut groups: Vec<Group> = Vec::new();
    for at in by_start {
        let blocks = blocks_of(&want[at]);
        match groups.last_mut() {
            Some(last) if blocks.start < last.blocks.end => {
                last.blocks.end = last.blocks.end.max(blocks.end);
                last.pieces.push(at);
            }
            _ => groups.push(Group { blocks, pieces: SmallVec::from([at]) }),
        }
    }
    groups
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_are_decoded_together_only_where_their_blocks_overlap() {
        let piece = |shard, offset, len| Piece { shard, offset, len };
        let ends = groups(&[piece(0, 1_040_000, 8_576), piece(1, 0, 100)]);
        assert_eq!(ends.iter().map(|g| g.blocks.clone()).collect::<Vec<_>>(), [0..4096, 1_036_288..1_048_576]);
        let whole = groups(&[piece(0, 8192, 100), piece(1, 0, 65536), piece(2, 0, 4000)]);
        assert_eq!(whole.len(), 1);
        assert_eq!((whole[0].blocks.clone(), whole[0].pieces.len()), (0..65536, 3));
    }
}
