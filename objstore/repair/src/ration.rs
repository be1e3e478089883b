//! Decides how many of a stripe's lost shards are rebuilt in one step.
//!
//! | Lost shards | Rebuilt |
//! |---|---|
//! | On a host that is expected back | Only until the stripe has one spare shard |
//! | While space is short | One. The stripe then queues behind those in more danger |
//! | Otherwise | All, because each step reads K shards |

use crate::mend::{shards_down, shards_on};
use crate::repair::Shared;
use holdfast_objstore_client::{Standing, repair_reserve};
use holdfast_objstore_proto::StripeMeta;

impl Shared {
    /// The shards, as bits, that are left to their host although it is marked out. `bad` has those that are absent or corrupt.
    pub(crate) fn deferred(&self, stripe: &StripeMeta, standing: &[Standing], bad: u64) -> u64 {
        let awaited =
            shards_on(stripe, standing, |osd| osd.is_some_and(|s| !s.up && s.leaving && self.expected_back.lock().contains(&s.osd)));
        if awaited == 0 {
            return 0;
        }
        let gone = (bad | shards_down(stripe, standing)).count_ones();
        // Shards that will not return are rebuilt anyway, and come first.
        let lost = (bad | shards_on(stripe, standing, |osd| osd.is_none_or(|s| !s.up && s.leaving))) & !awaited;
        let needed = (gone + 1).saturating_sub(u32::from(stripe.code.m) + lost.count_ones());
        without_lowest(awaited, needed)
    }

    /// Those of the `lost` shards, as bits, that wait for a later step.
    pub(crate) fn postponed(&self, stripe: &StripeMeta, lost: u64) -> u64 {
        let count = u64::from(lost.count_ones());
        if count < 2 {
            return 0;
        }
        let staying = self.objects.usage().into_iter().filter(|osd| osd.responsive && !osd.leaving).map(|osd| osd.space);
        let (live, free) =
            staying.fold((0, 0), |(live, free), space| (live + space.live, free + space.free.saturating_sub(repair_reserve(&space))));
        // Every stripe may lack as much as this one. The factor of two allows for OSDs that fill before the others.
        let needed = live / (stripe.code.n() as u64 - count).max(1) * count;
        if free < 2 * needed { without_lowest(lost, 1) } else { 0 }
    }
}

fn without_lowest(bits: u64, count: u32) -> u64 {
    (0..count).fold(bits, |bits, _| bits & bits.wrapping_sub(1))
}
