//! The seam to metadata: the records of stripes, as repair reads and swaps them, and the ranges of ids that reconciling looks at.

use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_proto::scan::{Balance, ScanResult, SpanSummary};
use holdfast_objstore_proto::scrub::ScrubRecord;
use holdfast_objstore_proto::shard::Stamp;
use holdfast_objstore_proto::{Code, StripeId, StripeMeta, StripeRange};
use std::ops::Range;
use std::sync::Arc;

/// Why metadata did not answer: one sentence. It is asked again later.
pub type Failure = String;

/// The code that the stripes of a bucket should have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BucketCode {
    pub code: Code,
    /// An operator has changed it. Only then is a stripe rewritten in a code that is no improvement.
    pub is_changed: bool,
}

/// A bucket whose code was changed, and that may still have stripes in another code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Reencoding {
    pub bucket: u32,
    /// It changes whenever such a stripe is stored.
    pub since: u64,
}

/// What repair asks of metadata. Reads answer from committed state and never wait.
pub trait Records: Send + Sync + 'static {
    /// The record of a stripe that something refers to.
    fn stripe(&self, id: StripeId) -> Result<Option<Arc<StripeMeta>>, Failure>;
    /// Number of the bucket that it was published in.
    fn bucket(&self, id: StripeId) -> Result<Option<u32>, Failure>;
    /// Records in order of their ids, after `after`, at most `max`, each with the number of its bucket. Bare ones may be left out.
    fn stripes(&self, after: Option<StripeId>, max: usize) -> Result<Vec<(Arc<StripeMeta>, u32)>, Failure>;
    /// The records alone, of stripes that were published with shards missing.
    fn missing(&self, after: Option<StripeId>, max: usize) -> Result<Vec<Arc<StripeMeta>>, Failure>;
    /// The stripes with shards that were published since the last call. `None` if they are not all known.
    fn take_published(&self) -> Option<Vec<Arc<StripeMeta>>> {
        Some(Vec::new())
    }
    /// For each id: does something refer to it, does it wait for its deletion, or may a living session still publish it?
    fn live(&self, ids: &[StripeId]) -> Result<Vec<bool>, Failure>;
    /// Whether these records may be older than what the OSDs hold, as after a restore that no operator has confirmed: then nothing is dropped
    /// for not being named, for a newer record may name it there.
    fn may_be_old(&self) -> bool {
        false
    }
    /// Whether the stripe is older than the last restore or recovery of the metadata. Its shards may then have moved without its record.
    fn predates_recovery(&self, _: StripeId) -> bool {
        false
    }
    /// `None` if the bucket was deleted.
    fn code(&self, bucket: u32) -> Result<Option<BucketCode>, Failure>;
    fn reencodings(&self) -> Result<Vec<Reencoding>, Failure>;
    /// The backup hold that keeps the stripe's shards, if nothing else needs them.
    fn sole_holder(&self, _: StripeId) -> Result<Option<u64>, Failure> {
        Ok(None)
    }
    /// It grows when the packer has replaced stripes that were too long to be re-encoded.
    fn shortenings(&self) -> u64 {
        0
    }

    /// Records that a scan found every stripe of the bucket in its code. No effect if `since` has changed.
    fn finish_reencoding(&self, done: Reencoding) -> BoxFuture<'_, Result<(), Failure>>;
    /// The operator's choice of repair's share, in percent.
    fn repair_share(&self) -> Result<Option<u8>, Failure>;
    /// About how many stripes with shards there are.
    fn count(&self) -> u64;
    /// The next id to be granted.
    fn next_stripe(&self) -> Result<StripeId, Failure>;
    /// In order, from the span that starts at `from`, at most `max`. Each matches the present records of its span.
    fn summaries(&self, from: StripeId, max: usize) -> Result<Vec<SpanSummary>, Failure>;
    fn balance(&self) -> Result<Option<Balance>, Failure>;
    fn scrubs(&self) -> Result<Option<ScrubRecord>, Failure>;
    /// Durable on return. Idempotent and cancel-safe.
    fn record_scan(&self, result: ScanResult) -> BoxFuture<'_, Result<(), Failure>>;
    /// Moves the files that share a stripe and have no byte in `lost` to other stripes. Durable on return, and idempotent.
    fn salvage(&self, _: StripeId, _lost: Vec<Range<u32>>) -> BoxFuture<'_, Result<(), Failure>> {
        Box::pin(std::future::ready(Ok(())))
    }
    /// Compare-and-swap: `new` becomes the record if it is still `old`. Durable on return.
    fn swap(&self, old: Arc<StripeMeta>, new: Arc<StripeMeta>) -> BoxFuture<'_, Result<bool, Failure>>;
}

/// What reconciling asks of metadata. Reads answer from committed state and never wait.
pub trait Ranges: Send + Sync + 'static {
    /// Ranges of stripe ids that no session may publish any more, and the stamp of this answer.
    fn closed(&self) -> Result<(Stamp, Vec<StripeRange>), Failure>;
    /// The stamp alone.
    fn stamp(&self) -> Result<Stamp, Failure>;
    /// The stripes of a range that metadata knows: referred to, or waiting for their deletion.
    fn held_in(&self, range: StripeRange) -> Result<Vec<StripeId>, Failure>;
    /// Completes when ranges were closed since the last call.
    fn more_closed(&self) -> BoxFuture<'_, ()>;
    /// Metadata answers nothing any more.
    fn is_over(&self) -> bool;
}
