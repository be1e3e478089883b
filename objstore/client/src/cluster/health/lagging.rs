//! Lets a client's write or flush go on without an OSD that its quorum needs, but whose device lags far behind the others.
//!
//! The quorum itself never shrinks. The stripe is written again without that OSD, if necessary in a narrower code, and only if it then
//! survives as many failures. Otherwise the writer waits until the OSD [hangs](super::judge::HANGS).

use super::judge::{Crawl, Progress, Reports, judge};
use super::queues::{Asked, Checks, peers};
use crate::cluster::Cluster;
use crate::cluster::placement::plan::{Known, Plan};
use crate::cluster::placement::topology::ClassSet;
use crate::cluster::slot::{Slot, Slots};
use holdfast_objstore_ec::placement::Survival;
use holdfast_objstore_proto::{Code, OsdId, StripeId};
use parking_lot::Mutex;
use smallvec::SmallVec;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::Instant;

/// A sound virtual disk can pause for half as long, and a narrower stripe costs a second encoding later.
const PATIENCE: Duration = Duration::from_secs(1);
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// A flush must read back and write again what it gives up. It first waits as long as that takes at this rate.
const REWRITE_BYTES_PER_SECOND: u64 = 100_000_000;
/// A device that writers avoid gets no new measurement. It is tried again after this long.
const CRAWL_MEMORY: Duration = Duration::from_secs(60);
/// A narrower code needs more space than was reserved, so each OSD must have this part of its space free.
const FREE_PARTS: u64 = 8;

/// The evidence against one OSD.
#[derive(Default)]
pub(crate) struct Lagging {
    overdue_calls: AtomicU32,
    /// When its report last showed it crawling. `None` once that has ended.
    crawled_at: Mutex<Option<Instant>>,
}

/// Keeps writers off an OSD while a call that one of them has given up is still running.
pub(crate) struct Overdue(Arc<Slot>);

impl Drop for Overdue {
    fn drop(&mut self) {
        self.0.lagging.overdue_calls.fetch_sub(1, Relaxed);
    }
}

impl Slot {
    pub(crate) fn lags(&self) -> bool {
        self.is_overdue() || self.has_crawled()
    }

    pub(super) fn has_crawled(&self) -> bool {
        self.lagging.crawled_at.lock().is_some_and(|at| at.elapsed() < CRAWL_MEMORY)
    }

    pub(super) fn note_crawl(&self, crawl: Option<Crawl>) {
        if crawl != Some(Crawl::Remembered) {
            *self.lagging.crawled_at.lock() = crawl.map(|_| Instant::now());
        }
    }

    pub(crate) fn is_overdue(&self) -> bool {
        self.lagging.overdue_calls.load(Relaxed) > 0
    }

    pub(crate) fn mark_overdue(self: &Arc<Self>) -> Overdue {
        self.lagging.overdue_calls.fetch_add(1, Relaxed);
        Overdue(self.clone())
    }

    /// For a caller that drops its own flush.
    pub(crate) fn mark_overdue_until_flushed(self: &Arc<Self>) {
        let overdue = self.mark_overdue();
        tokio::spawn(async move {
            let _ = overdue.0.service.flush().await;
            drop(overdue);
        });
    }
}

/// The patience of one write or flush with the OSDs that its quorum needs.
pub(crate) struct Patience {
    begun: Instant,
    /// The time that the OSDs which have answered took.
    others_took: Duration,
    rewrite_time: Duration,
    checks: Option<Checks>,
}

impl Patience {
    /// Call it when the requests begin. Giving up would mean reading `stored_bytes` back.
    pub fn new(stored_bytes: u64) -> Self {
        let rewrite_time = Duration::from_millis(stored_bytes / (REWRITE_BYTES_PER_SECOND / 1000));
        Self { begun: Instant::now(), others_took: Duration::ZERO, rewrite_time, checks: None }
    }

    pub fn note_answer(&mut self) {
        self.others_took = self.begun.elapsed();
    }

    /// Completes at each check at which every late OSD lags. Cancel-safe.
    pub async fn exhausted(&mut self, cluster: &Cluster, asked: impl Fn() -> Asked) {
        if self.checks.is_none() {
            // Most calls end before this, and cost no more than a timer.
            tokio::time::sleep_until(self.begun + CHECK_INTERVAL).await;
        }

        let asked = asked();
        let osds: SmallVec<OsdId, 16> = asked.iter().map(|(osd, _)| *osd).collect();
        let checks = self.checks.get_or_insert_with(|| {
            let is_known = osds.iter().any(|osd| cluster.slot(*osd).is_some_and(|slot| slot.lags()));
            let first_after = if is_known { CHECK_INTERVAL } else { PATIENCE };
            Checks::new(self.begun, self.begun + first_after.max(self.rewrite_time), CHECK_INTERVAL)
        });

        loop {
            let waited = checks.next(cluster, &osds).await;
            if waited >= 2 * self.others_took && cluster.do_late_osds_lag(&asked, waited) {
                return;
            }
        }
    }
}

impl Cluster {
    fn do_late_osds_lag(&self, asked: &Asked, waited: Duration) -> bool {
        // This refreshes the verdicts on crawling devices.
        self.profile();

        let slots = self.slots();
        let peers = peers(&slots, asked);
        if !peers.are_measured() {
            return false;
        }

        // Only the OSD's own report tells its device from a slow link.
        let has_stopped = |slot: &Slot| {
            let sample = slot.service.queue().filter(|sample| waited >= PATIENCE && sample.is_fresh_for(waited));
            sample.is_some_and(|sample| judge(&Reports::of_queue(sample.report), &peers).progress == Progress::Stopped)
        };
        let mut late = asked.iter().filter(|(_, is_late)| *is_late).filter_map(|(osd, _)| slots.get(*osd));
        late.all(|slot| slot.lags() || has_stopped(slot))
    }

    /// Whether a stripe can be written as safely without the late OSDs among `asked`.
    pub(crate) fn can_bypass(&self, asked: &Asked, id: StripeId, code: Code, len: u32, known: &Known) -> bool {
        let slots = self.slots();
        let is_late = |slot: &Slot| asked.contains(&(slot.osd, true));
        self.plan_bypass(&slots, |slot| slot.lags() || is_late(slot), id, code, len, known).is_some()
    }

    /// A plan without the `avoided` OSDs. `None` if it would survive fewer failures than one with them, or if space is short.
    pub(crate) fn plan_bypass(
        &self,
        slots: &Slots,
        avoided: impl Fn(&Slot) -> bool,
        id: StripeId,
        wanted: Code,
        len: u32,
        known: &Known,
    ) -> Option<Plan> {
        let usual = self.plan_with(slots, |slot| !slot.hangs(), id, wanted, len, known).ok()?;
        let bypass = self.plan_with(slots, |slot| !slot.hangs() && !avoided(slot), id, wanted, len, known).ok()?;

        let has_space = |slot: &Arc<Slot>| {
            let space = slot.service.space();
            space.free >= space.total / FREE_PARTS
        };
        let is_affordable = bypass.code == usual.code || bypass.homes.iter().all(has_space);
        (is_affordable && bypass.code.m == usual.code.m && bypass.survival().covers(usual.survival())).then_some(bypass)
    }
}

impl Plan {
    pub(crate) fn survival(&self) -> Survival {
        Survival::of(&Vec::from_iter(self.homes.iter().map(|home| home.position(ClassSet::NONE))), self.code)
    }
}
