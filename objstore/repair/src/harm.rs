//! What was found wrong with the shards of each OSD since the start: after the repair nothing else tells which device rots or forgets.
//!
//! What always holds: bounded by the number of OSDs; a shard that several meet counts once until it is repaired.

use holdfast_objstore_proto::{OsdId, StripeMeta};
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// Shards of one OSD, repaired or not.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Harm {
    /// They were not what was written, or could not be read.
    pub corrupt: u64,
    /// They were not there, though the OSD had said that they were stable.
    pub missing: u64,
}

#[derive(Default)]
pub(crate) struct Harms(Mutex<BTreeMap<OsdId, Harm>>);

impl Harms {
    /// Counts shards of a stripe, as bits, for the OSDs they lie on.
    pub fn corrupt(&self, stripe: &StripeMeta, shards: u64) {
        self.each(stripe, shards, |harm| harm.corrupt += 1);
    }

    pub fn missing(&self, stripe: &StripeMeta, shards: u64) {
        self.each(stripe, shards, |harm| harm.missing += 1);
    }

    fn each(&self, stripe: &StripeMeta, shards: u64, count: impl Fn(&mut Harm)) {
        if shards == 0 {
            return;
        }
        let mut harms = self.0.lock();
        for (_, osd) in stripe.osds.iter().enumerate().filter(|(i, _)| shards >> i & 1 == 1) {
            count(harms.entry(*osd).or_default());
        }
    }

    pub fn of(&self, osd: OsdId) -> Harm {
        self.0.lock().get(&osd).copied().unwrap_or_default()
    }

    pub fn forget(&self, osd: OsdId) {
        self.0.lock().remove(&osd);
    }
}
