//! Frees the space of deleted members in packs that are still more than half live.
//!
//! Such a pack is worth a copy only when its dead bytes matter beside the free space. The emptiest go first: each sweep over the packs
//! has a higher threshold than the one before. Clients need this space, so it is neither paced nor paused.

use super::super::packs::Packer;
use super::super::rewriter::Purpose;
use super::super::runner::Fault;
use crate::service::effects::Effect;
use holdfast_meta_core::read;
use holdfast_objstore_proto::StripeId;
use holdfast_objstore_proto::stripe::STRIPE_BYTES_MAX;
use tokio::time::Instant;

/// In thousandths of live bytes. The last copies nine bytes to free one.
const THRESHOLDS: [u64; 4] = [650, 750, 825, 900];
/// Dead bytes may amount to one part of this many of the free space.
const FREE_PARTS: u64 = 16;
const WINDOW_STRIPES: u64 = 4;

#[derive(Default)]
pub(super) struct Thin {
    sweep: usize,
    after: Option<StripeId>,
    /// The dead bytes that the last sweep has left. Only clearly more start the first one again.
    left: u64,
}

impl Thin {
    pub fn end_rest(&mut self) {
        self.left = 0;
    }
}

impl Packer {
    fn dead_bytes_in_packs(&self) -> u64 {
        self.ctx.view(|kv| read::stats(kv)).map_or(0, |stats| stats.pack_bytes.saturating_sub(stats.packed_bytes))
    }

    pub(super) fn has_thin_packs(&self) -> bool {
        let (dead, left) = (self.dead_bytes_in_packs(), self.repacker.thin.left);
        dead > left + left / 8 + u64::from(STRIPE_BYTES_MAX)
            && dead > self.store.room().free / FREE_PARTS
            && self.store.stripe_sizes(None).is_some()
            && !self.ctx.is_unconfirmed().unwrap_or(true)
    }

    /// Rewrites packs for about as long as staged data may wait. Returns whether more is to be done.
    pub(in super::super) async fn rewrite_thin_packs(&mut self) -> Result<bool, Fault> {
        let is_due = self.has_thin_packs();
        self.space.repacking.0.lock().is_thinning = is_due;
        let has_more = self.sweep_thin_packs().await;
        self.space.repacking.0.lock().is_thinning = matches!(has_more, Ok(true));
        has_more
    }

    async fn sweep_thin_packs(&mut self) -> Result<bool, Fault> {
        let until = Instant::now() + self.ctx.config().pack_delay;

        while self.has_thin_packs() {
            if Instant::now() >= until {
                self.ctx.publish(Effect::RepackingWanted);
                return Ok(true);
            }

            let (Thin { sweep, after, .. }, bounds) = (&self.repacker.thin, super::window(self.store.stripe_sizes(None), WINDOW_STRIPES));
            let (found, next) = self.ctx.view(|kv| read::gather_thin(kv, *after, THRESHOLDS[*sweep], bounds))?;
            if let Some(found) = found
                && !self.ctx.is_system(found.bucket)?
            {
                self.rewrite_packs(&found, Purpose::Reclaim).await?;
                self.ctx.publish(Effect::SpaceWanted);
            }

            self.repacker.thin.after = next;
            self.repacker.thin.sweep += usize::from(next.is_none());
            if self.repacker.thin.sweep == THRESHOLDS.len() {
                self.repacker.thin = Thin { left: self.dead_bytes_in_packs(), ..Thin::default() };
            }
            tokio::task::yield_now().await;
        }

        self.repacker.thin.sweep = 0;
        Ok(false)
    }
}
