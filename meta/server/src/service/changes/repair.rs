//! What repair reads of stripes' records, and how it swaps them.
//!
//! What always holds: reads answer from committed state, whatever sessions hold; a swap is durable when it is answered.

use crate::service::Service;
use holdfast_meta_core::read;
use holdfast_objstore_proto::meta::{Bucket, Command, MetaError, MetaResult, Reply};
use holdfast_objstore_proto::scan::{Balance, SpanSummary};
use holdfast_objstore_proto::{BucketId, Code, StripeId, StripeMeta};
use std::sync::Arc;

impl Service {
    /// The record of a stripe that something refers to.
    pub fn stripe(&self, id: StripeId) -> MetaResult<Option<Arc<StripeMeta>>> {
        self.core.view(|kv| read::stripe(kv, id))
    }

    /// The bucket that it was published in.
    pub fn stripe_bucket(&self, id: StripeId) -> MetaResult<Option<BucketId>> {
        self.core.view(|kv| read::stripe_bucket(kv, id))
    }

    /// The bucket whose code it should have.
    pub fn stripe_keeper(&self, id: StripeId) -> MetaResult<Option<BucketId>> {
        self.read(|kv| read::stripe_keeper(kv, id))
    }

    /// Records in order of ids, after `after`, at most `max`.
    pub fn stripes(&self, after: Option<StripeId>, max: usize) -> MetaResult<Vec<Arc<StripeMeta>>> {
        self.core.view(|kv| read::stripes(kv, after, max))
    }

    /// The same, of those that were published with shards missing.
    pub fn stripes_missing(&self, after: Option<StripeId>, max: usize) -> MetaResult<Vec<Arc<StripeMeta>>> {
        self.core.view(|kv| read::missing(kv, after, max))
    }

    /// The stripes with shards that were published since the last call. `None` if they are not all known.
    pub fn take_published_stripes(&self) -> Option<Vec<Arc<StripeMeta>>> {
        self.core.state.published.take()
    }

    /// For each id: does something refer to it, or may a living session still publish it?
    pub fn stripes_live(&self, ids: &[StripeId]) -> MetaResult<Vec<bool>> {
        self.core.view(|kv| read::stripes_live(kv, ids))
    }

    pub fn all_buckets(&self) -> MetaResult<Vec<Bucket>> {
        self.core.view(|kv| read::buckets(kv))
    }

    /// As [`Service::stripes`], each with its [`Service::stripe_keeper`]. Bare ones may be left out.
    pub fn stripes_with_buckets(&self, after: Option<StripeId>, max: usize) -> MetaResult<Vec<(Arc<StripeMeta>, BucketId)>> {
        self.read(|kv| read::stripes_with_buckets(kv, after, max))
    }

    /// The bucket's code, and whether an operator has changed it.
    pub fn target_code(&self, bucket: BucketId) -> MetaResult<Option<(Code, bool)>> {
        self.read(|kv| holdfast_meta_core::target_code(kv, bucket))
    }

    /// The buckets that may have stripes in another code, each with its pending index.
    pub fn pending_reencodings(&self) -> MetaResult<Vec<(BucketId, u64)>> {
        self.read(holdfast_meta_core::pending_reencodings)
    }

    /// The backup hold that keeps the stripe's shards, if nothing else needs them.
    pub fn sole_holder(&self, id: StripeId) -> MetaResult<Option<u64>> {
        // Every hold has expired at the end of time.
        Ok(self.read(|kv| holdfast_meta_core::hold::overdue_keeper(kv, id, i64::MAX))?.map(|hold| hold.id))
    }

    /// The operator's choice of repair's share, in percent.
    pub fn repair_share(&self) -> MetaResult<Option<u8>> {
        self.read(holdfast_meta_core::repair_share)
    }

    pub fn outage_policy(&self) -> MetaResult<holdfast_objstore_proto::outage::OutagePolicy> {
        self.read(holdfast_meta_core::outage_policy)
    }

    /// Waits for the read lease, so it fails only when the term is over.
    pub async fn topology(&self) -> MetaResult<Arc<holdfast_objstore_proto::topology::Topology>> {
        loop {
            match self.read(holdfast_meta_core::topology) {
                Err(holdfast_objstore_proto::meta::MetaError::NotLeader) if !self.is_deposed() => {
                    let _ = self.confirm().await;
                    tokio::time::sleep(std::time::Duration::from_millis(10)).await;
                }
                read => return read.map(Arc::new),
            }
        }
    }

    /// In order, from the span that starts at `from`, at most `max`.
    pub fn span_summaries(&self, from: StripeId, max: usize) -> MetaResult<Vec<SpanSummary>> {
        self.read(|kv| holdfast_meta_core::span_summaries(kv, from, max))
    }

    /// The usage at which rebalancing last found nothing to move.
    pub fn balance(&self) -> MetaResult<Option<Balance>> {
        self.read(holdfast_meta_core::balance)
    }

    pub fn scrubs(&self) -> MetaResult<Option<holdfast_objstore_proto::scrub::ScrubRecord>> {
        self.read(holdfast_meta_core::scrubs)
    }

    /// How many stripes something refers to.
    pub fn stripe_count(&self) -> u64 {
        self.core.view(|kv| read::stats(kv)).map_or(0, |s| s.stripes)
    }

    /// The stripe's record becomes `new` if it is still `old`: whether it did.
    pub async fn swap_stripe(&self, old: Arc<StripeMeta>, new: Arc<StripeMeta>) -> MetaResult<bool> {
        match self.core.propose_own(Command::SwapStripe { old, new }).await? {
            Reply::Swapped { swapped } => Ok(swapped),
            other => Err(MetaError::Failed(format!("a swap was answered with {other:?}"))),
        }
    }
}
