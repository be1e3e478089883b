//! What is left for a user of the space on all OSDs.
//!
//! What always holds: a stripe needs n *distinct* OSDs, so one that is much larger than the others counts only as far as the others
//! can keep up. The bound is exact for shards small against an OSD.
//! What it leaves out: record headers, and that small stripes are kept as whole copies.

use super::hosts::Hosts;
use super::plan::Known;
use crate::UsableSpace;
use crate::cluster::Cluster;
use crate::cluster::slot::Slot;
use crate::space::Supply;
use holdfast_objstore_proto::cluster::HostId;
use holdfast_objstore_proto::shard::OsdSpace;
use holdfast_objstore_proto::stripe::{STRIPE_BYTES_MAX, shard_bytes};
use holdfast_objstore_proto::{Code, StripeId};
use smallvec::SmallVec;
use std::time::Duration;

/// An OSD that takes longer keeps its last report.
const REFRESH_WAIT: Duration = Duration::from_millis(500);

/// The reports of the OSDs that take new stripes, sorted by failure domain.
type Reports = SmallVec<(HostId, OsdSpace), 16>;

/// The bytes of data that fit into one figure of the reports.
fn usable(reports: &Reports, code: Code, of: fn(&OsdSpace) -> u64) -> u64 {
    let protected = Hosts::of(reports.iter().map(|(host, _)| *host)).protect(code);
    let by_osds = shard_bytes_max(reports.iter().map(|(_, s)| of(s)).collect(), code.n());
    code.k as u64 * if protected { cap_by_hosts(by_osds, reports, of, code) } else { by_osds }
}

impl Cluster {
    /// An unreachable OSD keeps its last known space, so that an outage does not look like a full cluster.
    fn has_report(&self, slot: &Slot) -> bool {
        if self.is_networked() { slot.service.space().total > 0 } else { slot.failure().is_none() }
    }

    fn reports(&self, code: Code) -> Reports {
        let by_zone = self.slots().zones().is_some_and(|zones| zones.protect(code));
        let domain = |s: &Slot| if by_zone { s.zone() } else { s.site.host };
        let mut reports: Reports =
            self.slots().list.iter().filter(|s| self.has_report(s) && !s.leaving()).map(|s| (domain(s), s.service.space())).collect();
        reports.sort_unstable_by_key(|(host, _)| *host);
        // The survivor alone limits what fits, as if its partner were its equal.
        if reports.len() == 1 && code.m > 0 && self.slots().survivor().is_some() {
            reports.push(reports[0]);
        }
        reports
    }

    pub(crate) fn usable_space(&self, code: Code) -> UsableSpace {
        let reports = self.reports(code);
        let (stored, is_complete) = (self.stored_bytes(code, |s| self.has_report(s)), reports.len() == self.slots().list.len());
        let Some(code) = code.narrowed(reports.len()) else { return UsableSpace::default() };
        let (total, free) = (usable(&reports, code, |s| s.total), usable(&reports, code, |s| s.free));
        // Without some OSDs, new stripes may be narrower than the stored ones. That lowers the free space, and not the usage.
        let used = if is_complete { stored.min(total.saturating_sub(free)) } else { stored };
        UsableSpace { total: total.max(used + free), used, free, free_own: usable(&reports, code, |s| s.free_own) }
    }

    pub(crate) fn supply(&self, code: Code) -> Supply {
        if let Some(store) = self.external() {
            let space = crate::cluster::external::space(&**store);
            return Supply::new(Code::new(1, 0), space.total, space.free, space.free);
        }
        let mut reports = self.reports(code);
        let Some(code) = code.narrowed(reports.len()) else { return Supply::default() };
        let segment_bytes = self.profile().segment_bytes;
        for (_, space) in &mut reports {
            // A shard cannot be divided among the last bytes of several OSDs.
            space.sure = space.sure.saturating_sub(segment_bytes.min(shard_bytes(code, STRIPE_BYTES_MAX).into()));
        }
        let staying = self.slots().list.iter().filter(|s| !s.leaving()).count().max(reports.len());
        let sum = |of| usable(&reports, code, of);
        Supply {
            known_percent: (100 * reports.len() / staying) as u64,
            ..Supply::new(code, sum(|s| s.total), sum(|s| s.free), sum(|s| s.sure))
        }
    }

    pub(crate) async fn refresh_reports(&self) {
        let slots = self.slots();
        let refreshes = Vec::from_iter(slots.list.iter().filter(|s| s.failure().is_none()).map(|s| s.service.refresh_space()));
        let _ = tokio::time::timeout(REFRESH_WAIT, futures::future::join_all(refreshes)).await;
    }

    /// The data bytes, if all stripes have the code `wanted`. It extrapolates from the OSDs whose usage `is_known`.
    fn stored_bytes(&self, wanted: Code, is_known: impl Fn(&Slot) -> bool) -> u64 {
        let slots = self.slots();
        let Some(code) = wanted.narrowed(slots.list.len()) else { return 0 };
        // The shards of a lost OSD would count twice once they are rebuilt.
        let counted = slots.list.iter().filter(|s| is_known(s) && !(s.leaving() && s.failure().is_some()));
        let (osds, live) = counted.fold((0, 0), |(osds, live), s| (osds + 1, live + s.service.space().live));
        live / code.n().min(osds).max(1) as u64 * u64::from(code.k)
    }
}

impl Cluster {
    /// The OSDs that the usable space counts with their last known figures, because they are out of service.
    pub fn unreachable_osds(&self) -> usize {
        let is_stale = |s: &Slot| self.is_networked() && s.service.space().total > 0 && s.failure().is_some();
        self.slots().list.iter().filter(|s| is_stale(s) && !s.leaving()).count()
    }

    /// The code that a full-sized stripe of a bucket with the code `wanted` gets now, or why it cannot be written.
    pub fn write_code(&self, wanted: Code) -> crate::Result<Code> {
        self.fit(&self.slots(), |_| true, wanted, STRIPE_BYTES_MAX, &Known::default()).map(|(code, _)| code)
    }

    pub(crate) async fn neighbours_of(&self, stripes: Vec<StripeId>) -> Vec<Option<u64>> {
        let slots = self.slots();
        let in_service = slots.list.iter().filter(|s| s.failure().is_none() && !s.leaving());
        let Some(shortest) = in_service.min_by_key(|s| (s.service.space().free, s.osd)) else { return vec![None; stripes.len()] };
        let asked = stripes.len();
        match shortest.service.segments(stripes).await {
            Ok(segments) => segments.into_iter().map(|s| Some((shortest.osd.0 as u64) << 32 | s? as u64)).collect(),
            Err(_) => vec![None; asked],
        }
    }
}

/// The largest t for which `n` shards of `t` bytes in all, cut at will, fit distinct OSDs: Σ min(room, t) ≥ n·t.
fn shard_bytes_max(mut rooms: SmallVec<u64, 16>, n: usize) -> u64 {
    rooms.sort_unstable_by(|a, b| b.cmp(a));
    let mut rest: u128 = rooms.iter().map(|r| *r as u128).sum();
    // OSDs larger than the answer take one shard of every stripe; the others share what is left.
    for (larger, room) in rooms.iter().take(n).enumerate() {
        let t = rest / (n - larger) as u128;
        if *room as u128 <= t {
            return t as u64;
        }
        rest -= *room as u128;
    }
    rooms.get(n - 1).copied().unwrap_or(0)
}

/// The largest t up to `limit` that also fits with at most m shards of each stripe on one host. `osds` is sorted by host.
fn cap_by_hosts<S>(limit: u64, osds: &[(HostId, S)], room: fn(&S) -> u64, code: Code) -> u64 {
    let fits = |t: u64| {
        let hosts = osds.chunk_by(|a, b| a.0 == b.0).map(|host| host.iter().map(|(_, s)| room(s).min(t) as u128).sum::<u128>());
        hosts.map(|bytes| bytes.min(code.m as u128 * t as u128)).sum::<u128>() >= code.n() as u128 * t as u128
    };
    if fits(limit) {
        return limit;
    }
    let (mut fitting, mut too_large) = (0, limit);
    while too_large - fitting > 1 {
        let middle = fitting + (too_large - fitting) / 2;
        if fits(middle) {
            fitting = middle;
        } else {
            too_large = middle;
        }
    }
    fitting
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_host_limits_the_usable_space() {
        let cap = |rooms: &[u64], code: Code| {
            let osds: Vec<(HostId, u64)> = rooms.iter().enumerate().map(|(at, room)| (HostId(at as u32 / 2), *room)).collect();
            cap_by_hosts(shard_bytes_max(rooms.into(), code.n()), &osds, |room| *room, code)
        };
        assert_eq!(cap(&[1000, 1000, 100, 100], Code::new(1, 1)), 200);
        assert_eq!(cap(&[900, 900, 0, 0], Code::new(1, 1)), 0);
        assert_eq!(cap(&[100; 6], Code::new(4, 2)), 100);
    }

    #[test]
    fn distinct_osds_bound_what_a_large_one_is_worth() {
        let t = |rooms: &[u64], n| shard_bytes_max(rooms.into(), n);
        assert_eq!(t(&[100, 100, 100], 3), 100);
        assert_eq!(t(&[1000, 100, 100], 3), 100, "every stripe needs all three");
        assert_eq!(t(&[1000, 100, 100], 2), 200, "the large one is in every stripe, the small ones share the rest");
        assert_eq!(t(&[100, 100, 100, 100], 2), 200);
        assert_eq!(t(&[70], 1), 70);
        assert_eq!(t(&[10, 20, 30, 40], 1), 100);
        assert_eq!(t(&[0, 50, 50], 3), 0);
    }
}
