//! What a scan of the stripe records leaves for the next one. `docs/design/repair.md` describes its use.
//!
//! A *span* is 4,096 consecutive stripe ids. Its digest is a sum over its shards, so the metadata and each OSD can keep theirs current
//! with one addition per change. The hash functions are part of format level 3. They detect accidents, not forgery.

use crate::cluster::HostId;
use crate::shard::ShardKey;
use crate::{DeviceId, InodeId, OsdId, StripeId, StripeMeta};
use serde::{Deserialize, Serialize};

pub const SPAN_IDS: u64 = 4096;

/// The first id of the span that contains `id`.
pub fn first_of(id: StripeId) -> StripeId {
    StripeId { counter: id.counter & !(SPAN_IDS - 1), ..id }
}

/// The last id of the span that contains `id`.
pub fn last_of(id: StripeId) -> StripeId {
    StripeId { counter: id.counter | (SPAN_IDS - 1), ..id }
}

/// The first id of the following span, if there is one.
pub fn after_span(id: StripeId) -> Option<StripeId> {
    Some(StripeId::from_bytes(u128::from_be_bytes(last_of(id).to_bytes()).checked_add(1)?.to_be_bytes()))
}

/// Adds `value` to a running hash, with the output function of SplitMix64.
pub fn mix(hash: u64, value: u64) -> u64 {
    let x = (hash ^ value).wrapping_add(0x9e37_79b9_7f4a_7c15);
    let x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}

/// One shard's part of [`HeldSpan::digest`].
pub fn key_hash(ShardKey { stripe, shard }: ShardKey) -> u64 {
    mix(mix(mix(0, (u64::from(stripe.incarnation) << 32) | u64::from(stripe.group)), stripe.counter), shard.into())
}

/// Turns the digest of one OSD's keys into its part of [`SpanSummary::digest`]. The factor is odd, so no difference is lost.
pub fn placed_on(osd: OsdId, digest: u64) -> u64 {
    digest.wrapping_mul(mix(0, osd.0.into()) | 1)
}

/// One record's part of [`SpanSummary::digest`]. Zero if no OSD holds a shard of it.
pub fn stripe_digest(stripe: &StripeMeta) -> u64 {
    let shards = stripe.osds.iter().enumerate().filter(|(_, osd)| **osd != OsdId::EXTERNAL);
    shards.map(|(shard, osd)| placed_on(*osd, key_hash(ShardKey { stripe: stripe.id, shard: shard as u8 }))).fold(0, u64::wrapping_add)
}

/// What one OSD holds of a span.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldSpan {
    pub first: StripeId,
    pub digest: u64,
    /// The shards' bytes before compression, with one block for each header.
    pub bytes: u64,
}

/// Says that every record of a span was complete, well placed and in its bucket's code. It says nothing about what the OSDs hold.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpanSummary {
    pub first: StripeId,
    /// A hash of the OSDs that the placement was judged with.
    pub layout: u64,
    pub digest: u64,
    /// The records that are not bare.
    pub stripes: u32,
    /// The tolerance of the weakest stripe. `None` if no OSD holds a shard of the span.
    pub tolerance: Option<Tolerance>,
    /// A stripe that tolerates the fewest hosts, and one that tolerates the fewest disks. Without a tolerance, any records.
    pub witnesses: [StripeId; 2],
}

/// The chunk that the search for fragmented chunks has reached.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompactionCursor {
    pub ino: InodeId,
    pub index: u32,
}

/// The usage at which rebalancing found nothing to move.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Balance {
    pub layout: u64,
    pub bytes: Vec<(OsdId, u64)>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ScanResult {
    /// Has no effect if the span's records have changed since the scan read them.
    Span(SpanSummary),
    Balance(Balance),
    /// Lists the stripes of this span that have shards, so that scans need not read its packed ones.
    Sharded(StripeId),
    Compaction(CompactionCursor),
    Scrubs(Box<crate::scrub::ScrubRecord>),
}

/// How many more hosts, or else disks, may fail in the worst case.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tolerance {
    pub hosts: u32,
    pub disks: u32,
}

impl Tolerance {
    /// The tolerance of a stripe or a Raft group that needs `needed` of the parts at `sites`.
    pub fn of(sites: &[(HostId, DeviceId)], needed: usize) -> Tolerance {
        Tolerance { hosts: survived(sites.iter().map(|site| site.0).collect(), needed), disks: survived(sites.to_vec(), needed) }
    }

    pub fn weakest(self, other: Tolerance) -> Tolerance {
        Tolerance { hosts: self.hosts.min(other.hosts), disks: self.disks.min(other.disks) }
    }
}

/// How many failure domains may be lost while `needed` parts are left. `domains` has the domain of each part.
pub fn survived<D: Ord>(mut domains: Vec<D>, needed: usize) -> u32 {
    domains.sort_unstable();
    let mut sizes: Vec<usize> = domains.chunk_by(|a, b| a == b).map(<[D]>::len).collect();
    sizes.sort_unstable();
    let (mut left, mut failures) = (domains.len(), 0);
    while let Some(largest) = sizes.pop().filter(|largest| left - largest >= needed) {
        left -= largest;
        failures += 1;
    }
    failures
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_digest_depends_on_which_osd_holds_which_shard() {
        // The first output of SplitMix64 for the seed 0.
        assert_eq!(mix(0, 0), 0xe220_a839_7b1d_cdaf);
        let on = |counter, osds: [u16; 2]| {
            let id = StripeId { incarnation: 1, group: 0, counter };
            stripe_digest(&StripeMeta { osds: osds.into_iter().map(OsdId).collect(), ..StripeMeta::bare(id, 1) })
        };
        let digests = [on(1, [0, 1]), on(1, [1, 0]), on(1, [0, 2]), on(2, [0, 1]), 0];
        assert_eq!(std::collections::BTreeSet::from(digests).len(), digests.len());
    }
}
