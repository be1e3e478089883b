//! Gives the intact members of a pack that cannot be repaired their redundancy back.

use super::PackStore;
use super::packs::Packer;
use super::rewriter::{Fault, Purpose};
use holdfast_meta_core::read;
use holdfast_objstore_proto::StripeId;
use holdfast_objstore_proto::meta::{MetaError, MetaResult};
use std::ops::Range;
use std::sync::Arc;

impl crate::Service {
    /// Moves the members that have no byte in `lost` to new packs. The damaged ones stay, and the pack ends with the last of them.
    pub async fn salvage(&self, store: Arc<dyn PackStore>, pack: StripeId, lost: &[Range<u32>]) -> MetaResult<()> {
        let Some(found) = self.core.view(|kv| read::gather_intact(kv, pack, lost))? else { return Ok(()) };
        let mut packer = Packer::new(self.core.clone(), store);
        let moved = packer.rewrite_packs(&found, Purpose::Salvage).await;
        packer.rewriter.close().await;
        match moved {
            Ok(_) => Ok(()),
            Err(Fault::Later(why)) => Err(MetaError::Retry(why)),
            Err(Fault::Over) => Err(MetaError::NotLeader),
        }
    }
}
