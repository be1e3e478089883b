//! What the checks after a startup, an election and a restart read, on clusters of different sizes.

use crate::networked::membership::Closed;
use crate::rig::{CODE, Kept, Map};
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::budget::Budget;
use holdfast_objstore_base::clock::ManualClock;
use holdfast_objstore_client::Cluster;
use holdfast_objstore_proto::scan::{HeldSpan, SPAN_IDS, first_of, key_hash};
use holdfast_objstore_proto::shard::{Error, OsdSpace, Result, ShardHead, ShardKey, ShardPut, ShardRead, ShardService};
use holdfast_objstore_proto::{OsdId, StripeId, StripeMeta};
use holdfast_objstore_repair::{Config, Reconciler, Repair};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::task::JoinHandle;

/// An OSD that has only an index.
#[derive(Default)]
struct Index {
    osd: u16,
    keys: Mutex<BTreeSet<ShardKey>>,
    /// Computed from `keys` when it is first asked for.
    spans: Mutex<BTreeMap<StripeId, HeldSpan>>,
    listed: Arc<AtomicU64>,
    is_down: AtomicBool,
    live: AtomicU64,
}

impl Index {
    fn change(&self, change: impl FnOnce(&mut BTreeSet<ShardKey>) -> bool) {
        assert!(change(&mut self.keys.lock()));
        self.spans.lock().clear();
    }

    fn no_data<T: Send + 'static>(&self) -> BoxFuture<'_, Result<T>> {
        Box::pin(async { Err(Error::Down { osd: self.osd(), why: "it has only an index".into() }) })
    }
}

impl ShardService for Index {
    fn list(&self, after: Option<ShardKey>, limit: usize) -> BoxFuture<'_, Result<Vec<ShardKey>>> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let keys: Vec<_> = self.keys.lock().range((from, Bound::Unbounded)).take(limit).copied().collect();
        self.listed.fetch_add(keys.len() as u64, Ordering::Relaxed);
        Box::pin(async { Ok(keys) })
    }
    fn spans(&self, from: StripeId, limit: usize) -> BoxFuture<'_, Result<Option<Vec<HeldSpan>>>> {
        let mut spans = self.spans.lock();
        if spans.is_empty() {
            for key in self.keys.lock().iter() {
                let first = first_of(key.stripe);
                let span = spans.entry(first).or_insert(HeldSpan { first, digest: 0, bytes: 0 });
                (span.digest, span.bytes) = (span.digest.wrapping_add(key_hash(*key)), span.bytes + 8192);
            }
        }
        let spans = spans.range(from..).take(limit).map(|(_, span)| *span).collect();
        Box::pin(async { Ok(Some(spans)) })
    }
    fn osd(&self) -> OsdId {
        OsdId(self.osd)
    }
    /// Without free space, no shard can move.
    fn space(&self) -> OsdSpace {
        OsdSpace { total: 1 << 40, live: self.live.load(Ordering::Relaxed), ..OsdSpace::default() }
    }
    fn failure(&self) -> Option<String> {
        self.is_down.load(Ordering::Relaxed).then(|| "it restarts".into())
    }
    fn domain(&self) -> u64 {
        self.osd.into()
    }
    fn put(&self, _: ShardPut) -> BoxFuture<'_, Result<()>> {
        self.no_data()
    }
    fn flush(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async { Ok(()) })
    }
    fn get(&self, _: ShardKey, _: u32, _: u32) -> BoxFuture<'_, Result<ShardRead>> {
        self.no_data()
    }
    fn head(&self, _: ShardKey) -> BoxFuture<'_, Result<ShardHead>> {
        self.no_data()
    }
    fn delete(&self, _: Vec<StripeId>) -> BoxFuture<'_, Result<()>> {
        self.no_data()
    }
    fn drop_shards(&self, dropped: Vec<ShardKey>) -> BoxFuture<'_, Result<()>> {
        self.change(|keys| dropped.iter().all(|key| keys.remove(key)));
        Box::pin(async { Ok(()) })
    }
}

fn id(counter: u64) -> StripeId {
    StripeId { incarnation: 1, group: 0, counter }
}

async fn pass(seconds: u64) {
    tokio::time::sleep(Duration::from_secs(seconds)).await;
}

/// Healthy stripes of three copies each.
struct Site {
    map: Arc<Map>,
    osds: Vec<Arc<Index>>,
    listed: Arc<AtomicU64>,
    leader: Option<(Arc<Repair>, Arc<Reconciler>, JoinHandle<()>)>,
}

impl Site {
    fn new(osds: u16, counters: impl Iterator<Item = u64>) -> Site {
        let (map, listed) = (Arc::new(Map::default()), Arc::new(AtomicU64::new(0)));
        let osds = (0..osds).map(|osd| Arc::new(Index { osd, listed: listed.clone(), ..Index::default() })).collect();
        let site = Site { map, osds, listed, leader: None };
        counters.for_each(|counter| site.publish(counter));
        site
    }

    fn publish(&self, counter: u64) {
        let homes = (0..3).map(|shard| OsdId(((counter * 7 + shard) % self.osds.len() as u64) as u16)).collect();
        let stripe = StripeMeta { code: CODE.copies(), osds: homes, ..StripeMeta::bare(id(counter), 100) };
        for (shard, osd) in (0..).zip(&stripe.osds) {
            self.osds[osd.0 as usize].change(|keys| keys.insert(ShardKey { stripe: stripe.id, shard }));
        }
        self.map.summaries.lock().remove(&first_of(stripe.id));
        self.map.stripes.lock().insert(stripe.id, Arc::new(stripe));
    }

    /// Replaces the leader, and lets a second pass.
    async fn elect(&mut self, config: Config) -> Arc<Repair> {
        if let Some((repair, _, reconciling)) = self.leader.take() {
            reconciling.abort();
            repair.stop().await;
        }
        let services: Vec<_> = self.osds.iter().map(|index| index.clone() as Arc<dyn ShardService>).collect();
        let cluster = Cluster::new(services.clone(), Budget::new(1 << 20), Default::default());
        let repair = Repair::new(cluster, self.map.clone(), Arc::new(ManualClock::default()), Arc::new(Kept::default()), config);
        let reconciler =
            Reconciler::new(Arc::new(Closed { map: self.map.clone(), end: Mutex::new(1 << 40), ..Closed::default() }), repair.clone());
        repair.start();
        self.leader = Some((repair.clone(), reconciler.clone(), tokio::spawn(reconciler.run(move || services.clone()))));
        pass(1).await;
        repair
    }

    /// The records read and the keys listed since the last call.
    fn cost(&self) -> (u64, u64) {
        (self.map.reads.swap(0, Ordering::Relaxed), self.listed.swap(0, Ordering::Relaxed))
    }

    fn assert_checked(&self) {
        let (repair, reconciler, _) = self.leader.as_ref().unwrap();
        let (progress, census, stripes) = (repair.progress(), repair.census().unwrap(), self.map.stripes.lock().len() as u64);
        assert_eq!((progress.state, progress.walked, reconciler.progress().passes), ("idle", stripes, 1));
        assert_eq!((census.degraded, census.tolerance.map(|tolerance| tolerance.disks)), (0, Some(2)));
        assert_eq!(census.bytes.values().sum::<u64>(), 3 * 8192 * stripes);
    }
}

#[tokio::test(start_paused = true)]
async fn the_records_that_a_scan_reads_do_not_grow_with_osds_or_buckets() {
    const STRIPES: u64 = 10_000;
    for (osds, buckets) in [(3, 10), (120, 10), (3, 5000)] {
        let mut site = Site::new(osds, 0..STRIPES);
        site.map.more_buckets.store(buckets - 1, Ordering::Relaxed);
        site.elect(Config::default()).await;
        site.assert_checked();
        let (records, keys) = site.cost();
        // Reconciliation may ask for a second pass. That one only checks that no record precedes the first span.
        assert!((0..=1).contains(&(records - STRIPES - u64::from(buckets))), "{records} records on {osds} OSDs in {buckets} buckets");
        assert_eq!(keys, 3 * STRIPES);
    }
}

#[tokio::test(start_paused = true)]
async fn an_election_and_a_short_restart_read_no_more_on_a_larger_cluster() {
    let mut costs = Vec::new();
    for stripes in [2 * SPAN_IDS, 8 * SPAN_IDS] {
        let mut site = Site::new(6, 0..stripes);
        site.elect(Config::networked()).await;
        assert!(site.cost().0 >= stripes);
        let repair = site.elect(Config::networked()).await;
        pass(60).await;
        site.assert_checked();
        let election = site.cost();
        site.osds[2].is_down.store(true, Ordering::Relaxed);
        pass(60).await;
        assert!(repair.is_surveying() && repair.census().is_none(), "nothing is promised during the outage");
        site.osds[2].is_down.store(false, Ordering::Relaxed);
        pass(60).await;
        site.assert_checked();
        costs.push((election, site.cost()));
    }
    assert_eq!(costs[0], costs[1]);
    assert!(matches!(costs[0], ((..=4, 0), (..=4, 0))), "{costs:?}");
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_reads_only_the_spans_that_differ_and_finds_what_is_wrong_in_them() {
    // Spans 2 and 6 have no records.
    let mut site = Site::new(3, (0..9 * SPAN_IDS).step_by(4).filter(|counter| counter / SPAN_IDS % 4 != 2));
    site.elect(Config::default()).await;
    assert_eq!(site.map.summaries.lock().len(), 7);
    let (lost, garbage, unpublished) = (id(SPAN_IDS + 8), id(2 * SPAN_IDS + 1), id(4 * SPAN_IDS + 1));
    let home = site.map.stripes.lock()[&lost].osds[1];
    site.osds[home.0 as usize].change(|keys| keys.remove(&ShardKey { stripe: lost, shard: 1 }));
    site.osds[0].change(|keys| [garbage, unpublished].into_iter().all(|stripe| keys.insert(ShardKey { stripe, shard: 0 })));
    site.map.open.lock().insert(unpublished);
    // No OSD holds anything of this stripe or of its span.
    let vanished = id(6 * SPAN_IDS);
    site.publish(vanished.counter);
    site.osds.iter().for_each(|osd| osd.change(|keys| (0..3).any(|shard| keys.remove(&ShardKey { stripe: vanished, shard }))));
    site.cost();
    let repair = site.elect(Config::default()).await;
    assert_eq!((repair.suspects_of(lost), repair.suspects_of(vanished)), (0b010, 0b111));
    assert_eq!(repair.census().map(|census| (census.degraded, census.unreadable)), Some((2, 1)));
    let holds = |stripe| site.osds[0].keys.lock().contains(&ShardKey { stripe, shard: 0 });
    assert_eq!((holds(garbage), holds(unpublished)), (false, true));
    // Each of at most two passes reads two spans, and up to a page beyond each of three gaps.
    assert!(site.cost().0 <= 2 * (2 * SPAN_IDS / 4 + 3 * 256 + 32));
}

#[tokio::test(start_paused = true)]
async fn an_outage_is_counted_when_it_lasts_or_when_data_may_be_unreadable() {
    for (down, seconds) in [(1, 125), (3, 2)] {
        let mut site = Site::new(6, 0..SPAN_IDS);
        let repair = site.elect(Config::networked()).await;
        site.osds[..down].iter().for_each(|osd| osd.is_down.store(true, Ordering::Relaxed));
        pass(seconds).await;
        let stripes = site.map.stripes.lock().clone();
        let with_shards_down =
            |least| stripes.values().filter(|s| s.osds.iter().filter(|osd| usize::from(osd.0) < down).count() >= least).count() as u64;
        assert_eq!(repair.census().map(|census| (census.degraded, census.unreadable)), Some((with_shards_down(1), with_shards_down(3))));
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_osd_or_a_new_code_makes_a_scan_read_everything() {
    let mut site = Site::new(3, 0..SPAN_IDS);
    site.elect(Config::default()).await;
    site.osds.push(Arc::new(Index { osd: 3, ..Index::default() }));
    site.cost();
    let repair = site.elect(Config::default()).await;
    assert!(site.cost().0 >= SPAN_IDS);
    site.map.change_code(CODE);
    repair.look_at_all();
    pass(1).await;
    assert!(site.cost().0 >= SPAN_IDS);
    assert_eq!(*site.map.changed.lock(), Some(None));
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_does_not_search_again_for_moves_that_are_impossible() {
    let mut site = Site::new(3, 0..SPAN_IDS);
    site.osds.push(Arc::new(Index { osd: 3, ..Index::default() }));
    site.osds[..3].iter().for_each(|osd| osd.live.store(SPAN_IDS * 8192, Ordering::Relaxed));
    site.elect(Config::networked()).await;
    pass(5).await;
    assert!(site.cost().0 >= 2 * SPAN_IDS);
    let repair = site.elect(Config::networked()).await;
    pass(5).await;
    assert_eq!((repair.rebalance().state, site.cost().0 <= 4), ("idle", true));
}

#[tokio::test(start_paused = true)]
async fn after_a_further_failure_a_scan_continues_in_its_span_and_wraps_around() {
    let mut site = Site::new(6, (0..8 * SPAN_IDS).step_by(5));
    // Unconfirmed metadata gets no summaries, so each scan reads every record.
    site.map.old.store(true, Ordering::Relaxed);
    let (repair, total) = (site.elect(Config::default()).await, site.map.stripes.lock().len() as u64);

    let read = || repair.metrics().scanned_records.get();
    let before = read();
    repair.look_at_all();
    while read() < before + total / 2 {
        tokio::task::yield_now().await;
    }

    let (first, last, interrupted) = (id(0), id(5 * (total - 1)), read());
    for stripe in [first, last] {
        let home = site.map.stripes.lock()[&stripe].osds[1];
        site.osds[usize::from(home.0)].change(|keys| keys.remove(&ShardKey { stripe, shard: 1 }));
    }
    site.osds[3].is_down.store(true, Ordering::Relaxed);
    repair.look_at_all();

    while repair.suspects_of(first) | repair.suspects_of(last) == 0 {
        tokio::task::yield_now().await;
    }
    assert_eq!(repair.suspects_of(first), 0, "the rest of the table comes first");

    pass(1).await;
    assert_eq!((read() - interrupted, repair.suspects_of(first)), (total, 0b10));
    assert_eq!(repair.census().unwrap().bytes.values().sum::<u64>(), 3 * 8192 * total);
}

#[tokio::test(start_paused = true)]
async fn a_weak_stripe_that_is_published_after_a_pass_lowers_the_tolerance_at_once() {
    let mut site = Site::new(6, 0..10);
    let repair = site.elect(Config::networked()).await;
    let disks = || repair.census().unwrap().tolerance.unwrap().disks;
    let sound = site.map.stripes.lock().values().next().unwrap().clone();
    site.map.published.lock().push(sound.clone());
    assert_eq!(disks(), 2);
    let mut weak = (*sound).clone();
    weak.osds[1] = weak.osds[0];
    site.map.published.lock().push(Arc::new(weak));
    assert_eq!(disks(), 1);
    repair.scan_soon();
    pass(5).await;
    assert_eq!(disks(), 2, "the table no longer has that stripe");
}
