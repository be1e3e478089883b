//! Finds the devices that are slow or have defects, and keeps new shards off them.
//!
//! Fault tolerance comes first: an impaired OSD is passed over only for one that places the stripe as well, zones and classes included.

use super::lagging::judge_crawling;
use crate::Impairment;
use crate::cluster::Cluster;
use crate::cluster::placement::topology::Policy;
use crate::cluster::slot::{Slot, Slots};
use holdfast_objstore_ec::placement::{Candidate, place_one, without};
use holdfast_objstore_proto::shard::OsdProfile;
use holdfast_objstore_proto::{OsdId, StripeId};

/// The inner tracks of a hard disk have half the rate of the outer ones, and models differ as much again.
const SLOW_TIMES_MIN: u32 = 5;
/// A sound hard disk needs less, also one that is not recognised and stands among SSDs.
const SLOW_SERVICE_US_MIN: u32 = 25_000;
/// One bad shard must not condemn a disk.
const TRIED_SHARDS_MAX: usize = 3;

impl Cluster {
    /// Sets the impairment of each slot. The refresh of [`Cluster::profile`] calls it.
    pub(crate) fn judge_devices(&self) {
        let slots = self.slots();
        let profiles: Vec<_> =
            slots.list.iter().map(|slot| if slot.failure().is_none() { slot.service.profile() } else { OsdProfile::default() }).collect();
        for ((slot, impairment), crawling) in slots.list.iter().zip(judge(&profiles)).zip(judge_crawling(&slots)) {
            slot.set_impairment(impairment.or(crawling.map(|times| Impairment::Slow { times })));
        }
    }

    /// Whether an OSD in service fails to read any of its first few shards. This finds a dead disk on a node that cannot probe it.
    pub async fn fails_reads(&self, osd: OsdId) -> bool {
        let Some(slot) = self.slot(osd).filter(|slot| slot.failure().is_none()) else { return false };
        let Ok(keys) = slot.service.list(None, TRIED_SHARDS_MAX).await else { return true };
        for key in &keys {
            if slot.service.look(*key).await.is_ok() {
                return false;
            }
        }
        !keys.is_empty()
    }
}

/// Compares each device with the median of its kind. Fewer than half of them can therefore be slow.
fn judge(profiles: &[OsdProfile]) -> Vec<Option<Impairment>> {
    let medians = [false, true].map(|is_hard_disk| {
        let peers = profiles.iter().filter(|peer| peer.is_hard_disk == is_hard_disk && peer.health.service_us > 0);
        let mut times: Vec<u32> = peers.map(|peer| peer.health.service_us).collect();
        times.sort_unstable();
        times.get(times.len() / 2).copied()
    });
    let of = |OsdProfile { health, is_hard_disk, .. }: &OsdProfile| {
        if health.has_defects {
            return Some(Impairment::Defects);
        }
        let times = health.service_us / medians[usize::from(*is_hard_disk)]?;
        (times >= SLOW_TIMES_MIN && health.service_us >= SLOW_SERVICE_US_MIN).then_some(Impairment::Slow { times })
    };
    profiles.iter().map(of).collect()
}

/// Replaces the impaired `homes` of a new stripe with other `candidates`.
pub(crate) fn replace(id: StripeId, homes: &mut [OsdId], candidates: &[Candidate], slots: &Slots, policy: Option<Policy>) {
    if candidates.len() == homes.len() {
        return;
    }
    let slot = |osd: OsdId| slots.get(osd).expect("candidates have slots");
    for shard in 0..homes.len() {
        if slot(homes[shard]).impairment().is_none() {
            continue;
        }
        let others = without(homes.iter().map(|osd| slot(*osd).site), shard);
        let cost = policy.map(|policy| policy.instead_of(&Vec::from_iter(homes.iter().map(|osd| slot(*osd).clone())), shard));
        let rank = |home: &Slot| (cost.as_ref().map(|cost| cost(home).ok_or(())), home.site.sharing(&others));
        let present = rank(slot(homes[shard]));
        let is_as_good = |c: &Candidate| !homes.contains(&c.osd) && slot(c.osd).impairment().is_none() && rank(slot(c.osd)) <= present;
        let spares: Vec<Candidate> = candidates.iter().copied().filter(is_as_good).collect();
        if let Some(spare) = place_one(id, &others, &spares).first() {
            homes[shard] = *spare;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_objstore_proto::shard::DeviceHealth;

    #[test]
    fn a_device_is_slow_beside_peers_of_its_kind() {
        let last = |devices: &[(bool, u32)]| {
            let profile = |&(is_hard_disk, ms): &(bool, u32)| {
                let health = DeviceHealth { service_us: ms * 1000, has_defects: false };
                OsdProfile { is_hard_disk, health, ..OsdProfile::default() }
            };
            judge(&Vec::from_iter(devices.iter().map(profile))).pop().flatten()
        };
        assert_eq!(last(&[(true, 8), (true, 8), (true, 80)]), Some(Impairment::Slow { times: 10 }));
        assert_eq!(last(&[(true, 8), (true, 8), (true, 39)]), None);
        assert_eq!(last(&[(true, 0), (true, 8), (true, 80)]), None, "one measured peer is too few");
        assert_eq!(last(&[(false, 1), (false, 1), (true, 80)]), None);
        assert_eq!(last(&[(false, 1), (false, 1), (false, 12)]), None, "it may be a hard disk");
    }
}
