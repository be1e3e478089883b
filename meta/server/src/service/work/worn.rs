//! Rewriting worn stripes: what lives of stripes that overwrites have mostly killed is copied into new ones, so that the old end whole.
//!
//! What always holds: nothing is rewritten while there is room and more than half of what is stored lives, so debt is at most as much again as
//! the data. A pass begins with a choice: the stripes of the deadest segments, so that OSDs get whole segments back and copy nothing, or where
//! none is dead enough the deadest stripes; and no more of them than there is room to copy; only users' writes on the way keep one of them from ending with the pass. A copy is durable before it is committed, and the
//! commit moves only runs that are still where they were copied from. Stripes that a snapshot's root may name stay what they are.
//! What it leaves out: which maps to look at (`meta/core`'s passes); slowing writers meanwhile (the object cluster's pace); keeping users
//! out of the room that copies need (the OSDs').

use super::dead_bytes::worth_min;
use super::growth::Footprint;
use super::packs::Packer;
use super::rewriter::{Content, Job, Purpose};
use super::runner::Fault;
use super::space::Space;
use crate::service::store::Room;
use holdfast_meta_core::read::{self, Cursor, Segments, Stats, Victims, WornBounds, WornRun};
use holdfast_meta_core::{KvRead, StateError};
use holdfast_objstore_base::failpoint;
use holdfast_objstore_base::units::BLOCK;
use holdfast_objstore_proto::meta::MetaResult;
use holdfast_objstore_proto::stripe::STRIPE_BYTES_MAX;
use holdfast_objstore_proto::{InodeId, StripeId};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};

/// Pieces of maps one look takes.
const PIECES: usize = 4096;
/// Records of stripes one look takes.
const STRIPES: usize = 1024;
/// Runs of one new stripe: 4 KiB each fill it.
const RUNS: usize = 1024;
/// Looks for one new stripe.
const LOOKS_MAX: usize = 64;
/// Of a stripe, in thousandths: worn below this while there is room.
const WORN: u32 = 500;
/// Above this much life a stripe is never worth its rewriting.
const WORN_MAX: u32 = 970;
/// Room is short when less than one part of this many is free: stripes deader than the average are rewritten …
const SHORT_PARTS: u64 = 12;
/// … and with less than this, whatever gives anything.
const TIGHT_PARTS: u64 = 24;
/// Also with less than this, in which users' writes may wait already.
const TIGHT_BYTES: u64 = 16 << 20;
/// Of a new stripe, when larger ones find no room.
const COPY_BYTES_MIN: u64 = 256 << 10;

/// Where the pass under way is, and what came of the last one.
pub(super) struct Worn {
    pass: Option<Pass>,
    /// Of a new stripe, at most.
    bytes_max: u64,
    /// The last pass over listed stripes moved nothing, so the next one searches all records.
    is_list_spent: bool,
    /// The last pass over the deadest segments moved nothing, so the next one takes the deadest stripes.
    are_segments_spent: bool,
}

/// After a pass that gave nothing: the least that was dead since, and how much alive its stripes might be. Only more is a reason to begin anew.
#[derive(Default)]
pub(crate) struct Rest(Mutex<Option<(u64, u32)>>, AtomicBool);

impl Rest {
    pub(super) fn end(&self) {
        *self.0.lock() = None;
        self.1.store(true, Ordering::Relaxed);
    }

    /// Whether a hold, a snapshot or an outage has ended since the last call.
    pub(super) fn take_ended(&self) -> bool {
        let has_ended = self.1.swap(false, Ordering::Relaxed);
        if has_ended {
            // A pass that was under way then has seen the old obstacle, and may have begun a rest since.
            *self.0.lock() = None;
        }
        has_ended
    }

    fn holds(&self, dead: u64, below: u32) -> bool {
        let mut rest = self.0.lock();
        let Some((least, as_far_as)) = &mut *rest else { return false };
        *least = dead.min(*least);
        below <= *as_far_as && dead <= *least + STRIPE_BYTES_MAX as u64
    }
}

/// Over all maps, for the stripes that were chosen.
#[derive(Default)]
struct Pass {
    /// Each file that shares a run gets a copy of its own.
    unshares: bool,
    cursor: Cursor,
    /// How much alive they might be.
    below: u32,
    victims: BTreeSet<StripeId>,
    /// What lives of them and is not copied yet.
    left: u64,
    /// Runs moved.
    moved: u64,
    /// The dead bytes when it chose its victims.
    dead: u64,
    /// At that time.
    footprint: Option<Footprint>,
    /// The victims come from the list.
    is_listed: bool,
    /// The victims are those of the deadest segments.
    is_by_segments: bool,
    /// Only these maps are read. All others follow if these have nothing to move.
    files: Option<BTreeSet<InodeId>>,
}

type Lives = fn(&dyn KvRead, Option<StripeId>, usize) -> Result<MetaResult<(Vec<read::Life>, Option<StripeId>)>, StateError>;

/// A stripe that is looked at.
struct Seen<'a> {
    life: &'a read::Life,
    segment: Option<u64>,
    /// A snapshot's root may name it: the root would lead nowhere were it moved.
    stays: bool,
}

impl Default for Worn {
    fn default() -> Self {
        Self { pass: None, is_list_spent: false, are_segments_spent: false, bytes_max: STRIPE_BYTES_MAX as u64 }
    }
}

pub(super) fn is_short(room: &Room) -> bool {
    room.free < (room.total / SHORT_PARTS).max(TIGHT_BYTES)
}

impl Space {
    /// What rewriting could give back, if it is worth a pass.
    pub(super) fn worth(&self, stats: &Stats) -> u64 {
        Some(self.dead_bytes(stats)).filter(|dead| *dead >= worth_min(stats)).unwrap_or(0)
    }

    /// Bytes that rewriting is about to give back while room is short.
    pub(crate) fn worn_bytes(&self) -> u64 {
        if self.ctx.is_unconfirmed().unwrap_or(true) {
            return 0;
        }
        let dead = self.ctx.view(|kv| read::stats(kv)).map_or(0, |s| self.worth(&s));
        if self.worn_rest.holds(dead, WORN_MAX) && !self.repacking.is_thinning() { 0 } else { dead }
    }
}

impl Packer {
    /// Below how many thousandths of life stripes are to be rewritten now; `None`: there is no need.
    pub(super) fn worn_below(&self) -> Option<u32> {
        let stats = self.ctx.view(|kv| read::stats(kv)).ok()?;
        let dead = self.space.worth(&stats);
        let room = self.store.room();
        let room = if self.space.is_rewriting_awaited() { Room { free: 0, ..room } } else { room };
        self.space.short.store(is_short(&room), Ordering::Relaxed);
        let below = match room {
            // A copy frees nothing until a restore is confirmed.
            _ if dead == 0 || self.ctx.is_unconfirmed().ok()? => return None,
            room if room.free < (room.total / TIGHT_PARTS).max(TIGHT_BYTES) => WORN_MAX,
            room if room.free < room.total / SHORT_PARTS => {
                let live = stats.bytes.saturating_sub(dead) as u128;
                ((live * 1000 / stats.bytes.max(1) as u128) as u32).clamp(WORN, WORN_MAX)
            }
            // Compaction frees what the writes in its backlog have left dead.
            _ if dead.saturating_sub(2 * self.ctx.effects().fragments.pending_bytes()) * 2 > stats.bytes => WORN,
            _ => return None,
        };
        (!self.space.worn_rest.holds(dead, below)).then_some(below)
    }

    /// Rewrites as long as there is need; what is staged has its turn in between.
    pub(super) async fn rewrite_worn(&mut self) -> Result<(), Fault> {
        while let Some(below) = self.worn_below() {
            if self.worn.pass.as_ref().is_none_or(|p| p.below < below) {
                let dead = self.space.dead_bytes(&self.ctx.view(|kv| read::stats(kv))?);
                let footprint = self.footprint();
                self.worn.pass = Some(Pass { dead, footprint, ..self.begin_pass(below).await? });
            }
            let Some(pass) = &self.worn.pass else { break };
            let (found, runs, next) = self.gather_worn(pass).await?;
            if !runs.is_empty() {
                self.rewrite(found, runs).await?;
            }
            match (&mut self.worn.pass, next) {
                (Some(pass), Some(next)) if pass.left > 0 => pass.cursor = next,
                (Some(pass), None) if pass.left > 0 && pass.files.is_some() => {
                    // Writers may have overwritten the rest meanwhile. That needs no search.
                    if pass.moved > 0 {
                        self.end_pass().await?;
                    } else {
                        (pass.cursor, pass.files) = (Cursor::default(), None);
                    }
                }
                _ => self.end_pass().await?,
            }
            self.drain_if_due().await?;
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    /// Chooses what to rewrite: no more than finds room even if users take half of theirs meanwhile.
    async fn begin_pass(&self, below: u32) -> Result<Pass, Fault> {
        let room = self.store.room();
        let live_max = (room.own.saturating_sub(room.free / 2) / 4 * 3).max(STRIPE_BYTES_MAX as u64);
        if let Some(pass) = self.begin_listed_pass(live_max, below).await? {
            return Ok(pass);
        }
        let (mut stripes, mut segments) = (Victims::new(live_max, below), Segments::default());
        self.look_at_stripes(read::lives, |Seen { life, segment, stays }| {
            if !stays {
                stripes.look(life);
            }
            // What stays counts here all the same: the OSD would have to copy it.
            segment.iter().for_each(|s| segments.look(*s, life));
        })
        .await?;
        let worn = segments.worn(live_max, below);
        let by_stripes = || Pass { below, victims: stripes.ids(), left: stripes.live(), ..Pass::default() };
        if worn.is_empty() || self.worn.are_segments_spent {
            return Ok(by_stripes());
        }
        failpoint::reached("meta.worn_segments");
        let (mut victims, mut left) = (BTreeSet::new(), 0);
        self.look_at_stripes(read::lives, |Seen { life, segment, stays }| {
            if !stays && segment.is_some_and(|s| worn.contains(&s)) {
                victims.insert(life.id);
                left += life.live;
            }
        })
        .await?;
        // The segments are those of the fullest OSD. It may have cleaned them meanwhile, or another OSD may be the fullest now.
        Ok(if victims.is_empty() { by_stripes() } else { Pass { below, victims, left, is_by_segments: true, ..Pass::default() } })
    }

    async fn begin_listed_pass(&self, live_max: u64, below: u32) -> Result<Option<Pass>, Fault> {
        let stats = self.ctx.view(|kv| read::stats(kv))?;
        if self.worn.is_list_spent || stats.stripes + stats.packed < self.ctx.config().worn_list_records_min {
            return Ok(None);
        }
        let mut stripes = Victims::new(live_max, below);
        self.look_at_stripes(read::listed_lives, |Seen { life, stays, .. }| {
            if !stays {
                stripes.look(life);
            }
        })
        .await?;
        let (victims, mut files) = (stripes.ids(), BTreeSet::new());
        let ids = Vec::from_iter(victims.iter().copied());
        for page in ids.chunks(STRIPES) {
            files.extend(self.ctx.view(|kv| read::listed_files(kv, page).map(Ok))?);
        }
        Ok((!ids.is_empty()).then(|| Pass { below, victims, left: stripes.live(), is_listed: true, files: Some(files), ..Pass::default() }))
    }

    /// Shows every stripe with what lives of it and where it lies.
    async fn look_at_stripes(&self, read_page: Lives, mut look: impl FnMut(Seen)) -> Result<(), Fault> {
        let mut after = None;
        loop {
            let (mut lives, next) = self.ctx.view(|kv| read_page(kv, after, STRIPES))?;
            let may_copy_held = self.rewriter.may_copy_held(Purpose::Reclaim, 0)?;
            for life in lives.iter_mut().filter(|life| life.has_hold && !may_copy_held) {
                life.live = life.live.max(life.len.into());
            }
            let segments = self.store.neighbours(lives.iter().map(|l| l.id).collect()).await;
            // Asked for after the look: the bucket may have been made just before it.
            let system = self.ctx.system_bucket()?;
            lives.iter().zip(segments).for_each(|(life, segment)| look(Seen { life, segment, stays: Some(life.bucket) == system }));
            match next {
                Some(next) => after = Some(next),
                None => return Ok(()),
            }
            tokio::task::yield_now().await;
        }
    }

    /// A pass that moved something is followed by another; one that did not, or that cost space, by a rest.
    async fn end_pass(&mut self) -> Result<(), Fault> {
        let Some(pass) = self.worn.pass.take() else { return Ok(()) };
        self.ctx.metrics().worn_passes.inc();
        tracing::debug!(victims = pass.victims.len(), pass.moved, pass.dead, pass.below, "a pass over worn stripes has ended");

        // Only a pass over the deadest of all stripes shows that nothing can be moved.
        let has_next_choice = pass.moved == 0 && (pass.is_listed || pass.is_by_segments);
        self.worn.is_list_spent = has_next_choice;
        self.worn.are_segments_spent = has_next_choice && pass.is_by_segments;
        // The pass has not looked at what died while it ran. On a full cluster it can run for long.
        *self.space.worn_rest.0.lock() = (pass.moved == 0 && !has_next_choice).then_some((pass.dead, pass.below));

        if let Some(before) = pass.footprint.filter(|_| pass.moved > 0)
            && self.has_grown(before).await?
        {
            tracing::info!("rewriting partly overwritten stripes pauses, because their copies compress worse than they do");
            *self.space.worn_rest.0.lock() = Some((pass.dead, WORN_MAX));
        }
        Ok(())
    }

    /// Runs for one new stripe, as many as fit, of what they are, and where to go on.
    async fn gather_worn(&self, pass: &Pass) -> Result<(read::Worn, Vec<WornRun>, Option<Cursor>), Fault> {
        let (mut cursor, mut bytes) = (pass.cursor, 0);
        let mut runs: Vec<WornRun> = Vec::new();
        let mut first: Option<read::Worn> = None;
        for _ in 0..LOOKS_MAX {
            let bounds = WornBounds { bytes_max: self.worn.bytes_max - bytes, runs_max: RUNS - runs.len(), pieces_max: PIECES };
            let mut found =
                self.ctx.view(|kv| read::gather_worn_in(kv, cursor, bounds, &pass.victims, pass.files.as_ref(), pass.unshares))?;
            // Where little is worn each look is a long one.
            tokio::task::yield_now().await;
            let next = found.next;
            if !found.runs.is_empty() {
                if first.as_ref().is_some_and(|f| f.bucket != found.bucket) {
                    break;
                }
                bytes += found.bytes;
                runs.append(&mut found.runs);
                first.get_or_insert(found);
            }
            match next {
                Some(next) => cursor = next,
                None => return Ok((first.unwrap_or_else(read::Worn::none), runs, None)),
            }
            if bytes >= self.worn.bytes_max.min(pass.left) || runs.len() >= RUNS {
                break;
            }
        }
        Ok((first.unwrap_or_else(read::Worn::none), runs, Some(cursor)))
    }

    /// Copies each run of a file that lies on the stripe and has no byte in `lost`. Runs that snapshots or clones share stay.
    pub(super) async fn move_intact_runs(&mut self, stripe: StripeId, lost: &[Range<u32>]) -> Result<(), Fault> {
        let is_intact = |WornRun { run, read: (source, at) }: &WornRun| {
            source.id == stripe && lost.iter().all(|lost| lost.end <= *at || at + run.len <= lost.start)
        };
        let mut pass = Pass { victims: BTreeSet::from([stripe]), left: u64::MAX, ..Pass::default() };
        loop {
            // With little space, such files stay, and `admin unreadable` names them.
            pass.unshares = !is_short(&self.store.room());
            let (found, mut runs, next) = self.gather_worn(&pass).await?;
            runs.retain(is_intact);
            // A root names the stripes of a metadata image.
            if !runs.is_empty() && !self.ctx.is_system(found.bucket)? {
                let job = Job { bucket: found.bucket, code: found.code, purpose: Purpose::Salvage, content: Content::Runs(runs) };
                self.rewriter.run(vec![job]).await?;
            }
            let Some(next) = next else { return Ok(()) };
            pass.cursor = next;
        }
    }

    /// Copies the runs into one new stripe and commits it.
    async fn rewrite(&mut self, of: read::Worn, mut runs: Vec<WornRun>) -> Result<(), Fault> {
        // Whole blocks first, so that they lie on blocks of the stripe.
        runs.sort_by_key(|worn| !worn.run.len.is_multiple_of(BLOCK as u32));
        let job = Job { bucket: of.bucket, code: of.code, purpose: Purpose::Reclaim, content: Content::Runs(runs) };
        let bytes = job.bytes();
        let copied = self.rewriter.run(vec![job]).await;
        // A smaller one may find the room that this one does not.
        let fits = if copied.is_ok() { self.worn.bytes_max * 2 } else { bytes / 2 };
        self.worn.bytes_max = fits.clamp(COPY_BYTES_MIN, STRIPE_BYTES_MAX as u64);
        let copied = copied?;
        if let Some(pass) = &mut self.worn.pass {
            pass.left = pass.left.saturating_sub(bytes);
            pass.moved += u64::from(copied.moved);
        }
        self.ctx.metrics().worn_copied_bytes.inc_by(copied.bytes);
        Ok(())
    }
}
