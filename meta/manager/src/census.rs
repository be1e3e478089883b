//! Decides when the redundancy of the stored data is counted again. The scan of [`holdfast_objstore_repair::Repair`] counts it.
//!
//! A change of the available OSDs starts a scan. The count repeats only while some stripe is short of redundancy or waits to be moved.

use crate::manager::Manager;
use crate::protocol::Result;
use holdfast_objstore_proto::cluster::{ClusterMap, HostId, OsdHealth};
use holdfast_objstore_proto::{Code, DeviceId, OsdId, StripeId, StripeMeta};
use holdfast_objstore_repair::Census;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::time::Instant;

const PAGE: usize = 512;

/// The OSDs that both the map and the leader consider available, and those that are leaving.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Availability {
    pub serving: BTreeMap<OsdId, (HostId, DeviceId)>,
    pub leaving: BTreeSet<OsdId>,
}

impl Manager {
    pub(crate) fn availability(&self, map: &ClusterMap) -> Availability {
        let site = |id: OsdId| {
            let osd = map.osds.get(&id).filter(|osd| osd.health == OsdHealth::Up)?;
            Some((id, (map.nodes.get(&osd.node)?.host_id, osd.device)))
        };
        Availability {
            serving: self.deps.objects.standing().iter().filter(|standing| standing.up).filter_map(|standing| site(standing.osd)).collect(),
            leaving: map.osds.iter().filter(|(_, osd)| osd.is_leaving()).map(|(id, _)| *id).collect(),
        }
    }

    /// The last census, if it was taken with these OSDs.
    pub(crate) fn census_for(&self, osds: &Availability) -> Option<Arc<Census>> {
        self.deps.repair.census().filter(|census| {
            let mut counted = census.osds.iter().filter(|s| s.osd != OsdId::EXTERNAL);
            counted.all(|s| {
                (s.up && !census.discounted.contains(&s.osd), s.leaving)
                    == (osds.serving.contains_key(&s.osd), osds.leaving.contains(&s.osd))
            })
        })
    }

    pub(crate) fn refresh_census(&self) {
        let (repair, map) = (&self.deps.repair, self.store.map());
        let osds = self.availability(&map);
        repair.discount(self.answering_but_down(&osds));

        if repair.is_scanning() {
            return;
        }

        let queue = repair.progress();
        let backlog = queue.queued + queue.waiting + queue.lost;
        let progress = Some((self.store.log.applied(), backlog));

        if let Some(last) = repair.census().filter(|last| !last.is_provisional) {
            let may_improve = || {
                if self.deps.objects.topology().is_in_use() {
                    return last.weak > 0;
                }
                let possible = osds.tolerance(&self.cached_codes_in_use(&map));
                last.tolerance.is_some_and(|stored| stored.weakest(possible) != possible)
            };
            let unsettled = backlog > 0 || last.degraded > 0 || osds.leaving.iter().any(|osd| last.refers_to(*osd));
            if *self.census_asked_at.lock() == progress || !(unsettled || may_improve()) {
                return;
            }
        }

        *self.census_asked_at.lock() = progress;
        repair.scan_soon();
    }

    /// An idle leader does not list its buckets again.
    fn cached_codes_in_use(&self, map: &ClusterMap) -> BTreeSet<Code> {
        let applied = self.store.log.applied();
        let mut cached = self.census_codes.lock();
        cached.take_if(|(listed_at, default, _)| *listed_at != applied || *default != map.code);
        cached.get_or_insert_with(|| (applied, map.code, self.codes_in_use(map))).2.clone()
    }

    /// The OSDs that answer the leader while the map has them down, for longer than a returning node takes to report.
    fn answering_but_down(&self, osds: &Availability) -> BTreeSet<OsdId> {
        let answering = self.deps.objects.standing().into_iter().filter(|s| s.up && s.osd != OsdId::EXTERNAL);
        let mut since = self.answering_since.lock();
        *since = answering
            .filter(|s| !osds.serving.contains_key(&s.osd))
            .map(|s| (s.osd, since.get(&s.osd).copied().unwrap_or_else(Instant::now)))
            .collect();
        since.iter().filter(|(_, at)| at.elapsed() >= 2 * self.deps.config.down_after).map(|(osd, _)| *osd).collect()
    }

    /// The next page of stripes that have shards, or `None` at the end.
    pub(crate) async fn next_stripes(&self, after: &mut Option<StripeId>) -> Result<Option<Vec<Arc<StripeMeta>>>> {
        tokio::task::yield_now().await;
        self.store.confirm().await?;
        let mut page: Vec<_> = self.store.service.stripes_with_buckets(*after, PAGE)?.into_iter().map(|(stripe, _)| stripe).collect();
        let Some(last) = page.last() else { return Ok(None) };
        *after = Some(last.id);
        page.retain(|stripe| !stripe.is_bare() && !stripe.is_external());
        Ok(Some(page))
    }
}
