//! Whether the other hosts could take the shards of the host that stores most.
//!
//! This is an estimate from the OSDs' usage. It assumes that all stripes have the widest code in use.

use crate::manager::Manager;
use holdfast_objstore_client::{Usage, repair_reserve};
use holdfast_objstore_proto::cluster::HostId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct HostRebuild {
    pub host: String,
    pub possible: bool,
    /// The host's shards, and the space that repair may use on the other hosts.
    pub needed_bytes: u64,
    pub free_bytes: u64,
    /// The OSDs that the other hosts lack for one shard each.
    pub missing_osds: usize,
}

impl Manager {
    /// `None` with OSDs on fewer than two hosts, and while an OSD is unavailable.
    pub fn host_rebuild(&self) -> Option<HostRebuild> {
        let map = self.store.map();
        let osds: Vec<Usage> = self.deps.objects.usage().into_iter().filter(|osd| !osd.leaving).collect();

        let mut hosts = BTreeMap::<HostId, (u64, usize)>::new();
        for osd in &osds {
            let (bytes, count) = hosts.entry(osd.site.host).or_default();
            (*bytes, *count) = (*bytes + osd.space.live, *count + 1);
        }

        if hosts.len() < 2 || osds.iter().any(|osd| !osd.responsive) {
            return None;
        }
        let (largest, (needed_bytes, count)) = hosts.into_iter().max_by_key(|(_, size)| *size)?;
        let width = self.codes_in_use(&map).iter().map(|code| code.n()).max()?;

        // An OSD holds at most one shard of each stripe, however large it is.
        let per_osd_max = osds.iter().map(|osd| osd.space.live).sum::<u64>().div_ceil(width as u64);
        let free = osds.iter().filter(|osd| osd.site.host != largest).map(|osd| osd.space.free.saturating_sub(repair_reserve(&osd.space)));
        let free_bytes = free.map(|bytes| bytes.min(per_osd_max)).sum();
        let missing_osds = width.saturating_sub(osds.len() - count);

        let survives = self.availability(&map).tolerance(&self.codes_in_use(&map)).hosts > 0;
        let host = map.nodes.values().find(|node| node.host_id == largest)?.host.clone();
        Some(HostRebuild {
            host,
            possible: survives && missing_osds == 0 && free_bytes >= needed_bytes,
            needed_bytes,
            free_bytes,
            missing_osds,
        })
    }
}

impl std::fmt::Display for HostRebuild {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let lacking_mib = self.needed_bytes.saturating_sub(self.free_bytes).div_ceil(1 << 20);
        write!(f, "the largest host ({}) ", self.host)?;
        match (self.possible, self.missing_osds, lacking_mib) {
            (true, ..) => write!(f, "could be rebuilt on the others"),
            (false, 0, 0) => write!(f, "could not be rebuilt: a code in use does not survive the loss of a host"),
            (false, 0, mib) => write!(f, "has no spare host: a full rebuild would need {mib} MiB more"),
            (false, osds, _) => write!(f, "has no spare host: a full rebuild would need {osds} more OSDs"),
        }
    }
}
