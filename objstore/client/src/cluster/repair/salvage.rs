//! Stripes of which more shards are damaged than their code can replace, but not all at the same blocks: each range of blocks is had on its
//! own, from the shards that are good there.
//!
//! What always holds: a range is halved only when it cannot be had whole, and the first block that cannot be had ends it. So what is lost
//! altogether costs as many tries as a stripe can be halved.

use crate::ShardFault;
use crate::cluster::Cluster;
use crate::cluster::read::Faults;
use crate::cluster::read::decode::Have;
use bytes::Bytes;
use holdfast_objstore_base::buf::AlignedBuf;
use holdfast_objstore_base::failpoint;
use holdfast_objstore_base::units::BLOCK;
use holdfast_objstore_ec::layout::Piece;
use holdfast_objstore_proto::StripeMeta;
use smallvec::SmallVec;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

/// Failed reads of one shard after which its bad ranges are narrowed no further. It is enough for about ten scattered blocks.
const FAILED_READS_MAX: usize = 128;

/// What is still to be had, the next range last.
struct Parts(Vec<Range<u32>>);

impl Parts {
    /// `None`: it lies in one block.
    fn of(range: Range<u32>) -> Option<Parts> {
        let mut parts = Parts(Vec::new());
        parts.halve(range).then_some(parts)
    }

    /// False: it lies in one block.
    fn halve(&mut self, range: Range<u32>) -> bool {
        let block = BLOCK as u32;
        let middle = ((range.start + range.len() as u32 / 2) / block * block).max((range.start / block + 1) * block);
        let halves = middle < range.end;
        if halves {
            self.0.extend([middle..range.end, range.start..middle]);
        }
        halves
    }
}

impl Cluster {
    /// A range of a stripe that could not be read in one. `None`: some of it is lost.
    pub(crate) async fn read_in_parts(&self, stripe: &Arc<StripeMeta>, range: Range<u32>) -> Option<Vec<Bytes>> {
        let (mut parts, mut bytes) = (Parts::of(range)?, Vec::new());
        while let Some(part) = parts.0.pop() {
            match self.read_round(stripe, part.clone(), Faults::new()).await {
                Ok(read) => bytes.extend(read),
                Err(_) if parts.halve(part) => {}
                Err(_) => return None,
            }
        }
        failpoint::reached("client.read_in_parts");
        Some(bytes)
    }

    /// See [`crate::Upkeep::bad_ranges`]. The longest ranges are halved first, so the limit leaves them all equally coarse.
    pub(crate) async fn find_bad_ranges(&self, stripe: &StripeMeta, shard: u8) -> Vec<Range<u32>> {
        let mut untried = VecDeque::from_iter(std::iter::once(0..stripe.shard_bytes()));
        let mut bad = Vec::new();
        let mut failures = 0;
        while failures < FAILED_READS_MAX
            && let Some(range) = untried.pop_front()
        {
            let Err(fault) = self.get(stripe, shard, range.start, range.len() as u32).await else { continue };
            failures += 1;
            match Parts::of(range.clone()).filter(|_| fault == ShardFault::Corrupt) {
                Some(halves) => untried.extend(halves.0),
                None => bad.push(range),
            }
        }
        bad.extend(untried);
        bad.sort_by_key(|range| range.start);
        bad
    }

    /// All bytes of each of these shards, where they stand or decoded. `None`: some of them are lost. Faults of other shards are noted.
    pub(crate) async fn shards_in_parts(&self, stripe: &StripeMeta, shards: &[usize], faults: &mut Faults) -> Option<Vec<Bytes>> {
        let whole = 0..stripe.shard_bytes();
        let mut bytes: Vec<AlignedBuf> = shards.iter().map(|_| AlignedBuf::zeroed(whole.len())).collect();
        let mut parts = Parts::of(whole)?;
        while let Some(part) = parts.0.pop() {
            let (offset, len) = (part.start, part.len() as u32);
            let mut have: SmallVec<Have, 4> = SmallVec::new();
            for shard in shards {
                let piece = Piece { shard: *shard, offset, len };
                have.extend(self.get(stripe, *shard as u8, offset, len).await.ok().map(|bytes| Have { piece, bytes }));
            }
            let absent: SmallVec<usize, 4> = shards.iter().copied().filter(|s| have.iter().all(|h| h.piece.shard != *s)).collect();
            let avoid = absent.iter().fold(0, |bits, s| bits | 1 << s);
            let decoded = match absent.len() {
                0 => Some(Bytes::new()),
                _ => self.decode_blocks(stripe, &absent, part.clone(), &have, avoid, faults).await,
            };
            let Some(decoded) = decoded else {
                if parts.halve(part) {
                    continue;
                }
                return None;
            };
            let read = have.iter().map(|h| (h.piece.shard, &h.bytes[..]));
            for (shard, data) in read.chain(absent.iter().copied().zip(decoded.chunks_exact(part.len()))) {
                let at = shards.iter().position(|s| *s == shard).expect("it is one of them");
                bytes[at][part.start as usize..part.end as usize].copy_from_slice(data);
            }
        }
        failpoint::reached("client.rebuilt_in_parts");
        Some(bytes.into_iter().map(AlignedBuf::freeze).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_are_halved_at_blocks_down_to_one() {
        let halves = |range| Parts::of(range).map(|p| p.0);
        assert_eq!(halves(0..4096), None);
        assert_eq!(halves(5000..8192), None);
        assert_eq!(halves(4095..4097), Some(vec![4096..4097, 4095..4096]));
        assert_eq!(halves(0..12288), Some(vec![4096..12288, 0..4096]));
        assert_eq!(halves(100..1 << 20), Some(vec![524_288..1 << 20, 100..524_288]));
    }
}
