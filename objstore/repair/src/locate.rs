//! Stripes whose record may be older than their shards.
//!
//! Repair, rebalancing and re-encoding move shards, and restored metadata still names the old places. The OSD with the moved shards can be
//! absent for any time. Repair therefore searches before it gives such a stripe up, and drops none of its shards that may still be needed.

use crate::repair::Shared;
use holdfast_objstore_client::{Examined, Standing, Upkeep};
use holdfast_objstore_proto::{OsdId, StripeMeta};
use std::sync::Arc;

/// What `Upkeep::find_record` reports as the place of a shard that it did not find.
const NOWHERE: OsdId = OsdId(u16::MAX);

pub enum Finding {
    /// The record is right, or no OSD has anything better.
    Settled,
    Moved(StripeMeta),
    /// Too few shards are in their places, and the OSDs in service have too few elsewhere.
    Missing,
}

/// Asks the OSDs for the shards that were not `examined` as good.
pub async fn search(objects: &dyn Upkeep, old: &StripeMeta, examined: Examined) -> Finding {
    let (needed, is_good) = (u32::from(old.code.k), |shard: usize| examined.good >> shard & 1 == 1);
    if (0..old.osds.len()).all(is_good) {
        return Finding::Settled;
    }

    let (found, standing) = (objects.find_record(old.id).await.filter(|found| found.len == old.len), objects.standing());
    let Some(mut new) = found else {
        // An OSD that was removed also counts as down, but its shards have left it.
        let removed = crate::mend::shards_on(old, &standing, |osd| osd.is_none());
        let in_place = examined.good | examined.corrupt | (examined.down & !removed);
        return if in_place.count_ones() < needed { Finding::Missing } else { Finding::Settled };
    };

    if (new.code, new.digest) == (old.code, old.digest) {
        let found = new.osds.clone();
        for (shard, osd) in old.osds.iter().enumerate() {
            // An OSD that is down keeps its place, unless it has another shard of the stripe by now.
            if is_good(shard) || (found[shard] == NOWHERE && !found.contains(osd)) {
                new.osds[shard] = *osd;
                new.missing &= !(1 << shard) | old.missing;
            }
        }
    } else if examined.good.count_ones() >= needed {
        return Finding::Settled;
    }

    place_missing(&mut new.osds, &standing);
    if (&new.osds, new.digest) == (&old.osds, old.digest) { Finding::Settled } else { Finding::Moved(new) }
}

/// A record can only name OSDs of the cluster. Repair rebuilds the shards, which are marked as missing.
/// An OSD that is down is better than one that has a shard of the stripe already: the shard is rebuilt when it returns or is replaced.
fn place_missing(osds: &mut [OsdId], standing: &[Standing]) {
    for shard in 0..osds.len() {
        let best = standing.iter().min_by_key(|candidate| (osds.contains(&candidate.osd), !candidate.up, candidate.leaving));
        if let Some(best) = best.filter(|_| osds[shard] == NOWHERE) {
            osds[shard] = best.osd;
        }
    }
}

impl Shared {
    pub(crate) fn may_have_moved(&self, stripe: &StripeMeta) -> bool {
        !stripe.is_bare() && !stripe.is_external() && self.records.predates_recovery(stripe.id)
    }

    /// Corrects the record of a stripe that cannot be read from its recorded places. Returns whether it did.
    pub(crate) async fn relocate(&self, stripe: &Arc<StripeMeta>, examined: Examined) -> bool {
        if examined.good.count_ones() >= u32::from(stripe.code.k) || !self.may_have_moved(stripe) {
            return false;
        }
        let Finding::Moved(new) = search(&*self.objects, stripe, examined).await else { return false };
        self.records.swap(stripe.clone(), Arc::new(new)).await == Ok(true)
    }

    /// Whether the stripe may need a copy of `shard` that its record does not name.
    pub(crate) async fn may_need_stray(&self, stripe: &Arc<StripeMeta>, shard: u8) -> bool {
        let good = self.objects.examine(stripe, 0).await.good;
        good.count_ones() < u32::from(stripe.code.k) || (usize::from(shard) < stripe.osds.len() && good >> shard & 1 == 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shard_that_was_not_found_gets_an_osd_of_its_own() {
        let standing = [0, 1, 2, 3].map(|id| Standing { osd: OsdId(id), up: id != 2, leaving: false });
        let mut osds = [OsdId(1), NOWHERE, OsdId(0), NOWHERE];
        place_missing(&mut osds, &standing);
        assert_eq!(osds, [1, 3, 0, 2].map(OsdId));
    }
}
