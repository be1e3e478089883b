//! Measures the redundancy of the stored data from the stripe records.
//!
//! The layout alone says too little: stripes may predate a host or still refer to a removed OSD. A census reads no device. It runs when
//! the available OSDs change, and repeats only while some stripe is short of redundancy or waits to be moved.

use crate::manager::Manager;
use crate::protocol::Result;
use crate::status::Tolerance;
use holdfast_objstore_proto::cluster::{ClusterMap, HostId, OsdHealth};
use holdfast_objstore_proto::{DeviceId, OsdId, StripeId, StripeMeta};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

const PAGE: usize = 512;
/// A repeated census pauses this many times as long as it works.
const PAUSE_FACTOR: u32 = 20;

/// The OSDs that a census was taken with.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Availability {
    pub serving: BTreeMap<OsdId, (HostId, DeviceId)>,
    pub leaving: BTreeSet<OsdId>,
}

#[derive(Debug, Default)]
pub(crate) struct Census {
    pub osds: Availability,
    /// The applied log index and repair's backlog at the start.
    progress: (u64, usize),
    /// The tolerance of the weakest stripe. `None` without stripes.
    pub tolerance: Option<Tolerance>,
    /// Stripes that lack a shard, and those among them that lack too many to be read.
    pub degraded: u64,
    pub unreadable: u64,
    /// The OSDs that any stripe refers to.
    pub referenced: BTreeSet<OsdId>,
}

impl Census {
    pub fn new(osds: Availability) -> Census {
        Census { osds, ..Census::default() }
    }

    /// `suspects` has a bit for each shard that is known to be absent or corrupt.
    pub fn count(&mut self, stripe: &StripeMeta, suspects: u64) {
        self.referenced.extend(&stripe.osds);
        let intact = stripe.osds.iter().enumerate().filter(|(shard, _)| (stripe.missing | suspects) >> shard & 1 == 0);
        let sites: Vec<(HostId, DeviceId)> = intact.filter_map(|(_, osd)| self.osds.serving.get(osd).copied()).collect();
        let needed = usize::from(stripe.code.k);
        self.degraded += u64::from(sites.len() < stripe.osds.len());
        self.unreadable += u64::from(sites.len() < needed);
        let own = Tolerance::of(&sites, needed);
        self.tolerance = Some(self.tolerance.map_or(own, |others| others.weakest(own)));
    }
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
        self.census.lock().clone().filter(|census| census.osds == *osds)
    }

    pub(crate) async fn refresh_census(&self) -> Result<()> {
        let (map, repair) = (self.store.map(), self.deps.repair.progress());
        let osds = self.availability(&map);
        let backlog = repair.queued + repair.waiting + repair.lost;
        let progress = (self.store.log.applied(), backlog);
        let last = self.census_for(&osds);
        if let Some(last) = &last {
            let may_improve = || {
                let possible = osds.tolerance(&self.codes_in_use(&map));
                last.tolerance.is_some_and(|stored| stored.weakest(possible) != possible)
            };
            let unsettled = backlog > 0 || last.degraded > 0 || !last.referenced.is_disjoint(&osds.leaving);
            if last.progress == progress || !(unsettled || may_improve()) {
                return Ok(());
            }
        }
        let (mut census, mut after) = (Census { progress, ..Census::new(osds) }, None);
        let mut begun = Instant::now();
        while let Some(page) = self.next_stripes(&mut after).await? {
            page.iter().for_each(|stripe| census.count(stripe, self.deps.repair.suspects_of(stripe.id)));
            let factor = if last.is_some() { PAUSE_FACTOR } else { 1 };
            tokio::time::sleep((begun.elapsed() * factor).min(Duration::from_millis(200))).await;
            begun = Instant::now();
            if self.availability(&self.store.map()) != census.osds {
                return Ok(());
            }
        }
        *self.census.lock() = Some(Arc::new(census));
        Ok(())
    }

    /// The next page of stripes that have shards, or `None` at the end.
    pub(crate) async fn next_stripes(&self, after: &mut Option<StripeId>) -> Result<Option<Vec<Arc<StripeMeta>>>> {
        tokio::task::yield_now().await;
        self.store.confirm().await?;
        let mut page = self.store.service.stripes(*after, PAGE)?;
        let Some(last) = page.last() else { return Ok(None) };
        *after = Some(last.id);
        page.retain(|stripe| !stripe.is_bare() && !stripe.is_external());
        Ok(Some(page))
    }
}
