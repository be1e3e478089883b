//! What the workers that free space know in common, and what a writer that waits for space may ask of them.

use super::unconfirmed::keeps_all_retired;
use super::{dead_bytes, repacking, salvage, worn};
use crate::Service;
use crate::service::effects::Effect;
use crate::service::handles::Context;
use holdfast_meta_core::read::{self, Stats};
use parking_lot::Mutex;
use std::sync::atomic::AtomicBool;
use std::time::Duration;
use tokio::time::Instant;

pub(super) struct Space {
    pub ctx: Context,
    /// Space was short when the packer looked last, so retired stripes get no grace.
    pub short: AtomicBool,
    /// Until then, a writer counts as waiting for rewriting.
    awaited_until: Mutex<Option<Instant>>,
    /// It holds while rewriting worn stripes gives nothing.
    pub worn_rest: worn::Rest,
    pub sharing: dead_bytes::Sharing,
    pub repacking: repacking::Shared,
    pub searched: salvage::Searched,
}

impl Space {
    pub fn new(ctx: Context) -> Self {
        Self {
            ctx,
            short: AtomicBool::new(false),
            awaited_until: Mutex::default(),
            worn_rest: Default::default(),
            sharing: Default::default(),
            repacking: Default::default(),
            searched: Default::default(),
        }
    }

    /// Whether a writer waits for rewriting. On uneven disks, its bucket's code can lack space while the store's own code has enough.
    pub fn is_rewriting_awaited(&self) -> bool {
        self.awaited_until.lock().is_some_and(|until| Instant::now() < until)
    }
}

/// The totals for a report. They are zero once the metadata has failed.
pub(super) fn applied_stats(ctx: &Context) -> Stats {
    ctx.view_applied(|kv| read::stats(kv)).unwrap_or_default()
}

impl Service {
    /// Stripes and inodes that nobody can reach any more and that are not deleted yet; what somebody has open does not count.
    pub fn returning(&self) -> u64 {
        // Each kind of work turns into the next. In another order, the sum could miss work that has just moved on.
        let purges = u64::from(self.work.is_purging());
        let orphans = self.ctx.effects().orphans.queued() as u64;
        let retired = if keeps_all_retired(&self.ctx) { 0 } else { applied_stats(&self.ctx).retired };
        purges + orphans + retired
    }

    /// Asks for them to be deleted now: space is short.
    pub fn hurry_returning(&self) {
        self.ctx.publish(Effect::SpaceWanted);
        if self.has_yielding_holds() {
            self.ctx.publish(Effect::WriteStarved);
        }
    }

    /// A writer waits for [`Self::rewritable_bytes`], and will ask again within `time`.
    pub(crate) fn await_rewriting(&self, time: Duration) {
        *self.work.space.awaited_until.lock() = Some(Instant::now() + time);
    }

    /// The bytes that a writer without space waits for: [`Self::worn_bytes`], and those of whole copies that are about to be packed.
    pub(crate) fn rewritable_bytes(&self) -> u64 {
        self.worn_bytes() + if self.work.clients.accepts_inline() { self.work.space.bytes_in_copies() } else { 0 }
    }

    /// Data bytes that are dead in stripes which are partly alive, and that rewriting is about to give back.
    pub fn worn_bytes(&self) -> u64 {
        // Inline data is accepted for as long as the packer runs.
        if self.work.clients.accepts_inline() { self.work.space.worn_bytes() } else { 0 }
    }
}
