//! Shards that their OSDs have flushed together with the put, from the end of the write until the flush of their stripe.
//!
//! An entry is used once. Forgetting one is safe, because the flush then asks the OSDs.

use super::put::Round;
use crate::cluster::slot::{Slot, Slots};
use holdfast_objstore_proto::{OsdId, StripeId, StripeMeta};
use parking_lot::Mutex;
use smallvec::SmallVec;
use std::collections::VecDeque;

/// Each stands for a sync that is running now, or for one that was given up.
const ENTRIES_MAX: usize = 256;

#[derive(Default)]
pub(crate) struct Confirmed(Mutex<VecDeque<Entry>>);

struct Entry {
    stripe: StripeId,
    digest: u64,
    /// By the number of the shard. `None` if it is not known to be durable.
    homes: SmallVec<Option<Home>, 6>,
}

/// An OSD between two of its outages.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Home {
    osd: OsdId,
    returns: u64,
}

impl Home {
    /// `None` while the OSD is out of service. A local OSD returns in a new slot, which tells what it has acknowledged.
    fn of(slot: &Slot) -> Option<Home> {
        let returns = slot.service.remote().map_or(0, |remote| remote.returns);
        slot.failure().is_none().then_some(Home { osd: slot.osd, returns })
    }
}

impl Confirmed {
    /// Records the round that has written `stripe`.
    pub fn insert(&self, stripe: &StripeMeta, round: &Round) {
        if round.durable == 0 {
            return;
        }
        let homes =
            round.homes.iter().enumerate().map(|(shard, home)| Home::of(home).filter(|_| round.durable >> shard & 1 == 1)).collect();

        let mut entries = self.0.lock();
        if entries.len() == ENTRIES_MAX {
            entries.pop_front();
        }
        entries.push_back(Entry { stripe: stripe.id, digest: stripe.digest, homes });
    }

    /// The durable shards of `stripe`, as bits. An OSD that has been away since its reply may have lost its disk, so it does not count.
    pub fn take(&self, stripe: &StripeMeta, slots: &Slots) -> u64 {
        let entry = {
            let mut entries = self.0.lock();
            let at = entries.iter().rposition(|entry| (entry.stripe, entry.digest) == (stripe.id, stripe.digest));
            at.and_then(|at| entries.remove(at))
        };
        let Some(Entry { homes, .. }) = entry else { return 0 };

        let is_unchanged = |home: &Option<Home>, osd: &OsdId| home.is_some() && *home == slots.get(*osd).and_then(|slot| Home::of(slot));
        homes.iter().zip(&stripe.osds).enumerate().filter(|(_, (home, osd))| is_unchanged(home, osd)).map(|(shard, _)| 1 << shard).sum()
    }
}
