//! Finds the devices that are slow or have defects, and keeps new shards off them.
//!
//! Fault tolerance comes first: an impaired OSD is passed over only for one that places the stripe as well, zones and classes included.

use super::judge::{Peers, Reports, judge};
use crate::cluster::Cluster;
use crate::cluster::placement::topology::Policy;
use crate::cluster::slot::{Slot, Slots};
use holdfast_objstore_ec::placement::{Candidate, place_one, without};
use holdfast_objstore_proto::topology::DeviceClass;
use holdfast_objstore_proto::{OsdId, StripeId};

/// One bad shard must not condemn a disk.
const TRIED_SHARDS_MAX: usize = 3;

impl Cluster {
    /// Judges each device beside those of its kind, and keeps the verdict in its slot. The refresh of [`Cluster::profile`] calls it.
    pub(crate) fn judge_devices(&self) {
        let slots = self.slots();
        let devices = Vec::from_iter(slots.list.iter().map(|slot| reports_of(slot)));
        let of_kind = |kind| devices.iter().filter(move |(is_hard_disk, _)| *is_hard_disk == kind).map(|(_, reports)| *reports);
        let peers = [false, true].map(|is_hard_disk| Peers::of(of_kind(is_hard_disk)));

        for (slot, (is_hard_disk, reports)) in slots.list.iter().zip(&devices) {
            let state = judge(reports, &peers[usize::from(*is_hard_disk)]);
            slot.set_impairment(state.impairment);
            slot.note_crawl(state.crawl);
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

/// Whether it is a hard disk, and its reports. An OSD that is out of service has none.
fn reports_of(slot: &Slot) -> (bool, Reports) {
    if slot.failure().is_some() {
        return (false, Reports::default());
    }

    let health = slot.service.profile().health;
    let queue = slot.service.queue().map(|sample| sample.report);
    (slot.class() == Some(DeviceClass::Hdd), Reports { health, queue, has_crawled: slot.has_crawled(), ..Reports::default() })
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
