//! The worker: takes what waits, fewest survivors first, and puts it right; gives back what records no longer name.
//!
//! What always holds: one task drives everything, on the runtime it was started in; it stops at the next step when told to. Stripes are
//! repaired in parallel, as far as [`crate::pace`] admits them.

use crate::census::Census;
use crate::codes::{Fitted, Obstacle};
use crate::config::Config;
use crate::doubled::Doubled;
use crate::graves::Graves;
use crate::harm::{Harm, Harms};
use crate::membership::{Membership, Survey};
use crate::mend::{Outcome, shards_down};
use crate::metrics::Metrics;
use crate::pace::{CopyPace, Pace};
use crate::progress::{Progress, Rate, eta_s};
use crate::queue::{Held, Job, Queue};
use crate::rebalance::Rebalance;
use crate::records::Records;
use crate::scrub::{Scrub, ScrubStatus, ScrubStore};
use crate::walk::{Begun, Ticket, Walks};
use futures::stream::{FuturesUnordered, StreamExt};
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::exec;
use holdfast_objstore_base::told::Told;
use holdfast_objstore_base::worker::{self, Worker};
use holdfast_objstore_client::{Impairment, RepairSink, ShardFault, Upkeep};
use holdfast_objstore_proto::scan::Tolerance;
use holdfast_objstore_proto::scrub::Depth;
use holdfast_objstore_proto::shard::ShardKey;
use holdfast_objstore_proto::{OsdId, StripeId, StripeMeta};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::Notify;
use tokio::time::Instant;

/// Stripes beyond repair that are remembered over restarts, at most; the others are found again by a read or a scrub.
const LOST_KEPT: usize = 4096;

/// Pages of stripes with missing shards looked up at a time.
const MISSING_PAGES: usize = 16;

/// Stripes beyond repair that each look at the progress holds against the metadata.
const LOST_LOOKED_AT: usize = 256;

/// A scrub's share of a device, relative to repair's.
const SCRUB_PART: f64 = 1.0 / 3.0;

/// Stripes that the worker has taken, running or waiting for their devices. The waiting ones hold no data.
const TAKEN_MIN: usize = 64;
const TAKEN_PER_OSD: usize = 16;

/// What all parts of repair share.
pub(crate) struct Shared {
    pub objects: Arc<dyn Upkeep>,
    pub records: Arc<dyn Records>,
    pub config: Config,
    pub metrics: Metrics,
    pub queue: Arc<Queue>,
    pub pace: Arc<Pace>,
    pub scrub_pace: Arc<Pace>,
    pub rate: Rate,
    pub fitted: Fitted,
    pub walks: Walks,
    pub scrub: Scrub,
    pub stop: Told<bool>,
    /// Rung when the stripes that wait for their devices may have another rank.
    reranked: Notify,
    /// Stripes that repair has moved off an OSD.
    pub moved: AtomicU64,
    pub harms: Harms,
    pub graves: Graves,
    pub doubled: Mutex<Doubled>,
    /// Stripes with a swap that may still commit. None of their shards may be dropped.
    pub in_doubt: Mutex<BTreeSet<StripeId>>,
    pub membership: Membership,
    /// See [`Repair::expect_back`].
    pub expected_back: Mutex<BTreeSet<OsdId>>,
    pub rebalance: Mutex<Rebalance>,
    tasks: AtomicU64,
    pub workers: Workers,
}

pub(crate) struct Workers {
    pub repair: Worker,
    pub cleanup: Worker,
    pub walk: Worker,
    pub scrub: Worker,
    pub rebalance: Worker,
}

/// Repair of one cluster, running from [`Repair::start`] to [`Repair::stop`].
pub struct Repair {
    shared: Arc<Shared>,
}

impl Repair {
    pub fn copy_pace(&self) -> CopyPace {
        CopyPace(self.shared.pace.clone())
    }

    /// `clock` dates scrubs and numbers tasks; `store` has their state until the metadata has one.
    pub fn new(
        objects: Arc<dyn Upkeep>,
        records: Arc<dyn Records>,
        clock: Arc<dyn Clock>,
        store: Arc<dyn ScrubStore>,
        config: Config,
    ) -> Arc<Repair> {
        let metrics = Metrics::default();
        let shared = Shared {
            queue: Queue::new(config.queue_max),
            pace: Pace::new(objects.clone(), config.share, config.in_flight_bytes, metrics.pauses.clone()),
            scrub_pace: Pace::new(objects.clone(), config.share * SCRUB_PART, config.in_flight_bytes, metrics.pauses.clone()),
            scrub: Scrub::new(clock.clone(), store, &*records),
            // Grows from run to run, so that a task of a former one is never taken for one of this.
            tasks: AtomicU64::new(clock.wall_ns()),
            objects,
            records,
            config,
            metrics,
            rate: Rate::default(),
            fitted: Fitted::default(),
            walks: Walks::default(),
            stop: Told::new(false),
            reranked: Notify::new(),
            moved: AtomicU64::default(),
            harms: Harms::default(),
            graves: Graves::default(),
            doubled: Mutex::default(),
            in_doubt: Mutex::default(),
            membership: Membership::default(),
            expected_back: Mutex::default(),
            rebalance: Mutex::default(),
            workers: Workers {
                repair: Worker::new("repair", "stripes"),
                cleanup: Worker::new("cleanup", "shards"),
                walk: Worker::new("walk", "stripes"),
                scrub: Worker::new("scrub", "stripes"),
                rebalance: Worker::new("rebalance", "bytes"),
            },
        };
        Arc::new(Repair { shared: Arc::new(shared) })
    }

    /// Begins work in the current runtime, with a walk over everything.
    pub fn start(&self) {
        let members = self.shared.members();
        self.shared.reload_share();
        self.shared.queue_known_damage();
        self.shared.walks.state.lock().grace_end = None;
        self.shared.look_at_all();
        let (workers, runtime) = (&self.shared.workers, tokio::runtime::Handle::current());
        workers.repair.spawn(&runtime, exec::background(self.shared.clone().work()));
        workers.cleanup.spawn(&runtime, exec::background(self.shared.clone().bury_on()));
        // A pass over a large table computes for a minute, which must not delay requests.
        let maintenance = exec::maintenance_runtime().unwrap_or_else(|| runtime.clone());
        workers.walk.spawn(&maintenance, exec::background(self.shared.clone().walk_on()));
        workers.scrub.spawn(&maintenance, exec::background(self.shared.clone().scrub_on()));
        if self.shared.config.networked {
            let shared = self.shared.clone();
            let rebalance = async move {
                tokio::select! {
                    biased;
                    () = shared.stopped() => {}
                    () = shared.watch_membership(members) => {}
                    () = shared.rebalance_on() => {}
                }
            };
            workers.rebalance.spawn(&runtime, exec::background(rebalance));
        }
    }

    pub fn workers(&self) -> Vec<worker::Status> {
        let (workers, repair, scrub, rebalance) = (&self.shared.workers, self.progress(), self.scrub_status(), self.rebalance());
        // The totals are estimates, so a pass that is under way has at least one stripe left.
        let left = |seen: u64, total: u64, under_way: bool| Some(if under_way { total.saturating_sub(seen).max(1) } else { 0 });
        let scrubbed = scrub.state.running.as_ref().map_or(0, |running| running.stripes);
        let reports = [
            workers.repair.report(repair.repaired_stripes, Some((repair.queued + repair.waiting) as u64)),
            workers.cleanup.report(self.shared.metrics.dropped_shards.get(), None),
            workers.walk.report(repair.walked, left(repair.walked, repair.walk_total, self.is_walking())),
            workers.scrub.report(scrubbed, left(scrubbed, scrub.total, scrub.state.running.is_some() || scrub.asked)),
            workers.rebalance.report(rebalance.moved_bytes, Some(rebalance.remaining_bytes)),
        ];
        reports.into_iter().flatten().collect()
    }

    /// Ends work; none is left when this returns. What waited is found again by the next start.
    pub async fn stop(&self) {
        // Before what is in hand is dropped: it would be missing from the list.
        self.shared.keep_lost();
        self.shared.note_repaired_damage();
        self.shared.stop.tell(|s| *s = true);
        let Workers { repair, cleanup, walk, scrub, rebalance } = &self.shared.workers;
        for worker in [repair, cleanup, walk, scrub, rebalance] {
            worker.join().await;
        }
    }

    /// Where reads and writes report what they had to go round.
    pub fn sink(&self) -> Arc<dyn RepairSink> {
        self.shared.clone()
    }

    /// OSDs changed: what waited is tried again, and everything is held against them in a walk. It does not wait for an outage to end.
    pub fn look_at_all(&self) {
        self.shared.walks.state.lock().grace_end = Some(Instant::now());
        self.shared.look_at_all();
    }

    /// Asks for a pass that `status` does not show.
    pub fn scan_soon(&self) -> Ticket {
        self.shared.walks.ask_quiet()
    }

    pub fn has_scanned(&self, ticket: Ticket) -> bool {
        self.shared.walks.is_fulfilled(ticket)
    }

    /// Whether a pass of any kind runs or was asked for.
    pub fn is_scanning(&self) -> bool {
        let walk = self.shared.walks.state();
        walk.under_way || walk.is_quiet || walk.quiet_asked
    }

    /// The census of the last pass, if the same OSDs are in service now.
    pub fn census(&self) -> Option<Arc<Census>> {
        self.shared.count_published(None);
        let census = self.shared.walks.census.lock().clone();
        census.filter(|census| census.osds == self.shared.objects.standing() && census.discounted == *self.shared.walks.discounted.lock())
    }

    /// What the weakest stripe survives, if the last census is still true.
    /// During a change of code, the last census always applies, because the new code says nothing about the old stripes.
    pub fn stored_tolerance(&self) -> Option<Tolerance> {
        let is_reencoding = || !self.shared.records.reencodings().is_ok_and(|buckets| buckets.is_empty());
        self.census().filter(|census| self.shared.is_current(census) || is_reencoding())?.tolerance
    }

    /// What keeps repair from changing the code of stripes now.
    pub fn reencoding_obstacle(&self) -> Option<Obstacle> {
        self.shared.reencoding_obstacle()
    }

    /// Whether the last pass found stripes in use that the packer must split before they can have their bucket's code.
    pub fn awaits_splits(&self) -> bool {
        self.shared.fitted.too_long.lock().any_in_use
    }

    /// The backup holds that keep stripes in a former code of their bucket.
    pub fn holds_with_former_code(&self) -> BTreeSet<u64> {
        let samples = Vec::from_iter(self.shared.fitted.too_long.lock().held.values().copied());
        samples.into_iter().filter_map(|stripe| self.shared.records.sole_holder(stripe).ok().flatten()).collect()
    }

    /// Makes each further census count these OSDs as unavailable, although they answer.
    pub fn discount(&self, osds: BTreeSet<OsdId>) {
        *self.shared.walks.discounted.lock() = osds;
    }

    /// Names the OSDs that would probably return from an outage. While one is out, its stripes are rebuilt only up to one spare shard.
    pub fn expect_back(&self, osds: BTreeSet<OsdId>) {
        let before = std::mem::replace(&mut *self.shared.expected_back.lock(), osds.clone());
        let is_given_up = |osd: &OsdId| before.contains(osd) && !osds.contains(osd);
        if before != osds && self.shared.objects.standing().iter().any(|s| !s.up && is_given_up(&s.osd)) {
            self.shared.look_at_all();
        }
    }

    /// Shards of another incarnation of the metadata that nothing refers to. They are kept.
    pub fn unconfirmed_shards(&self) -> u64 {
        self.shared.walks.unconfirmed.lock().values().sum()
    }

    /// Applies a new choice of [`Records::repair_share`] at once.
    pub fn reload_share(&self) {
        self.shared.reload_share();
    }

    /// Begins a scrub now. Another that runs ends first when it is deep and this one is not, else it is replaced.
    pub fn scrub(&self, depth: Depth) {
        self.shared.scrub.ask(depth);
    }

    /// Begins a light scrub that also reads the header of every shard. It costs a seek per shard, so no schedule starts it.
    pub fn scrub_headers(&self) {
        self.shared.scrub.ask_for_headers();
    }

    pub fn rebalance(&self) -> Rebalance {
        let m = &self.shared.metrics;
        Rebalance { moved_shards: m.rebalanced_shards.get(), moved_bytes: m.rebalanced_bytes.get(), ..*self.shared.rebalance.lock() }
    }

    pub fn scrub_status(&self) -> ScrubStatus {
        self.shared.scrub_status()
    }

    pub fn metrics(&self) -> &Metrics {
        &self.shared.metrics
    }

    /// Brings the gauges up to date: to be called whenever metrics are read.
    pub fn measure(&self) {
        let (counts, m) = (self.shared.queue.counts(), &self.shared.metrics);
        m.queued.set((counts.queued + counts.in_hand) as i64);
        m.waiting.set((counts.waiting + self.shared.walks.state().stranded) as i64);
        m.lost.set(counts.lost as i64);
        m.impaired_osds.set(self.shared.objects.impaired().len() as i64);
        m.unverified_age.set(self.scrub_status().unverified_age_s.unwrap_or(0) as i64);
    }

    /// Stripes with a suspect shard on this OSD that are not repaired yet.
    pub fn suspects(&self, osd: OsdId) -> usize {
        self.shared.queue.suspects(osd)
    }

    /// Whether a stripe may still name an OSD that is out of service: `false` once a walk that began after it left has met none.
    pub fn may_name(&self, osd: OsdId) -> bool {
        self.shared.walks.may_name(osd)
    }

    /// What was found wrong with this OSD's shards since the start.
    pub fn harm(&self, osd: OsdId) -> Harm {
        self.shared.harms.of(osd)
    }

    /// Another is in its place, or it has been filled: what was missing was not its fault.
    pub fn forgive(&self, osd: OsdId) {
        self.shared.harms.forget(osd);
    }

    /// Whether a walk runs or was asked for.
    pub fn is_walking(&self) -> bool {
        self.shared.walks.state().under_way
    }

    /// Whether the first walk since the OSDs changed is still to end.
    pub fn is_surveying(&self) -> bool {
        let walk = self.shared.walks.state();
        walk.survey_asked || walk.is_survey
    }

    /// `None` until the present OSDs have been surveyed. Before that, an OSD in service may lack shards unnoticed.
    /// Equal results before and after a search show that no OSD changed during it.
    pub fn finished_survey(&self) -> Option<Survey> {
        let survey = self.shared.current_survey();
        (!self.is_surveying()).then_some(survey)
    }

    /// This moment, for [`Repair::looked_since`].
    pub fn now(&self) -> Begun {
        Begun(self.shared.walks.state().begun)
    }

    /// Whether a walk that began after this moment has ended: of what OSDs that were in service then should hold, each shard was there, was
    /// made anew, or is among the [`Repair::suspects_of`] its stripe. Not known again once the queue had to pass something over.
    pub fn looked_since(&self, moment: Begun) -> bool {
        let walk = self.shared.walks.state();
        walk.ended > moment.0 && walk.passed_over == self.shared.queue.passed_over()
    }

    /// Shards of a stripe that are known to lack and not repaired yet, as bits.
    pub fn suspects_of(&self, stripe: StripeId) -> u64 {
        self.shared.queue.suspects_of(stripe)
    }

    /// Whether enough shards of a stripe are left to read it, as far as is known without asking the OSDs.
    pub fn is_readable(&self, stripe: &StripeMeta) -> bool {
        self.is_readable_without(stripe, &BTreeSet::new())
    }

    /// Like [`Repair::is_readable`], if the OSDs in `absent` are out of service too.
    pub fn is_readable_without(&self, stripe: &StripeMeta, absent: &BTreeSet<OsdId>) -> bool {
        let (mut standing, gone) = (self.shared.objects.standing(), stripe.missing | self.suspects_of(stripe.id));
        standing.retain(|standing| !absent.contains(&standing.osd));
        let there = |(shard, osd): &(usize, &OsdId)| gone >> shard & 1 == 0 && standing.iter().any(|s| s.osd == **osd && s.up);
        stripe.osds.iter().enumerate().filter(there).count() >= stripe.code.k as usize
    }

    /// The data bytes that cannot be read, of a stripe that is not [readable](Repair::is_readable) as a whole. It reads the corrupt shards.
    pub async fn lost_ranges(&self, stripe: &StripeMeta) -> Vec<Range<u32>> {
        self.shared.lost_ranges(stripe).await
    }

    pub fn progress(&self) -> Progress {
        let s = &self.shared;
        // What was deleted since is lost to nobody.
        s.queue.forget_lost(LOST_LOOKED_AT, |id| matches!(s.records.stripe(id), Ok(None)));
        // In this order, because a pass on another thread queues its stripes before it ends.
        let (walk, counts) = (s.walks.state(), s.queue.counts());
        let rate = s.rate.bytes_s();
        let state = match (counts.queued + counts.in_hand, walk.under_way, counts.narrow + counts.waiting + counts.lost + walk.stranded) {
            (1.., ..) => "repairing",
            (0, true, _) => "walking",
            (0, false, 1..) => "waiting",
            (0, false, 0) => "idle",
        };
        Progress {
            state,
            queued: counts.queued + counts.in_hand,
            queued_bytes: counts.queued_bytes,
            narrow: counts.narrow,
            waiting: counts.waiting + walk.stranded,
            stranded: walk.stranded,
            lost: counts.lost,
            unreadable: counts.unreadable.max(counts.lost),
            repaired_stripes: s.metrics.stripes.get(),
            repaired_bytes: s.metrics.bytes.get(),
            reencoded_stripes: s.metrics.reencoded.get(),
            walked: walk.seen,
            walk_total: walk.total,
            rate_bytes_s: rate,
            eta_s: eta_s(counts.queued_bytes, s.metrics.bytes.get(), &walk, rate).filter(|_| state == "repairing"),
            share_percent: (s.pace.share() * 100.0).round() as u8,
        }
    }
}

/// While others are queued, what waits is tried again at one in so many of the times at which it would be otherwise.
const RETRY_AMONG_OTHERS: u64 = 10;

impl Shared {
    pub fn look_at_all(&self) {
        self.walks.serve(&self.objects.standing());
        self.queue.retry(true);
        self.ask_survey();
    }

    /// Ranks all waiting stripes by the OSDs that are available now. A pass might reach them only at its end.
    pub async fn rerank(&self) {
        self.reranked.notify_waiters();
        let standing = self.objects.standing();
        for ids in self.queue.queued_ids().chunks(self.config.page) {
            for id in ids {
                if let Ok(Some(stripe)) = self.records.stripe(*id) {
                    self.queue.weaken(*id, shards_down(&stripe, &standing));
                }
            }
            tokio::task::yield_now().await;
        }
    }

    /// The OSDs that are drained because of read errors.
    pub fn defective(&self) -> Vec<OsdId> {
        self.objects.impaired().into_iter().filter(|(_, why)| *why == Impairment::Defects).map(|(osd, _)| osd).collect()
    }

    /// Whether no scan or repair is running or queued.
    pub fn is_idle(&self) -> bool {
        !self.walks.state().under_way && !self.queue.is_busy()
    }

    /// The number of a new task.
    pub fn task(&self) -> u64 {
        self.tasks.fetch_add(1, Ordering::Relaxed)
    }

    /// Completes when work is to end.
    pub async fn stopped(&self) {
        self.stop.until(|s| s.then_some(())).await
    }

    async fn work(self: Arc<Self>) {
        let mut running = FuturesUnordered::new();
        let mut taken_max = TAKEN_MIN;
        let mut retry = Instant::now() + self.config.retry;
        let mut retries = 0u64;
        let mut look = Instant::now();
        let mut defective = self.defective();
        let mut may_be_old = self.records.may_be_old();
        loop {
            // Stripes that wait for clients must not keep an urgent one out.
            while running.len() < taken_max || (running.len() < 2 * taken_max && self.queue.is_next_urgent()) {
                let Some((job, held)) = self.queue.take() else { break };
                running.push(self.one(job, held));
            }
            tokio::select! {
                biased;
                // What is under way may be dropped at any step: at worst it leaves shards that no record names.
                () = self.stopped() => return,
                Some(()) = running.next() => {}
                () = self.queue.wake.notified() => {}
                () = tokio::time::sleep_until(retry) => {
                    retry = Instant::now() + self.config.retry;
                    self.keep_lost();
                    if self.fits_wider() || self.queue.overflowed() || self.is_recount_due() || self.is_reencoding_due() {
                        self.walks.ask();
                    } else if self.is_summary_due() {
                        self.walks.ask_quiet();
                    }
                    retries += 1;
                    // Those that nothing helps would come before what can be repaired, again and again.
                    let idle = !self.queue.is_busy();
                    if idle || retries.is_multiple_of(RETRY_AMONG_OTHERS) {
                        self.queue.retry(idle);
                    }
                }
                () = tokio::time::sleep_until(look) => {
                    look = Instant::now() + self.config.missing_every;
                    taken_max = TAKEN_MIN + TAKEN_PER_OSD * self.objects.standing().len();
                    self.reload_share();
                    if std::mem::replace(&mut defective, self.defective()) != defective {
                        self.walks.ask();
                    }
                    // Only a pass deletes the shards that restored metadata does not know, and only once it is confirmed.
                    if std::mem::replace(&mut may_be_old, self.records.may_be_old()) && !may_be_old {
                        self.walks.ask_quiet();
                    }
                    if let Err(why) = self.queue_missing() {
                        self.workers.repair.fail(&why);
                        tracing::debug!("stripes with missing shards are looked up later: {why}");
                    }
                    if self.may_have_emptied() || self.may_have_reencoded() || self.may_resume_reencoding() {
                        self.walks.ask();
                    } else if (!self.config.networked && self.is_census_outdated()) || self.is_class_check_due() {
                        self.walks.ask_quiet();
                    }
                }
            }
        }
    }

    fn reload_share(&self) {
        if let Ok(chosen) = self.records.repair_share() {
            let share = chosen.map_or(self.config.share, |percent| f64::from(percent) / 100.0).clamp(0.01, 1.0);
            self.pace.set_share(share);
            self.scrub_pace.set_share(share * SCRUB_PART);
        }
    }

    fn keep_lost(&self) {
        if let Some(lost) = self.queue.lost(LOST_KEPT) {
            self.scrub.set_lost(lost);
        }
    }

    /// Takes in what was published with shards missing, but for what is stuck already.
    fn queue_missing(&self) -> Result<(), String> {
        let mut after = None;
        for _ in 0..MISSING_PAGES {
            let page = self.records.missing(after, self.config.page)?;
            let Some(last) = page.last() else { break };
            after = Some(last.id);
            for stripe in &page {
                if !self.queue.is_stuck(stripe.id) {
                    self.queue.push(Job::of(stripe, 0));
                }
            }
        }
        Ok(())
    }

    /// Queues a stripe at its new rank. While a pass runs, stripes in more danger may be unknown, so a later pass does it.
    fn requeue(&self, id: StripeId) {
        match self.records.stripe(id) {
            Ok(None) => {}
            Ok(Some(stripe)) if !self.walks.state().under_way => {
                self.queue.push(Job::of(&stripe, 0).without(shards_down(&stripe, &self.objects.standing())));
            }
            Ok(Some(_)) | Err(_) => self.walks.ask(),
        }
    }

    async fn one(&self, mut job: Job, held: Held) {
        let _doubling = self.await_doubling(&job).await;
        let turn = loop {
            let reranked = self.reranked.notified();
            tokio::select! {
                biased;
                turn = self.pace.admit(self.work_of(&job)) => break turn,
                () = reranked => {}
            }
        };
        let outcome = self.mend(&mut job).await;
        drop(turn);
        let (id, bytes) = (job.id, job.bytes);
        match outcome {
            Outcome::Clean => {}
            Outcome::Mended | Outcome::Widened | Outcome::Improved => {
                self.metrics.stripes.inc();
                self.metrics.bytes.inc_by(bytes);
                self.metrics.reencoded.inc_by((outcome == Outcome::Widened) as u64);
                self.rate.done(bytes);
            }
            Outcome::Again => {
                self.queue.push(job);
            }
            Outcome::Stuck(why) => self.queue.stuck(job, why),
        }
        drop(held);
        if outcome == Outcome::Improved {
            self.requeue(id);
        }
        // A stripe that is looked at again and again without I/O must not hold the thread.
        tokio::task::yield_now().await;
    }
}

impl RepairSink for Shared {
    fn report(&self, stripe: Arc<StripeMeta>, shard: u8, why: ShardFault) {
        // One that is out of service says so itself, and is not repaired by looking at each stripe a reader meets.
        if why == ShardFault::Down || shard as usize >= stripe.code.n() {
            return;
        }
        // A reader may still go by the record of before: what has moved since is not lost.
        let moved = |now: &StripeMeta| now.osds.get(shard as usize) != stripe.osds.get(shard as usize);
        if self.records.stripe(stripe.id).is_ok_and(|now| now.is_some_and(|now| !now.osds.is_empty() && moved(&now))) {
            return;
        }
        if why == ShardFault::Corrupt {
            self.harms.corrupt(&stripe, 1 << shard & !self.queue.suspects_of(stripe.id));
        }
        // An absent shard may belong to a stripe that is being deleted: the worker looks at its record first.
        self.queue.push(Job::of(&stripe, 1 << shard).without(shards_down(&stripe, &self.objects.standing())));
    }
    fn superseded(&self, shards: Vec<(OsdId, ShardKey)>) {
        self.bury(shards);
    }
    fn degraded(&self, stripe: StripeId) {
        self.membership.expect(stripe);
    }
}
