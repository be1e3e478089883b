//! Notices when a pass over worn stripes has used space instead of freeing it.
//!
//! The metadata counts bytes before compression. If the dead bytes of a stripe compress well and the parity of its copy does not, the copy
//! is the larger one. Only the OSDs can tell, and only after the sources have been deleted.

use super::packs::Packer;
use super::runner::Fault;
use super::space::applied_stats;
use super::worn::is_short;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Sources get no grace while space is short. If they take longer than this, a backup keeps them or others are deleting too.
const DELETION_WAIT: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(20);
/// Headers and the padding of records can add this much to a copy that is no larger.
const NOISE_BYTES: u64 = 256 << 10;

#[derive(Clone, Copy)]
pub(super) struct Footprint {
    /// On the devices.
    stored_bytes: u64,
    /// What files refer to, before compression.
    needed_bytes: u64,
}

impl Packer {
    /// `None` unless space is short and some shards are compressed.
    pub(super) fn footprint(&self) -> Option<Footprint> {
        let stored_bytes = self.store.compressed_footprint().filter(|_| is_short(&self.store.room()))?;
        let stats = applied_stats(&self.ctx);
        Some(Footprint { stored_bytes, needed_bytes: stats.bytes.saturating_sub(self.space.dead_bytes(&stats)) })
    }

    /// Waits for the deletions of a pass. It returns false if clients may have caused the growth, or if those deletions are late.
    pub(super) async fn has_grown(&mut self, before: Footprint) -> Result<bool, Fault> {
        let deadline = Instant::now() + DELETION_WAIT;
        while applied_stats(&self.ctx).retired > 0 {
            if Instant::now() >= deadline || self.footprint().is_none() {
                return Ok(false);
            }
            self.drain_if_due().await?;
            sleep(POLL).await;
        }

        let is_larger = |now: Footprint| now.needed_bytes <= before.needed_bytes && now.stored_bytes > before.stored_bytes + NOISE_BYTES;
        Ok(self.footprint().is_some_and(is_larger))
    }
}
