//! Which bytes of a stripe are lost, when it has too few intact shards for a repair.
//!
//! A block of a data shard is lost if it is bad, and the same block is bad in more shards than the code can replace.

use crate::mend::shards_down;
use crate::repair::Shared;
use holdfast_objstore_base::units::BLOCK;
use holdfast_objstore_client::Examined;
use holdfast_objstore_proto::StripeMeta;
use std::ops::Range;

impl Shared {
    /// It reads only the suspect shards that their OSDs may still hold.
    pub(crate) async fn lost_ranges(&self, stripe: &StripeMeta) -> Vec<Range<u32>> {
        self.lost_with(stripe, self.queue.suspects_of(stripe.id)).await
    }

    /// Has the intact files of a stripe that cannot be repaired moved. A failure waits for the stripe's next retry.
    pub(crate) async fn salvage(&self, stripe: &StripeMeta, seen: Examined) {
        let lost = self.lost_with(stripe, seen.corrupt | seen.absent).await;
        if let Err(why) = self.records.salvage(stripe.id, lost).await {
            self.workers.repair.fail(format_args!("the intact files in {} have not moved yet: {why}", stripe.id));
        }
    }

    async fn lost_with(&self, stripe: &StripeMeta, suspects: u64) -> Vec<Range<u32>> {
        let gone = stripe.missing | shards_down(stripe, &self.objects.standing()) | self.queue.absent_of(stripe.id) & suspects;
        let mut bad = Vec::new();
        for shard in 0..stripe.code.n() {
            if (gone | suspects) >> shard & 1 == 0 {
                bad.push(Vec::new());
            } else if gone >> shard & 1 == 1 || stripe.is_external() {
                bad.push(Vec::from_iter(std::iter::once(0..stripe.shard_bytes())));
            } else {
                bad.push(self.objects.bad_ranges(stripe, shard as u8).await);
            }
        }
        lost_of(stripe, &bad)
    }
}

/// `bad` has the unreadable ranges of each shard, in whole blocks.
fn lost_of(stripe: &StripeMeta, bad: &[Vec<Range<u32>>]) -> Vec<Range<u32>> {
    let blocks = |ranges: &[Range<u32>]| Vec::from_iter(ranges.iter().flat_map(|range| range.clone().step_by(BLOCK)));
    let mut bad_shards = vec![0u8; stripe.shard_bytes() as usize / BLOCK];
    for at in bad.iter().flat_map(|ranges| blocks(ranges)) {
        bad_shards[at as usize / BLOCK] += 1;
    }
    let mut lost: Vec<Range<u32>> = Vec::new();
    for (shard, ranges) in (0..u32::from(stripe.code.k)).zip(bad) {
        let undecodable = blocks(ranges).into_iter().filter(|at| bad_shards[*at as usize / BLOCK] > stripe.code.m);
        for start in undecodable.map(|at| shard * stripe.shard_bytes() + at).filter(|start| *start < stripe.len) {
            let end = stripe.len.min(start + BLOCK as u32);
            match lost.last_mut() {
                Some(last) if last.end == start => last.end = end,
                _ => lost.push(start..end),
            }
        }
    }
    lost
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_objstore_proto::{Code, StripeId};

    #[test]
    fn a_block_is_lost_only_where_too_many_shards_are_bad() {
        // For each shard, one bit for each of its four blocks.
        let lost = |code: Code, len: u32, shards: &[u32]| {
            let ranges = |bits: &u32| Vec::from_iter((0..4).filter(|n| bits >> n & 1 == 1).map(|n| n * 4096..(n + 1) * 4096));
            let stripe = StripeMeta { code, ..StripeMeta::bare(StripeId::default(), len) };
            Vec::from_iter(lost_of(&stripe, &Vec::from_iter(shards.iter().map(ranges))).iter().map(|range| (range.start, range.end)))
        };
        assert_eq!(lost(Code::new(2, 1), 30_000, &[0b1111, 0b0010, 0]), [(4096, 8192), (20_480, 24_576)]);
        assert_eq!(lost(Code::new(2, 1), 30_000, &[0, 0b1111, 0b1111]), [(16_384, 30_000)]);
        assert_eq!(lost(Code::new(2, 1), 30_000, &[0b0001, 0b0010, 0b0100]), []);
        assert_eq!(lost(Code::new(1, 1), 16_000, &[0b1100, 0b1001]), [(12_288, 16_000)]);
    }
}
