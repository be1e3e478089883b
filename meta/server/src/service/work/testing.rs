//! Lets the tests of other crates choose the moment of background work. The steps are the shipped ones.

use super::packs::Packer;
use super::{PackStore, StripeReaper, orphans, stripes};
use crate::Service;
use holdfast_meta_core::read;
use std::sync::Arc;

impl Service {
    /// Accepts inline data without a running packer. It stays staged until [`Self::pack_now`].
    pub fn accept_inline(&self) {
        self.work.clients.accept_inline(true);
    }

    /// Runs one round of the packer. Returns the number of packs that it wrote.
    pub async fn pack_now(&self, store: Arc<dyn PackStore>) -> u64 {
        let (mut packer, before) = (Packer::new(self.work.space.clone(), store), self.ctx.metrics().packs_written.get());
        assert!(packer.round().await.is_ok(), "the packer's round failed");
        packer.rewriter.close().await;
        self.ctx.metrics().packs_written.get() - before
    }

    /// Frees the orphans that nobody has open, then deletes the retired stripes.
    pub async fn reap_now(&self, reaper: &dyn StripeReaper) {
        self.free_orphans().await;
        let retired = stripes::round(&self.ctx).await.expect("the state is readable");
        assert!(stripes::delete(&self.ctx, reaper, &retired).await.is_ok(), "the deletion failed");
    }

    pub(crate) async fn free_orphans(&self) {
        for ino in self.ctx.view(|kv| read::orphans(kv, None, usize::MAX)).expect("the state is readable") {
            orphans::free(&self.ctx, &self.work.clients, &[ino]).await.expect("memory does not fail");
        }
    }
}
