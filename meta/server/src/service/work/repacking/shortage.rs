//! Packs the whole copies of short writes when space is short. At 4+2 they take more than twice the space of a pack.
//!
//! Such a pass takes copies of any age, and does not yield, because writers wait for it. An ordinary pass continues after it.
//! A pass that moves nothing ends their wait, until there are clearly more copies.

use super::super::packs::Packer;
use super::super::space::Space;
use super::super::worn::is_short;
use super::{Pass, Scope};
use holdfast_meta_core::{read, repacking};
use holdfast_objstore_base::failpoint;
use holdfast_objstore_proto::stripe::COPIES_BYTES_MAX;

/// Fewer new copies free too little for a pass over the list.
const COPIES_MIN: u64 = 16;

impl Space {
    /// The number of whole copies, or zero if a pass would not move them.
    fn packable_copies(&self) -> u64 {
        let found = self.ctx.view(|kv| {
            let is_paused = repacking(kv)?.is_paused;
            Ok(read::stats(kv)?.map(|stats| if is_paused { 0 } else { stats.small_copies() }))
        });
        let Some(copies) = found.ok().filter(|_| !self.ctx.is_unconfirmed().unwrap_or(true)) else { return 0 };

        let stuck = &mut self.repacking.0.lock().stuck_copies;
        *stuck = copies.min(*stuck);
        if copies >= *stuck + COPIES_MIN.max(*stuck / 8) { copies } else { 0 }
    }

    /// An estimate of the bytes that packing whole copies is about to free.
    pub(crate) fn bytes_in_copies(&self) -> u64 {
        self.packable_copies() * u64::from(COPIES_BYTES_MAX / 2)
    }
}

impl Packer {
    /// Whether such a pass should begin now. One that an operator has requested takes the copies itself.
    pub(super) fn lacks_space_for_copies(&self) -> bool {
        let is_busy = self.repacker.pass.as_ref().is_some_and(|pass| !pass.yields);
        !is_busy && self.space.packable_copies() > 0 && (self.space.is_rewriting_awaited() || is_short(&self.store.room()))
    }

    pub(super) fn begin_packing_copies(&mut self) {
        // A pass that drains flash packs whole copies too, so it continues first, without yielding.
        if let Some(draining) = self.repacker.pass.as_mut().filter(|pass| pass.scope == Scope::CopiesOnFlash) {
            draining.yields = false;
            return;
        }

        let until = i64::try_from(self.ctx.clock().wall_ns()).unwrap_or(i64::MAX);
        self.repacker.interrupt(Pass { until, scope: Scope::CopiesForSpace(self.space.packable_copies()), ..Pass::default() });
        self.space.repacking.0.lock().is_running = true;
    }

    pub(super) fn end_packing_copies(&mut self, pass: &Pass, copies: u64) {
        if pass.has_moved {
            failpoint::reached("meta.copies_packed_for_space");
        }
        self.space.repacking.0.lock().stuck_copies = if pass.has_moved { 0 } else { copies };
        self.resume_after(pass);
    }
}
