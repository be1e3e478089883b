//! A cluster without OSDs: the calls go to an external store, behind the same read cache.

use super::Cluster;
use crate::external::{External, Locator};
use crate::{Error, Examined, Result, ShardFault, StripeWrite, UsableSpace};
use bytes::Bytes;
use holdfast_objstore_proto::{StripeId, StripeMeta};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// S3 reports no capacity, so this much is always shown as free.
const FREE_BYTES: u64 = 1 << 50;
const ASK_AGAIN: Duration = Duration::from_millis(100);

impl Cluster {
    pub fn external(&self) -> Option<&Arc<dyn External>> {
        self.config.external.as_ref()
    }

    pub(crate) async fn write_external(&self, store: &dyn External, write: StripeWrite) -> Result<Arc<StripeMeta>> {
        let stripe = store.write(write).await?;
        self.metrics.writes.inc();
        self.metrics.write_bytes.inc_by(stripe.len.into());
        Ok(stripe)
    }

    pub(crate) async fn flush_external(&self, store: &dyn External, stripes: Vec<Arc<StripeMeta>>) -> Result<Vec<Arc<StripeMeta>>> {
        self.metrics.flushes.inc();
        store.flush(&stripes).await?;
        Ok(stripes)
    }

    /// The store keeps sending an upload after a caller's timeout, so the caller only has to ask again.
    pub(crate) async fn flush_external_without_limit(
        &self,
        store: &dyn External,
        stripes: Vec<Arc<StripeMeta>>,
    ) -> Result<Vec<Arc<StripeMeta>>> {
        self.metrics.flushes.inc();
        loop {
            match store.flush(&stripes).await {
                Err(Error::Unavailable { .. }) if !self.is_closed() => tokio::time::sleep(ASK_AGAIN).await,
                flushed => return flushed.map(|()| stripes),
            }
        }
    }

    pub(crate) async fn read_external(&self, store: &dyn External, stripe: &Arc<StripeMeta>, range: Range<u32>) -> Result<Vec<Bytes>> {
        store.read(stripe, range).await.inspect_err(|error| match error {
            Error::Gone { .. } => self.repair.report(stripe.clone(), 0, ShardFault::NotFound),
            Error::Lost { .. } => self.repair.report(stripe.clone(), 0, ShardFault::Corrupt),
            _ => {}
        })
    }
}

pub(crate) fn space(store: &dyn External) -> UsableSpace {
    let used = store.used().load(Ordering::Relaxed);
    UsableSpace { total: used + FREE_BYTES, used, free: FREE_BYTES, free_own: FREE_BYTES }
}

/// Extends read-ahead to the end of the stripe, unless it is a small part from within. Each request costs money and a round trip.
pub(crate) fn prefetch_range(stripe: &StripeMeta, range: Range<u32>) -> Range<u32> {
    if range.start == 0 || range.len() >= 512 << 10 { range.start..stripe.len } else { range }
}

/// Verifies the stripe's last block, or all of it if `whole` has its bit.
pub(crate) async fn examine(store: &dyn External, stripe: &Arc<StripeMeta>, whole: u64) -> Examined {
    let start = if whole & 1 == 1 { 0 } else { stripe.len - 1 };
    match store.read(stripe, start..stripe.len).await {
        Ok(_) => Examined { good: 1, ..Examined::default() },
        Err(Error::Gone { .. }) => Examined { absent: 1, ..Examined::default() },
        Err(Error::Lost { .. }) => Examined { corrupt: 1, ..Examined::default() },
        Err(_) => Examined { down: 1, ..Examined::default() },
    }
}

/// Finds a stripe that has an object to itself, as all background writes do.
pub(crate) async fn find(store: &dyn External, id: StripeId) -> Option<StripeMeta> {
    let object = store.list(id, None).await.ok()?.objects.into_iter().find(|object| object.first == id && !object.shared)?;
    Some(Locator { object, offset: 0 }.record(id, store.contents(object).await.ok()?.bytes))
}
