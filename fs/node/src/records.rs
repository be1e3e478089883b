//! The metadata service as repair uses it.

use holdfast_meta_server::{PackStore, Service};
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_proto::meta::{CodeChange, Command};
use holdfast_objstore_proto::scan::{Balance, ScanResult, SpanSummary};
use holdfast_objstore_proto::scrub::ScrubRecord;
use holdfast_objstore_proto::{BucketId, StripeId, StripeMeta};
use holdfast_objstore_repair::{BucketCode, Records, Reencoding};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The flag is set while restored metadata is unconfirmed. Without a store, nothing is salvaged.
pub struct ServiceRecords(pub Arc<Service>, pub Arc<AtomicBool>, pub Option<Arc<dyn PackStore>>);

impl Records for ServiceRecords {
    fn stripe(&self, id: StripeId) -> Result<Option<Arc<StripeMeta>>, String> {
        self.0.stripe(id).map_err(|e| e.to_string())
    }
    fn bucket(&self, id: StripeId) -> Result<Option<u32>, String> {
        self.0.stripe_keeper(id).map(|bucket| bucket.map(|b| b.0)).map_err(|e| e.to_string())
    }
    fn stripes(&self, after: Option<StripeId>, max: usize) -> Result<Vec<(Arc<StripeMeta>, u32)>, String> {
        let page = self.0.stripes_with_buckets(after, max).map_err(|e| e.to_string())?;
        Ok(page.into_iter().map(|(stripe, bucket)| (stripe, bucket.0)).collect())
    }
    fn missing(&self, after: Option<StripeId>, max: usize) -> Result<Vec<Arc<StripeMeta>>, String> {
        self.0.stripes_missing(after, max).map_err(|e| e.to_string())
    }
    fn take_published(&self) -> Option<Vec<Arc<StripeMeta>>> {
        self.0.take_published_stripes()
    }
    fn live(&self, ids: &[StripeId]) -> Result<Vec<bool>, String> {
        self.0.stripes_live(ids).map_err(|e| e.to_string())
    }
    fn may_be_old(&self) -> bool {
        self.1.load(Ordering::Acquire)
    }
    fn predates_recovery(&self, id: StripeId) -> bool {
        !self.0.next_stripe().is_ok_and(|next| next.incarnation == id.incarnation)
    }
    fn code(&self, bucket: u32) -> Result<Option<BucketCode>, String> {
        let target = self.0.target_code(BucketId(bucket)).map_err(|e| e.to_string())?;
        Ok(target.map(|(code, is_changed)| BucketCode { code, is_changed }))
    }
    fn reencodings(&self) -> Result<Vec<Reencoding>, String> {
        let pending = self.0.pending_reencodings().map_err(|e| e.to_string())?;
        Ok(pending.into_iter().map(|(bucket, since)| Reencoding { bucket: bucket.0, since }).collect())
    }
    fn finish_reencoding(&self, done: Reencoding) -> BoxFuture<'_, Result<(), String>> {
        let command = Command::ChangeCodes(CodeChange::Reencoded(BucketId(done.bucket), done.since));
        Box::pin(async move { self.0.propose(command).await.map(drop).map_err(|e| e.to_string()) })
    }
    fn sole_holder(&self, id: StripeId) -> Result<Option<u64>, String> {
        self.0.sole_holder(id).map_err(|e| e.to_string())
    }
    fn shortenings(&self) -> u64 {
        self.0.shortenings()
    }

    fn repair_share(&self) -> Result<Option<u8>, String> {
        self.0.repair_share().map_err(|e| e.to_string())
    }
    fn count(&self) -> u64 {
        self.0.stripe_count()
    }
    fn next_stripe(&self) -> Result<StripeId, String> {
        self.0.next_stripe().map_err(|e| e.to_string())
    }
    fn summaries(&self, from: StripeId, max: usize) -> Result<Vec<SpanSummary>, String> {
        self.0.span_summaries(from, max).map_err(|e| e.to_string())
    }
    fn balance(&self) -> Result<Option<Balance>, String> {
        self.0.balance().map_err(|e| e.to_string())
    }
    fn scrubs(&self) -> Result<Option<ScrubRecord>, String> {
        self.0.scrubs().map_err(|e| e.to_string())
    }
    fn record_scan(&self, result: ScanResult) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move { self.0.propose(Command::RecordScan(Box::new(result))).await.map(drop).map_err(|e| e.to_string()) })
    }
    fn salvage(&self, id: StripeId, lost: Vec<Range<u32>>) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            let Some(store) = self.2.clone() else { return Ok(()) };
            self.0.salvage(store, id, &lost).await.map_err(|e| e.to_string())
        })
    }
    fn swap(&self, old: Arc<StripeMeta>, new: Arc<StripeMeta>) -> BoxFuture<'_, Result<bool, String>> {
        Box::pin(async move { self.0.swap_stripe(old, new).await.map_err(|e| e.to_string()) })
    }
}
