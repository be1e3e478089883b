//! What the data and the metadata survive under zones and device classes.

use crate::census::Availability;
use crate::condition::Condition;
use crate::manager::Manager;
use crate::status::{ClusterStatus, Tolerance, list};
use holdfast_objstore_client::{Site, Survival, Upkeep, default_code, tolerance};
use holdfast_objstore_proto::cluster::{ClusterMap, HostId, NodeState};
use holdfast_objstore_proto::meta::Bucket;
use holdfast_objstore_proto::scan::survived;
use holdfast_objstore_proto::topology::Topology;
use holdfast_objstore_proto::{Code, OsdId};
use holdfast_objstore_repair::Census;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// With fewer zones, one of them holds the majority of the voters.
pub(crate) const ZONES_MIN: usize = 3;

/// How many more zones may fail in the worst case.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ZoneTolerance {
    pub data: u32,
    pub metadata: u32,
}

/// What new stripes survive on the OSDs that are `up`, in the weakest of the buckets in use. `None` without zones and classes.
pub fn survival_of_new(objects: &dyn Upkeep, buckets: &[(Bucket, bool)], default: Code, up: &dyn Fn(OsdId) -> bool) -> Option<Survival> {
    let topology = Some(objects.topology()).filter(|topology| topology.is_in_use())?;
    let used = buckets.iter().filter(|(_, is_used)| *is_used).map(|(bucket, _)| (bucket.code, topology.buckets.get(&bucket.id).copied()));
    let kinds: BTreeSet<_> = used.chain([(default, None)]).collect();
    let weakest =
        |a: Survival, b: Survival| Survival { zones: a.zones.min(b.zones), hosts: a.hosts.min(b.hosts), disks: a.disks.min(b.disks) };
    kinds.into_iter().map(|(code, class)| objects.outlook(code, class, up).survives).reduce(weakest)
}

/// The sites with each zone in the place of its hosts. `None` unless the cluster has enough zones to survive the loss of one.
pub(crate) fn by_zone(sites: &[Site], topology: &Topology) -> Option<Vec<Site>> {
    let named: BTreeSet<_> = topology.zones.values().collect();
    let zones = topology.zone_ids();
    let sites: Vec<Site> = sites.iter().map(|site| Site { host: zones.of(site.host), ..*site }).collect();
    (named.len() >= ZONES_MIN && sites.iter().any(|site| site.host != sites[0].host)).then_some(sites)
}

impl Manager {
    /// Runs after the tolerance in hosts is known. `working` has the host of each working replica, of which `needed` must be left.
    pub(crate) fn describe_zones(
        &self,
        status: &mut ClusterStatus,
        map: &ClusterMap,
        osds: &Availability,
        census: Option<&Census>,
        (working, needed): (Vec<HostId>, usize),
    ) {
        let (objects, topology) = (&*self.deps.objects, self.deps.objects.topology());
        if !topology.is_in_use() {
            return;
        }

        let buckets = self.store.service.status().buckets;
        let new = survival_of_new(objects, &buckets, map.code, &|osd| osds.serving.contains_key(&osd)).unwrap_or_default();
        status.tolerance.data = status.tolerance.data.weakest(Tolerance { hosts: new.hosts, disks: new.disks });

        if !map.nodes.values().any(|node| topology.zones.contains_key(&node.host_id)) {
            return;
        }
        let storing = map.nodes.values().filter(|node| (node.roles.osd || node.roles.meta) && node.state != NodeState::Joining);
        let unzoned: BTreeSet<_> = storing.filter(|node| !topology.zones.contains_key(&node.host_id)).map(|node| &node.host).collect();
        if !unzoned.is_empty() {
            status.zone_tolerance = Some(ZoneTolerance::default());
            return status.conditions.push(Condition::HostsWithoutZone(list(unzoned)));
        }

        // The stripes of a summarised span are placed as well as new ones.
        let stored = census.filter(|census| census.topology == topology.version).map_or(0, |census| census.zones.unwrap_or(u32::MAX));
        let zones = topology.zone_ids();
        let metadata = survived(working.into_iter().map(|host| zones.of(host)).collect(), needed);
        status.zone_tolerance = Some(ZoneTolerance { data: new.zones.min(stored).min(status.tolerance.data.hosts), metadata });

        if let Some(sites) = by_zone(&crate::layout(map), &topology) {
            let codes: BTreeSet<Code> = buckets.iter().map(|(bucket, _)| bucket.code).chain([map.code]).collect();
            let weak = codes.into_iter().filter(|code| tolerance(*code, &sites).hosts == 0);
            status.conditions.extend(weak.map(|code| Condition::CodeLosesZone(code, default_code(&sites))));
        }
    }
}
