//! Where the model's old stripes lie. A table of balanced random choices repeats, so any shard of any disk is found without a search.

use super::Model;
use holdfast_objstore_base::sim::Rng;
use holdfast_objstore_proto::shard::ShardKey;
use holdfast_objstore_proto::stripe::FULL_SHARD_BYTES;
use holdfast_objstore_proto::{Codec, OsdId, StripeId, StripeMeta};

const PERIOD: u64 = 12_000;

pub struct Placement {
    pub model: Model,
    first: StripeId,
    /// The OSDs of each stripe of one period.
    stripes: Vec<Vec<OsdId>>,
    /// For each OSD, its stripes of one period, in order, with the shard number.
    shards: Vec<Vec<(u64, u8)>>,
}

impl Placement {
    pub fn new(model: Model, first: StripeId) -> Self {
        let Model { hosts, disks_per_host, code, .. } = model;
        let (mut rng, mut stripes, mut shards) = (Rng::new(1), Vec::new(), vec![Vec::new(); hosts * disks_per_host]);
        for stripe in 0..PERIOD.min(model.stripes) {
            // Each host offers its emptiest disk before any host offers a second.
            let mut offers = Vec::new();
            for host in 0..hosts {
                let mut disks = Vec::from_iter(host * disks_per_host..(host + 1) * disks_per_host);
                disks.sort_by_cached_key(|osd| (shards[*osd].len(), rng.next_u64()));
                offers.extend(disks.into_iter().enumerate().map(|(rank, osd)| (rank, shards[osd].len(), rng.next_u64(), osd)));
            }
            offers.sort_unstable();
            let mut osds: Vec<OsdId> = offers[..code.n()].iter().map(|offer| OsdId(offer.3 as u16)).collect();
            osds.sort_by_cached_key(|_| rng.next_u64());
            for (shard, osd) in (0..).zip(&osds) {
                shards[usize::from(osd.0)].push((stripe, shard));
            }
            stripes.push(osds);
        }
        Self { model, first, stripes, shards }
    }

    pub fn id(&self, number: u64) -> StripeId {
        StripeId { counter: self.first.counter + number, ..self.first }
    }

    pub fn record(&self, id: StripeId) -> StripeMeta {
        let (code, osds) = (self.model.code, &self.stripes[((id.counter - self.first.counter) % PERIOD) as usize]);
        let len = u32::from(code.k) * FULL_SHARD_BYTES;
        StripeMeta { id, codec: Codec::for_code(code), code, len, digest: id.counter, osds: osds[..].into(), missing: 0 }
    }

    pub fn shards_on(&self, osd: OsdId) -> u64 {
        let (period, total) = (&self.shards[usize::from(osd.0)], self.model.stripes);
        total / PERIOD * period.len() as u64 + period.partition_point(|(stripe, _)| *stripe < total % PERIOD) as u64
    }

    pub fn nth_key(&self, osd: OsdId, n: u64) -> ShardKey {
        let period = &self.shards[usize::from(osd.0)];
        let (stripe, shard) = period[n as usize % period.len()];
        ShardKey { stripe: self.id(n / period.len() as u64 * PERIOD + stripe), shard }
    }
}
