//! One pass over the stripe table. It queues repairs, deletes garbage, takes the census and counts the bytes for rebalancing.
//!
//! It sees every stripe that was published before it began, either in its record or in the summary of its span.

use crate::census::Census;
use crate::membership::Member;
use crate::mend::{shards_down, shards_on};
use crate::queue::Job;
use crate::records::{Failure, Reencoding};
use crate::repair::Shared;
use crate::spans::{Step, Tally};
use crate::walk::{Page, Scan};
use holdfast_objstore_client::{Site, Standing, tolerance};
use holdfast_objstore_proto::scan::{ScanResult, SpanSummary, Tolerance, first_of, last_of};
use holdfast_objstore_proto::shard::ShardKey;
use holdfast_objstore_proto::{Code, OsdId, StripeId};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// After a step that the metadata or an OSD did not answer.
const PAUSE: Duration = Duration::from_secs(1);
/// Fewer failures in a row are not reported. The OSDs of a joining node are in the map before they answer.
const FAILURES_BEFORE_REPORT: u32 = 15;
/// A pass that only counts again waits this many times as long as the last pass worked.
const REST_FACTOR: u32 = 20;
/// A quiet pass pauses this many times as long as it works.
const QUIET_PAUSE_FACTOR: u32 = 2;
/// The most that one page adds to the pauses in and before a quiet pass.
const PAGE_PAUSE_MAX: Duration = Duration::from_millis(100);
/// The least time between two passes for a re-encoding that makes no progress, unless its obstacle goes away.
const STALLED_PAUSE: Duration = Duration::from_secs(300);
/// Repair does not wait longer for a summary to be committed.
const RECORD_TIMEOUT: Duration = Duration::from_secs(2);
/// Quiet passes can follow each other quickly, and would summarise the spans that are being written again and again.
const RECORD_PAUSE: Duration = Duration::from_secs(60);
/// Reading fewer records costs about as much as comparing their digests.
const SUMMARISED_RECORDS_MIN: u32 = 64;

/// Another pass has been asked for, and takes over.
struct Interrupted;

/// What summaries are made under.
struct Recording {
    layout: u64,
    members: Vec<Member>,
}

/// What each code tolerates at best on the OSDs that stay.
struct Possible {
    sites: Vec<Site>,
    by_code: BTreeMap<Code, Tolerance>,
}

impl Possible {
    fn on(members: &[Member]) -> Possible {
        let sites = members.iter().filter(|(_, _, _, is_leaving, _)| !is_leaving).map(|member| member.1).collect();
        Possible { sites, by_code: BTreeMap::new() }
    }

    /// Repair leaves a crowded stripe alone while the better OSDs are full or busy. A later pass must find it again.
    fn is_well_spread(&mut self, code: Code, own: Tolerance) -> bool {
        let possible = *self.by_code.entry(code).or_insert_with(|| {
            let survived = tolerance(code, &self.sites);
            Tolerance { hosts: survived.hosts as u32, disks: survived.disks as u32 }
        });
        own.weakest(possible) == possible
    }
}

pub(crate) struct Pass<'a> {
    shared: &'a Shared,
    is_quiet: bool,
    began_in_outage: bool,
    /// It waits for space in the queue for stripes with up to this many spare shards.
    waits_for: Option<u8>,
    scan: Scan,
    census: Census,
    possible: Possible,
    recording: Option<Recording>,
    tally: Option<Tally>,
    has_deferred: bool,
    backlog: Option<u8>,
    unconfirmed: BTreeMap<OsdId, u64>,
    stranded: usize,
    seen: u64,
    found_bytes: u64,
    unqueued_bytes: u64,
    /// The span that it has reached.
    position: StripeId,
    worked: Duration,
    pages: u32,
    /// Consecutive failed attempts.
    failures: u32,
}

impl<'a> Pass<'a> {
    pub async fn run(shared: &'a Shared) {
        let (passed_over, reencoded) = (shared.queue.passed_over(), shared.reencoding_progress());
        let (total, reencodings) = (shared.records.count(), shared.records.reencodings());
        let mut pass = Pass::begin(shared, total);
        shared.forget_obstacles();
        // Summaries cover neither a change of a bucket's code nor an OSD that must not be counted.
        let may_skip = reencodings.as_ref().is_ok_and(Vec::is_empty) && pass.census.discounted.is_empty();

        if shared.walks.state().is_survey {
            shared.rerank().await;
        }
        if pass.cover_all(may_skip).await.is_err() {
            shared.walks.state.lock().resume_at = Some(pass.position);
            return;
        }

        pass.census.finish();
        if pass.has_deferred {
            return shared.walks.await_outage(pass.backlog.is_some()).await;
        }
        *shared.fitted.too_long.lock() = std::mem::take(&mut pass.scan.too_long);

        let is_reencoding = pass.finish_reencodings(reencodings.unwrap_or_default()).await;
        let standing = shared.objects.standing();
        let was_out = |osd: OsdId| pass.census.osds.iter().any(|s| s.osd == osd && !s.up);
        *shared.walks.unnamed.lock() =
            standing.iter().filter(|s| !s.up && was_out(s.osd) && !pass.census.refers_to(s.osd)).map(|s| s.osd).collect();
        {
            // An OSD that was not listed keeps its last count.
            let mut unconfirmed = shared.walks.unconfirmed.lock();
            unconfirmed.retain(|osd, _| was_out(*osd));
            unconfirmed.append(&mut pass.unconfirmed);
        }

        *shared.walks.census.lock() = Some(Arc::new(pass.census));
        let goal_bytes = pass.backlog.map(|_| shared.metrics.bytes.get() + shared.queue.counts().queued_bytes + pass.unqueued_bytes);
        let (now, rest) = (Instant::now(), pass.worked * REST_FACTOR);

        let mut s = shared.walks.state.lock();
        let is_stalled = is_reencoding && s.reencoded == Some(reencoded);
        s.recount_at = Some(now + rest.max(if is_stalled { STALLED_PAUSE } else { Duration::ZERO }));
        s.rested_at = Some(now + rest);
        s.quiet_at = Some(now + rest.min(PAGE_PAUSE_MAX * pass.pages));
        s.reencoded = is_reencoding.then_some(reencoded);
        (s.seen, s.total, s.stranded) = (pass.seen, total, pass.stranded);
        (s.passes_ended, s.ended_at, s.backlog) = (s.passes_begun, Some(now), pass.backlog);
        if !pass.is_quiet {
            (s.ended, s.passed_over) = (s.begun, passed_over);
        }
        (s.goal_bytes, s.unqueued_bytes) = (goal_bytes.unwrap_or(0), 0);
        s.again |= pass.backlog.is_some();
    }

    fn begin(shared: &'a Shared, total: u64) -> Pass<'a> {
        let discounted = shared.walks.discounted.lock().clone();
        // In this order, so that a change after the first read is noticed before a summary is stored.
        let (members, layout, mut census) = (shared.members(), shared.layout(), Census::begin(&*shared.objects, discounted));
        census.repaired = shared.metrics.stripes.get();
        shared.count_published(Some(&census));

        let possible = Possible::on(&members);
        let next = shared.records.next_stripe().ok();
        let may_record = layout.down.is_empty() && census.discounted.is_empty() && !shared.records.may_be_old();

        let mut s = shared.walks.state.lock();
        let has_just_recorded = s.is_quiet && s.recorded_at.is_some_and(|at| at.elapsed() < RECORD_PAUSE);
        let recording = (may_record && !has_just_recorded).then_some(Recording { layout: layout.digest, members });
        (s.moved, s.next_stripe) = (shared.moved.load(Ordering::Relaxed), next);
        if !s.is_quiet {
            (s.seen, s.total, s.found_bytes, s.unqueued_bytes) = (0, total, 0, 0);
        }

        Pass {
            shared,
            is_quiet: s.is_quiet,
            began_in_outage: !layout.down.is_empty(),
            waits_for: (!s.is_survey && !s.is_quiet).then_some(s.backlog.unwrap_or(u8::MAX)),
            scan: Scan::new(s.is_quiet),
            census,
            possible,
            recording,
            tally: None,
            has_deferred: false,
            backlog: None,
            unconfirmed: BTreeMap::new(),
            stranded: 0,
            seen: 0,
            found_bytes: 0,
            unqueued_bytes: 0,
            position: s.resume_at.take().unwrap_or_default(),
            worked: Duration::ZERO,
            pages: 0,
            failures: 0,
        }
    }

    /// Covers all stripe ids, from the position round to it.
    async fn cover_all(&mut self, may_skip: bool) -> Result<(), Interrupted> {
        let start = self.position;
        self.cover(start, None, may_skip).await?;
        let Some(end) = ShardKey::before(start) else { return Ok(()) };
        self.scan.rewind();
        self.cover(StripeId::default(), Some(end.stripe), may_skip).await
    }

    /// Covers the spans from `start` up to the id `end`, and reads those that no summary accounts for.
    async fn cover(&mut self, start: StripeId, end: Option<StripeId>, may_skip: bool) -> Result<(), Interrupted> {
        let (mut next, mut after, mut is_unknown) = (may_skip.then_some(start), ShardKey::before(start).map(|key| key.stripe), false);
        let is_past = |id: StripeId| end.is_some_and(|end| id > end);

        while let Some(from) = next.filter(|from| !is_past(*from)) {
            let begun = Instant::now();
            let steps;
            (steps, next) = match self.shared.plan(from).await {
                Ok(plan) => plan,
                Err(why) => {
                    self.retry_after(why).await?;
                    continue;
                }
            };

            self.note_success();
            let took = begun.elapsed();

            for step in steps {
                let first = match step {
                    Step::Unknown => {
                        is_unknown = true;
                        continue;
                    }
                    Step::Verified(SpanSummary { first, .. }, _) | Step::Deferred(first) if is_past(first) => break,
                    Step::Verified(summary, bytes) => {
                        self.census.add(summary.tolerance, bytes);
                        self.seen += u64::from(summary.stripes);
                        self.shared.metrics.skipped_stripes.inc_by(summary.stripes.into());
                        summary.first
                    }
                    Step::Deferred(first) => {
                        self.has_deferred = true;
                        first
                    }
                };

                if let Some(until) = ShardKey::before(first).map(|key| key.stripe).filter(|until| after != Some(*until))
                    && (is_unknown || self.may_have_records(after, until))
                {
                    self.read(after, Some(until)).await?;
                }
                (after, is_unknown) = (Some(last_of(first)), false);
            }
            if next.is_some() {
                self.pause(took).await?;
            }
        }

        if end.is_some() && after == end { Ok(()) } else { self.read(after, end).await }
    }

    fn may_have_records(&self, after: Option<StripeId>, until: StripeId) -> bool {
        self.shared.records.stripes(after, 1).map_or(true, |found| found.first().is_some_and(|(stripe, _)| stripe.id <= until))
    }

    /// Compares the records between the two ids with the OSDs. Both ids end a span.
    async fn read(&mut self, mut after: Option<StripeId>, until: Option<StripeId>) -> Result<(), Interrupted> {
        if let Some(after) = after {
            self.scan.skip_past(after);
        }
        loop {
            let begun = Instant::now();
            let mut page = match self.shared.page(&mut self.scan, after, until).await {
                Ok(page) => page,
                Err(why) => {
                    self.retry_after(why).await?;
                    continue;
                }
            };

            self.note_success();
            self.position = page.stripes.first().map_or(self.position, |stripe| first_of(stripe.id));
            let mut complete = self.count(&mut page);
            let took = begun.elapsed();

            self.queue(page.lacking).await?;
            complete.extend(self.tally.take_if(|_| page.last.is_none()));
            for tally in complete {
                self.record(tally).await;
            }

            if page.last.is_none() && until.is_none() {
                (self.worked, self.pages) = (self.worked + took, self.pages + 1);
                return Ok(());
            }
            self.pause(took).await?;
            after = page.last;
            if after.is_none() {
                return Ok(());
            }
        }
    }

    /// Counts a page, and leaves in it the jobs that are to be queued. Returns the spans that ended in it.
    fn count(&mut self, page: &mut Page) -> Vec<Tally> {
        let shared = self.shared;
        shared.count_absent(page);
        if self.is_quiet {
            // A stripe that was deleted or moved since the page was read must not show in `status`.
            let is_unchanged =
                |id: StripeId| shared.records.stripe(id).map_or(true, |now| now.is_some_and(|now| page.stripes.contains(&now)));
            page.lacking.retain(|job| job.suspect == 0 || is_unchanged(job.id));
        }

        let jobs: BTreeMap<StripeId, u64> = page.lacking.iter().map(|job| (job.id, job.suspect)).collect();
        let mut complete = Vec::new();

        for stripe in &page.stripes {
            let (absent, known) = (jobs.get(&stripe.id).copied(), shared.queue.suspects_of(stripe.id));
            let suspects = known | absent.unwrap_or(0);
            self.census.is_provisional |= suspects != known;
            let tolerance = self.census.count(stripe, suspects);
            let is_available = shards_down(stripe, &self.census.osds) == 0;
            let is_unreported = absent.is_none() && known == 0;
            self.stranded += usize::from(is_unreported && !is_available);

            let is_well_spread = match self.census.count_placement(&*shared.objects, stripe, suspects) {
                Some(is_best) => is_best,
                None => tolerance.is_none_or(|own| self.possible.is_well_spread(stripe.code, own)),
            };
            self.census.weak += u64::from(!is_well_spread);
            self.census.in_other_code += u64::from(page.in_other_code.contains(&stripe.id));

            if let Some(recording) = &self.recording {
                complete.extend(self.tally.take_if(|tally| tally.summary.first != first_of(stripe.id)));
                let is_staying = shards_on(stripe, &self.census.osds, |osd| osd.is_none_or(|osd| osd.leaving)) == 0;
                let is_well_placed = is_staying && is_well_spread;
                let is_sound = is_unreported && is_available && is_well_placed && !page.in_other_code.contains(&stripe.id);
                self.tally.get_or_insert_with(|| Tally::starting_with(stripe.id, recording.layout)).add(stripe, tolerance, is_sound);
            }
        }

        if self.is_quiet {
            // A stripe that waits is retried on its own schedule.
            page.lacking.retain(|job| job.suspect & !shared.queue.suspects_of(job.id) != 0 || !shared.queue.knows_any(job.id..=job.id));
        }
        for (osd, count) in page.unconfirmed.drain(..) {
            *self.unconfirmed.entry(osd).or_default() += count;
        }

        self.seen += page.looked_at();
        shared.metrics.scanned_records.inc_by(page.stripes.len() as u64);
        self.found_bytes += page.lacking.iter().map(|job| job.bytes).sum::<u64>();
        if !self.is_quiet {
            let mut s = shared.walks.state.lock();
            (s.seen, s.found_bytes, s.unqueued_bytes) = (self.seen, self.found_bytes, self.unqueued_bytes);
        }
        complete
    }

    async fn queue(&mut self, jobs: Vec<Job>) -> Result<(), Interrupted> {
        for job in jobs {
            let (spare, bytes) = (job.spare(), job.bytes);
            if Some(spare) <= self.waits_for {
                tokio::select! {
                    biased;
                    () = self.shared.queue.push_in_time(job) => {}
                    () = self.shared.walks.survey_asked() => return Err(Interrupted),
                }
            } else if !self.shared.queue.push(job) {
                self.unqueued_bytes += bytes;
                self.backlog = Some(self.backlog.map_or(spare, |fewest| fewest.min(spare)));
            }
        }
        Ok(())
    }

    /// Stores the summary of a sound span, unless the metadata has it. A span of mostly bare records also gets a list of the others.
    async fn record(&mut self, Tally { summary, records, is_sound }: Tally) {
        let shared = self.shared;
        self.recording.take_if(|recording| recording.members != shared.members());
        let is_mostly_bare = records - summary.stripes >= summary.stripes.max(SUMMARISED_RECORDS_MIN);
        if is_mostly_bare && self.recording.is_some() {
            self.store(ScanResult::Sharded(summary.first)).await;
        }
        if !is_sound || records < SUMMARISED_RECORDS_MIN || self.recording.is_none() {
            return;
        }
        let Ok(stored) = shared.records.summaries(summary.first, 1) else { return };
        if stored.iter().any(|stored| (stored.first, stored.layout) == (summary.first, summary.layout)) {
            return;
        }
        self.store(ScanResult::Span(summary)).await;
    }

    /// After a failure, this pass stores no more.
    async fn store(&mut self, result: ScanResult) {
        self.shared.walks.state.lock().recorded_at = Some(Instant::now());
        if !matches!(timeout(RECORD_TIMEOUT, self.shared.records.record_scan(result)).await, Ok(Ok(()))) {
            tracing::debug!("the summaries from {} on are left to a later scan", self.position);
            self.recording = None;
        }
    }

    /// Ends the changes of which no stripe is left in another code. Returns whether any other remains.
    async fn finish_reencodings(&self, reencodings: Vec<Reencoding>) -> bool {
        let (unfinished, finished): (Vec<_>, Vec<_>) = reencodings.into_iter().partition(|r| self.scan.mixed.contains(&r.bucket));
        for done in finished {
            if let Err(why) = self.shared.records.finish_reencoding(done).await {
                self.shared.workers.walk.fail(&why);
            }
        }
        !unfinished.is_empty()
    }

    async fn pause(&mut self, took: Duration) -> Result<(), Interrupted> {
        (self.worked, self.pages) = (self.worked + took, self.pages + 1);
        if self.is_quiet {
            sleep((took * QUIET_PAUSE_FACTOR).min(PAGE_PAUSE_MAX)).await;
        }
        self.shared.pace.after(took).await;
        self.check_interrupted()
    }

    fn note_success(&mut self) {
        self.failures = 0;
        self.shared.workers.walk.advance(0);
    }

    async fn retry_after(&mut self, why: Failure) -> Result<(), Interrupted> {
        self.failures += 1;
        if self.failures >= FAILURES_BEFORE_REPORT {
            self.shared.workers.walk.fail(&why);
        }

        tracing::debug!("a walk waits: {why}");
        sleep(PAUSE).await;
        self.check_interrupted()
    }

    /// A quiet pass yields to any other. A pass that could skip nothing because of an outage yields to the survey after that outage.
    /// Any pass yields to the survey after a further failure.
    fn check_interrupted(&self) -> Result<(), Interrupted> {
        let s = self.shared.walks.state();
        let outage_is_over = || self.began_in_outage && s.survey_asked && self.shared.layout().down.is_empty();
        let has_failed = |now: &Standing| !now.up && self.census.osds.iter().any(|then| then.osd == now.osd && then.up);
        let is_outdated = s.survey_asked && self.shared.objects.standing().iter().any(has_failed);
        if (self.is_quiet && s.again) || outage_is_over() || is_outdated { Err(Interrupted) } else { Ok(()) }
    }
}
