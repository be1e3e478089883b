//! Gives the intact data in a stripe that cannot be repaired its redundancy back.

use super::PackStore;
use super::packs::Packer;
use super::rewriter::Purpose;
use super::runner::Fault;
use holdfast_meta_core::read::{self, StripeUse};
use holdfast_objstore_proto::StripeId;
use holdfast_objstore_proto::meta::{MetaError, MetaResult};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

/// At this number the leader forgets them all. That only repeats searches.
const SEARCHED_MAX: usize = 1 << 16;

/// The stripes for whose intact runs the maps have been searched.
#[derive(Default)]
pub(super) struct Searched(Mutex<BTreeSet<StripeId>>);

impl crate::Service {
    /// Moves what has no byte in `lost` to new stripes. The damaged stripe ends with the last file that needs a lost byte.
    pub async fn salvage(&self, store: Arc<dyn PackStore>, stripe: StripeId, lost: &[Range<u32>]) -> MetaResult<()> {
        let mut packer = Packer::new(self.work.space.clone(), store);
        let moved = packer.salvage(stripe, lost).await;
        packer.rewriter.close().await;
        match moved {
            Ok(()) => Ok(()),
            Err(Fault::Over) => Err(MetaError::NotLeader),
            Err(fault) => Err(MetaError::Retry(fault.to_string())),
        }
    }
}

impl Packer {
    async fn salvage(&mut self, stripe: StripeId, lost: &[Range<u32>]) -> Result<(), Fault> {
        if let Some(found) = self.ctx.view(|kv| read::gather_intact(kv, stripe, lost))? {
            self.rewrite_packs(&found, Purpose::Salvage).await?;
        }
        // A stripe or a member can hold several files, and bytes that no file needs. Finding them reads every map. That is affordable
        // for a few rotten blocks, but not for each stripe of a lost disk.
        let lost_bytes: u32 = lost.iter().map(|range| range.end - range.start).sum();
        let uses = self.ctx.view(|kv| read::stripe_uses(kv, &[stripe]))?;
        let is_rot = matches!(&uses[..], [StripeUse::Stored(meta)] if lost_bytes < meta.shard_bytes().min(meta.len) / 2);
        if !is_rot || self.space.searched.0.lock().contains(&stripe) {
            return Ok(());
        }
        self.move_intact_runs(stripe, lost).await?;
        let mut searched = self.space.searched.0.lock();
        if searched.len() == SEARCHED_MAX {
            searched.clear();
        }
        searched.insert(stripe);
        Ok(())
    }
}
