//! The metadata service as repair uses it.

use holdfast_meta_server::Service;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_proto::{Code, StripeId, StripeMeta};
use holdfast_objstore_repair::Records;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The flag is set while restored metadata is unconfirmed.
pub(crate) struct ServiceRecords(pub Arc<Service>, pub Arc<AtomicBool>);

impl Records for ServiceRecords {
    fn stripe(&self, id: StripeId) -> Result<Option<Arc<StripeMeta>>, String> {
        self.0.stripe(id).map_err(|e| e.to_string())
    }
    fn bucket(&self, id: StripeId) -> Result<Option<u32>, String> {
        self.0.stripe_bucket(id).map(|bucket| bucket.map(|b| b.0)).map_err(|e| e.to_string())
    }
    fn stripes(&self, after: Option<StripeId>, max: usize) -> Result<Vec<Arc<StripeMeta>>, String> {
        self.0.stripes(after, max).map_err(|e| e.to_string())
    }
    fn missing(&self, after: Option<StripeId>, max: usize) -> Result<Vec<Arc<StripeMeta>>, String> {
        self.0.stripes_missing(after, max).map_err(|e| e.to_string())
    }
    fn live(&self, ids: &[StripeId]) -> Result<Vec<bool>, String> {
        self.0.stripes_live(ids).map_err(|e| e.to_string())
    }
    fn may_be_old(&self) -> bool {
        self.1.load(Ordering::Acquire)
    }
    fn codes(&self) -> Result<Vec<(u32, Code)>, String> {
        let buckets = self.0.all_buckets().map_err(|e| e.to_string())?;
        Ok(buckets.into_iter().map(|b| (b.id.0, b.code)).collect())
    }
    fn repair_share(&self) -> Result<Option<u8>, String> {
        self.0.repair_share().map_err(|e| e.to_string())
    }
    fn count(&self) -> u64 {
        self.0.stripe_count()
    }
    fn swap(&self, old: Arc<StripeMeta>, new: Arc<StripeMeta>) -> BoxFuture<'_, Result<bool, String>> {
        Box::pin(async move { self.0.swap_stripe(old, new).await.map_err(|e| e.to_string()) })
    }
}
