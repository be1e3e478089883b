//! A client that hangs on its way to the OSDs, and goes on later as if nothing had happened: what it holds is taken from it meanwhile,
//! when others want it, and then it sends what it had in hand.

use super::tap::{Point, Tap};
use bytes::Bytes;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::told::Told;
use holdfast_objstore_client::space::{Admission, Claim};
use holdfast_objstore_client::{Error, Objects, Result, Stream, StripeWrite, UsableSpace};
use holdfast_objstore_proto::stripe::StripeSizes;
use holdfast_objstore_proto::{BucketId, Code, OsdId, StripeId, StripeMeta};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::time::Instant;

/// The object cluster as a client sees it that can be made to hang.
pub struct Hung {
    inner: Arc<dyn Objects>,
    tap: Arc<Tap>,
    hangs: Told<bool>,
}

impl Hung {
    pub fn over(inner: Arc<dyn Objects>, tap: Arc<Tap>) -> Arc<Self> {
        Arc::new(Self { inner, tap, hangs: Told::new(false) })
    }

    pub fn hang(&self, on: bool) {
        self.hangs.tell(|h| *h = on);
    }

    async fn awake(&self) {
        self.hangs.until(|h| (!h).then_some(())).await;
    }

    async fn write_with<'a>(
        &'a self,
        write: StripeWrite,
        call: impl FnOnce(StripeWrite) -> BoxFuture<'a, Result<Arc<StripeMeta>>>,
    ) -> Result<Arc<StripeMeta>> {
        self.awake().await;
        let stripe = write.id;
        let is_dropped = write.claim == Claim::Accepted && self.tap.drops_when_full.load(Ordering::Relaxed);

        let has_space = self.tap.shortages.load(Ordering::Relaxed) == 0;
        let written = if has_space { call(write) } else { Box::pin(async { Err(Error::Full) }) };
        match self.tap.around(Point::Write, written).await {
            Err(Error::Full) if is_dropped => Err(Error::Lost { stripe, why: "there is no space".into() }),
            Err(Error::Full) => {
                *self.tap.refused_at.lock() = Some(Instant::now());
                Err(Error::Full)
            }
            other => other,
        }
    }
}

// A method that is left to the trait's default would hide a path of the product from the search.
#[deny(clippy::missing_trait_methods)]
impl Objects for Hung {
    fn write(&self, write: StripeWrite) -> BoxFuture<'_, Result<Arc<StripeMeta>>> {
        Box::pin(self.write_with(write, |write| self.inner.write(write)))
    }
    fn write_before_flush(&self, write: StripeWrite) -> BoxFuture<'_, Result<Arc<StripeMeta>>> {
        Box::pin(self.write_with(write, |write| self.inner.write_before_flush(write)))
    }
    fn flush(&self, stripes: Vec<Arc<StripeMeta>>) -> BoxFuture<'_, Result<Vec<Arc<StripeMeta>>>> {
        Box::pin(async move {
            self.awake().await;
            self.tap.around(Point::Flush, self.inner.flush(stripes)).await
        })
    }
    fn flush_without_limit(&self, stripes: Vec<Arc<StripeMeta>>) -> BoxFuture<'_, Result<Vec<Arc<StripeMeta>>>> {
        Box::pin(async move {
            self.awake().await;
            self.tap.around(Point::Flush, self.inner.flush_without_limit(stripes)).await
        })
    }
    fn await_readable(&self, stripes: Vec<Arc<StripeMeta>>) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            self.awake().await;
            self.inner.await_readable(stripes).await
        })
    }
    fn expects_return(&self) -> bool {
        self.inner.expects_return()
    }
    fn stream(&self) -> Option<Stream> {
        self.inner.stream()
    }
    fn stripe_sizes(&self, code: Code) -> Option<StripeSizes> {
        self.inner.stripe_sizes(code)
    }
    fn stripes_in_flight_min(&self) -> u64 {
        self.inner.stripes_in_flight_min()
    }
    fn has_hard_disks(&self, bucket: Option<BucketId>) -> bool {
        self.inner.has_hard_disks(bucket)
    }
    fn puts_copies_on_flash(&self, bucket: BucketId, code: Code) -> bool {
        self.inner.puts_copies_on_flash(bucket, code)
    }
    fn reads_locally(&self) -> bool {
        self.inner.reads_locally()
    }
    fn neighbours(&self, stripes: Vec<StripeId>) -> BoxFuture<'_, Vec<Option<u64>>> {
        self.inner.neighbours(stripes)
    }
    fn read<'a>(&'a self, stripe: &'a Arc<StripeMeta>, range: Range<u32>) -> BoxFuture<'a, Result<Vec<Bytes>>> {
        Box::pin(async move {
            self.awake().await;
            self.tap.around(Point::Read, self.inner.read(stripe, range)).await
        })
    }
    fn prefetch(&self, stripe: &Arc<StripeMeta>, range: Range<u32>) {
        self.inner.prefetch(stripe, range);
    }
    fn prefetch_fragments(&self, fragments: &[holdfast_objstore_proto::gather::StripeSlice<'_>]) {
        self.inner.prefetch_fragments(fragments);
    }
    fn prefetch_exactly(&self, slices: &[holdfast_objstore_proto::gather::StripeSlice<'_>]) -> bool {
        self.inner.prefetch_exactly(slices)
    }
    fn is_prefetched_exactly(&self, stripe: &StripeMeta, offset: u32) -> bool {
        self.inner.is_prefetched_exactly(stripe, offset)
    }
    fn delete(&self, stripes: Vec<Arc<StripeMeta>>) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            self.awake().await;
            self.inner.delete(stripes).await
        })
    }
    fn drop_caches(&self) {
        self.inner.drop_caches();
    }
    fn admission(&self) -> &Arc<Admission> {
        self.inner.admission()
    }

    fn refresh_space(&self) -> BoxFuture<'_, ()> {
        self.inner.refresh_space()
    }

    fn space(&self, code: Code) -> UsableSpace {
        self.inner.space(code)
    }
    fn has_sole_survivor(&self) -> bool {
        self.inner.has_sole_survivor()
    }

    fn osds(&self) -> Vec<(OsdId, Option<String>)> {
        self.inner.osds()
    }
}
