//! Compaction: rewrites fragmented or partly overwritten chunks into coded stripes, in file order.
//!
//! A copy must have a benefit: it frees dead bytes, shrinks a large map, or serves a sequential reader that has met the fragments.
//!
//! | situation | chunks | speed |
//! |---|---|---|
//! | no client load | those unwritten for [`CompactionConfig::idle_after`] | full |
//! | client load | those unwritten for [`CompactionConfig::cold_after`] | within the credit of each device |
//! | overwrites fill the space budget | all in turn | set by the [`pacer`], which also throttles writers |
//! | little free space | none | the low-space pass (`worn`) picks the stripes that free the most |

mod backlog;
mod cursor;
mod pacer;

pub(crate) use backlog::PartialWrites;

use super::super::core::Core;
use super::rewriter::{CREDIT_POLL, Content, Fault, Job, Purpose, Rewriter};
use super::store::PackStore;
use super::worn;
use backlog::{Backlog, Charge, Due, LARGE_WRITE_BYTES};
use futures::future::try_join_all;
use holdfast_meta_core::limits::RUNS_MAX;
use holdfast_meta_core::read::{self, ChunkId, CompactionPlan};
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{CHUNK_BYTES, MappedExtent};
use pacer::{Pace, Pacer, Pressure};
use parking_lot::Mutex;
use std::num::NonZeroU64;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::Instant;

/// Between checks while nothing is due, and the same during a sweep.
const POLL: Duration = Duration::from_millis(200);
const SWEEP_POLL: Duration = Duration::from_millis(10);
/// Map records per step of the scan.
const SCAN_ROWS: usize = 1024;
const CHUNKS_AT_ONCE_MAX: usize = 16;
/// Writers always keep this rate, in bytes per second.
const WRITE_RATE_MIN: u64 = 256 << 10;

#[derive(Debug, Clone)]
pub struct CompactionConfig {
    /// A chunk with this many adjacent extents is compacted once it has a sequential reader, or in a sweep.
    pub fragments_min: usize,
    /// A chunk with this many is compacted for the size of its map. Overwrites leave enough dead bytes before they get there.
    pub fragments_max: usize,
    /// Without client load, a chunk is compacted this long after its last write.
    pub idle_after: Duration,
    /// Under load, a chunk is compacted this long after its last write.
    pub cold_after: Duration,
    /// Device bytes that overwrites may always waste, if that much is free. Bursts below half of it cause no compaction.
    pub budget_bytes_min: u64,
}

impl Default for CompactionConfig {
    fn default() -> Self {
        Self {
            fragments_min: 64,
            fragments_max: 512,
            idle_after: Duration::from_secs(2),
            cold_after: Duration::from_secs(30),
            budget_bytes_min: 3584 << 20,
        }
    }
}

/// The state that the compactor shares with the sessions.
#[derive(Default)]
pub(crate) struct Compaction {
    backlog: Mutex<Backlog>,
    /// Chunks that have left the backlog and are being copied.
    copying: AtomicUsize,
    /// User bytes per second; 0 means no limit.
    write_rate: AtomicU64,
}

impl Compaction {
    /// Call after the Publish has been applied.
    pub fn published(&self, writes: PartialWrites) {
        self.backlog.lock().record(writes, Instant::now());
    }

    /// Chunks that had to stay fragmented may be worth compacting now.
    pub fn rescan(&self) {
        self.backlog.lock().needs_scan = true;
    }

    /// Notes the answer to a map read. One of several chunks comes from a sequential reader.
    pub fn map_was_read(&self, ino: InodeId, chunks: &Range<u32>, extents: &[MappedExtent], fragments_min: usize) {
        if chunks.len() < 2 || extents.len() < fragments_min {
            return;
        }
        let (mut backlog, now) = (self.backlog.lock(), Instant::now());
        for chunk in extents.chunk_by(|a, b| a.offset / CHUNK_BYTES == b.offset / CHUNK_BYTES).filter(|chunk| chunk.len() >= fragments_min)
        {
            backlog.push_read(ChunkId { ino, index: (chunk[0].offset / CHUNK_BYTES) as u32 }, now);
        }
    }

    /// Chunks that wait to be examined, or are being copied.
    pub fn pending_chunks(&self) -> usize {
        let backlog = self.backlog.lock();
        backlog.len() + self.copying.load(Relaxed)
    }

    /// Stored bytes of the small writes whose chunks are still in the backlog.
    pub(super) fn pending_bytes(&self) -> u64 {
        self.backlog.lock().charge.stored
    }

    pub fn write_rate_limit(&self, ino: InodeId, bytes: u32) -> Option<NonZeroU64> {
        NonZeroU64::new(self.write_rate.load(Relaxed)).filter(|_| bytes < LARGE_WRITE_BYTES && self.backlog.lock().contains_file(ino))
    }

    /// The current rate (0 means no limit), and the write size from which it does not apply.
    pub fn write_limit(&self) -> (u64, u32) {
        (self.write_rate.load(Relaxed), LARGE_WRITE_BYTES)
    }

    fn take(&self, age: Duration) -> Option<Due> {
        let mut backlog = self.backlog.lock();
        backlog.pop(age, Instant::now()).inspect(|_| _ = self.copying.fetch_add(1, Relaxed))
    }

    fn finish(&self, requeue: Option<Due>) {
        let mut backlog = self.backlog.lock();
        match requeue {
            Some(Due { id, has_reader: true }) => backlog.push_read(id, Instant::now()),
            Some(Due { id, .. }) => backlog.push(id, Charge::default(), Instant::now()),
            None => {}
        }
        self.copying.fetch_sub(1, Relaxed);
    }
}

struct Compactor {
    core: Arc<Core>,
    store: Arc<dyn PackStore>,
    rewriter: Rewriter,
    pacer: Pacer,
    /// The rewriter has refused chunks. A scan finds them again when it is no longer restricted.
    has_refusals: bool,
    /// Optional work waits until then.
    paused_until: Instant,
    /// Where the scan for fragmented chunks continues.
    scan: Option<ChunkId>,
    cursor: cursor::StoredCursor,
}

pub(super) async fn run(core: Arc<Core>, store: Arc<dyn PackStore>) {
    let (config, now) = (&core.config.compaction, Instant::now());
    let mut compactor = Compactor {
        core: core.clone(),
        rewriter: Rewriter::new(core.clone(), store.clone(), "compactor"),
        store,
        pacer: Pacer::new(config.budget_bytes_min),
        has_refusals: false,
        paused_until: now,
        scan: Some(ChunkId::default()),
        cursor: Default::default(),
    };
    let (worker, mut pause) = (&core.work.workers.compactor, config.idle_after);
    loop {
        let step = async {
            if pause.is_zero() {
                tokio::task::yield_now().await
            } else {
                tokio::time::sleep(pause).await
            }
            compactor.step().await
        };
        match core.work.or_stop(step).await {
            Some(Ok(next)) => {
                pause = next;
                if next.is_zero() {
                    worker.advance(0);
                }
            }
            Some(Err(Fault::Later(error))) => {
                core.metrics.compaction_failures.inc();
                worker.fail(&error);
                tracing::warn!(error, "compaction failed and will be retried");
                compactor.suspend().await;
                pause = worker.back_off();
            }
            Some(Err(Fault::Over)) | None => return compactor.suspend().await,
        }
    }
}

impl Compactor {
    /// Does one piece of work if any is due. Returns how long to wait before the next step.
    async fn step(&mut self) -> Result<Duration, Fault> {
        let core = self.core.clone();
        let (shared, config) = (&core.work.compaction, &core.config.compaction);
        let started = Instant::now();
        let pace = self.pace()?;
        let poll = if pace.write_rate.is_some() && shared.pending_chunks() > 0 { SWEEP_POLL } else { POLL };
        let age = match self.store.background_share() < 1.0 {
            _ if pace.due => Duration::ZERO,
            true if started < self.paused_until => return Ok(poll.min(self.paused_until - started)),
            true => config.cold_after,
            false => config.idle_after,
        };
        let width = if age == config.cold_after && !pace.due { 1 } else { self.width() };
        let chunks = Vec::from_iter(std::iter::from_fn(|| shared.take(age)).take(width));
        if chunks.is_empty() {
            let has_scanned = self.scan_step().await?;
            self.paused_until = Instant::now() + self.rewriter.pause_after(started.elapsed());
            return Ok(if has_scanned { Duration::ZERO } else { poll });
        }
        let unfinished = self.compact(&chunks, !pace.due).await;
        for due in &chunks {
            shared.finish(Some(*due).filter(|due| !unfinished.as_ref().is_ok_and(|unfinished| !unfinished.contains(&due.id))));
        }
        unfinished?;
        chunks.iter().for_each(|_| self.pacer.chunk_done(started.elapsed() / chunks.len() as u32));
        Ok(Duration::ZERO)
    }

    /// The chunks that are copied at once. On hard disks, one job takes several neighbours instead.
    fn width(&self) -> usize {
        // Near the end of the space, a storage node would wait together with the writers.
        let is_parallel = self.store.stripe_sizes(None).is_some_and(|sizes| !sizes.on_hard_disks) && !worn::is_short(&self.store.room());
        if is_parallel { self.store.builders().clamp(1, CHUNKS_AT_ONCE_MAX) } else { 1 }
    }

    /// Whether an S3 download has the file open. Once a mount appends to the file, the download depends on the extent map that it
    /// started with, so optional compaction waits for it.
    fn is_downloading(&self, ino: InodeId) -> bool {
        let holders = self.core.opens.holders(ino);
        let sessions = self.core.sessions.lock();
        holders.iter().any(|id| sessions.get(id).is_some_and(|session| !session.caching))
    }

    /// Consults the pacer and publishes its limit for writers.
    fn pace(&mut self) -> Result<Pace, Fault> {
        let shared = &self.core.work.compaction;
        let (next, chunks, charge, written) = {
            let backlog = shared.backlog.lock();
            (backlog.next_due(Duration::ZERO, Instant::now()), backlog.len(), backlog.charge, backlog.stored_total)
        };
        let mut pressure = Pressure { chunks, coded: 0.0, waste: 0.0, free: 0.0, written, width: 1 };
        if let Some(next) = next {
            let code = self.core.view(|kv| read::code_of(kv, next.ino))?;
            let overhead = code.map_or(1.0, |code| code.n() as f64 / f64::from(code.k));
            // Small writes waste space only as far as they have left dead bytes behind.
            let dead = self.core.dead_bytes(&self.core.view(|kv| read::stats(kv))?);
            pressure.waste = dead.min(charge.user) as f64 * charge.amplification();
            pressure.coded = (chunks as u64 * CHUNK_BYTES) as f64 * overhead;
            pressure.free = self.store.room().free as f64 * overhead;
            pressure.width = self.width();
        }
        let pace = self.pacer.pace(pressure);
        let rate = pace.write_rate.map_or(0, |stored| ((stored / charge.amplification()) as u64).max(WRITE_RATE_MIN));
        shared.write_rate.store(rate, Relaxed);
        Ok(pace)
    }

    async fn plan(&self, id: ChunkId, fragments_min: usize) -> Result<Option<CompactionPlan>, Fault> {
        // A page that is read under the state's lock delays the next command, and with it every request.
        let rows = move |kv: &dyn holdfast_meta_core::KvRead| drop(read::plan_compaction(kv, id, fragments_min));
        let preloaded = self.core.state.preload(&self.core.runtime, vec![rows]).await;
        let core = self.core.clone();
        let plan = move || core.view(|kv| read::plan_compaction(kv, id, fragments_min));
        if preloaded.is_none() || self.width() == 1 {
            return Ok(plan()?);
        }
        // The chunks of one step are planned at the same time.
        let (sender, planned) = tokio::sync::oneshot::channel();
        self.core.state.load(&self.core.runtime, true, move |_| drop(sender.send(plan()))).await;
        Ok(planned.await.map_err(|_| Fault::Later("the metadata database does not answer".into()))??)
    }

    /// Adds the following chunks while they fit a full stripe, which repacking need not copy again. Returns the last one.
    async fn extend(&self, plan: &mut CompactionPlan, mut last: ChunkId, fragments_min: usize) -> Result<ChunkId, Fault> {
        let sizes = self.store.stripe_sizes(plan.code).filter(|sizes| sizes.on_hard_disks && self.store.background_share() >= 1.0);
        for _ in 1..sizes.map_or(0, |sizes| u64::from(sizes.now) / CHUNK_BYTES) {
            let next = ChunkId { index: last.index.saturating_add(1), ..last };
            let more = if next == last { None } else { self.plan(next, fragments_min).await? };
            let Some(more) = more.filter(|more| !more.truncated && plan.runs.len() + more.runs.len() <= RUNS_MAX) else { break };
            plan.runs.extend(more.runs);
            last = next;
        }
        Ok(last)
    }

    /// Compacts those of the chunks that are worth it. Returns the ones that need another turn.
    async fn compact(&mut self, chunks: &[Due], is_optional: bool) -> Result<Vec<ChunkId>, Fault> {
        let core = self.core.clone();
        let config = &core.config.compaction;
        let (postponed, chunks): (Vec<Due>, Vec<Due>) = chunks.iter().partition(|due| is_optional && self.is_downloading(due.id.ino));
        let mut unfinished = Vec::from_iter(postponed.iter().map(|due| due.id));
        let fragments_min = |due: &Due| if due.has_reader || !is_optional { config.fragments_min } else { config.fragments_max };
        let plans = try_join_all(Vec::from_iter(chunks.iter().map(|due| self.plan(due.id, fragments_min(due))))).await?;
        let (mut jobs, mut truncated, mut neighbours, mut extra_chunks) = (Vec::new(), Vec::new(), Vec::new(), 0);
        for (due @ &Due { id, .. }, plan) in chunks.iter().zip(plans) {
            let Some(mut plan) = plan else { continue };
            let last = if is_optional && chunks.len() == 1 { self.extend(&mut plan, id, fragments_min(due)).await? } else { id };
            extra_chunks += u64::from(last.index - id.index);
            truncated.extend(plan.truncated.then_some(id));
            // A large stripe is freed only when its other chunks have left it too.
            if plan.runs.iter().any(|run| u64::from(run.read.0.len) > CHUNK_BYTES) {
                neighbours.extend([id.index.saturating_sub(1), last.index.saturating_add(1)].map(|index| ChunkId { index, ..id }));
            }
            jobs.push(Job { bucket: plan.bucket, code: plan.code, purpose: Purpose::Compact, content: Content::Runs(plan.runs) });
        }
        if jobs.is_empty() {
            return Ok(unfinished);
        }
        let _turn = loop {
            match (is_optional && !self.pace()?.due).then(|| self.rewriter.turn(&jobs)) {
                Some(None) => tokio::time::sleep(CREDIT_POLL).await,
                turn => break turn,
            }
        };
        let is_alone = jobs.len() == 1;
        let copied = self.rewriter.run(jobs).await?;
        self.has_refusals |= copied.is_cut && self.rewriter.is_restricted()?;
        if copied.jobs > 0 {
            neighbours.into_iter().for_each(|id| core.work.compaction.backlog.lock().push(id, Charge::default(), Instant::now()));
            core.metrics.compacted_chunks.inc_by(copied.jobs + extra_chunks);
            core.metrics.compacted_bytes.inc_by(copied.bytes);
            if !is_alone || copied.unreadable == 0 && !copied.is_cut {
                unfinished.extend(truncated);
            }
        }
        Ok(unfinished)
    }

    /// Queues fragmented chunks that the backlog does not know. Returns whether there was anything to scan.
    async fn scan_step(&mut self) -> Result<bool, Fault> {
        if self.has_refusals && !self.rewriter.is_restricted()? {
            self.has_refusals = false;
            self.core.work.compaction.rescan();
        }
        let backlog = &self.core.work.compaction.backlog;
        let wanted = {
            let backlog = backlog.lock();
            (self.scan.is_some() || backlog.needs_scan) && !backlog.is_half_full()
        };
        if !wanted || worn::is_short(&self.store.room()) {
            return Ok(false);
        }
        if let Some(at) = self.cursor.resume(&self.core)? {
            (self.scan, backlog.lock().needs_scan) = (Some(at), true);
        }
        let from = *self.scan.get_or_insert_with(|| {
            backlog.lock().needs_scan = false;
            ChunkId::default()
        });
        let (found, next) = self.core.view(|kv| read::fragmented_chunks(kv, from, self.core.config.compaction.fragments_min, SCAN_ROWS))?;
        self.cursor.advance(&self.core, next).await?;
        self.scan = next;
        let (mut backlog, now) = (backlog.lock(), Instant::now());
        found.into_iter().for_each(|id| backlog.push(id, Charge::default(), now));
        Ok(true)
    }

    /// Lifts the write limit and ends the session, which lets reconciliation collect a stripe that was written but not committed.
    async fn suspend(&mut self) {
        self.core.work.compaction.write_rate.store(0, Relaxed);
        self.rewriter.close().await;
    }
}
