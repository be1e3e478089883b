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

mod cursor;
mod pacer;

use super::rewriter::{CREDIT_POLL, Content, Job, Purpose, Rewriter};
use super::runner::{Fault, Next, Report, Task, Worker};
use super::space::Space;
use super::worn;
use crate::service::effects::backlog::{Charge, Due};
use crate::service::handles::{Clients, Context};
use crate::service::store::PackStore;
use futures::future::try_join_all;
use holdfast_meta_core::limits::RUNS_MAX;
use holdfast_meta_core::read::{self, ChunkId, CompactionPlan};
use holdfast_objstore_proto::meta::CHUNK_BYTES;
use pacer::{Pace, Pacer, Pressure};
use std::sync::Arc;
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

pub(super) struct Compactor {
    ctx: Context,
    clients: Clients,
    space: Arc<Space>,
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

impl Worker for Compactor {
    const NAME: &str = "compactor";
    const UNIT: &str = "chunks";
    const ROUND_ENDS_FAILURE: bool = false;
    const USES_MAINTENANCE_THREAD: bool = true;
    const NEVER_BLOCKS: bool = true;

    fn report(&self) -> Report {
        Box::new(|task| {
            task.progress.report(task.ctx.metrics().compacted_chunks.get(), Some(task.ctx.effects().fragments.pending_chunks() as u64))
        })
    }

    async fn wait_to_start(&mut self, task: &Task) {
        self.wait(task, Some(task.ctx.config().compaction.idle_after)).await;
    }

    async fn run_round(&mut self, task: &Task) -> Result<Next, Fault> {
        let pause = self.step().await?;
        if pause.is_zero() {
            task.progress.advance(0);
        }
        Ok(Next::After(pause))
    }

    async fn wait(&mut self, task: &Task, pause: Option<Duration>) {
        if pause == Some(Duration::ZERO) { tokio::task::yield_now().await } else { task.sleep(pause).await }
    }

    async fn failed(&mut self, _: &Task, fault: &Fault) {
        self.ctx.metrics().compaction_failures.inc();
        tracing::warn!(error = fault.to_string(), "compaction failed and will be retried");
        self.suspend().await;
    }

    async fn close(&mut self) {
        self.suspend().await;
    }
}

impl Compactor {
    pub fn new(clients: Clients, space: Arc<Space>, store: Arc<dyn PackStore>) -> Self {
        Self {
            ctx: space.ctx.clone(),
            clients,
            pacer: Pacer::new(space.ctx.config().compaction.budget_bytes_min),
            rewriter: Rewriter::new(space.clone(), store.clone(), "compactor"),
            space,
            store,
            has_refusals: false,
            paused_until: Instant::now(),
            scan: Some(ChunkId::default()),
            cursor: Default::default(),
        }
    }

    /// Does one piece of work if any is due. Returns how long to wait before the next step.
    async fn step(&mut self) -> Result<Duration, Fault> {
        let ctx = self.ctx.clone();
        let (shared, config) = (&ctx.effects().fragments, &ctx.config().compaction);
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

    /// Consults the pacer and publishes its limit for writers.
    fn pace(&mut self) -> Result<Pace, Fault> {
        let shared = &self.ctx.effects().fragments;
        let (next, chunks, charge, written) = {
            let backlog = shared.backlog.lock();
            (backlog.next_due(Duration::ZERO, Instant::now()), backlog.len(), backlog.charge, backlog.stored_total)
        };
        let mut pressure = Pressure { chunks, coded: 0.0, waste: 0.0, free: 0.0, written, width: 1 };
        if let Some(next) = next {
            let code = self.ctx.view(|kv| read::code_of(kv, next.ino))?;
            let overhead = code.map_or(1.0, |code| code.n() as f64 / f64::from(code.k));
            // Small writes waste space only as far as they have left dead bytes behind.
            let dead = self.space.dead_bytes(&self.ctx.view(|kv| read::stats(kv))?);
            pressure.waste = dead.min(charge.user) as f64 * charge.amplification();
            pressure.coded = (chunks as u64 * CHUNK_BYTES) as f64 * overhead;
            pressure.free = self.store.room().free as f64 * overhead;
            pressure.width = self.width();
        }
        let pace = self.pacer.pace(pressure);
        let rate = pace.write_rate.map_or(0, |stored| ((stored / charge.amplification()) as u64).max(WRITE_RATE_MIN));
        shared.set_write_rate(rate);
        Ok(pace)
    }

    async fn plan(&self, id: ChunkId, fragments_min: usize) -> Result<Option<CompactionPlan>, Fault> {
        // A page that is read under the state's lock delays the next command, and with it every request.
        let rows = move |kv: &dyn holdfast_meta_core::KvRead| drop(read::plan_compaction(kv, id, fragments_min));
        let preloaded = self.ctx.state().preload(self.ctx.runtime(), vec![rows]).await;
        let ctx = self.ctx.clone();
        let plan = move || ctx.view(|kv| read::plan_compaction(kv, id, fragments_min));
        if preloaded.is_none() || self.width() == 1 {
            return Ok(plan()?);
        }
        // The chunks of one step are planned at the same time.
        let (sender, planned) = tokio::sync::oneshot::channel();
        self.ctx.state().load(self.ctx.runtime(), true, move |_| drop(sender.send(plan()))).await;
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
        let ctx = self.ctx.clone();
        let config = &ctx.config().compaction;

        // Once a mount appends to a file, a download depends on the extent map that it started with.
        let (postponed, chunks): (Vec<Due>, Vec<Due>) =
            chunks.iter().partition(|due| is_optional && self.clients.is_downloading(due.id.ino));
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
            neighbours.into_iter().for_each(|id| ctx.effects().fragments.backlog.lock().push(id, Charge::default(), Instant::now()));
            ctx.metrics().compacted_chunks.inc_by(copied.jobs + extra_chunks);
            ctx.metrics().compacted_bytes.inc_by(copied.bytes);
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
            self.ctx.effects().fragments.rescan();
        }

        let backlog = &self.ctx.effects().fragments.backlog;
        let wanted = {
            let backlog = backlog.lock();
            (self.scan.is_some() || backlog.needs_scan) && !backlog.is_half_full()
        };
        if !wanted || worn::is_short(&self.store.room()) {
            return Ok(false);
        }

        if let Some(at) = self.cursor.resume(&self.ctx)? {
            (self.scan, backlog.lock().needs_scan) = (Some(at), true);
        }
        let from = *self.scan.get_or_insert_with(|| {
            backlog.lock().needs_scan = false;
            ChunkId::default()
        });

        let (found, next) = self.ctx.view(|kv| read::fragmented_chunks(kv, from, self.ctx.config().compaction.fragments_min, SCAN_ROWS))?;
        self.cursor.advance(&self.ctx, next).await?;
        self.scan = next;

        let (mut backlog, now) = (backlog.lock(), Instant::now());
        found.into_iter().for_each(|id| backlog.push(id, Charge::default(), now));
        Ok(true)
    }

    /// Lifts the write limit and ends the session, which lets reconciliation collect a stripe that was written but not committed.
    async fn suspend(&mut self) {
        self.ctx.effects().fragments.set_write_rate(0);
        self.rewriter.close().await;
    }
}
