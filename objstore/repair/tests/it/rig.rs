//! Six or more OSDs on simulated disks, a cluster over them, records in a map, and repair of it all.

use crate::throttled::Throttled;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::budget::Budget;
use holdfast_objstore_base::clock::ManualClock;
use holdfast_objstore_base::disk::Disk;
use holdfast_objstore_base::sim::SimDisk;
use holdfast_objstore_client::conformance::{expect, stripe};
use holdfast_objstore_client::{Cluster, Config as ClientConfig, DownOsd, Error, Objects, Upkeep};
use holdfast_objstore_osd::{Config as OsdConfig, FormatOptions, Osd};
use holdfast_objstore_proto::scan::{Balance, ScanResult, SpanSummary, first_of};
use holdfast_objstore_proto::scrub::ScrubRecord;
use holdfast_objstore_proto::shard::{Hint, ShardKey, ShardService};
use holdfast_objstore_proto::{Code, DeviceId, OsdId, StripeId, StripeMeta};
use holdfast_objstore_repair::{BucketCode, Config, Records, Reencoding, Repair, ScrubState, ScrubStore};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

pub const CODE: Code = Code::new(4, 2);
pub const BUCKET: u32 = 5;
const SEGMENT: u64 = 2 << 20;

/// Metadata as repair sees it.
#[derive(Default)]
pub struct Map {
    pub stripes: Mutex<BTreeMap<StripeId, Arc<StripeMeta>>>,
    pub published: Mutex<Vec<Arc<StripeMeta>>>,
    /// Ids that a living session may still publish.
    pub open: Mutex<BTreeSet<StripeId>>,
    /// The next swaps fail, having done nothing.
    pub refuse_swaps: Mutex<u32>,
    /// While set, swaps fail with an unknown outcome. The first is kept in `undecided`, for the test to commit later.
    pub in_doubt: AtomicBool,
    pub undecided: Mutex<Option<Arc<StripeMeta>>>,
    /// They were restored, and nobody has confirmed it.
    pub old: AtomicBool,
    /// They were restored at some time.
    pub recovered: AtomicBool,
    /// The bucket's code, if it is not [`CODE`].
    pub code: Mutex<Option<Code>>,
    pub repair_share: Mutex<Option<u8>>,
    /// An operator has changed the code. The inner value is set while the change is pending.
    pub changed: Mutex<Option<Option<u64>>>,
    /// The stripes are spread over this many further buckets.
    pub more_buckets: AtomicU32,
    /// Records of stripes and buckets that were read.
    pub reads: AtomicU64,
    /// A test that changes a record removes the summary of its span.
    pub summaries: Mutex<BTreeMap<StripeId, SpanSummary>>,
    pub balance: Mutex<Option<Balance>>,
    pub scrubs: Mutex<Option<ScrubRecord>>,
}

impl Map {
    pub fn change_code(&self, code: Code) {
        *self.code.lock() = Some(code);
        *self.changed.lock() = Some(Some(code.n() as u64));
    }

    fn bucket_of(&self, id: StripeId) -> u32 {
        BUCKET + id.counter as u32 % (self.more_buckets.load(Ordering::Relaxed) + 1)
    }
}

impl Records for Map {
    fn stripe(&self, id: StripeId) -> Result<Option<Arc<StripeMeta>>, String> {
        self.reads.fetch_add(1, Ordering::Relaxed);
        Ok(self.stripes.lock().get(&id).cloned())
    }
    fn bucket(&self, id: StripeId) -> Result<Option<u32>, String> {
        Ok(self.stripe(id)?.map(|_| self.bucket_of(id)))
    }
    fn stripes(&self, after: Option<StripeId>, max: usize) -> Result<Vec<(Arc<StripeMeta>, u32)>, String> {
        let (stripes, from) = (self.stripes.lock(), after.map_or(Bound::Unbounded, Bound::Excluded));
        let page: Vec<_> = stripes.range((from, Bound::Unbounded)).take(max).map(|(id, s)| (s.clone(), self.bucket_of(*id))).collect();
        self.reads.fetch_add(page.len() as u64, Ordering::Relaxed);
        Ok(page)
    }
    fn missing(&self, after: Option<StripeId>, max: usize) -> Result<Vec<Arc<StripeMeta>>, String> {
        Ok(self.stripes.lock().values().filter(|s| s.missing != 0 && after.is_none_or(|a| s.id > a)).take(max).cloned().collect())
    }
    fn take_published(&self) -> Option<Vec<Arc<StripeMeta>>> {
        Some(std::mem::take(&mut self.published.lock()))
    }
    fn live(&self, ids: &[StripeId]) -> Result<Vec<bool>, String> {
        let (stripes, open) = (self.stripes.lock(), self.open.lock());
        Ok(ids.iter().map(|id| stripes.contains_key(id) || open.contains(id)).collect())
    }
    fn may_be_old(&self) -> bool {
        self.old.load(Ordering::Relaxed)
    }
    fn predates_recovery(&self, _: StripeId) -> bool {
        self.recovered.load(Ordering::Relaxed)
    }
    fn code(&self, _: u32) -> Result<Option<BucketCode>, String> {
        self.reads.fetch_add(1, Ordering::Relaxed);
        Ok(Some(BucketCode { code: self.code.lock().unwrap_or(CODE), is_changed: self.changed.lock().is_some() }))
    }
    fn reencodings(&self) -> Result<Vec<Reencoding>, String> {
        Ok(self.changed.lock().flatten().map(|since| Reencoding { bucket: BUCKET, since }).into_iter().collect())
    }
    fn finish_reencoding(&self, done: Reencoding) -> BoxFuture<'_, Result<(), String>> {
        self.changed.lock().iter_mut().for_each(|pending| _ = pending.take_if(|since| *since == done.since));
        Box::pin(async { Ok(()) })
    }
    fn repair_share(&self) -> Result<Option<u8>, String> {
        Ok(*self.repair_share.lock())
    }
    fn count(&self) -> u64 {
        self.stripes.lock().len() as u64
    }
    fn next_stripe(&self) -> Result<StripeId, String> {
        Ok(StripeId { incarnation: 1, group: 0, counter: 1 << 40 })
    }
    fn summaries(&self, from: StripeId, max: usize) -> Result<Vec<SpanSummary>, String> {
        Ok(self.summaries.lock().range(from..).take(max).map(|(_, summary)| *summary).collect())
    }
    fn balance(&self) -> Result<Option<Balance>, String> {
        Ok(self.balance.lock().clone())
    }
    fn scrubs(&self) -> Result<Option<ScrubRecord>, String> {
        Ok(self.scrubs.lock().clone())
    }
    fn record_scan(&self, result: ScanResult) -> BoxFuture<'_, Result<(), String>> {
        match result {
            ScanResult::Span(summary) => _ = self.summaries.lock().insert(summary.first, summary),
            ScanResult::Balance(balance) => *self.balance.lock() = Some(balance),
            ScanResult::Scrubs(scrubs) => *self.scrubs.lock() = Some(*scrubs),
            ScanResult::Sharded(_) => {}
            other => unreachable!("{other:?}"),
        }
        Box::pin(async { Ok(()) })
    }
    fn swap(&self, old: Arc<StripeMeta>, new: Arc<StripeMeta>) -> BoxFuture<'_, Result<bool, String>> {
        Box::pin(async move {
            {
                let mut refuse = self.refuse_swaps.lock();
                if *refuse > 0 {
                    *refuse -= 1;
                    return Err("the test refuses".into());
                }
            }
            if self.in_doubt.load(Ordering::Relaxed) {
                self.undecided.lock().get_or_insert(new);
                return Err("the outcome is unknown".into());
            }
            let mut stripes = self.stripes.lock();
            let same = stripes.get(&old.id) == Some(&old);
            if same {
                self.summaries.lock().remove(&first_of(new.id));
                stripes.insert(new.id, new);
            }
            Ok(same)
        })
    }
}

/// Keeps the scrub's state in memory.
#[derive(Default)]
pub struct Kept(pub Mutex<Option<ScrubState>>);

impl ScrubStore for Kept {
    fn load(&self) -> Option<ScrubState> {
        self.0.lock().clone()
    }
    fn keep(&self, state: &ScrubState) {
        *self.0.lock() = Some(state.clone());
    }
}

pub struct Device {
    pub disk: Arc<SimDisk>,
    pub dir: PathBuf,
    pub osd: Option<Osd>,
}

pub struct Rig {
    pub devices: Vec<Device>,
    pub cluster: Arc<Cluster>,
    pub map: Arc<Map>,
    pub kept: Arc<Kept>,
    pub clock: ManualClock,
    pub repair: Arc<Repair>,
    pub next: u64,
}

pub async fn open(disk: &Arc<SimDisk>, dir: &Path) -> Osd {
    open_on(disk, dir, None).await
}

async fn open_on(disk: &Arc<SimDisk>, dir: &Path, device: Option<DeviceId>) -> Osd {
    Osd::open(disk.clone(), dir, OsdConfig { device, ..osd_config() }).await.unwrap().0
}

pub fn osd_config() -> OsdConfig {
    let blocking = holdfast_objstore_osd::log::Blocking::Here;
    OsdConfig { capacity_bytes: Some(128 << 20), cache_bytes: 1 << 20, blocking, ..OsdConfig::default() }
}

pub fn format(disk: &Arc<SimDisk>, dir: &Path, id: u16, log: u128) {
    let mut options = FormatOptions::new(7, OsdId(id), log, 1);
    options.segment_bytes = SEGMENT;
    Osd::format(&**disk, dir, options).unwrap();
}

impl Device {
    pub async fn new(id: u16) -> Device {
        Self::shared(id, None).await
    }

    /// One that is said to lie on this device, whatever else does.
    pub async fn shared(id: u16, device: Option<DeviceId>) -> Device {
        let (disk, dir) = (Arc::new(SimDisk::new(id as u64 + 1)), PathBuf::from(format!("/osd.{id}")));
        format(&disk, &dir, id, 100 + id as u128);
        let osd = open_on(&disk, &dir, device).await;
        Device { disk, dir, osd: Some(osd) }
    }

    pub fn service(&self, id: usize) -> Arc<dyn ShardService> {
        match &self.osd {
            Some(osd) => Arc::new(osd.clone()),
            None => Arc::new(DownOsd { osd: OsdId(id as u16), why: "the test took it away".into(), is_written_off: false }),
        }
    }
}

pub fn quick() -> Config {
    Config {
        retry: Duration::from_millis(200),
        missing_every: Duration::from_millis(20),
        grace: Duration::from_millis(20),
        page: 7,
        ..Config::default()
    }
}

impl Rig {
    pub async fn new(osds: u16) -> Rig {
        Self::with(osds, quick()).await
    }

    pub async fn with(osds: u16, config: Config) -> Rig {
        let mut devices = Vec::new();
        for id in 0..osds {
            devices.push(Device::new(id).await);
        }
        let services = devices.iter().enumerate().map(|(id, d)| d.service(id)).collect();
        // On a busy machine, a short hedge would leave out shards of healthy devices, and tests would count their repair.
        let hedge = Duration::from_secs(30);
        let client = ClientConfig { cache_bytes: 0, hedge_min: hedge, hedge_max: hedge, ..ClientConfig::default() };
        let cluster = Cluster::new(services, Budget::new(16 << 20), client);
        let (map, kept, clock) = (Arc::new(Map::default()), Arc::new(Kept::default()), ManualClock::default());
        let repair = Repair::new(cluster.clone(), map.clone(), Arc::new(clock.clone()), kept.clone(), config);
        Rig { devices, cluster, map, kept, clock, repair, next: 0 }
    }

    /// Writes, flushes and publishes `count` stripes of `len` bytes, with the code that fits now.
    pub async fn fill(&mut self, count: u64, len: u32) -> Vec<StripeId> {
        let mut ids = Vec::new();
        for _ in 0..count {
            let mut tries = 0;
            let meta = loop {
                match self.put(len).await {
                    Ok(meta) => break meta,
                    // A device that fails its flush beside one that was too slow: one below the quorum, and a writer tries again.
                    Err(e) => assert!(matches!(e, Error::Unavailable { .. }) && tries < 10, "{e}"),
                }
                tries += 1;
            };
            ids.push(meta.id);
            self.map.stripes.lock().insert(meta.id, meta);
        }
        ids
    }

    async fn put(&mut self, len: u32) -> Result<Arc<StripeMeta>, Error> {
        self.next += 1;
        let mut write = stripe(self.next, CODE, len);
        write.hint = Hint { bucket: BUCKET, ..Hint::default() };
        let meta = self.cluster.write(write).await?;
        Ok(self.cluster.flush(vec![meta]).await?.remove(0))
    }

    pub fn record(&self, id: StripeId) -> Arc<StripeMeta> {
        self.map.stripes.lock()[&id].clone()
    }

    /// Tells the cluster which OSDs there are now, and repair to look.
    pub fn changed(&self) {
        self.cluster.set_osds(self.devices.iter().enumerate().map(|(id, d)| d.service(id)).collect());
        self.repair.look_at_all();
    }

    /// From now on each read and write takes this long.
    pub fn throttle(&self, per_call: Duration) {
        self.cluster.set_osds(self.devices.iter().flat_map(|d| &d.osd).map(|osd| Throttled::service(osd, per_call)).collect());
    }

    /// An empty OSD in the place of another.
    pub async fn replace(&mut self, id: u16) {
        self.replace_unnoticed(id).await;
        self.repair.look_at_all();
    }

    /// The same, without telling repair.
    pub async fn replace_unnoticed(&mut self, id: u16) {
        let device = &mut self.devices[id as usize];
        let dir = PathBuf::from(format!("/new/osd.{id}"));
        format(&device.disk, &dir, id, 900 + id as u128);
        device.osd = Some(open(&device.disk, &dir).await);
        device.dir = dir;
        self.cluster.set_osds(self.devices.iter().enumerate().map(|(id, d)| d.service(id)).collect());
    }

    /// A restart of repair, as a process would begin it.
    pub async fn restart_repair(&mut self) {
        self.repair.stop().await;
        self.repair = Repair::new(self.cluster.clone(), self.map.clone(), Arc::new(self.clock.clone()), self.kept.clone(), quick());
    }

    pub async fn until(&self, what: &str, mut is: impl FnMut() -> bool) {
        let wait = async {
            while !is() {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        let ended = tokio::time::timeout(Duration::from_secs(60), wait).await;
        assert!(ended.is_ok(), "not in time: {what}; {:?}", self.repair.progress());
    }

    /// Until repair knows of nothing that lacks.
    pub async fn settled(&self) {
        self.until("settled", || self.repair.progress().settled()).await;
    }

    /// Every stripe has all shards, each verified, and its bytes are right.
    pub async fn all_whole(&self) {
        let all: Vec<_> = self.map.stripes.lock().values().cloned().collect();
        for meta in all {
            let seen = self.cluster.examine(&meta, u64::MAX).await;
            assert_eq!(seen.good.count_ones() as usize, meta.code.n(), "{meta:?}: {seen:?}");
            assert_eq!(meta.missing, 0);
            expect(&*self.cluster, &meta, 0..meta.len).await;
        }
    }

    /// No OSD in service holds what no record names.
    pub async fn nothing_unnamed(&self) -> bool {
        for (id, device) in self.devices.iter().enumerate() {
            let Some(osd) = &device.osd else { continue };
            for key in osd.list(None, 10_000).await.unwrap() {
                let named =
                    self.map.stripes.lock().get(&key.stripe).is_some_and(|s| s.osds.get(key.shard as usize) == Some(&OsdId(id as u16)));
                if !named && !self.map.open.lock().contains(&key.stripe) {
                    return false;
                }
            }
        }
        true
    }

    pub fn osd_of(&self, meta: &StripeMeta, shard: usize) -> &Osd {
        self.devices[meta.osds[shard].0 as usize].osd.as_ref().expect("it is in service")
    }

    pub fn key(meta: &StripeMeta, shard: usize) -> ShardKey {
        ShardKey { stripe: meta.id, shard: shard as u8 }
    }

    /// Overwrites every segment of a device from the first record on.
    pub fn rot(&self, id: usize, seed: u64) {
        let device = &self.devices[id];
        let log = device.dir.join("log");
        for name in device.disk.list(&log).unwrap().into_iter().filter(|n| n.ends_with(".segment")) {
            device.disk.corrupt(&log.join(name), 16 << 10..SEGMENT, seed);
        }
    }
}
