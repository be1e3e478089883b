//! The provider over our own OSDs: one object that any thread may call.
//!
//! What always holds: what it answers about a stripe was true of the OSDs named in the stripe's record; nothing else is
//! remembered but caches, times and counts. No lock is held over an await, and nothing is spawned on the way of a request but
//! for shards that came too late for their write.
//! What it leaves out: when to repair (it reports to a [`RepairSink`], and does what [`crate::Upkeep`] asks), fencing, reconciling.

mod config;
mod external;
mod health;
mod placement;
mod read;
mod repair;
mod slot;
mod write;

pub use config::Config;
pub use health::judge::HANGS;
pub use placement::hosts::writable_code;
pub use placement::topology::{ClassLayout, FlashObstacle, OsdChange};
pub use read::stream::Stream;
pub(crate) use write::parity::PARITY_WAIT_MAX;
pub use write::quorum::write_quorum;

use crate::disk_cache::DiskCache;
use crate::remote::Role;
use crate::space::Admission;
use crate::{CountingSink, Metrics, Objects, RepairSink, Result, StripeWrite, UsableSpace};
use bytes::Bytes;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::budget::{Budget, Charge};
use holdfast_objstore_proto::shard::ShardService;
use holdfast_objstore_proto::stripe::StripeSizes;
use holdfast_objstore_proto::topology::DeviceClass;
use holdfast_objstore_proto::{BucketId, Code, OsdId, StripeId, StripeMeta};
use parking_lot::RwLock;
use slot::{Slot, Slots};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use tokio::time::Instant;
use write::put::Flush;

pub struct Cluster {
    me: Weak<Cluster>,
    slots: RwLock<Arc<Slots>>,
    config: Config,
    metrics: Metrics,
    write_times: Arc<health::recent::Recent>,
    flush_times: Arc<health::recent::Recent>,
    /// Of writes whose puts carry their flush.
    flushed_write_times: Arc<health::recent::Recent>,
    /// Of other devices, and of hard disks.
    get_times: [health::recent::Recent; 2],
    read_hedges: health::hedges::Allowance,
    late: Arc<write::late::Late>,
    confirmed: write::confirmed::Confirmed,
    cache: read::cache::Cache,
    disk_cache: OnceLock<(Arc<DiskCache>, Charge)>,
    workers: holdfast_objstore_base::exec::ThreadSet,
    repair: Arc<dyn RepairSink>,
    admission: Arc<Admission>,
    missed: repair::delete::Missed,
    readers: read::readers::Readers,
    pub(crate) losses: crate::remote::losses::Losses,
    /// `Some` if the OSDs are reached over the network.
    role: Option<Role>,
    /// Unavailable OSDs are no longer waited for.
    closed: AtomicBool,
    /// The data of the stripes that repair and repacking have in this process's memory.
    repair_memory: Budget,
    /// The number of stripes that other hosts were asked to build. It selects the next host.
    builds: AtomicUsize,
    delegation: repair::delegate::Delegation,
    choice: write::parity::Choice,
    early_flush: write::parity::EarlyFlush,
    /// The source shards of large degraded reads.
    decode_memory: Budget,
    /// The size of the budget.
    memory_bytes: u64,
    profile: placement::sizes::RecentProfile,
    placing: placement::topology::Placing,
    streams: read::stream::Streams,
    fetch_rate: read::stream::FetchRate,
}

impl Cluster {
    /// `osds`: every OSD the cluster's stripes may name, lost ones as [`crate::DownOsd`]; ids are distinct. `budget` is what the
    /// cache is charged to. Reports of bad shards are only counted.
    pub fn new(osds: Vec<Arc<dyn ShardService>>, budget: Budget, config: Config) -> Arc<Cluster> {
        Self::with_repair(osds, budget, config, Arc::new(CountingSink::default()))
    }

    /// As [`Cluster::new`], with reports of bad shards to `repair`.
    pub fn with_repair(osds: Vec<Arc<dyn ShardService>>, budget: Budget, config: Config, repair: Arc<dyn RepairSink>) -> Arc<Cluster> {
        Self::with_role(osds, budget, config, repair, None)
    }

    pub(crate) fn with_role(
        osds: Vec<Arc<dyn ShardService>>,
        budget: Budget,
        config: Config,
        repair: Arc<dyn RepairSink>,
        role: Option<Role>,
    ) -> Arc<Cluster> {
        let slots = RwLock::new(Arc::new(Slots::new(osds, None)));
        let memory_bytes = budget.bytes_max();
        let cache = read::cache::Cache::new(budget, config.cache_bytes);
        let metrics = Metrics::default();
        let supply = |me: Weak<Cluster>| move |code| me.upgrade().map(|cluster| cluster.supply(code)).unwrap_or_default();
        Arc::new_cyclic(|me| Cluster {
            admission: Admission::new(supply(me.clone()), metrics.clone()),
            me: me.clone(),
            slots,
            config,
            metrics,
            write_times: Arc::new(health::recent::Recent::new()),
            flush_times: Arc::new(health::recent::Recent::new()),
            flushed_write_times: Arc::new(health::recent::Recent::new()),
            get_times: [health::recent::Recent::new(), health::recent::Recent::new()],
            read_hedges: health::hedges::Allowance::default(),
            late: Arc::new(write::late::Late::default()),
            confirmed: Default::default(),
            cache,
            disk_cache: OnceLock::new(),
            workers: holdfast_objstore_base::exec::ThreadSet::default(),
            repair,
            missed: repair::delete::Missed::default(),
            readers: read::readers::Readers::default(),
            losses: Default::default(),
            role,
            closed: AtomicBool::new(false),
            repair_memory: Budget::new((memory_bytes / 4).max(repair::rebuild::MEMORY_BYTES)),
            builds: AtomicUsize::new(0),
            delegation: Default::default(),
            choice: Default::default(),
            early_flush: Default::default(),
            decode_memory: Budget::new(memory_bytes / 4),
            memory_bytes,
            profile: Default::default(),
            placing: Default::default(),
            streams: Default::default(),
            fetch_rate: Default::default(),
        })
    }

    pub fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    /// Bytes of the budget that prefetched data takes now, data still on its way included.
    pub fn cache_bytes(&self) -> u64 {
        self.cache.bytes()
    }

    /// Makes the read cache smaller than configured by `bytes`, in place of any earlier amount.
    pub fn cede_cache(&self, bytes: u64) {
        self.cache.cede(bytes);
    }

    pub fn cached_bytes(&self) -> u64 {
        self.cache.bytes()
    }

    /// Changes the set of OSDs while the cluster runs: those that were in it before stay as they are, with what they owe. Calls under way end
    /// with the OSDs they began with.
    pub fn set_osds(&self, osds: Vec<Arc<dyn ShardService>>) {
        let mut slots = self.slots.write();
        *slots = Arc::new(Slots::new(osds, Some(&slots)));
        self.placing.label(&slots);
    }

    /// An OSD that is to be left gets no new shards, and repair moves those it has elsewhere.
    pub fn set_leaving(&self, osd: OsdId, leaving: bool) {
        if let Some(slot) = self.slot(osd) {
            slot.set_leaving(leaving);
            self.placing.forget_rules();
        }
    }

    pub(crate) fn stop_waiting(&self) {
        self.closed.store(true, Ordering::Relaxed);
    }

    /// Whether a wait for unavailable OSDs is over.
    fn has_waited(&self, deadline: Instant) -> bool {
        Instant::now() >= deadline || self.is_closed()
    }

    fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Relaxed)
    }

    /// Whether an OSD in service has left a call unanswered for seconds.
    pub fn has_hung_osd(&self) -> bool {
        self.slots().list.iter().any(|slot| slot.hangs())
    }

    fn is_networked(&self) -> bool {
        self.role.is_some() && self.external().is_none()
    }

    fn slots(&self) -> Arc<Slots> {
        self.slots.read().clone()
    }

    fn slot(&self, osd: OsdId) -> Option<Arc<Slot>> {
        self.slots.read().get(osd).cloned()
    }

    /// All OSDs in service share one flush domain: nobody is faster than another, so nothing is hedged.
    fn one_domain(&self) -> bool {
        !self.is_networked() && self.slots.read().one_domain
    }
}

impl Objects for Cluster {
    fn write(&self, write: StripeWrite) -> BoxFuture<'_, Result<Arc<StripeMeta>>> {
        if let Some(store) = self.external() {
            return Box::pin(self.write_external(&**store, write));
        }
        Box::pin(self.write_stripe(write, Flush::Later))
    }

    fn write_before_flush(&self, write: StripeWrite) -> BoxFuture<'_, Result<Arc<StripeMeta>>> {
        if self.external().is_some() { self.write(write) } else { Box::pin(self.write_stripe(write, Flush::WithPut)) }
    }

    fn flush(&self, stripes: Vec<Arc<StripeMeta>>) -> BoxFuture<'_, Result<Vec<Arc<StripeMeta>>>> {
        if let Some(store) = self.external() {
            return Box::pin(self.flush_external(&**store, stripes));
        }
        let limit = Some(self.config.unavailable_wait);
        if self.is_networked() { Box::pin(self.flush_remote(stripes, limit)) } else { Box::pin(self.flush_stripes(stripes)) }
    }

    fn flush_without_limit(&self, stripes: Vec<Arc<StripeMeta>>) -> BoxFuture<'_, Result<Vec<Arc<StripeMeta>>>> {
        match self.external() {
            Some(store) => Box::pin(self.flush_external_without_limit(&**store, stripes)),
            None if self.is_networked() => Box::pin(self.flush_remote(stripes, None)),
            None => Box::pin(self.flush_local_without_limit(stripes)),
        }
    }

    fn await_readable(&self, stripes: Vec<Arc<StripeMeta>>) -> BoxFuture<'_, Result<()>> {
        // Only OSDs of other hosts can leave without this process.
        if self.external().is_none() && self.is_networked() {
            Box::pin(self.await_readable_remote(stripes))
        } else {
            Box::pin(async { Ok(()) })
        }
    }

    fn expects_return(&self) -> bool {
        match self.external() {
            Some(_) => true,
            None if self.is_networked() => self.has_outage(),
            None => self.slots().list.iter().any(|slot| slot.service.may_return()),
        }
    }

    fn read<'a>(&'a self, stripe: &'a Arc<StripeMeta>, range: Range<u32>) -> BoxFuture<'a, Result<Vec<Bytes>>> {
        if self.is_networked() { Box::pin(self.read_remote(stripe, range)) } else { Box::pin(self.read_range(stripe, range)) }
    }

    fn prefetch(&self, stripe: &Arc<StripeMeta>, range: Range<u32>) {
        self.begin_fetches(stripe, if stripe.is_external() { external::prefetch_range(stripe, range) } else { range });
    }

    fn prefetch_fragments(&self, fragments: &[holdfast_objstore_proto::gather::StripeSlice<'_>]) {
        self.begin_fragments(fragments);
    }

    fn prefetch_exactly(&self, slices: &[holdfast_objstore_proto::gather::StripeSlice<'_>]) -> bool {
        self.begin_scattered(slices)
    }

    fn is_prefetched_exactly(&self, stripe: &StripeMeta, offset: u32) -> bool {
        self.cache.is_exact_at(stripe.id, offset)
    }

    fn reads_locally(&self) -> bool {
        self.disk_cache().is_some_and(|cache| !cache.has_missed_lately())
    }

    fn delete(&self, stripes: Vec<Arc<StripeMeta>>) -> BoxFuture<'_, Result<()>> {
        if self.external().is_some() {
            // Only the leader's collector deletes there. Writers submit `DiscardStripes` instead.
            return Box::pin(std::future::ready(Ok(())));
        }
        Box::pin(self.delete_stripes(stripes))
    }

    fn stream(&self) -> Option<Stream> {
        self.begin_stream()
    }

    fn stripe_sizes(&self, code: Code) -> Option<StripeSizes> {
        self.sizes(code)
    }

    fn stripes_in_flight_min(&self) -> u64 {
        if self.leaves_parity_to_nodes() { 4 } else { 2 }
    }

    fn has_hard_disks(&self, bucket: Option<BucketId>) -> bool {
        self.profile().is_hard_disk && bucket.and_then(|bucket| self.bucket_class(bucket)).is_none_or(|class| class == DeviceClass::Hdd)
    }

    fn puts_copies_on_flash(&self, bucket: BucketId, code: Code) -> bool {
        self.flash_takes_copies(bucket, code)
    }

    fn drop_caches(&self) {
        self.cache.clear();
    }

    fn admission(&self) -> &Arc<Admission> {
        &self.admission
    }

    fn refresh_space(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.refresh_reports())
    }

    fn space(&self, code: Code) -> UsableSpace {
        if let Some(store) = self.external() {
            return external::space(&**store);
        }
        self.usable_space(code)
    }

    fn neighbours(&self, stripes: Vec<StripeId>) -> BoxFuture<'_, Vec<Option<u64>>> {
        Box::pin(self.neighbours_of(stripes))
    }

    fn has_sole_survivor(&self) -> bool {
        self.slots().survivor().is_some()
    }

    fn osds(&self) -> Vec<(OsdId, Option<String>)> {
        if self.external().is_some() {
            return vec![(OsdId::EXTERNAL, None)];
        }
        self.slots().list.iter().map(|s| (s.osd, s.service.failure())).collect()
    }
}
