//! Puts the whole copies of a bucket's short writes on its fast class, which this module calls flash.
//!
//! Flash is allowed and never required. Only a client's new stripe goes there, and only if it survives as many failures as on the
//! bucket's other OSDs. Repacking drains it. Buckets without a class keep their new stripes off every bucket's flash.

use super::ClassSet;
use crate::Cluster;
use crate::cluster::placement::plan::{Known, Plan};
use crate::cluster::slot::Slot;
use holdfast_objstore_base::failpoint;
use holdfast_objstore_ec::placement::Rule;
use holdfast_objstore_proto::stripe::COPIES_BYTES_MAX;
use holdfast_objstore_proto::topology::DeviceClass;
use holdfast_objstore_proto::{BucketId, Code, OsdId, StripeId};

/// Writers leave this part of a device free. A device that cleans slows every writer of the cluster.
const FREE_PARTS: u64 = 8;

impl Cluster {
    pub(crate) fn fast_class(&self, bucket: BucketId) -> Option<DeviceClass> {
        self.placing.topology.read().fast_buckets.get(&bucket).copied()
    }

    /// The classes that the new stripes of a bucket without a class avoid. A code that needs the flash, or is safer with it, avoids none.
    pub(super) fn flash_to_avoid(&self, code: Code) -> ClassSet {
        let flash = self.placing.flash();
        if flash.is_empty() {
            return flash;
        }

        if does_without_flash(self.rule(code, flash), self.rule(code, ClassSet::NONE)) { flash } else { ClassSet::NONE }
    }

    /// A plan for `copies` that uses only the flash. `None` if the write must go elsewhere.
    pub(crate) fn plan_on_flash(&self, id: StripeId, copies: Code, len: u32, known: &Known) -> Option<Plan> {
        let fast = known.fast_class?;
        let takes_part = |slot: &Slot| slot.class() == Some(fast) && !slot.hangs() && !slot.lags() && takes_short_writes(slot);
        let plan = self.plan_with(&self.slots(), takes_part, id, copies, len, &Known { class: Some(fast), ..known.clone() }).ok()?;

        let elsewhere = self.rule(copies, self.avoided(copies, known.class)).survival();
        // A spare could be on the host of another copy. The next round compares again.
        (plan.code == copies && plan.survival().covers(elsewhere)).then(|| Plan { spares: Default::default(), ..plan })
    }

    pub(crate) fn flash_takes_copies(&self, bucket: BucketId, code: Code) -> bool {
        let known = Known { class: self.bucket_class(bucket), fast_class: self.fast_class(bucket), ..Known::default() };
        self.plan_on_flash(StripeId::default(), code.copies(), COPIES_BYTES_MAX, &known).is_some()
    }

    /// The buckets whose flash has a device that is over half full.
    pub fn buckets_with_filling_flash(&self) -> Vec<BucketId> {
        let flash = self.placing.flash();
        if flash.is_empty() {
            return Vec::new();
        }

        let is_filling = |slot: &Slot| {
            let space = slot.service.space();
            slot.failure().is_none() && space.live > space.free
        };
        let filling = ClassSet::from_iter(self.slots().list.iter().filter(|slot| is_filling(slot)).filter_map(|slot| slot.class()));
        self.current_topology().fast_buckets.iter().filter(|(_, fast)| filling.contains(**fast)).map(|(bucket, _)| *bucket).collect()
    }

    /// Whether the coded stripes of a bucket would use one of `osds`, if all OSDs took shards.
    pub fn would_use_any(&self, bucket: BucketId, code: Code, osds: &[OsdId]) -> bool {
        if osds.is_empty() {
            return false;
        }

        let avoided = self.avoided(code, self.bucket_class(bucket));
        let is_avoided = |osd: &OsdId| self.slot(*osd).is_some_and(|slot| slot.position(avoided).is_other_class);
        !(self.rule(code, avoided).fits_class() && osds.iter().all(is_avoided))
    }
}

/// The rules are those of one code, which the first keeps off the flash.
pub(super) fn does_without_flash(without: Rule, with: Rule) -> bool {
    without.fits_class() && without.survival().covers(with.survival())
}

fn takes_short_writes(flash: &Slot) -> bool {
    let space = flash.service.space();
    let has_space = space.free >= (space.live + space.free) / FREE_PARTS;
    if !has_space {
        failpoint::reached("client.flash_full");
    }
    has_space
}
