//! Walks: what OSDs hold is held against what records name, in order of stripe ids, a page at a time.
//!
//! What always holds: a walk sees every stripe that was published before it began and is still there when it gets to it. What a record
//! names and its OSD lacks is queued; what an OSD holds and nothing names is dropped, after the record was read while the stripe was in hand.
//! It reads indexes alone, unless a scrub asks for more.
//! It reads each record and each key once, however many OSDs and buckets there are.
//!
//! The first walk after a change of OSDs is a *survey*. It never waits for space in the queue, so it soon finds the stripes in most danger.
//! Further walks feed what it had to pass over to the queue, one number of spare shards at a time. The next survey interrupts them.
//! What it leaves out: repairing.

use crate::codes::differs;
use crate::cursor::{Cursor, KEYS};
use crate::mend::{shards_down, shards_on};
use crate::queue::Job;
use crate::records::BucketCode;
use crate::repair::Shared;
use futures::future::join_all;
use holdfast_objstore_base::failpoint;
use holdfast_objstore_client::Standing;
use holdfast_objstore_proto::shard::ShardKey;
use holdfast_objstore_proto::{OsdId, StripeId, StripeMeta};
use parking_lot::Mutex;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

/// After a step that metadata did not answer.
const PAUSE: Duration = Duration::from_secs(1);
/// A walk that only recounts the stranded stripes waits this many times as long as the last walk took.
const RECOUNT_PAUSE_FACTOR: u32 = 20;
/// The least time between two walks for a re-encoding that makes no progress.
const STALLED_PAUSE: Duration = Duration::from_secs(300);

/// A moment, told by how many walks had begun.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Begun(pub u64);

impl Begun {
    /// A moment that no walk comes after.
    pub const NEVER: Begun = Begun(u64::MAX);
}

#[derive(Default)]
pub(crate) struct Walks {
    state: Mutex<WalkState>,
    /// OSDs that were out of service when the last walk that ended began, and that no stripe named.
    unnamed: Mutex<BTreeSet<OsdId>>,
    asked: Notify,
    survey: Notify,
}

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct WalkState {
    /// One runs or was asked for.
    pub under_way: bool,
    /// Another was asked for since it began.
    pub again: bool,
    /// The walk that was asked for is a survey, and the one that runs is.
    pub survey_asked: bool,
    pub is_survey: bool,
    /// The fewest spare shards among the stripes that the last walk passed over.
    pub backlog: Option<u8>,
    /// Stripes that had been re-encoded when the last walk began, if that walk found a changed bucket unfinished.
    pub reencoded: Option<u64>,
    /// Walks begun, and the last of them that ended.
    pub begun: u64,
    pub ended: u64,
    /// What the queue had passed over when that one began.
    pub passed_over: u64,
    /// Stripes that had been moved off an OSD when the last one began.
    pub moved: u64,
    pub seen: u64,
    pub total: u64,
    /// Data bytes of the stripes it queued.
    pub found_bytes: u64,
    /// Stripes with a shard on an unavailable OSD that the last walk could not queue, because no repair is possible yet.
    /// They are only counted, so their number is not limited by the queue.
    pub stranded: usize,
    /// The earliest time for counting them again.
    pub recount_at: Option<Instant>,
}

impl Walks {
    /// The one asked for begins; false: none was.
    fn begin(&self) -> bool {
        let mut s = self.state.lock();
        s.under_way = std::mem::take(&mut s.again);
        s.begun += s.under_way as u64;
        s.is_survey = std::mem::take(&mut s.survey_asked);
        s.under_way
    }

    fn end(&self, passed_over: u64, backlog: Option<u8>) {
        let mut s = self.state.lock();
        (s.ended, s.passed_over, s.backlog) = (s.begun, passed_over, backlog);
        s.again |= backlog.is_some();
    }

    pub fn ask_survey(&self) {
        self.state.lock().survey_asked = true;
        self.survey.notify_one();
        self.ask();
    }

    async fn survey_asked(&self) {
        while !self.state().survey_asked {
            self.survey.notified().await;
        }
    }

    /// Begins a walk, or another one after the one that runs.
    pub fn ask(&self) {
        let mut s = self.state.lock();
        s.under_way = true;
        s.again = true;
        drop(s);
        self.asked.notify_one();
    }

    pub fn state(&self) -> WalkState {
        *self.state.lock()
    }

    /// Whether a stripe may name an OSD that is out of service.
    pub fn may_name(&self, osd: OsdId) -> bool {
        !self.unnamed.lock().contains(&osd)
    }

    /// OSDs changed: one that serves is given shards from now on.
    pub fn serve(&self, standing: &[Standing]) {
        self.unnamed.lock().retain(|osd| standing.iter().any(|s| s.osd == *osd && !s.up));
    }
}

/// What one pass over the records keeps from page to page.
#[derive(Default)]
pub(crate) struct Scan {
    cursors: BTreeMap<OsdId, Cursor>,
    codes: BTreeMap<u32, Option<BucketCode>>,
    /// The buckets with a stripe in another code.
    mixed: BTreeSet<u32>,
}

/// How one OSD differs from a page of records.
struct Difference {
    absent: BTreeSet<ShardKey>,
    extra: Vec<ShardKey>,
    cursor: Cursor,
}

/// What one page of a walk found.
#[derive(Default)]
pub(crate) struct Page {
    /// The last stripe of it; `None`: there are no more.
    pub last: Option<StripeId>,
    pub stripes: Vec<Arc<StripeMeta>>,
    /// Stripes to look at, with the shards that lack.
    pub lacking: Vec<Job>,
}

impl Page {
    /// Stripes that have shards: those of the others lie in packs, or with the metadata.
    pub fn looked_at(&self) -> u64 {
        self.stripes.iter().filter(|s| !s.is_bare()).count() as u64
    }
}

impl Shared {
    pub(crate) async fn walk_on(self: Arc<Self>) {
        loop {
            tokio::select! {
                biased;
                () = self.stopped() => return,
                () = self.walks.asked.notified() => {}
            }
            while self.walks.begin() {
                let passed_over = self.queue.passed_over();
                tokio::select! {
                    biased;
                    () = self.stopped() => return,
                    () = self.walk(passed_over) => {}
                }
            }
        }
    }

    /// One walk over everything, unless a survey interrupts it.
    async fn walk(&self, passed_over: u64) {
        let (total, reencoded) = (self.records.count(), self.metrics.reencoded.get());
        // It waits for space in the queue for stripes with up to this many spare shards.
        let waits_for = {
            let mut s = self.walks.state.lock();
            (s.seen, s.total, s.found_bytes, s.moved) = (0, total, 0, self.moved.load(Ordering::Relaxed));
            (!s.is_survey).then_some(s.backlog.unwrap_or(u8::MAX))
        };
        let (reencodings, mut scan, mut backlog) = (self.records.reencodings().unwrap_or_default(), Scan::default(), None::<u8>);
        let out = |standing: Vec<Standing>| standing.into_iter().filter(|s| !s.up).map(|s| s.osd);
        let mut unnamed: BTreeSet<OsdId> = out(self.objects.standing()).collect();
        let (mut after, mut stranded, mut worked) = (None, 0, Duration::ZERO);
        loop {
            let begun = Instant::now();
            let page = match self.page(&mut scan, after).await {
                Ok(page) => page,
                Err(why) => {
                    self.note_error("walk", &why);
                    tracing::debug!("a walk waits: {why}");
                    tokio::time::sleep(PAUSE).await;
                    continue;
                }
            };
            {
                let mut s = self.walks.state.lock();
                s.seen += page.looked_at();
                s.found_bytes += page.lacking.iter().map(|j| j.bytes).sum::<u64>();
            }
            if !unnamed.is_empty() {
                page.stripes.iter().flat_map(|s| &s.osds).for_each(|osd| {
                    unnamed.remove(osd);
                });
            }
            stranded += self.count_stranded(&page);
            let took = begun.elapsed();
            for job in page.lacking {
                let spare = job.spare();
                if Some(spare) <= waits_for {
                    tokio::select! {
                        biased;
                        () = self.queue.push_in_time(job) => {}
                        () = self.walks.survey_asked() => return,
                    }
                } else if !self.queue.push(job) {
                    backlog = Some(backlog.map_or(spare, |fewest| fewest.min(spare)));
                }
            }
            worked += took;
            if page.last.is_none() {
                let (unfinished, finished): (Vec<_>, Vec<_>) = reencodings.into_iter().partition(|r| scan.mixed.contains(&r.bucket));
                for done in finished {
                    if let Err(why) = self.records.finish_reencoding(done).await {
                        self.note_error("walk", &why);
                    }
                }
                {
                    let mut s = self.walks.state.lock();
                    let is_stalled = !unfinished.is_empty() && s.reencoded == Some(reencoded);
                    let rest = (worked * RECOUNT_PAUSE_FACTOR).max(if is_stalled { STALLED_PAUSE } else { Duration::ZERO });
                    (s.stranded, s.recount_at) = (stranded, Some(Instant::now() + rest));
                    s.reencoded = (!unfinished.is_empty()).then_some(reencoded);
                }
                *self.walks.unnamed.lock() = out(self.objects.standing()).filter(|osd| unnamed.contains(osd)).collect();
                return self.walks.end(passed_over, backlog);
            }
            after = page.last;
            self.pace.after(took).await;
        }
    }

    /// The stripes of a page that have a shard on an unavailable OSD, and that the queue does not count.
    fn count_stranded(&self, page: &Page) -> usize {
        let up: BTreeSet<OsdId> = self.objects.standing().iter().filter(|s| s.up).map(|s| s.osd).collect();
        let queued: BTreeSet<StripeId> = page.lacking.iter().map(|job| job.id).collect();
        let lacking = page.stripes.iter().filter(|stripe| !stripe.osds.iter().all(|osd| up.contains(osd)));
        lacking.filter(|stripe| !queued.contains(&stripe.id) && self.queue.suspects_of(stripe.id) == 0).count()
    }

    /// Whether stranded stripes may have been deleted since they were counted.
    pub(crate) fn is_recount_due(&self) -> bool {
        let walk = self.walks.state();
        walk.stranded > 0 && !walk.under_way && walk.recount_at <= Some(Instant::now()) && walk.total != self.records.count()
    }

    /// Whether all stripes that the last walk found in a former code may have been rewritten. Another walk then confirms it.
    pub(crate) fn may_have_reencoded(&self) -> bool {
        self.walks.state().reencoded.is_some_and(|before| before != self.metrics.reencoded.get()) && self.is_idle()
    }

    /// Whether a changed bucket waits for a walk: for late writers, or for space or OSDs.
    pub(crate) fn is_reencoding_due(&self) -> bool {
        self.is_idle() && self.walks.state().recount_at <= Some(Instant::now()) && self.records.reencodings().is_ok_and(|r| !r.is_empty())
    }

    /// Whether what an OSD out of service had has been moved since a walk last saw a stripe name it, and nothing is left to do: another one
    /// may find that it is named no more.
    pub(crate) fn may_have_emptied(&self) -> bool {
        let lost = |s: &Standing| !s.up && s.leaving && self.walks.may_name(s.osd);
        self.is_idle() && self.walks.state().moved != self.moved.load(Ordering::Relaxed) && self.objects.standing().iter().any(lost)
    }

    /// The next page after `after`: its stripes, and what lacks. Drops what nothing names.
    pub(crate) async fn page(&self, scan: &mut Scan, after: Option<StripeId>) -> Result<Page, String> {
        let (stripes, buckets): (Vec<_>, Vec<_>) = self.records.stripes(after, self.config.page)?.into_iter().unzip();
        let last = (stripes.len() == self.config.page).then(|| stripes.last().map(|s| s.id)).flatten();
        let standing = self.objects.standing();
        // Listing an external store costs money, and it has a collector of its own.
        let listed = standing.iter().filter(|s| s.up && s.osd != OsdId::EXTERNAL);
        let mut named: BTreeMap<OsdId, BTreeSet<ShardKey>> = listed.map(|s| (s.osd, BTreeSet::new())).collect();
        for stripe in &stripes {
            for (shard, osd) in (0..).zip(&stripe.osds) {
                if let Some(keys) = named.get_mut(osd) {
                    keys.insert(ShardKey { stripe: stripe.id, shard });
                }
            }
        }
        // After an error the page is read again, with new cursors.
        let (mut before, mut cursors) = (std::mem::take(&mut scan.cursors), BTreeMap::new());
        let compared: Vec<_> = named.iter().map(|(osd, named)| self.against(*osd, before.remove(osd), after, last, named)).collect();
        let mut lacking: BTreeMap<StripeId, u64> = BTreeMap::new();
        for (osd, difference) in named.keys().zip(join_all(compared).await) {
            let Difference { absent, extra, cursor } = difference?;
            for key in absent {
                *lacking.entry(key.stripe).or_default() |= 1 << key.shard;
            }
            self.drop_unnamed(*osd, extra).await?;
            cursors.insert(*osd, cursor);
        }
        let mut jobs = Vec::new();
        for (stripe, bucket) in stripes.iter().zip(buckets).filter(|(stripe, _)| !stripe.is_bare()) {
            let code = match scan.codes.entry(bucket) {
                Entry::Occupied(known) => *known.get(),
                Entry::Vacant(unknown) => *unknown.insert(self.bucket_code(bucket)?),
            };
            let other_code = code.filter(|code| differs(stripe, *code));
            scan.mixed.extend(other_code.map(|_| bucket));
            let lacks = lacking.get(&stripe.id).copied().unwrap_or(0);
            if lacks != 0 || self.is_misplaced(stripe, &standing) || other_code.is_some_and(|code| self.new_code_in(stripe, code).is_some())
            {
                jobs.push(Job::of(stripe, lacks).without(shards_down(stripe, &standing)));
            }
        }
        scan.cursors = cursors;
        Ok(Page { last, lacking: jobs, stripes })
    }

    /// Compares what the OSD holds between the two stripes with `named`. `cursor` is where the page before ended.
    async fn against(
        &self,
        osd: OsdId,
        mut cursor: Option<Cursor>,
        after: Option<StripeId>,
        last: Option<StripeId>,
        named: &BTreeSet<ShardKey>,
    ) -> Result<Difference, String> {
        loop {
            let is_fresh = cursor.is_none();
            let mut at = cursor.take().unwrap_or_else(|| Cursor::after(after.map(|stripe| ShardKey { stripe, shard: u8::MAX })));
            let (mut absent, mut extra) = (named.clone(), Vec::new());
            loop {
                while let Some(key) = at.take(last) {
                    if !absent.remove(&key) {
                        extra.push(key);
                    }
                }
                if at.buffered() > 0 || at.is_exhausted {
                    break;
                }
                // An OSD with much garbage must not fill memory.
                if extra.len() >= KEYS * 16 {
                    self.drop_unnamed(osd, std::mem::take(&mut extra)).await?;
                }
                at.extend(self.objects.holdings(osd, at.listed, KEYS).await.map_err(|e| format!("{osd}: {e}"))?);
                tokio::task::yield_now().await;
            }
            // Keys that were listed before the records were read do not prove that a shard is absent.
            if is_fresh || absent.is_empty() {
                return Ok(Difference { absent, extra, cursor: at });
            }
        }
    }

    /// Drops what an OSD holds and nothing names: what was written and never published, what a delete missed, what was repaired elsewhere.
    async fn drop_unnamed(&self, osd: OsdId, keys: Vec<ShardKey>) -> Result<(), String> {
        if self.records.may_be_old() {
            return Ok(());
        }
        for keys in keys.chunks(KEYS) {
            let mut ids: Vec<StripeId> = keys.iter().map(|k| k.stripe).collect();
            ids.dedup();
            let live: BTreeMap<StripeId, bool> = ids.iter().copied().zip(self.records.live(&ids)?).collect();
            let mut unnamed = Vec::new();
            for key in keys {
                match self.records.stripe(key.stripe)? {
                    // Published, and its record names another place, or this one by now.
                    Some(_) => unnamed.push((osd, *key)),
                    None if !live.get(&key.stripe).copied().unwrap_or(true) => {
                        failpoint::reached("repair.unnamed_shard");
                        self.metrics.garbage_shards.inc();
                        unnamed.push((osd, *key));
                    }
                    // A living session may still publish it.
                    None => {}
                }
            }
            self.bury_now(unnamed).await;
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    /// Whether the record alone shows that a shard is missing, or that another OSD should have one.
    pub(crate) fn is_misplaced(&self, stripe: &StripeMeta, standing: &[Standing]) -> bool {
        let leaves = shards_on(stripe, standing, |osd| osd.is_none_or(|osd| osd.leaving)) != 0;
        let other = |s: &Standing| s.up && !s.leaving && !stripe.osds.contains(&s.osd);
        stripe.missing != 0 || (leaves && standing.iter().any(other)) || self.objects.crowded(stripe) != 0
    }
}
