//! What the simulator knows about the stored data from the OSDs themselves. The metadata only says which stripes to look for.

use crate::search::site::{Disk, Site};
use holdfast_fs_node::Tolerance;
use holdfast_objstore_proto::shard::{ShardKey, ShardService};
use holdfast_objstore_proto::{OsdId, StripeId, StripeMeta};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// How many of the domains may fail, given the shards in each. `None` if fewer than `needed` are left already.
pub fn survived(mut shards: Vec<usize>, needed: usize) -> Option<usize> {
    shards.sort_unstable();
    (0..=shards.len()).rev().find(|lost| shards[..shards.len() - lost].iter().sum::<usize>() >= needed)
}

/// The disks that work: their host runs, and their device is there.
pub fn working_disks(site: &Site) -> Vec<Disk> {
    let works = |disk: &Disk| site.is_running(disk.host) && !site.devices(disk.host).is_lost(disk.device);
    site.disks().into_iter().filter(|disk| works(disk) && disk.state.as_ref().is_some_and(|state| state.failure().is_none())).collect()
}

pub struct Facts {
    /// The host of each shard that is on a working disk.
    held: BTreeMap<(OsdId, ShardKey), usize>,
    pub stripes: Vec<Arc<StripeMeta>>,
    hosts: usize,
}

impl Facts {
    /// `None` without a leader.
    pub async fn gather(site: &Site) -> Option<Facts> {
        let mut held = BTreeMap::new();
        for disk in working_disks(site) {
            let keys = disk.state?.osd.as_ref()?.list(None, usize::MAX).await.unwrap_or_default();
            held.extend(keys.into_iter().map(|key| ((disk.osd, key), disk.host)));
        }
        let service = site.background()?.service.clone();
        let mut stripes = service.stripes(None, usize::MAX).ok()?;
        stripes.retain(|stripe| !stripe.is_bare());
        Some(Facts { held, stripes, hosts: site.hosts() })
    }

    /// What a stripe survives without the host `absent`. `None` if it cannot be read.
    pub fn tolerance(&self, stripe: &StripeMeta, absent: Option<usize>) -> Option<Tolerance> {
        let (mut by_host, mut by_disk) = (vec![0; self.hosts], BTreeMap::<OsdId, usize>::new());
        for (shard, osd) in (0..).zip(&stripe.osds) {
            if let Some(host) = self.held.get(&(*osd, ShardKey { stripe: stripe.id, shard })).filter(|host| Some(**host) != absent) {
                by_host[*host] += 1;
                *by_disk.entry(*osd).or_default() += 1;
            }
        }
        let needed = stripe.code.k.into();
        Some(Tolerance { hosts: survived(by_host, needed)? as u32, disks: survived(by_disk.into_values().collect(), needed)? as u32 })
    }

    /// A shard that a record relies on and that its OSD lacks.
    pub fn lacking(&self) -> Option<String> {
        self.stripes.iter().find_map(|stripe| {
            let lacks = |(shard, osd): &(u8, &OsdId)| {
                stripe.missing >> shard & 1 == 0 && !self.held.contains_key(&(**osd, ShardKey { stripe: stripe.id, shard: *shard }))
            };
            let (shard, osd) = (0..).zip(&stripe.osds).find(lacks)?;
            let found = Vec::from_iter(self.held.keys().filter(|(_, key)| key.stripe == stripe.id).map(|(osd, key)| (osd.0, key.shard)));
            Some(format!("{osd} lacks shard {shard} of {stripe:?}; these OSDs have these shards: {found:?}"))
        })
    }
}

/// The length of every stripe that has a shard on a working disk.
pub async fn stored(site: &Site) -> BTreeMap<StripeId, u64> {
    let (mut lengths, mut seen) = (BTreeMap::new(), BTreeSet::new());
    for osd in working_disks(site).iter().filter_map(|disk| disk.state.as_ref()?.osd.as_ref()) {
        for key in osd.list(None, usize::MAX).await.unwrap_or_default().into_iter().filter(|key| seen.insert(key.stripe)) {
            lengths.extend(osd.look(key).await.map(|head| (key.stripe, head.stripe_len.into())));
        }
    }
    lengths
}

/// The bytes of the metadata's own snapshots, which a single process keeps on its OSDs.
pub fn own_bytes(site: &Site) -> u64 {
    site.background().and_then(|leader| leader.service.status().snapshot).map_or(0, |snapshot| snapshot.bytes + 65536)
}
