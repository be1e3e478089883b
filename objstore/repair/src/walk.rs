//! Schedules the passes over the stripe table ([`crate::pass`]), and compares one page of records with what the OSDs hold.
//!
//! What a record names and its OSD lacks is queued. What an OSD holds and nothing names is dropped, after the record was read while
//! the stripe was in hand. A pass reads each record and each key at most once, however many OSDs and buckets there are.
//!
//! The first pass after a change of OSDs is a *survey*. It never waits for space in the queue, so it soon finds the stripes in most danger.
//! Further passes feed what it had to pass over to the queue, one number of spare shards at a time. The next survey interrupts them.
//! A further failure interrupts any pass. The next one starts where that one stopped and wraps around, so no part of the table starves.
//! A *quiet* pass serves the census, reconciliation or rebalancing while nothing is in doubt. `status` does not show it.

use crate::by_osd::ByOsd;
use crate::census::Census;
use crate::codes::{TooLong, differs};
use crate::cursor::{Cursor, KEYS};
use crate::mend::{shards_down, shards_on};
use crate::pass::Pass;
use crate::queue::Job;
use crate::records::BucketCode;
use crate::repair::Shared;
use futures::future::join_all;
use holdfast_objstore_base::failpoint;
use holdfast_objstore_client::Standing;
use holdfast_objstore_proto::scan::SPAN_IDS;
use holdfast_objstore_proto::shard::ShardKey;
use holdfast_objstore_proto::{OsdId, StripeId, StripeMeta};
use parking_lot::Mutex;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

/// New spans get their summaries this long after the last pass. The next leader reads what was written since.
const SUMMARISE_AFTER: Duration = Duration::from_secs(300);

/// A moment, told by how many walks had begun.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Begun(pub u64);

impl Begun {
    /// A moment that no walk comes after.
    pub const NEVER: Begun = Begun(u64::MAX);
}

/// A request for a pass. Any pass that begins later fulfils it, quiet or not.
#[derive(Debug, Clone, Copy)]
pub struct Ticket(u64);

#[derive(Default)]
pub(crate) struct Walks {
    pub state: Mutex<WalkState>,
    /// OSDs that were out of service when the last walk that ended began, and that no stripe named.
    pub unnamed: Mutex<BTreeSet<OsdId>>,
    /// Of the last pass that ended.
    pub census: Mutex<Option<Arc<Census>>>,
    /// Of the stripes that were published since the latest pass began.
    pub published: Mutex<Option<Census>>,
    /// See [`crate::Repair::discount`].
    pub discounted: Mutex<BTreeSet<OsdId>>,
    /// For each OSD, the shards of another incarnation that nothing refers to and that are kept.
    pub unconfirmed: Mutex<BTreeMap<OsdId, u64>>,
    asked: Notify,
    survey: Notify,
}

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct WalkState {
    /// One runs or was asked for. Quiet passes do not count.
    pub under_way: bool,
    /// Another was asked for since it began.
    pub again: bool,
    /// The walk that was asked for is a survey, and the one that runs is.
    pub survey_asked: bool,
    pub is_survey: bool,
    /// A quiet pass was asked for, and the one that runs is quiet. None begins before `quiet_at`.
    pub quiet_asked: bool,
    pub is_quiet: bool,
    pub quiet_at: Option<Instant>,
    /// Set during an outage. Until then, passes leave the summarised spans unread.
    pub grace_end: Option<Instant>,
    /// The next id to be granted when the last pass began.
    pub next_stripe: Option<StripeId>,
    /// When a pass last ended, and when one last stored a summary.
    pub ended_at: Option<Instant>,
    pub recorded_at: Option<Instant>,
    /// The fewest spare shards among the stripes that the last walk passed over.
    pub backlog: Option<u8>,
    /// Stripes that had been re-encoded when the last walk began, if that walk found a changed bucket unfinished.
    pub reencoded: Option<u64>,
    /// Passes begun, and the last of them that ended.
    pub passes_begun: u64,
    pub passes_ended: u64,
    /// The same without the quiet ones.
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
    /// The part of them for which the queue had no space.
    pub unqueued_bytes: u64,
    /// The count of repaired bytes at which the backlog of the last walk is done.
    pub goal_bytes: u64,
    /// The span at which the next pass starts, if the last one was interrupted.
    pub resume_at: Option<StripeId>,
    /// Stripes with a shard on an unavailable OSD that the last walk could not queue, because no repair is possible yet.
    /// They are only counted, so their number is not limited by the queue.
    pub stranded: usize,
    /// The earliest time for counting them again.
    pub recount_at: Option<Instant>,
    /// The same for a census that repair has outdated. A stalled change of code does not delay it.
    pub rested_at: Option<Instant>,
}

impl Walks {
    /// The one asked for begins; false: none was.
    fn begin(&self) -> bool {
        let mut s = self.state.lock();
        s.under_way = std::mem::take(&mut s.again);
        s.is_survey = std::mem::take(&mut s.survey_asked);
        s.is_quiet = !s.under_way && s.quiet_asked && s.quiet_at <= Some(Instant::now());
        let begins = s.under_way || s.is_quiet;
        s.quiet_asked &= !begins;
        s.passes_begun += u64::from(begins);
        s.begun += u64::from(s.under_way);
        begins
    }

    /// Completes when a pass may be due.
    async fn due(&self) {
        let s = self.state();
        match s.quiet_at.filter(|_| s.quiet_asked) {
            Some(at) => _ = timeout_at(at, self.asked.notified()).await,
            None => self.asked.notified().await,
        }
    }

    pub fn ask_quiet(&self) -> Ticket {
        let mut s = self.state.lock();
        s.quiet_asked = true;
        self.asked.notify_one();
        Ticket(s.passes_begun)
    }

    pub fn is_fulfilled(&self, ticket: Ticket) -> bool {
        self.state().passes_ended > ticket.0
    }

    /// Notes whether an OSD is unavailable. If so, returns when the grace period of this outage ends.
    pub fn note_outage(&self, is_outage: bool, grace: Duration) -> Option<Instant> {
        let mut s = self.state.lock();
        s.grace_end = is_outage.then(|| s.grace_end.unwrap_or_else(|| Instant::now() + grace));
        s.grace_end
    }

    /// Follows a pass that has deferred spans. Waits for a change or for the end of the grace period, and then asks for a survey.
    /// With `is_urgent`, the grace period ends now.
    pub async fn await_outage(&self, is_urgent: bool) {
        let grace_end = {
            let mut s = self.state.lock();
            (s.under_way, s.is_survey) = (true, true);
            s.grace_end = s.grace_end.map(|at| if is_urgent { Instant::now() } else { at });
            s.grace_end
        };
        let asked = async {
            while !self.state().again {
                self.asked.notified().await;
            }
        };
        if let Some(at) = grace_end {
            let _ = timeout_at(at, asked).await;
        }
        self.ask_survey();
    }

    pub fn ask_survey(&self) {
        let mut s = self.state.lock();
        (s.survey_asked, s.under_way, s.again) = (true, true, true);
        self.survey.notify_one();
        self.asked.notify_one();
    }

    pub async fn survey_asked(&self) {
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
    pub mixed: BTreeSet<u32>,
    pub too_long: TooLong,
    /// It leaves the former shards of a stripe to their readers for the usual time.
    is_patient: bool,
}

impl Scan {
    pub fn new(is_patient: bool) -> Scan {
        Scan { is_patient, ..Scan::default() }
    }

    /// The next page may start before the last one.
    pub fn rewind(&mut self) {
        self.cursors.clear();
    }

    /// The next page starts after `stripe`.
    pub fn skip_past(&mut self, stripe: StripeId) {
        self.cursors.values_mut().for_each(|cursor| cursor.skip_past(stripe));
    }
}

/// The stripe ids of one page.
#[derive(Clone, Copy)]
struct Bounds<'a> {
    after: Option<StripeId>,
    last: Option<StripeId>,
    is_patient: bool,
    /// OSDs take turns in dropping, because each takes the same stripes in hand.
    turn: &'a tokio::sync::Mutex<()>,
}

/// How one OSD differs from a page of records.
struct Difference {
    absent: Vec<ShardKey>,
    unconfirmed: u64,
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
    pub in_other_code: BTreeSet<StripeId>,
    /// See [`Walks::unconfirmed`].
    pub unconfirmed: Vec<(OsdId, u64)>,
}

impl Page {
    /// Stripes that have shards: those of the others lie in packs, or with the metadata.
    pub fn looked_at(&self) -> u64 {
        self.stripes.iter().filter(|s| !s.is_bare()).count() as u64
    }
}

impl Shared {
    pub(crate) async fn walk_on(self: Arc<Self>) {
        let walking = async {
            loop {
                if self.walks.begin() { Pass::run(&self).await } else { self.walks.due().await }
            }
        };
        tokio::select! {
            biased;
            () = self.stopped() => {}
            () = walking => {}
        }
    }

    /// Whether much has been written since the last pass, and could be summarised now.
    pub(crate) fn is_summary_due(&self) -> bool {
        let walk = self.walks.state();
        let has_rested = !walk.under_way && !walk.is_quiet && walk.ended_at.is_some_and(|at| at.elapsed() >= SUMMARISE_AFTER);
        let has_grown = || self.records.count() >= walk.total + SPAN_IDS || self.records.next_stripe().ok() != walk.next_stripe;
        has_rested && has_grown() && self.layout().down.is_empty()
    }

    /// Whether stranded stripes may have been deleted since they were counted.
    pub(crate) fn is_recount_due(&self) -> bool {
        let walk = self.walks.state();
        walk.stranded > 0 && !walk.under_way && walk.recount_at <= Some(Instant::now()) && walk.total != self.records.count()
    }

    /// Whether all stripes that the last walk found in a former code may have been rewritten. Another walk then confirms it.
    pub(crate) fn may_have_reencoded(&self) -> bool {
        self.walks.state().reencoded.is_some_and(|before| before != self.reencoding_progress()) && self.is_idle()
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

    /// The next page after `after`, up to and including `until`: its stripes, and what lacks. Drops what nothing names.
    pub(crate) async fn page(&self, scan: &mut Scan, after: Option<StripeId>, until: Option<StripeId>) -> Result<Page, String> {
        let records = self.records.stripes(after, self.config.page)?.into_iter();
        let (stripes, buckets): (Vec<_>, Vec<_>) = records.filter(|(stripe, _)| until.is_none_or(|until| stripe.id <= until)).unzip();
        let last = (stripes.len() == self.config.page).then(|| stripes.last().map(|s| s.id)).flatten();
        let turn = tokio::sync::Mutex::new(());
        let bounds = Bounds { after, last: last.or(until), is_patient: scan.is_patient, turn: &turn };
        let standing = self.objects.standing();
        // Listing an external store costs money, and it has a collector of its own.
        let listed = standing.iter().filter(|s| s.up && s.osd != OsdId::EXTERNAL);
        let mut named: ByOsd<Vec<ShardKey>> = listed.map(|s| (s.osd, Vec::new())).collect();
        for stripe in &stripes {
            for (shard, osd) in (0..).zip(&stripe.osds) {
                if let Some(keys) = named.get_mut(osd) {
                    keys.push(ShardKey { stripe: stripe.id, shard });
                }
            }
        }
        // After an error the page is read again, with new cursors.
        let (mut before, mut cursors) = (std::mem::take(&mut scan.cursors), BTreeMap::new());
        let compared: Vec<_> = named.iter().map(|(osd, named)| self.against(osd, before.remove(&osd), bounds, named)).collect();
        let (mut lacking, mut unconfirmed) = (BTreeMap::<StripeId, u64>::new(), Vec::new());
        let differences = join_all(compared).await;
        for ((osd, _), difference) in named.iter().zip(differences) {
            let Difference { absent, unconfirmed: kept, cursor } = difference?;
            for key in absent {
                *lacking.entry(key.stripe).or_default() |= 1 << key.shard;
            }
            unconfirmed.push((osd, kept));
            cursors.insert(osd, cursor);
        }
        let (mut jobs, mut in_other_code) = (Vec::new(), BTreeSet::new());
        let crowded = self.objects.crowded_each(&stripes);
        for ((stripe, bucket), crowded) in stripes.iter().zip(buckets).zip(crowded).filter(|((stripe, _), _)| !stripe.is_bare()) {
            let code = match scan.codes.entry(bucket) {
                Entry::Occupied(known) => *known.get(),
                Entry::Vacant(unknown) => *unknown.insert(self.bucket_code(bucket)?),
            };
            let other_code = code.filter(|code| differs(stripe, *code));
            if let Some(target) = other_code
                && self.awaits(stripe, target.code, &mut scan.too_long)?
            {
                scan.mixed.insert(bucket);
            }
            in_other_code.extend(other_code.map(|_| stripe.id));
            let lacks = lacking.get(&stripe.id).copied().unwrap_or(0);
            if lacks != 0
                || self.is_misplaced(stripe, &standing, crowded)
                || other_code.is_some_and(|code| self.new_code_in(stripe, code).is_some())
            {
                jobs.push(Job::of(stripe, lacks).without(shards_down(stripe, &standing)));
            }
        }
        scan.cursors = cursors;
        Ok(Page { last, lacking: jobs, stripes, in_other_code, unconfirmed })
    }

    /// Compares what the OSD holds between the two stripes with the sorted `named`, and drops the rest. `cursor` is where the page before ended.
    async fn against(
        &self,
        osd: OsdId,
        mut cursor: Option<Cursor>,
        Bounds { after, last, is_patient, turn }: Bounds<'_>,
        named: &[ShardKey],
    ) -> Result<Difference, String> {
        loop {
            let is_fresh = cursor.is_none();
            let mut at = cursor.take().unwrap_or_else(|| Cursor::after(after.map(|stripe| ShardKey { stripe, shard: u8::MAX })));
            let (mut absent, mut extra, mut unconfirmed) = (Vec::new(), Vec::new(), 0);
            let mut expected = named.iter().copied().peekable();
            loop {
                while let Some(key) = at.take(last) {
                    while let Some(passed) = expected.next_if(|next| *next < key) {
                        absent.push(passed);
                    }
                    if expected.next_if_eq(&key).is_none() {
                        extra.push(key);
                    }
                }
                if at.buffered() > 0 || at.is_exhausted {
                    break;
                }
                // An OSD with much garbage must not fill memory.
                if extra.len() >= KEYS * 16 {
                    let _turn = turn.lock().await;
                    unconfirmed += self.drop_unnamed(osd, std::mem::take(&mut extra), is_patient).await?;
                }
                at.extend(self.objects.holdings(osd, at.listed, KEYS).await.map_err(|e| format!("{osd}: {e}"))?);
                tokio::task::yield_now().await;
            }
            absent.extend(expected);
            // Keys that were listed before the records were read do not prove that a shard is absent.
            if is_fresh || absent.is_empty() {
                let _turn = turn.lock().await;
                unconfirmed += self.drop_unnamed(osd, extra, is_patient).await?;
                return Ok(Difference { absent, unconfirmed, cursor: at });
            }
        }
    }

    /// Drops what an OSD holds and nothing names: what was written and never published, what a delete missed, what was repaired elsewhere.
    /// Returns how many shards of another incarnation it kept although nothing refers to them.
    async fn drop_unnamed(&self, osd: OsdId, keys: Vec<ShardKey>, is_patient: bool) -> Result<u64, String> {
        let mut unconfirmed = 0;
        for keys in keys.chunks(KEYS) {
            let mut ids: Vec<StripeId> = keys.iter().map(|k| k.stripe).collect();
            ids.dedup();
            let (may_be_old, next) = (self.records.may_be_old(), self.records.next_stripe()?);
            let live: BTreeMap<StripeId, bool> = ids.iter().copied().zip(self.records.live(&ids)?).collect();
            let is_live = |id: StripeId| live.get(&id).copied().unwrap_or(true);
            let is_kept = |id: StripeId| id.incarnation != next.incarnation && (id > next || (may_be_old && !is_live(id)));
            unconfirmed += keys.iter().filter(|key| is_kept(key.stripe)).count() as u64;
            if may_be_old {
                continue;
            }
            let (mut unnamed, mut superseded) = (Vec::new(), Vec::new());
            for key in keys {
                match self.records.stripe(key.stripe)? {
                    // It was packed, and the reaper deletes its shards.
                    Some(stripe) if is_patient && stripe.is_bare() && is_live(key.stripe) => {}
                    // Published, and its record names another place, or this one by now.
                    Some(_) if is_patient => superseded.push((osd, *key)),
                    Some(_) => unnamed.push((osd, *key)),
                    None if !is_live(key.stripe) => {
                        failpoint::reached("repair.unnamed_shard");
                        self.metrics.garbage_shards.inc();
                        unnamed.push((osd, *key));
                    }
                    // A living session may still publish it.
                    None => {}
                }
            }
            self.bury(superseded);
            self.bury_now(unnamed).await;
            tokio::task::yield_now().await;
        }
        Ok(unconfirmed)
    }

    /// Whether the record alone shows that a shard is missing, or that another OSD should have one.
    pub(crate) fn is_misplaced(&self, stripe: &StripeMeta, standing: &[Standing], crowded: u64) -> bool {
        let leaving = shards_on(stripe, standing, |osd| osd.is_none_or(|osd| osd.leaving));
        let deferred = if leaving == 0 { 0 } else { self.deferred(stripe, standing, 0) };
        let leaves = leaving & !deferred != 0;
        let other = |s: &Standing| s.up && !s.leaving && !stripe.osds.contains(&s.osd);
        stripe.missing != 0 || (leaves && standing.iter().any(other)) || crowded & !deferred != 0
    }
}
