//! Host space for sparse segments: reserved ahead of the appends, and returned when no record needs it.
//!
//! A record takes its place only in reserved blocks, so a full filesystem refuses it before it has a sequence number.
//! The reservation window grows with recent traffic: a busy log reserves a segment with one call, and an idle log holds about 2 MiB.
//! Retired segments stay allocated for reuse, as many as recent traffic would fill. Rewriting their blocks needs no allocation, no extent
//! conversion and no discard, and they share the flush of their device.
//! New segments come from this pool first, so the pool does not raise the log's peak size.
//! Only the holder of `State::preparing` changes the reservation of a segment that is in one of the state's lists.

use super::format::DATA_START;
use super::segment::{self, Segment};
use super::state::{Shared, State};
use super::supply::PreparationEnds;
use super::{Config, Error, Log, Need, Result};
use holdfast_objstore_base::units::BLOCK;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

/// The smallest reservation window, in blocks.
const WINDOW_MIN: u32 = 256;
/// Host space is scarce when fewer segments than this fit in it.
const SCARCE_SEGMENTS: u64 = 16;
/// Retired segments that a busy log keeps allocated however little it appends, and when host space is scarce.
const WARM_SEGMENTS_MIN: usize = 2;
/// Each tick forgets one of this many parts of the demand. With a tick every 2 s, the pool is gone 25 s after a burst of 2 GiB.
const DEMAND_PARTS: u64 = 4;

/// The space behind a segment file. All generations of the segment share it.
pub(super) struct Backing {
    reserved: AtomicU32,
    unwritten: AtomicBool,
    written: AtomicU32,
    /// The end of the records that this process has put into the file. Unlike zeroes, they leave no gap.
    records_end: AtomicU32,
    /// The record blocks before this one have been written, and the file's own flush has committed their place in its block map.
    mapped: AtomicU32,
}

impl Backing {
    pub fn new(reserved: u32, unwritten: bool) -> Arc<Self> {
        Arc::new(Self {
            reserved: reserved.into(),
            unwritten: unwritten.into(),
            written: 0.into(),
            records_end: 0.into(),
            mapped: 0.into(),
        })
    }

    /// Blocks from the start of the file that have space.
    pub fn reserved(&self) -> u32 {
        self.reserved.load(Ordering::Acquire)
    }

    /// Whether the file may have holes or unwritten extents. Only its own flush commits writes to those.
    pub fn is_unwritten(&self) -> bool {
        self.unwritten.load(Ordering::Acquire)
    }

    /// The end of the last write since the blocks were reserved. It decides where zeroes are worth writing, and where a record is not written through.
    pub fn written(&self) -> u32 {
        self.written.load(Ordering::Relaxed)
    }

    pub fn note_written(&self, end: u32) {
        self.written.fetch_max(end, Ordering::Relaxed);
    }

    /// A record that ends before the block `end` has taken its place.
    pub fn note_record(&self, end: u32) {
        self.note_written(end);
        self.records_end.fetch_max(end, Ordering::AcqRel);
    }

    /// Call it when all records are complete, and a later flush of this very file has ended.
    pub fn note_own_flush(&self) {
        self.mapped.store(self.records_end.load(Ordering::Acquire), Ordering::Release);
    }

    /// Whether records that end before the block `end` leave the block map unchanged. Any flush of the domain then makes them stable.
    pub fn is_mapped(&self, end: u32) -> bool {
        !self.is_unwritten() || end <= self.mapped.load(Ordering::Acquire)
    }

    /// Call it before a punch.
    pub fn set_reserved(&self, blocks: u32) {
        for mark in [&self.written, &self.records_end, &self.mapped] {
            mark.fetch_min(blocks, Ordering::AcqRel);
        }
        self.unwritten.store(true, Ordering::Release);
        self.reserved.store(blocks, Ordering::Release);
    }
}

/// A request to extend the reservation of the active or the spare segment.
pub(super) struct Extension {
    pub segment: Arc<Segment>,
    /// The reservation must reach this block.
    pub end: u32,
    /// The class of the append that waits, if one does.
    pub need: Option<Need>,
}

/// How much of its unused space a log returns to the host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Trim {
    /// The free segments beyond recent demand.
    Busy,
    /// Those, and the reservations for the next appends.
    Idle,
    /// Everything, because the log is closing.
    All,
}

fn bytes(blocks: u32) -> u64 {
    u64::from(blocks) * BLOCK as u64
}

impl Config {
    pub(super) fn window_min(&self) -> u32 {
        WINDOW_MIN.min(self.segment_blocks() / 4)
    }
}

impl State {
    pub fn is_host_short(&self) -> bool {
        self.host_scarce || self.supply.starved
    }

    /// Blocks to reserve beyond the immediate need.
    pub fn window(&self, config: &Config) -> u32 {
        let is_streaming = config.kind.tuning().reserves_whole_segments && self.recent_blocks > WINDOW_MIN;
        let wanted = if self.is_host_short() || is_streaming || !config.is_sparse() { u32::MAX } else { self.recent_blocks };
        wanted.clamp(config.window_min(), config.segment_blocks())
    }

    /// Segment files that hold space.
    pub fn backed_files(&self) -> u32 {
        self.files.saturating_sub(self.released.len() as u32)
    }

    /// Requests an extension before the appends reach the end of the reservation. Returns whether it did.
    pub fn extend_early(&mut self, config: &Config) -> bool {
        let Some(active) = self.active.as_ref().filter(|a| !a.segment.is_fully_reserved()) else { return false };
        let end = active.next_block + self.window(config) / 2;
        let due = end > active.segment.backing.reserved() && self.extension.is_none() && !self.supply.starved;
        if due {
            self.extension = Some(Extension { segment: active.segment.clone(), end, need: None });
        }
        due
    }

    /// Whether a retired segment keeps its space for reuse.
    pub fn keeps_allocated(&self, config: &Config, segment: &Segment) -> bool {
        !config.is_sparse() || segment.is_fully_reserved() && self.free.len() < self.free_max(config, WARM_SEGMENTS_MIN)
    }

    /// Free segments that may hold space: those that must be ready, and a pool of at least `warm_min`.
    fn free_max(&self, config: &Config, warm_min: usize) -> usize {
        let demanded = if self.is_host_short() { 0 } else { self.demand_blocks / u64::from(config.segment_blocks()) };
        self.ahead(config) + warm_min.max(demanded as usize)
    }

    /// Moves a free segment to the released ones, if more than `keep` are free. The caller must punch it.
    fn release_free(&mut self, keep: usize) -> Option<Arc<Segment>> {
        let segment = (self.free.len() > keep).then(|| self.free.pop_back())??;
        segment.backing.set_reserved(DATA_START);
        self.released.push_back(segment.clone());
        Some(segment)
    }

    /// Lowers the reservations that the log does not need. Returns the segments to punch.
    fn plan_trim(&mut self, config: &Config, trim: Trim) -> Vec<Arc<Segment>> {
        if trim == Trim::All {
            self.demand_blocks = 0;
        }
        let keep = self.free_max(config, if trim == Trim::Busy { WARM_SEGMENTS_MIN } else { 0 });
        let mut trimmed: Vec<_> = std::iter::from_fn(|| self.release_free(keep)).collect();

        if trim == Trim::Busy {
            return trimmed;
        }
        self.recent_blocks = 0;
        let window = self.window(config);

        let sealed = self.segments.values().filter(|s| s.sealed.is_some()).map(|s| (&s.segment, s.end));
        let active = self.active.iter().map(|a| (&a.segment, a.next_block + window));
        // The next burst begins in the active and the spare segment, so they are the last of the pool to go.
        let is_pool_empty = self.free.len() <= self.ahead(config);
        let spare = self.spare.iter().map(|s| (s, DATA_START + window));
        let released = self.released.iter().map(|s| (s, DATA_START));

        for (segment, end) in sealed.chain(active.chain(spare).filter(|_| is_pool_empty)).chain(released) {
            if segment.backing.reserved() > end + config.window_min() {
                segment.backing.set_reserved(end);
                trimmed.push(segment.clone());
            }
        }
        trimmed
    }
}

impl Shared {
    /// Reserves the blocks of `segment` up to `end`.
    pub async fn reserve(self: &Arc<Self>, segment: &Arc<Segment>, end: u32) -> Result<()> {
        let (segment, from, end) = (segment.clone(), segment.backing.reserved(), end.min(segment.header.blocks));
        if end <= from {
            return Ok(());
        }
        self.blocking(move |s| {
            // A failed fallocate keeps what it got, and some filesystems have no fallocate, so check first.
            if s.measure_host()? < bytes(end - from) {
                return Err(Error::Full);
            }
            match segment.file.allocate(bytes(from), bytes(end - from)) {
                Err(e) if !e.is_unsupported() => return Err(e.into()),
                _ => segment.backing.set_reserved(end),
            }
            Ok(())
        })
        .await
    }

    /// Returns the free bytes of the host filesystem. Blocks.
    fn measure_host(&self) -> Result<u64> {
        let free = self.disk.space(&self.dir)?.free;
        self.state.lock().host_scarce = free < SCARCE_SEGMENTS * self.config.segment_bytes;
        Ok(free)
    }

    /// Serves `State::extension`. For a waiting append it falls back on the exact need, and then on the space of free segments.
    pub async fn extend(self: &Arc<Self>) -> Result<()> {
        let Some(Extension { segment, end, need }) = self.state.lock().extension.take() else { return Ok(()) };
        let window = self.state.lock().window(&self.config);
        let mut result = self.reserve(&segment, end + window).await;
        let Some(need) = need else { return result };
        while result.as_ref().is_err_and(segment::no_room) {
            result = self.reserve(&segment, end).await;
            let keep = if need > Need::Background { 0 } else { self.state.lock().held_back(&self.config) };
            if result.is_err() && !self.release_free(keep).await {
                self.state.lock().extension_refused = true;
                break;
            }
        }
        result
    }

    /// Returns the space of one free segment to the host, if more than `keep` are free. The caller holds `State::preparing`.
    pub async fn release_free(self: &Arc<Self>, keep: usize) -> bool {
        let Some(segment) = self.state.lock().release_free(keep) else { return false };
        self.punch(segment).await;
        true
    }

    /// Frees the blocks beyond the segment's reservation. A failure only leaves them allocated.
    pub async fn punch(self: &Arc<Self>, segment: Arc<Segment>) {
        let (from, end) = (segment.backing.reserved(), segment.header.blocks);
        if from < end
            && let Err(e) = self.blocking(move |_| Ok(segment.file.deallocate(bytes(from), bytes(end - from))?)).await
        {
            tracing::debug!(error = %e, "unused blocks of a segment stay allocated");
        }
    }
}

impl Log {
    /// Whether retiring a segment returns its space to the host filesystem.
    pub fn returns_space(&self) -> bool {
        self.0.config.is_sparse()
    }

    /// Lets recent demand fade. Call it at a steady interval. Returns whether the pool of free segments is large enough to trim.
    pub fn age_demand(&self) -> bool {
        let mut st = self.0.state.lock();
        st.demand_blocks -= st.demand_blocks.div_ceil(DEMAND_PARTS);
        self.returns_space() && st.free.len() > st.ahead(&self.0.config) + WARM_SEGMENTS_MIN
    }

    /// Returns space that is kept for future appends to the host.
    pub async fn trim(&self, trim: Trim) {
        let shared = &self.0;
        let Some(preparing) = self.returns_space().then(|| PreparationEnds::try_begin(shared)).flatten() else { return };
        let this = shared.clone();
        // Detached, because no extension may run while a punch is in flight.
        holdfast_objstore_base::detach::Detach::new(&shared.runtime, async move {
            let _preparing = preparing;
            if this.blocking(|s| s.measure_host()).await.is_ok() {
                let trimmed = this.state.lock().plan_trim(&this.config, trim);
                for segment in trimmed {
                    this.punch(segment).await;
                }
            }
        })
        .await;
    }

    /// Bytes that the segment files occupy.
    pub fn allocated_bytes(&self) -> u64 {
        let st = self.0.state.lock();
        let all = st.segments.values().map(|s| &s.segment).chain(&st.spare).chain(&st.free).chain(&st.released);
        all.map(|s| bytes(s.backing.reserved())).sum()
    }
}
