//! Repacking: gives quiet stripes the size that suits their code. docs/design/space.md has the design.
//!
//! A pass goes through each bucket's listed stripes, one window at a time. It runs as steps of the packer, so staged data has its turn
//! in between. Members keep their ids, so no map, snapshot or clone changes. The list is in the metadata, and a new leader continues.

mod flash;
mod plan;
mod shortage;
mod thin;

use super::packs::{BOUNDS, Packer};
use super::rewriter::{CREDIT_POLL, Copied, Job, Purpose, is_worth_joining};
use super::runner::Fault;
use super::writer::Writer;
use crate::service::effects::Effect;
use futures::future::join_all;
use holdfast_meta_core::limits::PACK_MEMBERS_MAX;
use holdfast_meta_core::read::{self, Gathered, PackBounds};
use holdfast_meta_core::{Repacking, is_reencoding, repacking, target_code};
use holdfast_objstore_proto::meta::{Command, Home, MetaResult, RepackChange, TimeNs};
use holdfast_objstore_proto::stripe::{COPIES_BYTES_MAX, StripeSizes};
use holdfast_objstore_proto::{BucketId, StripeId};
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use tokio::time::Instant;

/// The stripes of this many writers that ran together can be sorted back into a full pack each.
const WINDOW_STRIPES: u64 = 16;
const BUILDS_AT_ONCE_MAX: usize = 8;
const HEADER_READS_AT_ONCE: usize = 8;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RepackStatus {
    pub is_paused: bool,
    /// The last step has failed, or a restore is not confirmed.
    pub is_blocked: bool,
    /// Existing stripes are still being examined, so `listed_stripes` may grow.
    pub is_listing: bool,
    /// A pass is under way, or was requested.
    pub is_running: bool,
    /// Including those that are too young, or too few for a pack.
    pub listed_stripes: u64,
    /// Under this leader.
    pub copied_bytes: u64,
}

#[derive(Default)]
pub(super) struct Shared(Mutex<Progress>);

#[derive(Default)]
struct Progress {
    is_requested: bool,
    has_failed: bool,
    is_thinning: bool,
    is_running: bool,
    /// Passes that have shortened stripes for a changed code.
    shortenings: u64,
    /// The whole copies that a pass for space could not move.
    stuck_copies: u64,
}

impl Shared {
    /// Whether the space of deleted members is being freed. Writers then wait instead of failing.
    pub fn is_thinning(&self) -> bool {
        self.0.lock().is_thinning
    }
}

pub(super) struct Repacker {
    /// The time of the next step.
    pub due: Instant,
    pass: Option<Pass>,
    thin: thin::Thin,
    draining: flash::Draining,
    /// While a pass over whole copies runs: the ordinary pass, if one was under way, and the time of its next step.
    interrupted: Option<(Option<Pass>, Instant)>,
}

#[derive(Default)]
struct Pass {
    /// Stripes that were published later wait for the next pass.
    until: TimeNs,
    /// `None` until the listing is complete.
    buckets: Option<VecDeque<BucketId>>,
    after: Option<StripeId>,
    /// The end of the window in hand, until one of its stripes has left the list. The next window then begins behind it.
    fruitless_to: Option<StripeId>,
    jobs: VecDeque<Job>,
    has_moved: bool,
    has_shortened: bool,
    /// Stripes may have left the list when the memory or the devices allowed only smaller ones.
    lists_again: bool,
    /// A pass that an operator has requested does not yield to clients.
    yields: bool,
    scope: Scope,
}

#[derive(Default, Clone, Copy, PartialEq, Eq)]
enum Scope {
    #[default]
    AllShort,
    /// See [`flash`].
    CopiesOnFlash,
    /// See [`shortage`]. It holds the number of whole copies at the start of the pass.
    CopiesForSpace(u64),
}

impl Repacker {
    pub fn new(due: Instant) -> Self {
        Self { due, pass: None, thin: thin::Thin::default(), draining: flash::Draining::default(), interrupted: None }
    }

    fn interrupt(&mut self, pass: Pass) {
        self.interrupted = Some((self.pass.replace(pass), self.due));
    }
}

/// Enough for this many full stripes.
pub(super) fn window(sizes: Option<StripeSizes>, stripes: u64) -> PackBounds {
    sizes.map_or(BOUNDS, |sizes| PackBounds { bytes_max: stripes * BOUNDS.bytes_max.max(sizes.full.into()), members_max: PACK_MEMBERS_MAX })
}

impl Packer {
    /// `None` while repacking must wait. A copy frees nothing until a restore is confirmed.
    fn repacking(&self) -> MetaResult<Option<Repacking>> {
        let state = self.ctx.view(|kv| repacking(kv).map(Ok))?;
        Ok((!state.is_paused && !self.ctx.is_unconfirmed()?).then_some(state))
    }

    /// Whether there is work before [`Repacker::due`].
    pub(super) fn is_repacking_wanted(&self) -> bool {
        let has_pass = |state| self.must_begin_pass(state) || self.lacks_space_for_copies() || !self.buckets_to_drain(state).is_empty();
        self.has_thin_packs() || self.repacking().ok().flatten().is_some_and(has_pass)
    }

    fn must_begin_pass(&self, state: Repacking) -> bool {
        let is_listing = self.repacker.pass.as_ref().is_some_and(|pass| pass.buckets.is_none());
        self.space.repacking.0.lock().is_requested || state.listing_from.is_some() && !is_listing
    }

    /// Does one step if one is due.
    pub(super) async fn repack_step(&mut self) -> Result<(), Fault> {
        let began = Instant::now();
        let Some(state) = self.repacking()? else {
            self.repacker.due = self.repacker.due.max(began + self.ctx.config().worn_look);
            return Ok(());
        };
        let to_drain = self.buckets_to_drain(state);
        if self.must_begin_pass(state) {
            (self.repacker.pass, self.repacker.draining, self.repacker.interrupted) = Default::default();
        } else if !to_drain.is_empty() {
            self.begin_draining(to_drain);
        } else if self.lacks_space_for_copies() {
            self.begin_packing_copies();
        } else if began < self.repacker.due {
            return Ok(());
        }
        let mut pass = self.repacker.pass.take().unwrap_or_else(|| self.begin_repacking());
        let pause = self.advance(&mut pass, state).await;
        self.space.repacking.0.lock().has_failed = pause.is_err();
        if let Ok(None) = pause {
            match pass.scope {
                Scope::AllShort => self.end_repacking(&pass),
                Scope::CopiesOnFlash => self.end_draining(&pass),
                Scope::CopiesForSpace(copies) => self.end_packing_copies(&pass, copies),
            }
            return Ok(());
        }
        (self.repacker.pass, self.repacker.due) = (Some(pass), Instant::now());
        self.repacker.due += pause?.unwrap_or_default();
        Ok(())
    }

    fn begin_repacking(&self) -> Pass {
        let mut progress = self.space.repacking.0.lock();
        let is_requested = std::mem::take(&mut progress.is_requested);
        progress.is_running = true;
        let age = if is_requested { 0 } else { i64::try_from(self.ctx.config().pack_cold.as_nanos()).unwrap_or(i64::MAX) };
        let until = i64::try_from(self.ctx.clock().wall_ns()).unwrap_or(i64::MAX).saturating_sub(age);
        Pass { until, lists_again: is_requested, yields: !is_requested, ..Pass::default() }
    }

    fn end_repacking(&mut self, pass: &Pass) {
        // Repair may have restored what could not be read.
        self.end_rests();
        self.rewriter.note_outage();
        let mut progress = self.space.repacking.0.lock();
        progress.is_running = false;
        progress.shortenings += u64::from(pass.has_shortened);
        self.repacker.due = Instant::now() + self.ctx.config().pack_cold;
    }

    /// Continues the ordinary pass after one over whole copies.
    fn resume_after(&mut self, pass: &Pass) {
        (self.repacker.pass, self.repacker.due) = self.repacker.interrupted.take().expect("such a pass interrupts the ordinary one");
        let mut progress = self.space.repacking.0.lock();
        progress.is_running = self.repacker.pass.is_some();
        progress.shortenings += u64::from(pass.has_shortened);
    }

    /// Lets the sparse and thin packs that had to stay be tried again.
    pub(super) fn end_rests(&mut self) {
        self.sparse_left = 0;
        self.repacker.thin.end_rest();
        self.space.repacking.0.lock().stuck_copies = 0;
    }

    /// Returns the pause before the next step, or `None` at the end of the pass.
    async fn advance(&mut self, pass: &mut Pass, state: Repacking) -> Result<Option<Duration>, Fault> {
        let began = Instant::now();
        if std::mem::take(&mut pass.lists_again) || state.listing_from.is_some() {
            self.change_list(RepackChange::List).await?;
        } else if !pass.jobs.is_empty() {
            return self.run_next_jobs(pass).await.map(Some);
        } else if !self.plan_window(pass).await? {
            return Ok(None);
        }
        Ok(Some(if pass.yields { self.rewriter.pause_after(began.elapsed()) } else { Duration::ZERO }))
    }

    async fn run_next_jobs(&mut self, pass: &mut Pass) -> Result<Duration, Fault> {
        let count = self.store.builders().clamp(1, BUILDS_AT_ONCE_MAX).min(pass.jobs.len());
        let turn = pass.yields.then(|| self.rewriter.turn(pass.jobs.range(..count)));
        if let Some(None) = turn {
            return Ok(CREDIT_POLL);
        }
        let jobs: Vec<_> = pass.jobs.drain(..count).collect();
        let shortens = jobs.iter().any(|job| job.purpose == Purpose::Shorten);
        let moved = self.repack(jobs).await?.moved;
        self.ctx.metrics().stripes_gathered.inc_by(moved.into());
        if moved > 0 {
            pass.fruitless_to = None;
            pass.has_moved = true;
            pass.has_shortened |= shortens;
        }
        Ok(Duration::ZERO)
    }

    async fn repack(&mut self, jobs: Vec<Job>) -> Result<Copied, Fault> {
        let copied = self.rewriter.run(jobs).await?;
        self.ctx.metrics().packs_unreadable.inc_by(copied.unreadable);
        self.ctx.metrics().repacked_bytes.inc_by(copied.bytes);
        Ok(copied)
    }

    /// Moves the remaining members of packs into new ones. Returns whether none had to stay.
    pub(super) async fn rewrite_packs(&mut self, found: &Gathered, purpose: Purpose) -> Result<bool, Fault> {
        let mut is_whole = true;
        for group in self.ctx.view(|kv| read::separate_clones(kv, found))? {
            let sizes = self.store.stripe_sizes(group.code);
            let copied = self.repack(plan::cut(group, sizes, purpose)).await?;
            self.ctx.metrics().packs_rewritten.inc_by(copied.jobs);
            is_whole &= copied.unreadable == 0 && !copied.is_cut;
        }
        Ok(is_whole)
    }

    async fn change_list(&mut self, change: RepackChange) -> MetaResult<()> {
        self.rewriter.command(Command::Repack(change)).await.map(drop)
    }

    async fn plan_window(&mut self, pass: &mut Pass) -> Result<bool, Fault> {
        let buckets = match &mut pass.buckets {
            Some(buckets) => buckets,
            none => none.insert(self.ctx.view(|kv| read::small_buckets(kv))?.into()),
        };
        let Some(&bucket) = buckets.front() else { return Ok(false) };
        pass.after = pass.fruitless_to.take().or(pass.after);

        let Some(found) = self.next_window(bucket, pass)? else {
            pass.buckets.as_mut().and_then(VecDeque::pop_front);
            pass.after = None;
            return Ok(true);
        };
        pass.fruitless_to = Some(found.last);

        for group in self.ctx.view(|kv| read::separate_clones(kv, &found))? {
            let sizes = self.store.stripe_sizes(group.code);
            let plan::Sorted { too_long, mut too_short, large_enough } = plan::sort(group, sizes);
            if !large_enough.is_empty() {
                self.change_list(RepackChange::Unlist { bucket, stripes: large_enough }).await?;
            }
            if pass.scope != Scope::AllShort {
                too_short.places.retain(|place| place.sources().all(|(stripe, _)| stripe.len <= COPIES_BYTES_MAX));
            }
            pass.jobs.extend(plan::cut(too_long, sizes, Purpose::Shorten));
            if is_worth_joining(&too_short.places) {
                self.sort_by_file(&mut too_short).await;
            }
            pass.jobs.extend(plan::cut(too_short, sizes, Purpose::Join));
        }
        Ok(true)
    }

    fn next_window(&self, bucket: BucketId, pass: &Pass) -> MetaResult<Option<Gathered>> {
        let code = self.ctx.view(|kv| target_code(kv, bucket).map(Ok))?.map(|(code, _)| code);
        let sizes = self.store.stripe_sizes(code);
        // A narrowed pack would have to be written again, which is worth it only if writers need the space.
        let is_narrowed = code.is_some() && sizes.is_some_and(|sizes| sizes.is_narrowed);
        // A root names the stripes of a metadata image, so they must not move.
        if self.ctx.is_system(bucket)? || is_narrowed && !matches!(pass.scope, Scope::CopiesForSpace(_)) {
            return Ok(None);
        }
        // The rewriter decides for each job. This only avoids planning what it would refuse.
        let purpose = if self.ctx.view(|kv| is_reencoding(kv, bucket).map(Ok))? { Purpose::Shorten } else { Purpose::Join };
        let may_copy_held = self.rewriter.may_copy_held(purpose, sizes.map_or(BOUNDS.bytes_max, |sizes| sizes.now.into()))?;
        let gather = if may_copy_held { read::gather_small } else { read::gather_small_unheld };
        self.ctx.view(|kv| gather(kv, bucket, pass.until, pass.after, window(sizes, WINDOW_STRIPES)))
    }

    /// Only a shard's header names its file. Stripes without one, and members of packs, keep their order.
    async fn sort_by_file(&self, group: &mut Gathered) {
        let own: Vec<_> =
            group.places.iter().filter(|place| place.from == Home::Shards).filter_map(|place| Some(place.read.clone()?.0)).collect();
        let mut origins = BTreeMap::new();
        for batch in own.chunks(HEADER_READS_AT_ONCE) {
            let reads: Vec<_> = batch.iter().map(|stripe| self.store.origin(stripe)).collect();
            let hints = join_all(reads).await;
            for (stripe, hint) in batch.iter().zip(hints) {
                origins.extend(hint.filter(|hint| hint.inode.0 != 0).map(|hint| (stripe.id, (hint.inode, hint.chunk))));
            }
        }
        group.places.sort_by_key(|place| origins.get(&place.stripe));
    }
}

impl crate::Service {
    pub fn repack_status(&self) -> MetaResult<RepackStatus> {
        let (state, stats) = (self.ctx.view(|kv| repacking(kv).map(Ok))?, self.ctx.view(|kv| read::stats(kv))?);
        let is_unconfirmed = self.ctx.is_unconfirmed()?;
        let (progress, is_listing) = (self.work.space.repacking.0.lock(), state.listing_from.is_some());
        Ok(RepackStatus {
            is_paused: state.is_paused,
            is_blocked: progress.has_failed || is_unconfirmed,
            is_listing,
            is_running: progress.is_running || progress.is_requested || is_listing,
            listed_stripes: stats.small,
            copied_bytes: self.ctx.metrics().repacked_bytes.get(),
        })
    }

    /// Starts a pass that also takes young stripes, and does not yield to clients.
    pub fn repack_now(&self) -> MetaResult<()> {
        self.work.space.repacking.0.lock().is_requested = true;
        self.ctx.publish(Effect::RepackingWanted);
        Ok(())
    }

    /// Durable on return.
    pub async fn set_repacking_paused(&self, is_paused: bool) -> MetaResult<()> {
        let mut writer = Writer::open(&self.ctx, "packer").await?;
        let result = writer.run(&self.ctx, Command::Repack(RepackChange::SetPaused(is_paused))).await;
        writer.close(&self.ctx).await;
        result.map(drop)
    }

    /// It grows when stripes that were too long for their bucket's code have been replaced.
    pub fn shortenings(&self) -> u64 {
        self.work.space.repacking.0.lock().shortenings
    }
}
