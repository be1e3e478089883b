//! Writes of a single process with two OSDs, of which one is written off. They continue with one copy, as on a degraded RAID 1.
//!
//! Such a stripe has the code 1+1 and names both OSDs, and its second shard is missing. Repair therefore completes it like any other.
//! Larger and networked clusters never write below their quorum: a remote OSD is never written off.

use crate::cluster::placement::plan::Plan;
use crate::cluster::slot::{Slot, Slots};
use holdfast_objstore_proto::{Code, OsdId};
use smallvec::SmallVec;
use std::sync::Arc;

pub(crate) const MIRROR: Code = Code::new(1, 1);

impl Slots {
    /// The OSD that takes writes alone, and the one that is written off.
    pub fn survivor(&self) -> Option<(&Arc<Slot>, &Arc<Slot>)> {
        let [first, second] = &self.list[..] else { return None };
        [(first, second), (second, first)].into_iter().find(|(left, gone)| gone.service.is_written_off() && left.failure().is_none())
    }

    /// Whether the survivor has a whole copy among the shards `there`, which are bits.
    pub fn survivor_has(&self, code: Code, there: u64, home: impl Fn(usize) -> OsdId) -> bool {
        code == MIRROR
            && self.survivor().is_some_and(|(left, _)| (0..code.n()).any(|shard| there >> shard & 1 == 1 && home(shard) == left.osd))
    }

    /// The plan for a stripe of [`MIRROR`] that only one OSD can take.
    pub fn plan_on_survivor(&self) -> Option<Plan> {
        let (left, gone) = self.survivor()?;
        Some(Plan {
            code: MIRROR,
            homes: SmallVec::from([left.clone(), gone.clone()]),
            spares: SmallVec::new(),
            host_max: MIRROR.n(),
            policy: None,
        })
    }
}
