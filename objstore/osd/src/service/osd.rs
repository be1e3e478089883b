//! The OSD itself: what its operations share, and the protocol's trait over them.

use super::config::Config;
use super::index::{BYTES_PER_SHARD, Index, Key};
use super::metrics::Metrics;
use super::superblock::Superblock;
use crate::DeviceKind;
use crate::log::{self, Log};
use crate::scheduler::{Direction, Scheduler};
use futures::TryFutureExt;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::disk::DiskError;
use holdfast_objstore_base::origin::Origin;
use holdfast_objstore_proto::cluster::Term;
use holdfast_objstore_proto::queue::QueueSample;
use holdfast_objstore_proto::scan::HeldSpan;
use holdfast_objstore_proto::scrub::{ScrubStep, Scrubbed};
use holdfast_objstore_proto::shard::OsdProfile;
use holdfast_objstore_proto::shard::{
    Error, OsdRun, OsdSpace, Result, ShardBlocks, ShardHead, ShardKey, ShardPut, ShardRead, ShardService, Stamp, Timed,
};
use holdfast_objstore_proto::topology::DeviceClass;
use holdfast_objstore_proto::{DeviceId, OsdId, StripeId, StripeRange};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use tokio::sync::{Notify, Semaphore};

/// One log of shards, running. Cloning shares it.
#[derive(Clone)]
pub struct Osd(pub(super) Arc<Inner>);

pub(super) struct Inner {
    pub superblock: Superblock,
    pub config: Config,
    pub compression: super::compression::Setting,
    pub log: Log,
    pub kind: DeviceKind,
    pub scheduler: Arc<Scheduler>,
    pub shared_reads: super::shared_reads::SharedReads,
    /// Where the housekeeper runs.
    pub maintenance: tokio::runtime::Handle,
    pub cleaner: holdfast_objstore_base::worker::Running,
    pub indexer: holdfast_objstore_base::worker::Running,
    pub state: Mutex<State>,
    pub unscrubbed: Mutex<Option<super::scrub::Remainder>>,
    pub metrics: Metrics,
    /// Failed reads since the last good one.
    pub read_errors: AtomicU32,
    pub health: super::health::Health,
    pub measurements: super::measure::Measurements,
    /// One housekeeper at a time.
    pub housekeeper: Semaphore,
    /// Who waits for the housekeeper to end: it gives way to nobody meanwhile.
    pub pressing: AtomicU32,
    /// Rung when cleaning got on, gave a segment back, or ended.
    pub eased: Notify,
    /// How often.
    pub steps: AtomicU64,
}

pub(super) struct State {
    pub index: Index,
    /// Puts on their way, with who waits for them.
    pub pending: HashMap<Key, Arc<Notify>>,
    /// Shards that cleaning copies now, with who waits for them.
    pub moving: BTreeMap<Key, Arc<Notify>>,
    /// Deletes on their way, by stripe.
    pub deleting: HashMap<StripeId, u32>,
    pub cleaning: super::clean::Cleaning,
    /// Held shards a read found corrupt: a put of one appends anew.
    pub corrupt: HashSet<Key>,
    pub failure: Option<String>,
    /// Of the newest list of live stripes seen since the start.
    pub stamp: holdfast_objstore_proto::shard::Stamp,
    /// Lags `index.term` until the record of that term is flushed.
    pub durable_term: Term,
    pub keeping: super::housekeeping::Due,
}

/// Shards remembered as corrupt at most: each is repaired by one put, and found again by the next read when forgotten.
pub(super) const CORRUPT_MAX: usize = 4096;

/// Waits to be rung, unless what is waited for is over before the wait began.
pub(super) async fn wait_for(bell: &Notify, still: impl FnOnce() -> bool) {
    let mut rung = std::pin::pin!(bell.notified());
    rung.as_mut().enable();
    if still() {
        rung.await;
    }
}

impl Osd {
    pub fn superblock(&self) -> &Superblock {
        &self.0.superblock
    }
    pub fn metrics(&self) -> &Metrics {
        &self.0.metrics
    }
    /// How far its log is: the epoch of this open, and the newest record known to be stable. Neither ever goes back, so a folder that
    /// shows less than was seen before is a copy of a former time.
    pub fn reached(&self) -> (u64, u64) {
        (self.0.log.epoch(), self.0.log.durable_seq())
    }
    /// Applies the class that an operator has set. `None` returns to the detected one.
    pub fn set_class(&self, class: Option<DeviceClass>) {
        let is_hard_disk = class.map_or(self.0.config.is_hard_disk, |class| class == DeviceClass::Hdd);
        if self.0.kind.set_hard_disk(is_hard_disk) {
            tracing::info!("{} now uses the I/O settings for {}", self.0.id(), if is_hard_disk { "hard disks" } else { "SSDs" });
        }
    }
    /// See [`crate::log::Log::look_for_room`].
    pub fn look_for_room(&self) {
        self.0.log.look_for_room();
    }
    /// Nobody needs any more what segments held that the start found lost: they are made anew.
    pub fn reuse_lost(&self) {
        self.0.log.reuse_lost();
    }
    /// How many of them there are.
    pub fn lost_segments(&self) -> usize {
        self.0.log.lost()
    }
    /// There are so many bytes for it now; with fewer than before it tells of less room, and may use as many again.
    pub fn grow(&self, capacity_bytes: u64) {
        self.0.log.grow(self.segments(capacity_bytes));
    }
    /// See [`crate::log::Log::has_lost_files`].
    pub fn has_lost_files(&self) -> bool {
        self.0.log.has_lost_files()
    }
    /// It may use no more than so many bytes from now on, beside those that it has taken.
    pub fn shrink(&self, capacity_bytes: u64) {
        self.0.log.shrink(self.segments(capacity_bytes));
    }
    fn timed<'a, T: 'a>(&'a self, op: Timed, work: impl Future<Output = Result<T>> + Send + 'a) -> BoxFuture<'a, Result<T>> {
        Box::pin(self.0.metrics.latencies.time(op, Error::is_failure, work))
    }
    fn segments(&self, bytes: u64) -> u32 {
        u32::try_from(bytes / self.0.log.segment_bytes()).unwrap_or(u32::MAX)
    }
    /// An estimate of the memory that the index takes.
    pub fn index_bytes(&self) -> u64 {
        self.shards() as u64 * BYTES_PER_SHARD
    }

    /// Sets the memory for record headers and for the blocks that several clients read, and returns how much of it is in use.
    pub fn limit_header_cache(&self, bytes: u64) -> u64 {
        let shared = self.0.shared_reads.limit(bytes / 2);
        shared + self.0.log.limit_header_cache(bytes - shared)
    }
    /// Shards held.
    pub fn shards(&self) -> usize {
        self.0.state.lock().index.shards.len()
    }
}

impl Inner {
    /// Tells whoever waits for room that housekeeping got on.
    pub fn ease(&self) {
        self.steps.fetch_add(1, Ordering::Relaxed);
        self.eased.notify_waiters();
    }

    pub fn id(&self) -> OsdId {
        self.superblock.osd
    }

    pub fn down(&self, why: impl Into<String>) -> Error {
        Error::Down { osd: self.id(), why: why.into() }
    }

    /// Refuses when out of service.
    pub fn alive(&self) -> Result<()> {
        match self.failure() {
            Some(why) => Err(self.down(why)),
            None => Ok(()),
        }
    }

    /// Also refuses while a record waits for host space, because the caller could otherwise wait for that record.
    pub fn writable(&self) -> Result<()> {
        self.alive()?;
        if self.log.is_out_of_space() { Err(Error::Full { osd: self.id() }) } else { Ok(()) }
    }

    pub fn failure(&self) -> Option<String> {
        self.state.lock().failure.clone().or_else(|| self.log.failure())
    }

    /// What an error of an append or a flush means to the caller.
    pub fn refused(&self, e: log::Error) -> Error {
        match e {
            log::Error::Full => Error::Full { osd: self.id() },
            e => self.down(e.to_string()),
        }
    }
}

impl ShardService for Osd {
    fn osd(&self) -> OsdId {
        self.0.id()
    }

    fn put(&self, put: ShardPut) -> BoxFuture<'_, Result<()>> {
        self.timed(Timed::Put, self.0.put(put, false).map_ok(drop))
    }

    fn put_and_flush(&self, put: ShardPut) -> BoxFuture<'_, Result<bool>> {
        self.timed(Timed::Put, self.0.put(put, true))
    }

    fn flush(&self) -> BoxFuture<'_, Result<()>> {
        self.timed(Timed::Flush, async {
            self.0.alive()?;
            self.0.metrics.flushes.inc();
            let _busy = self.0.health.begin(0);
            let turn = self.0.scheduler.turn(Direction::Write, 0).await;
            let flushed = self.0.log.flush().await;
            turn.finish();
            flushed.map(|_| ()).map_err(|e| self.0.refused(e))
        })
    }

    fn run(&self) -> Option<OsdRun> {
        Some(self.0.this_run())
    }

    fn claim(&self, term: Term) -> BoxFuture<'_, Result<OsdRun>> {
        Box::pin(self.0.claim_term(term))
    }

    fn get(&self, key: ShardKey, offset: u32, len: u32) -> BoxFuture<'_, Result<ShardRead>> {
        self.timed(Timed::Get, self.0.get(key, offset, len))
    }

    fn get_blocks(&self, key: ShardKey, offset: u32, len: u32) -> BoxFuture<'_, Result<ShardBlocks>> {
        self.timed(Timed::Get, self.0.get_blocks(key, offset, len))
    }

    fn head(&self, key: ShardKey) -> BoxFuture<'_, Result<ShardHead>> {
        Box::pin(async move { Ok(self.0.get(key, 0, 0).await?.head) })
    }

    fn delete(&self, stripes: Vec<StripeId>) -> BoxFuture<'_, Result<()>> {
        self.timed(Timed::Delete, self.0.delete(stripes))
    }

    fn drop_shards(&self, keys: Vec<ShardKey>) -> BoxFuture<'_, Result<()>> {
        Box::pin(self.0.drop_shards(keys))
    }

    fn look(&self, key: ShardKey) -> BoxFuture<'_, Result<ShardHead>> {
        Box::pin(self.0.fresh(key, false))
    }

    fn scrub(&self, step: ScrubStep) -> BoxFuture<'_, Result<Scrubbed>> {
        Box::pin(holdfast_objstore_base::exec::background(Origin::MAINTENANCE.scope(self.0.scrub(step))))
    }

    fn verify(&self, key: ShardKey) -> BoxFuture<'_, Result<ShardHead>> {
        Box::pin(Origin::MAINTENANCE.scope(self.0.fresh(key, true)))
    }

    fn fence(&self, ranges: Vec<StripeRange>) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move { self.0.fence(ranges).await })
    }

    fn retire(&self, range: StripeRange, live: Vec<StripeId>, stamp: Stamp) -> BoxFuture<'_, Result<u64>> {
        Box::pin(async move { self.0.retire(range, live, stamp).await })
    }

    fn segments(&self, stripes: Vec<StripeId>) -> BoxFuture<'_, Result<Vec<Option<u32>>>> {
        Box::pin(async move {
            self.0.alive()?;
            let settled: BTreeSet<u32> = self.0.log.segments().into_iter().filter(|s| s.settled).map(|s| s.life).collect();
            let st = self.0.state.lock();
            let of = |stripe: &StripeId| st.index.shards.range(Key::all_of(*stripe)).next().map(|(_, entry)| entry.position.life);
            Ok(stripes.iter().map(|stripe| of(stripe).filter(|life| settled.contains(life))).collect())
        })
    }

    fn list(&self, after: Option<ShardKey>, limit: usize) -> BoxFuture<'_, Result<Vec<ShardKey>>> {
        Box::pin(async move {
            self.0.alive()?;
            let from = after.map_or(Bound::Unbounded, |k| Bound::Excluded(Key::from(k)));
            let st = self.0.state.lock();
            Ok(st.index.shards.range((from, Bound::Unbounded)).take(limit).map(|(k, _)| ShardKey::from(*k)).collect())
        })
    }

    fn spans(&self, from: StripeId, limit: usize) -> BoxFuture<'_, Result<Option<Vec<HeldSpan>>>> {
        Box::pin(async move {
            self.0.alive()?;
            Ok(Some(self.0.state.lock().index.spans.range(from..).take(limit).map(|(_, span)| *span).collect()))
        })
    }

    fn space(&self) -> OsdSpace {
        let s = self.0.log.space();
        let (live, saved) = {
            let index = &self.0.state.lock().index;
            (index.live_bytes, index.saved_bytes)
        };
        let (free, free_own) = match self.0.log.is_out_of_space() {
            true => (0, 0),
            false => (self.0.free_after_cleaning(&s, live), self.0.free_in_background(&s, live)),
        };
        let sure = self.0.surely_free(&s, live).min(free);
        OsdSpace { total: s.total, live, used: s.used, free, free_own, debt: self.0.debt(), sure, saved }
    }

    fn pace(&self, bytes: u64) -> BoxFuture<'_, ()> {
        Box::pin(self.0.pace(bytes))
    }

    fn device_wait_max(&self) -> std::time::Duration {
        self.0.scheduler.device_wait_max()
    }

    fn queue(&self) -> Option<QueueSample> {
        Some(QueueSample { report: self.0.scheduler.report(), age: std::time::Duration::ZERO })
    }

    fn steps(&self) -> u64 {
        self.0.steps.load(Ordering::Relaxed)
    }

    fn is_written_off(&self) -> bool {
        self.0.log.has_disk_failed() && self.0.failure().is_some()
    }

    fn failure(&self) -> Option<String> {
        self.0.failure()
    }

    fn domain(&self) -> u64 {
        self.0.log.domain().0
    }

    fn profile(&self) -> OsdProfile {
        /// More than the header of the largest record.
        const HEADER_BYTES: u64 = 16 << 10;
        OsdProfile {
            segment_bytes: self.0.log.segment_room() - HEADER_BYTES,
            is_hard_disk: self.0.kind.is_hard_disk(),
            health: self.0.health.report(),
        }
    }

    fn probe(&self) -> BoxFuture<'_, Result<Option<DiskError>>> {
        Box::pin(async move {
            self.0.alive()?;
            match self.0.log.probe().await {
                Ok(()) => Ok(None),
                Err(log::Error::Io(error)) => Ok(Some(error)),
                Err(error) => Err(self.0.down(error.to_string())),
            }
        })
    }

    fn device(&self) -> DeviceId {
        self.0.config.device.unwrap_or(DeviceId(self.domain()))
    }
}
