//! The redundancy of the stored data, as one pass has counted it.
//!
//! The layout alone says too little: stripes may predate a host or still refer to a removed OSD.

use crate::by_osd::ByOsd;
use crate::repair::Shared;
use holdfast_objstore_base::units::BLOCK;
use holdfast_objstore_client::{Standing, Upkeep};
use holdfast_objstore_proto::cluster::{HostId, MapVersion};
use holdfast_objstore_proto::scan::Tolerance;
use holdfast_objstore_proto::{DeviceId, OsdId, StripeMeta};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::time::Instant;

/// The least time between two passes that only look for stripes outside their class.
const CLASS_CHECK_PAUSE: std::time::Duration = std::time::Duration::from_secs(30);

#[derive(Debug, Clone, Default)]
pub struct Census {
    /// The OSDs when the pass began, in order.
    pub osds: Vec<Standing>,
    /// Those of them that it counts as unavailable although they were in service.
    pub discounted: BTreeSet<OsdId>,
    /// The sites of the others that were in service.
    serving: ByOsd<(HostId, DeviceId)>,
    /// The tolerance of the weakest stripe. `None` without stripes.
    pub tolerance: Option<Tolerance>,
    /// Stripes that lack a shard, and those among them that lack too many to be read.
    pub degraded: u64,
    pub unreadable: u64,
    /// The unreadable stripes that would stay so even if every suspect shard were intact.
    pub unreachable: u64,
    /// Stripes that survive fewer failures than their code could on these OSDs.
    pub weak: u64,
    /// Stripes in another code than their bucket's. The tolerance may rise when they are rewritten or deleted.
    pub(crate) in_other_code: u64,
    /// The version of the topology when the pass began.
    pub topology: MapVersion,
    /// The zone failures that the weakest stripe survives, of those that the pass has read.
    pub zones: Option<u32>,
    /// Stripes with a shard outside their bucket's device class.
    pub outside_class: u64,
    /// Repair's count of repaired stripes when the pass began.
    pub(crate) repaired: u64,
    /// For each OSD that a stripe refers to, the bytes of those shards.
    pub bytes: BTreeMap<OsdId, u64>,
    /// The same while the pass runs.
    counted_bytes: ByOsd<u64>,
    /// It counts absent shards that repair has not examined yet.
    pub is_provisional: bool,
}

/// One shard with its record header.
pub(crate) fn stored_bytes(stripe: &StripeMeta) -> u64 {
    u64::from(stripe.shard_bytes()) + BLOCK as u64
}

impl Census {
    pub(crate) fn begin(objects: &dyn Upkeep, discounted: BTreeSet<OsdId>) -> Census {
        let osds = objects.standing();
        let is_up = |osd: OsdId| !discounted.contains(&osd) && osds.iter().any(|standing| standing.osd == osd && standing.up);
        let serving = objects.usage().iter().filter(|u| is_up(u.osd)).map(|u| (u.osd, (u.site.host, u.site.device))).collect();
        Census { osds, discounted, serving, topology: objects.topology().version, ..Census::default() }
    }

    /// Returns whether the stripe is placed as well as possible. `None` if no zone or class concerns it.
    pub(crate) fn count_placement(&mut self, objects: &dyn Upkeep, stripe: &StripeMeta, suspects: u64) -> Option<bool> {
        if self.topology.epoch == 0 {
            return None;
        }
        let serving = stripe.osds.iter().enumerate().filter(|(_, osd)| self.serving.contains_key(osd));
        let placed = objects.placed(stripe, serving.fold(0u64, |bits, (shard, _)| bits | 1 << shard) & !(stripe.missing | suspects))?;
        self.zones = Some(self.zones.map_or(placed.zones, |others| others.min(placed.zones)));
        self.outside_class += u64::from(placed.is_outside_class);
        Some(placed.is_best && !placed.is_outside_class)
    }

    /// Returns the stripe's own tolerance, if OSDs hold it. `suspects` has a bit for each shard that is known to be absent or corrupt.
    pub(crate) fn count(&mut self, stripe: &StripeMeta, suspects: u64) -> Option<Tolerance> {
        if stripe.is_bare() || stripe.is_external() {
            return None;
        }
        let intact = stripe.osds.iter().enumerate().filter(|(shard, _)| (stripe.missing | suspects) >> shard & 1 == 0);
        let sites: Vec<(HostId, DeviceId)> = intact.filter_map(|(_, osd)| self.serving.get(osd).copied()).collect();
        let needed = usize::from(stripe.code.k);
        self.degraded += u64::from(sites.len() < stripe.osds.len());
        self.unreadable += u64::from(sites.len() < needed);
        let is_reachable = |(shard, osd): &(usize, &OsdId)| stripe.missing >> shard & 1 == 0 && self.serving.contains_key(osd);
        self.unreachable += u64::from(sites.len() < needed && stripe.osds.iter().enumerate().filter(is_reachable).count() < needed);
        let own = Some(Tolerance::of(&sites, needed));
        let bytes = stored_bytes(stripe);
        self.add(own, stripe.osds.iter().map(|osd| (*osd, bytes)));
        own
    }

    pub(crate) fn add(&mut self, tolerance: Option<Tolerance>, bytes: impl IntoIterator<Item = (OsdId, u64)>) {
        self.tolerance = self.tolerance.into_iter().chain(tolerance).reduce(Tolerance::weakest);
        for (osd, bytes) in bytes {
            *self.counted_bytes.entry(osd).get_or_insert(0) += bytes;
        }
    }

    pub(crate) fn finish(&mut self) {
        self.bytes = self.counted_bytes.iter().map(|(osd, bytes)| (osd, *bytes)).collect();
    }

    pub fn refers_to(&self, osd: OsdId) -> bool {
        self.bytes.contains_key(&osd)
    }
}

impl Shared {
    /// Lowers the census to the stripes that were published since the latest pass began. A writer may have placed them during an
    /// outage, or from an old map. `next` is the empty census of a pass that begins now.
    pub(crate) fn count_published(&self, next: Option<&Census>) {
        if !self.config.networked {
            return;
        }
        let mut counted = self.walks.published.lock();
        let stripes = self.records.take_published();

        if let Some(late) = &mut *counted {
            if stripes.is_none() {
                (late.tolerance, late.zones) = (Some(Tolerance::default()), Some(0));
            }
            // A missing shard has usually arrived by now. The repair queue reports those stripes.
            for stripe in stripes.iter().flatten().filter(|stripe| stripe.missing == 0) {
                late.count(stripe, 0);
                late.count_placement(&*self.objects, stripe, 0);
            }

            if let Some(census) = self.walks.census.lock().as_mut().filter(|census| census.osds == late.osds) {
                let tolerance = census.tolerance.into_iter().chain(late.tolerance).reduce(Tolerance::weakest);
                let zones = census.zones.into_iter().chain(late.zones).min();
                if (tolerance, zones) != (census.tolerance, census.zones) {
                    let census = Arc::make_mut(census);
                    (census.tolerance, census.zones, census.weak) = (tolerance, zones, census.weak + 1);
                }
            }
        }

        if next.is_some() {
            *counted = next.cloned();
        }
    }

    /// Writers leave a bucket's class while it is full, or before they learn of it. No change of the OSDs reveals that, or the end of it.
    pub(crate) fn is_class_check_due(&self) -> bool {
        if self.objects.topology().buckets.is_empty() {
            return false;
        }
        let has_strays = self.walks.census.lock().as_ref().is_some_and(|census| census.outside_class > 0);
        let walk = self.walks.state();
        let has_rested = walk.recount_at <= Some(Instant::now()) && walk.ended_at.is_some_and(|at| at.elapsed() >= CLASS_CHECK_PAUSE);
        has_rested && self.is_idle() && !walk.is_quiet && (has_strays || walk.total != self.records.count())
    }

    pub(crate) fn is_current(&self, census: &Census) -> bool {
        !census.is_provisional && census.repaired == self.metrics.stripes.get()
    }

    /// Whether the last census found flaws that repair or a deletion may have removed since. In a networked cluster the manager decides.
    pub(crate) fn is_census_outdated(&self) -> bool {
        let has_flaws = |census: &Arc<Census>| census.degraded + census.weak + census.in_other_code > 0;
        let Some(census) = self.walks.census.lock().clone().filter(has_flaws) else { return false };
        let walk = self.walks.state();
        let is_current = self.is_current(&census);
        let due_at = if is_current { walk.recount_at } else { walk.rested_at };
        self.is_idle() && !walk.is_quiet && due_at <= Some(Instant::now()) && (!is_current || walk.total != self.records.count())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_objstore_proto::{Code, StripeId};

    #[test]
    fn the_weakest_stripe_sets_the_tolerance() {
        let serving = (0..6).map(|id| (OsdId(id), (HostId(u32::from(id) / 2), DeviceId(u64::from(id) % 2)))).collect();
        let mut census = Census { serving, ..Census::default() };
        for (last, suspects, hosts, disks, counts) in [(5, 0, 1, 2, (0, 0)), (9, 0, 0, 1, (1, 0)), (5, 0b111, 0, 0, (2, 1))] {
            let osds = [0, 1, 2, 3, 4, last].into_iter().map(OsdId).collect();
            census.count(&StripeMeta { code: Code::new(4, 2), osds, ..StripeMeta::bare(StripeId::default(), 1) }, suspects);
            assert_eq!((census.tolerance, (census.degraded, census.unreadable)), (Some(Tolerance { hosts, disks }), counts));
        }
    }
}
