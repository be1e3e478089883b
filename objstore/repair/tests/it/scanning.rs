//! What the checks after a startup read, on clusters of different sizes.

use crate::networked::membership::Closed;
use crate::rig::{CODE, Kept, Map};
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::budget::Budget;
use holdfast_objstore_base::clock::ManualClock;
use holdfast_objstore_client::Cluster;
use holdfast_objstore_proto::shard::{OsdSpace, Result, ShardHead, ShardKey, ShardPut, ShardRead, ShardService};
use holdfast_objstore_proto::{OsdId, StripeId, StripeMeta};
use holdfast_objstore_repair::{Config, Reconciler, Repair};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

const STRIPES: u64 = 10_000;

/// An OSD that has only an index. A scan of healthy data must ask for nothing else.
struct Index {
    osd: OsdId,
    keys: Vec<ShardKey>,
    listed: Arc<AtomicU64>,
}

impl ShardService for Index {
    fn list(&self, after: Option<ShardKey>, limit: usize) -> BoxFuture<'_, Result<Vec<ShardKey>>> {
        let keys: Vec<_> = self.keys[self.keys.partition_point(|key| Some(*key) <= after)..].iter().take(limit).copied().collect();
        self.listed.fetch_add(keys.len() as u64, Ordering::Relaxed);
        Box::pin(async { Ok(keys) })
    }
    fn osd(&self) -> OsdId {
        self.osd
    }
    fn space(&self) -> OsdSpace {
        OsdSpace::default()
    }
    fn failure(&self) -> Option<String> {
        None
    }
    fn domain(&self) -> u64 {
        self.osd.0.into()
    }
    fn put(&self, _: ShardPut) -> BoxFuture<'_, Result<()>> {
        unreachable!()
    }
    fn flush(&self) -> BoxFuture<'_, Result<()>> {
        unreachable!()
    }
    fn get(&self, _: ShardKey, _: u32, _: u32) -> BoxFuture<'_, Result<ShardRead>> {
        unreachable!()
    }
    fn head(&self, _: ShardKey) -> BoxFuture<'_, Result<ShardHead>> {
        unreachable!()
    }
    fn delete(&self, _: Vec<StripeId>) -> BoxFuture<'_, Result<()>> {
        unreachable!()
    }
    fn drop_shards(&self, _: Vec<ShardKey>) -> BoxFuture<'_, Result<()>> {
        unreachable!()
    }
}

/// The records read and the keys listed by one walk and one reconciliation.
async fn scan(osds: u16, buckets: u32) -> (u64, u64) {
    let (map, listed) = (Arc::new(Map::default()), Arc::new(AtomicU64::new(0)));
    map.more_buckets.store(buckets - 1, Ordering::Relaxed);
    let mut indexes: Vec<_> = (0..osds).map(|id| Index { osd: OsdId(id), keys: Vec::new(), listed: listed.clone() }).collect();
    for counter in 0..STRIPES {
        let id = StripeId { incarnation: 1, group: 0, counter };
        let homes = (0..3).map(|shard| OsdId(((counter * 7 + shard) % u64::from(osds)) as u16)).collect();
        let stripe = StripeMeta { code: CODE.copies(), osds: homes, ..StripeMeta::bare(id, 100) };
        (0..).zip(&stripe.osds).for_each(|(shard, osd)| indexes[osd.0 as usize].keys.push(ShardKey { stripe: id, shard }));
        map.stripes.lock().insert(id, Arc::new(stripe));
    }
    let services: Vec<_> = indexes.into_iter().map(|index| Arc::new(index) as Arc<dyn ShardService>).collect();
    let cluster = Cluster::new(services.clone(), Budget::new(1 << 20), Default::default());
    let repair = Repair::new(cluster, map.clone(), Arc::new(ManualClock::default()), Arc::new(Kept::default()), Config::default());
    let reconciler = Reconciler::new(Arc::new(Closed { map: map.clone(), end: STRIPES.into(), ..Closed::default() }));
    repair.start();
    let reconciling = tokio::spawn(reconciler.clone().run(move || services.clone()));
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!((repair.progress().state, repair.progress().walked, reconciler.progress().passes), ("idle", STRIPES, 1));
    reconciling.abort();
    repair.stop().await;
    (map.reads.load(Ordering::Relaxed), listed.load(Ordering::Relaxed))
}

#[tokio::test(start_paused = true)]
async fn the_records_that_a_scan_reads_do_not_grow_with_osds_or_buckets() {
    let (records, keys) = scan(3, 10).await;
    assert_eq!((records, keys), (2 * STRIPES + 10, 2 * 3 * STRIPES));
    assert_eq!(scan(120, 10).await, (records, keys));
    assert_eq!(scan(3, 5000).await, (2 * STRIPES + 5000, keys), "each bucket is read once");
}
