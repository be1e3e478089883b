//! The row with the [`Topology`]. Each change also drops the entries of deleted buckets, removed hosts and removed OSDs.

use crate::commands::bucket;
use crate::state::fail::{Done, invalid};
use crate::state::feature::{Feature, Features};
use crate::state::keys;
use crate::state::record::{encode, load};
use crate::state::tx::Tx;
use crate::{KvRead, StateError, cluster_map, format_level, incarnation};
use holdfast_objstore_proto::meta::Reply;
use holdfast_objstore_proto::topology::{CLASSED_BUCKETS_MAX, Topology, TopologyChange, zone_name};
use std::collections::{BTreeMap, BTreeSet};

/// Its version has the present incarnation, so that a restored topology replaces the copies that processes hold.
pub fn topology(kv: &dyn KvRead) -> Result<Topology, StateError> {
    let mut topology: Topology = load(kv, &[keys::TOPOLOGY])?.unwrap_or_default();
    topology.version.incarnation = incarnation(kv)?;
    Ok(topology)
}

pub(crate) fn change(tx: &mut Tx, change: &TopologyChange) -> Done<Reply> {
    format_level(tx)?.require(Feature::Topology)?;
    let mut topology = topology(tx)?;

    match change {
        TopologyChange::Zone(host, name) => set(&mut topology.zones, *host, name.as_deref().map(zone_name).transpose().or_else(invalid)?),
        TopologyChange::OsdClass(osd, class) => set(&mut topology.osds, *osd, *class),
        TopologyChange::BucketClass(id, class) => {
            bucket::by_id(tx, *id)?;
            set(&mut topology.buckets, *id, *class);
        }
        TopologyChange::BucketFastClass(id, class) => {
            format_level(tx)?.require(Feature::FastClasses)?;
            bucket::by_id(tx, *id)?;
            set(&mut topology.fast_buckets, *id, *class);
        }
        TopologyChange::Compress(is_on) => {
            format_level(tx)?.require(Feature::Compression)?;
            topology.compression = topology.compression.turned(*is_on);
        }
    }
    for classes in [&mut topology.buckets, &mut topology.fast_buckets] {
        for (id, class) in std::mem::take(classes) {
            if tx.get(&keys::bucket(id))?.is_some() {
                classes.insert(id, class);
            }
        }
        if classes.len() > CLASSED_BUCKETS_MAX {
            return invalid(format!("at most {CLASSED_BUCKETS_MAX} buckets can have a device class"));
        }
    }
    if let Some(map) = cluster_map(tx)? {
        let hosts: BTreeSet<_> = map.nodes.values().map(|node| node.host_id).collect();
        topology.zones.retain(|host, _| hosts.contains(host));
        topology.osds.retain(|osd, _| map.osds.contains_key(osd));
    }

    topology.version.epoch += 1;
    tx.put(vec![keys::TOPOLOGY], encode(&topology));
    Ok(Reply::Done)
}

fn set<K: Ord, V>(entries: &mut BTreeMap<K, V>, key: K, value: Option<V>) {
    match value {
        Some(value) => entries.insert(key, value),
        None => entries.remove(&key),
    };
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::record::decode;
    use holdfast_objstore_proto::BucketId;
    use holdfast_objstore_proto::topology::DeviceClass;

    #[test]
    fn the_row_has_its_released_form_until_a_bucket_gets_a_fast_class() {
        let mut topology = Topology { buckets: [(BucketId(7), DeviceClass::Hdd)].into(), ..Topology::default() };
        let released = [1, 0, 0, 0, 0, 1, 7, 0];
        assert_eq!((&encode(&topology)[..], decode::<Topology>(&released).unwrap()), (&released[..], topology.clone()));

        topology.fast_buckets.insert(BucketId(7), DeviceClass::Ssd);
        let extended = [&released[..], &[1, 7, 1]].concat();
        assert_eq!((&encode(&topology)[..], decode::<Topology>(&extended).unwrap()), (&extended[..], topology));
    }

    #[test]
    fn the_row_records_that_compression_has_been_on() {
        let mut topology = Topology::default();
        for (is_on, end) in [(false, &[][..]), (true, &[0, 1]), (false, &[0, 2]), (false, &[0, 2]), (true, &[0, 1])] {
            topology.compression = topology.compression.turned(is_on);
            let row = [&[1, 0, 0, 0, 0, 0], end].concat();
            assert_eq!((&encode(&topology)[..], &decode::<Topology>(&row).unwrap()), (&row[..], &topology));
        }
    }
}
