//! Making up for shards that a flush found gone or not stable, while the rest of their stripe can be read.
//!
//! What always holds: what is made up is stable and was read back before it counts. Shards that a narrower writing leaves behind stay as long
//! as a reader may still hold the record that names them.

use super::flush::below;
use crate::cluster::Cluster;
use crate::cluster::placement::plan::Known;
use crate::cluster::slot::Slots;
use crate::{Error, Rebuild, Result};
use holdfast_objstore_base::failpoint;
use holdfast_objstore_proto::shard::ShardKey;
use holdfast_objstore_proto::stripe::STRIPE_BYTES_MAX;
use holdfast_objstore_proto::{OsdId, StripeMeta};
use smallvec::SmallVec;
use std::sync::Arc;

const ATTEMPTS_MAX: usize = 4;

impl Cluster {
    /// Makes `shards` anew from the others of a stripe that lacks `missing`; answers what is missing then.
    pub(crate) async fn make_again(&self, stripe: &mut Arc<StripeMeta>, missing: u64, shards: u64) -> u64 {
        let without = Arc::new(StripeMeta { missing, ..(**stripe).clone() });
        match self.rebuild_shards(Rebuild { stripe: without, shards, readable: 0, task: 0 }).await {
            Ok(made) => {
                *stripe = made;
                stripe.missing
            }
            // This is the usual case after a host failure. The caller narrows the code.
            Err(Error::Unavailable { .. }) if self.is_networked() => missing,
            Err(e) => {
                // A flush repeats this 20 times a second. Its last attempt warns, in `make_up`.
                tracing::debug!(stripe = %stripe.id, "its missing shards could not be rebuilt: {e}");
                missing
            }
        }
    }

    /// A stripe with its quorum stable, in place of one that is below it because it lacks `missing`: those shards made anew on other OSDs,
    /// or, where there are too few, all of it in a narrower code. `None`: neither can be had.
    pub(crate) async fn make_up(&self, stripe: &Arc<StripeMeta>, missing: u64, slots: &Slots) -> Option<Arc<StripeMeta>> {
        let _memory = if stripe.len > STRIPE_BYTES_MAX { Some(self.reserve_memory(stripe.len).await) } else { None };
        let mut made = stripe.clone();
        let lacks = self.make_again(&mut made, missing, missing).await;
        if below(&made, lacks, slots).is_none() {
            failpoint::reached("client.flush_made_elsewhere");
            return Some(made);
        }
        let made = Arc::new(StripeMeta { missing: lacks, ..(*made).clone() });
        let failed: SmallVec<OsdId, 6> =
            (0..made.code.n()).filter(|i| lacks >> i & 1 == 1).map(|i| made.osds[i]).filter(|osd| slots.get(*osd).is_some()).collect();
        match self.narrower(&made, &failed).await {
            Ok(narrower) => {
                failpoint::reached("client.flush_narrowed");
                let gone = |(shard, osd): (usize, &OsdId)| {
                    (narrower.osds.get(shard) != Some(osd)).then_some((*osd, ShardKey { stripe: made.id, shard: shard as u8 }))
                };
                self.repair.superseded(made.osds.iter().enumerate().filter_map(gone).collect());
                Some(narrower)
            }
            Err(e) => {
                tracing::warn!(stripe = %stripe.id, "it could not be written in a narrower code: {e}");
                None
            }
        }
    }

    /// The stripe in the widest narrower code that fits without the OSDs that failed it.
    async fn narrower(&self, stripe: &Arc<StripeMeta>, failed: &[OsdId]) -> Result<Arc<StripeMeta>> {
        let mut known = Known { may_bypass: self.is_networked(), ..Known::default() };
        known.refused.extend(failed.iter().map(|osd| (*osd, false)));
        let code = self.plan(stripe.id, stripe.code, stripe.len, &known)?.code;
        // A remote client cannot drop what an abandoned attempt left, so it learns which keys to avoid.
        let mut attempts = if self.is_networked() { ATTEMPTS_MAX } else { 1 };
        loop {
            let expected = known.held.len() + stripe.osds.len();
            attempts -= 1;
            match self.reencode_with(stripe.clone(), code, 0, &mut known).await {
                Err(_) if attempts > 0 && known.held.len() > expected => {}
                result => return result,
            }
        }
    }
}
