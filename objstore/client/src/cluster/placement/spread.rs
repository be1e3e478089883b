//! Decides from a stripe's counts per host that no shard has a better place. A scan asks this for every record.
//!
//! The counts only ever prove that nothing should move. Every other stripe gets the full search.
//! They know neither zones nor classes. A stripe that those concern has the shortcut of its [`super::topology::Policy`].

use crate::cluster::Cluster;
use crate::cluster::slot::Slots;
use holdfast_objstore_ec::placement::Site;
use holdfast_objstore_proto::{OsdId, StripeMeta};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The OSDs at one moment.
pub(crate) struct Spread<'a> {
    cluster: &'a Cluster,
    slots: Arc<Slots>,
    counts: Counts,
    has_zones: bool,
    defective: Vec<OsdId>,
}

impl<'a> Spread<'a> {
    pub fn of(cluster: &'a Cluster) -> Self {
        let slots = cluster.slots();
        let counts = Counts::new(slots.list.iter().map(|slot| (slot.osd, slot.site, !slot.leaving() && slot.failure().is_none())));
        let defective = slots.list.iter().filter(|slot| slot.has_defects()).map(|slot| slot.osd).collect();
        Spread { cluster, slots, counts, has_zones: !cluster.current_topology().zones.is_empty(), defective }
    }

    /// The shards that should move, as bits.
    pub fn crowded(&mut self, stripe: &StripeMeta) -> u64 {
        let is_even = !self.has_zones && self.counts.is_even(&stripe.osds) && self.cluster.stripe_class(stripe).is_none();
        let crowded = if is_even { 0 } else { self.cluster.crowded_shards(stripe) };
        let is_endangered = crowded == 0 && self.defective.iter().any(|osd| stripe.osds.contains(osd));
        if is_endangered { self.cluster.rescuable_shard(stripe, &self.slots) } else { crowded }
    }
}

/// Hosts and devices are numbered from 0.
#[derive(Default)]
struct Counts {
    /// By OSD id.
    places: Vec<Option<Place>>,
    hosts: Vec<Host>,
    /// For each device, the last `round` that had a shard on it.
    devices: Vec<u64>,
    round: u64,
}

#[derive(Clone, Copy)]
struct Place {
    host: usize,
    device: usize,
    /// It may take shards.
    is_open: bool,
}

#[derive(Clone, Copy, Default)]
struct Host {
    open_osds: usize,
    /// Of the current stripe.
    shards: usize,
    shards_on_open: usize,
}

/// Numbers keys in the order of their first appearance.
fn number<K: Ord>(numbers: &mut BTreeMap<K, usize>, key: K) -> usize {
    let next = numbers.len();
    *numbers.entry(key).or_insert(next)
}

impl Counts {
    /// `osds` are in order, each with whether it is open.
    fn new(osds: impl Iterator<Item = (OsdId, Site, bool)>) -> Counts {
        let (mut counts, mut hosts, mut devices) = (Counts::default(), BTreeMap::new(), BTreeMap::new());
        for (osd, site, is_open) in osds {
            let (host, device) = (number(&mut hosts, site.host), number(&mut devices, site));
            counts.places.resize(osd.0.into(), None);
            counts.places.push(Some(Place { host, device, is_open }));
            counts.hosts.resize(hosts.len(), Host::default());
            counts.hosts[host].open_osds += usize::from(is_open);
        }
        counts.devices = vec![0; devices.len()];
        counts
    }

    fn is_even(&mut self, osds: &[OsdId]) -> bool {
        self.round += 1;
        self.hosts.iter_mut().for_each(|host| (host.shards, host.shards_on_open) = (0, 0));
        for osd in osds {
            let Some(Some(place)) = self.places.get(usize::from(osd.0)) else { return false };
            if std::mem::replace(&mut self.devices[place.device], self.round) == self.round {
                return false;
            }
            self.hosts[place.host].shards += 1;
            self.hosts[place.host].shards_on_open += usize::from(place.is_open);
        }
        let most = self.hosts.iter().map(|host| host.shards).max().unwrap_or(0);
        self.hosts.iter().filter(|to| to.open_osds > to.shards_on_open).all(|to| to.shards + 1 >= most)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_objstore_base::sim::Rng;
    use holdfast_objstore_ec::placement::crowded;
    use holdfast_objstore_proto::DeviceId;
    use holdfast_objstore_proto::cluster::HostId;

    #[test]
    fn the_counts_agree_with_the_full_search() {
        let (mut rng, mut outcomes) = (Rng::new(7), [0; 2]);
        for _ in 0..3000 {
            let hosts = 1 + rng.below(8);
            let osd = |id: u16| {
                let host = rng.below(hosts) as u32;
                (OsdId(2 * id), Site { host: HostId(host), device: DeviceId(id.into()) }, rng.below(5) > 0)
            };
            let osds: Vec<_> = (0..16).map(osd).collect();
            let (used, others) = osds.split_at(1 + rng.below(14) as usize);
            let (homes, sites): (Vec<_>, Vec<_>) = used.iter().map(|osd| (osd.0, osd.1)).unzip();
            let free: Vec<_> = others.iter().filter(|osd| osd.2).map(|osd| osd.1).collect();
            let mut counts = Counts::new(osds.iter().copied());
            assert!(!counts.is_even(&[homes[0], homes[0]]) && !counts.is_even(&[OsdId(1)]));
            let is_even = counts.is_even(&homes);
            assert_eq!(is_even, crowded(&sites, &free) == 0, "{sites:?} beside {free:?}");
            outcomes[usize::from(is_even)] += 1;
        }
        assert!(outcomes.iter().all(|count| *count > 500), "{outcomes:?}");
    }
}
