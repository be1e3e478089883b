//! Segment cleaning that returns space to the host filesystem, long before the OSD runs out of capacity.
//!
//! Waste is the bytes of dead records in segments that are in service. A busy OSD tolerates much waste, because waiting lets more
//! records die and makes cleaning cheaper. An idle OSD tolerates little. Each limit also bounds the bytes copied per byte freed.

use super::clean::{Candidate, Run, VICTIMS_MAX};
use super::osd::{Inner, Osd};
use crate::log::format::DATA_START;
use crate::log::{self, SegmentInfo, Trim};
use holdfast_objstore_base::units::BLOCK;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The headers and the seal of a segment.
const FRAME_BYTES: u64 = (DATA_START as u64 + 1) * BLOCK as u64;
/// An OSD is idle while it appends less than this between two ticks.
const IDLE_BYTES: u64 = 1 << 20;

/// Tolerated waste: a percentage of the live bytes, plus a percentage of one segment.
#[derive(Clone, Copy)]
struct Limit {
    of_live: u64,
    of_segment: u64,
}

const IDLE: Limit = Limit { of_live: 8, of_segment: 5 };
const BUSY: Limit = Limit { of_live: 40, of_segment: 200 };
/// Beyond this, writers append only as fast as cleaning frees space.
const THROTTLE: Limit = Limit { of_live: 50, of_segment: 300 };

struct Usage {
    segment: SegmentInfo,
    live: u64,
    waste: u64,
}

impl Osd {
    /// Call every few seconds. An OSD that was idle since the last call returns its unused space to the host.
    pub fn tick(&self) {
        let has_pool = self.0.log.age_demand();
        {
            let keeping = &mut self.0.state.lock().keeping;
            keeping.has_pool = has_pool;
            let appended = keeping.changes - std::mem::replace(&mut keeping.changes_at_tick, keeping.changes);
            keeping.idle = appended < IDLE_BYTES && self.0.log.returns_space();
        }
        if self.0.failure().is_none() {
            self.0.housekeep();
        }
    }

    /// Bytes that its segments occupy on the host.
    pub fn allocated_bytes(&self) -> u64 {
        self.0.log.allocated_bytes()
    }
}

impl Inner {
    /// Runs one round of cleaning if the waste is over its limit, and schedules the next. The caller holds the housekeeper.
    pub(super) async fn reclaim(self: &Arc<Self>) -> log::Result<()> {
        if !self.log.returns_space() {
            return Ok(());
        }

        let (idle, retired) = {
            let mut st = self.state.lock();
            (std::mem::take(&mut st.keeping.idle) && st.keeping.changes - st.keeping.changes_at_tick < IDLE_BYTES, st.cleaning.given_back)
        };
        let limit = if idle { IDLE } else { BUSY };
        if self.pressing.load(Ordering::Relaxed) == 0 && self.excess(limit) > 0 {
            match self.reclaim_round(limit, idle).await {
                Ok(()) | Err(log::Error::Full) => {}
                Err(e) => return Err(e),
            }
        }

        let has_pool = std::mem::take(&mut self.state.lock().keeping.has_pool);
        if idle || has_pool {
            self.log.trim(if idle { Trim::Idle } else { Trim::Busy }).await;
        }

        let mut st = self.state.lock();
        if st.cleaning.given_back != retired {
            st.keeping.again = true;
            st.keeping.idle |= idle;
        }
        Ok(())
    }

    async fn reclaim_round(self: &Arc<Self>, limit: Limit, idle: bool) -> log::Result<()> {
        let _run = Run::begin(self);
        let excess = self.excess(THROTTLE);
        self.state.lock().cleaning.excess = excess;

        let wasteful = |u: &Usage| u.waste * 100 > u.live * limit.of_live;
        // The active segment is sealed early only when cleaning all others would not be enough.
        let sealed_waste: u64 = self.usage().iter().filter(|u| !u.segment.active && wasteful(u)).map(|u| u.waste).sum();
        let wanted = self.excess(limit);
        let is_active_wasteful = self.usage().last().is_some_and(|u| u.segment.active && wasteful(u) && u.waste > self.slack(limit) / 2);
        if idle && sealed_waste < wanted && is_active_wasteful && self.log.space().segments_free > 0 {
            self.log.roll().await?;
        }

        let mut usage = self.usage();
        usage.retain(|u| u.segment.settled && wasteful(u));
        usage.sort_by_key(|u| u.live * 1000 / (u.live + u.waste));

        let candidates = self.candidates();
        // A round has a fixed cost, so it frees somewhat more than it must.
        let mut wanted = wanted + self.slack(limit) / 2 + self.state.lock().index.live_bytes / 50;
        let (mut victims, mut pinned): (Vec<Candidate>, _) = (Vec::new(), false);
        for u in usage {
            if wanted == 0 || victims.len() == VICTIMS_MAX {
                break;
            }
            match candidates.binary_search_by_key(&u.segment.life, |c| c.life) {
                Ok(at) => victims.push(candidates[at]),
                Err(_) if u.live == 0 => pinned = true,
                Err(_) => continue,
            }
            wanted = wanted.saturating_sub(u.waste);
        }

        if !victims.is_empty() {
            let (victims, shards) = self.fitting(victims, &self.log.space()).await;
            self.empty(&victims, &shards).await?;
            self.metrics.segments_cleaned.inc_by(victims.len() as u64);
        }

        // Segments that only their delete records keep cost two checkpoints.
        self.let_go(idle || pinned).await
    }

    fn usage(&self) -> Vec<Usage> {
        let segments = self.log.segments();
        let st = self.state.lock();
        let usage = |segment: SegmentInfo| {
            let live = st.index.lives.get(&segment.life).map_or(0, |l| l.live_bytes);
            Usage { segment, live, waste: segment.used_bytes.saturating_sub(live + FRAME_BYTES) }
        };
        segments.into_iter().map(usage).collect()
    }

    fn slack(&self, limit: Limit) -> u64 {
        self.log.segment_room() * limit.of_segment / 100
    }

    /// Bytes of waste beyond the limit.
    fn excess(&self, limit: Limit) -> u64 {
        let (live, waste) = self.usage().iter().fold((0, 0), |(live, waste), u| (live + u.live, waste + u.waste));
        waste.saturating_sub(live / 100 * limit.of_live + self.slack(limit))
    }
}
