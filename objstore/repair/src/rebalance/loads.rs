//! Chooses the moves of a rebalancing pass, without I/O.
//!
//! An OSD's load is its bytes divided by its weight. A move never makes its target fuller than its source, so moves cannot cycle.
//! A move never puts a shard beside more shards of its stripe, so fault tolerance takes precedence over balance.

use crate::census::stored_bytes;
use holdfast_objstore_client::{MoveFilter, Site, Usage};
use holdfast_objstore_proto::{OsdId, StripeMeta};
use std::collections::BTreeMap;

/// Loads that differ by less than this share of the mean count as equal.
const SLACK: f64 = 0.03;

/// The capacities by which data is shared out.
///
/// An OSD in a directory derives its capacity from the free space of its filesystem, so equal OSDs report different and changing
/// capacities. Until some OSD is half full, capacities within a quarter of each other therefore count as equal.
#[derive(Default)]
pub(super) struct Weights {
    capacities: BTreeMap<OsdId, u64>,
    weights: BTreeMap<OsdId, u64>,
    space_is_scarce: bool,
}

impl Weights {
    pub fn update(&mut self, osds: &[Usage]) {
        self.space_is_scarce |= osds.iter().any(|u| u.space.live > u.space.total / 2);
        let parts = if self.space_is_scarce { 50 } else { 4 };
        let similar = |a: u64, b: u64| a.abs_diff(b) <= a.max(b) / parts;
        // All are renewed together, because OSDs on one filesystem drift together.
        if osds.iter().any(|u| self.capacities.get(&u.osd).is_none_or(|known| !similar(*known, u.space.total))) {
            self.capacities = osds.iter().map(|u| (u.osd, u.space.total)).collect();
        }
        let mut by_size: Vec<(u64, OsdId)> = self.capacities.iter().map(|(osd, total)| (*total, *osd)).collect();
        by_size.sort_unstable();
        let mut weight = 0;
        self.weights.clear();
        for (total, osd) in by_size {
            if !similar(weight, total) {
                weight = total;
            }
            self.weights.insert(osd, weight);
        }
    }
}

struct Load {
    site: Site,
    weight: f64,
    bytes: f64,
    free: f64,
}

impl Load {
    fn with(&self, bytes: f64) -> f64 {
        (self.bytes + bytes) / self.weight
    }
}

pub(super) struct Loads(BTreeMap<OsdId, Load>);

impl Loads {
    pub fn new(osds: &[Usage], weights: &Weights, bytes: impl Fn(&Usage) -> u64) -> Loads {
        let load = |u: &Usage| {
            let weight = *weights.weights.get(&u.osd).filter(|weight| **weight > 0)? as f64;
            Some((u.osd, Load { site: u.site, weight, bytes: bytes(u) as f64, free: u.space.free as f64 }))
        };
        Loads(osds.iter().filter_map(load).collect())
    }

    /// Whether these are exactly its OSDs, and all are available.
    pub fn covers(&self, osds: &[Usage]) -> bool {
        osds.len() == self.0.len() && osds.iter().all(|u| u.responsive && self.0.contains_key(&u.osd))
    }

    pub fn resembles(&self, other: &Loads) -> bool {
        let slack = self.mean() * SLACK;
        self.0.values().zip(other.0.values()).all(|(a, b)| (a.with(0.0) - b.with(0.0)).abs() <= slack)
    }

    pub fn spread_percent(&self) -> u64 {
        let (min, max) = self.0.values().map(|l| l.with(0.0)).fold((f64::MAX, 0.0), |(min, max), load| (load.min(min), load.max(max)));
        if max > 0.0 { ((max - min) / self.mean() * 100.0).ceil() as u64 } else { 0 }
    }

    pub fn is_even(&self) -> bool {
        self.spread_percent() as f64 <= SLACK * 100.0
    }

    pub fn excess_bytes(&self) -> u64 {
        let mean = self.mean();
        self.0.values().map(|l| (l.bytes - mean * l.weight).max(0.0)).sum::<f64>() as u64
    }

    /// Chooses a shard and its new OSD, and counts the move as done. `allowed` judges the resulting record.
    pub fn take_move(
        &mut self,
        stripe: &StripeMeta,
        filter: Option<MoveFilter>,
        allowed: impl Fn(&StripeMeta) -> bool,
    ) -> Option<(usize, OsdId)> {
        // Spreading data without parity would make its files depend on every disk and host.
        if stripe.missing != 0 || stripe.is_bare() || stripe.code.m == 0 {
            return None;
        }
        let (bytes, slack) = (stored_bytes(stripe) as f64, self.mean() * SLACK);
        let homes: Vec<&Load> = stripe.osds.iter().map(|osd| self.0.get(osd)).collect::<Option<_>>()?;

        let mut moves = Vec::new();
        for (shard, from) in homes.iter().enumerate() {
            let mut others: Vec<Site> = homes.iter().map(|home| home.site).collect();
            let before = others.remove(shard).sharing(&others);
            let evens = |to: &Load| from.with(0.0) - to.with(0.0) > slack && from.with(-bytes) >= to.with(bytes) && to.free > 2.0 * bytes;
            let targets = self.0.iter().filter(|(osd, to)| evens(to) && !stripe.osds.contains(osd) && to.site.sharing(&others) <= before);
            let targets = targets.filter(|(osd, _)| filter.as_ref().is_none_or(|is_harmless| is_harmless(shard, **osd)));
            let gains = targets.map(|(osd, to)| (from.with(0.0) - to.with(0.0), shard, *osd));
            moves.extend(gains.max_by(|a, b| a.0.total_cmp(&b.0)));
        }

        moves.sort_by(|a, b| b.0.total_cmp(&a.0));
        let (_, shard, to) = moves.into_iter().find(|(_, shard, to)| {
            let mut after = stripe.clone();
            after.osds[*shard] = *to;
            allowed(&after)
        })?;

        self.change(stripe.osds[shard], -bytes, 0.0);
        self.change(to, bytes, -bytes);
        Some((shard, to))
    }

    fn change(&mut self, osd: OsdId, bytes: f64, free: f64) {
        if let Some(load) = self.0.get_mut(&osd) {
            load.bytes += bytes;
            load.free += free;
        }
    }

    fn mean(&self) -> f64 {
        self.0.values().map(|l| l.bytes).sum::<f64>() / self.0.values().map(|l| l.weight).sum::<f64>().max(1.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_objstore_proto::cluster::HostId;
    use holdfast_objstore_proto::shard::OsdSpace;
    use holdfast_objstore_proto::{DeviceId, StripeId};

    fn osds(totals_mib: [u64; 3]) -> Vec<Usage> {
        let usage = |(n, total): (u16, u64)| Usage {
            osd: OsdId(n),
            site: Site { host: HostId(n.into()), device: DeviceId(0) },
            responsive: true,
            leaving: false,
            returns: 0,
            space: OsdSpace { total: total << 20, free: total << 20, ..OsdSpace::default() },
        };
        (0..).zip(totals_mib).map(usage).collect()
    }

    #[test]
    fn shares_follow_capacity_and_ignore_the_drift_of_a_shared_filesystem() {
        // One shard stands for each stripe. Without parity, none would move.
        let code = holdfast_objstore_proto::Code::new(1, 1);
        let stripe = StripeMeta { code, osds: [OsdId(0)].into_iter().collect(), ..StripeMeta::bare(StripeId::default(), 4096) };
        let (mut stripes, mut weights) = (vec![stripe; 400], Weights::default());
        let mut pass = |osds: Vec<Usage>| {
            weights.update(&osds);
            let mut loads = Loads::new(&osds, &weights, |u| stripes.iter().filter(|s| s.osds[0] == u.osd).map(stored_bytes).sum());
            for stripe in &mut stripes {
                if let Some((shard, to)) = loads.take_move(stripe, None, |_| true) {
                    stripe.osds[shard] = to;
                }
            }
            [0, 1, 2].map(|osd| stripes.iter().filter(|s| s.osds[0] == OsdId(osd)).count())
        };
        let shares = pass(osds([1150, 1000, 2000]));
        assert!(shares.iter().zip([100, 100, 200]).all(|(have, want)| have.abs_diff(want) <= 3), "{shares:?}");
        assert_eq!(pass(osds([950, 1100, 1800])), shares);
    }
}
