//! Chooses the size of stripes from the code, the devices, the memory and the free space. docs/design/data-path.md has the reasons.

use super::plan::Known;
use crate::Error;
use crate::cluster::Cluster;
use crate::cluster::slot::Slot;
use holdfast_objstore_proto::shard::OsdProfile;
use holdfast_objstore_proto::stripe::{STRIPE_BYTES_MAX, StripeSizes, narrowable_bytes, shard_bytes};
use holdfast_objstore_proto::{Code, OsdId};
use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::Instant;

/// The end of a segment stays unused when the next shard does not fit. With this many shards, that is 6 % on average.
const SHARDS_PER_SEGMENT_MIN: u64 = 8;
/// Dirty data has half of the budget, which then holds four stripes.
const MEMORY_PARTS: u64 = 8;
/// Smaller stripes fit into the remainders of a cluster that is nearly full.
const FREE_PARTS: u64 = 8;
const PROFILE_AGE_MAX: Duration = Duration::from_millis(500);

/// Every read asks for the profile, and must not visit every OSD.
#[derive(Default)]
pub(crate) struct RecentProfile(Mutex<Option<(Instant, OsdProfile)>>);

impl Cluster {
    /// The smallest segment among the OSDs in service, and whether any of them is a hard disk.
    pub(crate) fn profile(&self) -> OsdProfile {
        let (now, recent) = (Instant::now(), *self.profile.0.lock());
        if let Some((_, profile)) = recent.filter(|(at, _)| now < *at + PROFILE_AGE_MAX) {
            return profile;
        }
        let slots = self.slots();
        slots.list.iter().for_each(|slot| slot.refresh_class());
        self.judge_devices();
        let own = |slot: &Slot| OsdProfile { is_hard_disk: slot.is_hard_disk(), ..slot.service.profile() };
        let weaker = |a: OsdProfile, b: OsdProfile| OsdProfile {
            segment_bytes: a.segment_bytes.min(b.segment_bytes),
            is_hard_disk: a.is_hard_disk || b.is_hard_disk,
            ..OsdProfile::default()
        };
        let found = slots.list.iter().filter(|slot| slot.failure().is_none()).map(|slot| own(slot)).reduce(weaker);
        *self.profile.0.lock() = found.map(|profile| (now, profile));
        found.unwrap_or_default()
    }

    /// Whether one of `osds` is a hard disk. A cluster without any looks none of them up.
    pub(crate) fn any_hard_disk(&self, osds: impl IntoIterator<Item = OsdId>) -> bool {
        if !self.profile().is_hard_disk {
            return false;
        }
        let slots = self.slots();
        osds.into_iter().any(|osd| slots.get(osd).is_some_and(|slot| slot.is_hard_disk()))
    }

    pub(crate) fn sizes(&self, code: Code) -> Option<StripeSizes> {
        if self.external().is_some() {
            return None;
        }
        let (profile, memory, writable) = (self.profile(), self.memory_bytes / MEMORY_PARTS, self.write_code(code).ok());
        let affordable = memory.min(self.usable_space(code).free_own / FREE_PARTS);
        let now = stripe_bytes(writable.unwrap_or(code.copies()), profile, affordable);
        Some(StripeSizes {
            full: stripe_bytes(code, profile, memory),
            now,
            is_narrowed: writable != Some(code) && self.narrows_copies(code),
            on_hard_disks: profile.is_hard_disk,
        })
    }

    /// Background copies may use the OSDs' reserve, so a cluster that is full for writers does not narrow them.
    fn narrows_copies(&self, code: Code) -> bool {
        match self.fit(&self.slots(), |_| true, code, STRIPE_BYTES_MAX, &Known { own: true, ..Known::default() }) {
            Ok((fitting, _)) => fitting != code,
            Err(error) => !matches!(error, Error::Full),
        }
    }

    /// Whether every OSD's records are large enough for such a stripe.
    pub(crate) fn holds_shards(&self, code: Code, len: u32) -> bool {
        len <= STRIPE_BYTES_MAX || shard_bytes(code, len) <= self.profile().shard_bytes_max()
    }

    /// Whether that also holds after a flush has narrowed the code.
    pub(crate) fn may_write(&self, code: Code, len: u32) -> bool {
        len <= STRIPE_BYTES_MAX || len <= narrowable_bytes(code, self.profile().shard_bytes_max())
    }
}

/// Limits are rounded to powers of two, so that shards end on the borders of chunks.
fn stripe_bytes(code: Code, profile: OsdProfile, limit: u64) -> u32 {
    let round = |bytes: u64| 1u64 << bytes.max(1).ilog2();
    let shard = round(profile.segment_bytes / SHARDS_PER_SEGMENT_MIN);
    // Segments have room for one header per MiB. Only seven of eight smaller shards would fit.
    let shard = if shard < 1 << 20 { shard / 2 } else { shard };
    let suitable = shard.saturating_mul(code.k.into()).min(round(limit));
    let bytes = suitable.min(narrowable_bytes(code, profile.shard_bytes_max()).into()) as u32;
    bytes.max(STRIPE_BYTES_MAX.min(profile.shard_bytes_max()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_devices_and_small_budgets_give_smaller_stripes() {
        let mib = |k, segment: u64, limit: u64| {
            stripe_bytes(Code::new(k, k / 4 + 1), OsdProfile { segment_bytes: segment << 20, ..OsdProfile::default() }, limit << 20) >> 20
        };
        assert_eq!([mib(4, 64, 64), mib(4, 16, 64), mib(4, 4, 64)], [16, 8, 4]);
        assert_eq!([mib(16, 64, 512), mib(16, 64, 48), mib(16, 64, 0), mib(16, 4, 64)], [64, 32, 4, 4]);
    }
}
