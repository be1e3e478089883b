//! An OSD on a disk that serves one call at a time and takes simulated time for each.

use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_osd::Osd;
use holdfast_objstore_proto::cluster::Term;
use holdfast_objstore_proto::scan::HeldSpan;
use holdfast_objstore_proto::scrub::{ScrubStep, Scrubbed};
use holdfast_objstore_proto::shard::{OsdRun, OsdSpace, Result, ShardHead, ShardKey, ShardPut, ShardRead, ShardService};
use holdfast_objstore_proto::{OsdId, StripeId};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;

pub struct Throttled {
    osd: Osd,
    per_call: Duration,
    disk: Mutex<()>,
}

impl Throttled {
    pub fn service(osd: &Osd, per_call: Duration) -> Arc<dyn ShardService> {
        if per_call.is_zero() { Arc::new(osd.clone()) } else { Arc::new(Throttled { osd: osd.clone(), per_call, disk: Mutex::new(()) }) }
    }

    fn slowly<'a, T: 'a>(&'a self, call: BoxFuture<'a, T>) -> BoxFuture<'a, T> {
        Box::pin(async move {
            let disk = self.disk.lock().await;
            tokio::time::sleep(self.per_call).await;
            drop(disk);
            call.await
        })
    }
}

impl ShardService for Throttled {
    fn put(&self, put: ShardPut) -> BoxFuture<'_, Result<()>> {
        self.slowly(self.osd.put(put))
    }
    fn get(&self, key: ShardKey, offset: u32, len: u32) -> BoxFuture<'_, Result<ShardRead>> {
        if len == 0 { self.osd.get(key, 0, 0) } else { self.slowly(self.osd.get(key, offset, len)) }
    }
    fn scrub(&self, step: ScrubStep) -> BoxFuture<'_, Result<Scrubbed>> {
        self.slowly(self.osd.scrub(step))
    }
    fn verify(&self, key: ShardKey) -> BoxFuture<'_, Result<ShardHead>> {
        self.slowly(self.osd.verify(key))
    }
    fn osd(&self) -> OsdId {
        self.osd.osd()
    }
    fn flush(&self) -> BoxFuture<'_, Result<()>> {
        self.osd.flush()
    }
    fn claim(&self, term: Term) -> BoxFuture<'_, Result<OsdRun>> {
        self.osd.claim(term)
    }
    fn head(&self, key: ShardKey) -> BoxFuture<'_, Result<ShardHead>> {
        self.osd.head(key)
    }
    fn delete(&self, stripes: Vec<StripeId>) -> BoxFuture<'_, Result<()>> {
        self.osd.delete(stripes)
    }
    fn drop_shards(&self, keys: Vec<ShardKey>) -> BoxFuture<'_, Result<()>> {
        self.osd.drop_shards(keys)
    }
    fn list(&self, after: Option<ShardKey>, limit: usize) -> BoxFuture<'_, Result<Vec<ShardKey>>> {
        self.osd.list(after, limit)
    }
    fn spans(&self, from: StripeId, limit: usize) -> BoxFuture<'_, Result<Option<Vec<HeldSpan>>>> {
        self.osd.spans(from, limit)
    }
    fn space(&self) -> OsdSpace {
        self.osd.space()
    }
    fn failure(&self) -> Option<String> {
        self.osd.failure()
    }
    fn domain(&self) -> u64 {
        self.osd.osd().0.into()
    }
}
