//! Where the next segment comes from: recycled where one is free, made where it may be, ahead of need.
//!
//! What always holds: a segment enters service after any zero-fill, its length, its directory entry and its header are
//! stable. A failure for want of room is not a failure of the log; any other is.

use super::config::{Blocking, Config};
use super::format::DATA_START;
use super::format::root::Root;
use super::format::segment::State as HeaderState;
use super::segment::{self, ROOT_FILE, Segment};
use super::state::{Shared, State, Supply};
use super::writer::Need;
use super::{Error, Result};
use holdfast_objstore_base::disk::{self, DiskError};
use holdfast_objstore_base::failpoint;
use std::sync::Arc;

/// Refused appends between two attempts to make a segment on a full device, at most.
const BACKOFF_MAX: u32 = 256;

/// Segments with unflushed records beyond which the log flushes by itself.
const UNFLUSHED_MAX: usize = 2;

/// Segment files that ordinary records leave ready at any time, at most: one for a start, one for a copy that lets another go.
const HELD_BACK: usize = 2;

/// A sparse log with this many segments in service keeps files ready even while the host has space to spare.
const LARGE_LOG: usize = 64;

/// What is prepared in the background.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum What {
    /// The next segment.
    Next,
    /// A segment file beyond that.
    FileAhead,
    /// More space for the active or the spare segment.
    Extension,
    /// Zeroes ahead of small records.
    Zeroes,
}

impl State {
    /// Whether there is a segment to prepare.
    pub fn can_prepare(&self) -> bool {
        let in_use = self.segments.len() + self.spare.is_some() as usize;
        in_use < self.segments_max as usize && (!self.free.is_empty() || !self.raw.is_empty() || self.backed_files() < self.segments_max)
    }

    /// Whether an attempt is due: always, but after one that found no room only now and then, unless a retired segment is at hand.
    pub fn may_try(&self) -> bool {
        !self.supply.starved || !self.free.is_empty() || self.supply.retry_after == 0
    }

    /// Segments that may be in service for a record of this need to get a new one. On a device without room for more files than there
    /// are, the reserve is kept of those, as far as it was made ready.
    pub fn limit(&self, config: &Config, need: Need) -> usize {
        let kept = config.kept(need) as usize;
        if self.supply.starved {
            (self.backed_files().min(self.segments_max) as usize).saturating_sub(kept.min(self.ahead(config)))
        } else {
            self.segments_max as usize - kept
        }
    }

    /// Segment files to have ready now.
    pub fn ahead(&self, config: &Config) -> usize {
        if config.is_sparse() && !self.is_host_short() {
            return if self.segments.len() < LARGE_LOG { 0 } else { config.segments_ahead as usize };
        }
        let half = self.segments.len() * 2 >= self.segments_max as usize;
        config.segments_ahead.max(if half { config.kept(Need::Ordinary) } else { 0 }) as usize
    }

    /// Of those, the ones that must be there before an ordinary record takes the next segment: whoever fills up the device meanwhile leaves these.
    pub fn held_back(&self, config: &Config) -> usize {
        // Where all files are made nobody else can take them.
        if self.raw.is_empty() && self.backed_files() >= self.segments_max {
            return 0;
        }
        let taken = self.segments.len() + self.spare.is_some() as usize + self.lost.len();
        // Of a reserve of one nothing is held back: a metadata log counts on all that it has.
        let reserve = config.kept(Need::Ordinary).saturating_sub(1) as usize;
        self.ahead(config).min(HELD_BACK).min(reserve).min((self.segments_max as usize).saturating_sub(taken))
    }

    /// Keeps a segment that is out of service for reuse. Those with the most space are used first.
    pub fn put_back(&mut self, segment: Arc<Segment>) {
        if segment.is_fully_reserved() {
            self.free.push_back(segment);
        } else {
            let at = self.released.iter().take_while(|other| other.backing.reserved() > segment.backing.reserved()).count();
            self.released.insert(at, segment);
        }
    }

    /// Whether one more is to be made ready.
    fn short_of_files(&self, config: &Config) -> bool {
        let tried = self.supply.starved && self.supply.retry_after > 0;
        let room = self.segments.len() + self.spare.is_some() as usize + self.free.len() < self.segments_max as usize;
        let source = !self.raw.is_empty() || self.backed_files() < self.segments_max;
        // One that found no room tries again however many are ready: a new file alone shows that there is some.
        !tried && room && source && (self.supply.starved && config.segments_ahead > 0 || self.free.len() < self.ahead(config))
    }

    /// What an attempt would be made at now; the next segment comes first.
    pub fn to_prepare(&self, config: &Config) -> Option<What> {
        if self.preparing || self.failed.is_some() {
            None
        } else if self.extension.is_some() {
            Some(What::Extension)
        } else if self.spare.is_none() {
            (self.can_prepare() && self.may_try()).then_some(What::Next)
        } else {
            self.short_of_files(config).then_some(What::FileAhead)
        }
    }
}

impl super::Log {
    /// Makes segments anew that the start found lost, for use, in the background. For an owner who needs nothing of them any more.
    pub fn reuse_lost(&self) {
        let lost = std::mem::take(&mut self.0.state.lock().lost);
        if lost.is_empty() {
            return;
        }
        failpoint::reached("osd.log.lost_reused");
        self.0.spawn(move |shared| async move {
            for number in lost {
                match shared.recreate(number).await {
                    Ok(segment) => shared.state.lock().put_back(segment),
                    Err(e) => tracing::warn!("segment {number} of {} stays out of use until the next start: {e}", shared.dir.display()),
                }
                shared.changed.notify_waiters();
            }
            Ok(())
        });
    }

    /// There may be fewer segments from now on, but for those that are there: another has a part of the device now.
    pub fn shrink(&self, segments_max: u32) {
        let mut st = self.0.state.lock();
        let least = st.backed_files().max(self.0.config.kept(Need::Ordinary) + 1);
        st.segments_max = st.segments_max.min(segments_max.max(least));
    }

    /// There is room for so many segments now. There may be more than when it was opened: others gave room back. Where they took some it counts on no
    /// more than there is, and may have more again.
    pub fn grow(&self, segments_max: u32) {
        let more = {
            let mut st = self.0.state.lock();
            st.fits = segments_max;
            let more = segments_max > st.segments_max;
            st.segments_max = st.segments_max.max(segments_max);
            more
        };
        if more {
            self.0.changed.notify_waiters();
            self.0.prepare_now();
        }
    }

    /// The disk and the directory of the log's files.
    pub(crate) fn place(&self) -> (&dyn disk::Disk, &std::path::Path) {
        (&*self.0.disk, &self.0.dir)
    }

    /// [`super::Log::close`] and [`super::Log::stop`] wait until the result is dropped.
    pub(crate) fn keep_open(&self) -> Result<impl Sized + use<>> {
        let mut st = self.0.state.lock();
        st.alive()?;
        st.tasks += 1;
        Ok(TaskDone(self.0.clone()))
    }

    /// Writes the root anew, as it is. Blocks.
    pub fn write_root(&self) -> Result<()> {
        self.0.write_root(|_| ())
    }

    /// The life of the next new segment. Every segment so far has had a lower one.
    pub fn next_life(&self) -> u32 {
        self.0.state.lock().life_next
    }

    /// How many segments the start found lost and [`super::Log::reuse_lost`] has not made anew.
    pub fn lost(&self) -> usize {
        self.0.state.lock().lost.len()
    }
}

impl Shared {
    /// Prepares the next segment when the active one is a quarter full and none is at hand.
    pub fn kick_supply(self: &Arc<Self>) {
        self.begin_preparing(|st| {
            let next = st.spare.is_none() && st.active.as_ref().is_none_or(|a| a.next_block > self.config.segment_blocks() / 4);
            if st.preparing || st.failed.is_some() {
                return None;
            }
            let space = (st.extend_early(&self.config) || next).then(|| st.to_prepare(&self.config)).flatten();
            space.or_else(|| st.zeroes_due(&self.config).map(|_| What::Zeroes))
        });
    }

    /// Begins to prepare what is due, unless it is under way or not to be had.
    pub fn prepare_now(self: &Arc<Self>) {
        self.begin_preparing(|st| st.to_prepare(&self.config));
    }

    fn begin_preparing(self: &Arc<Self>, choose: impl FnOnce(&mut State) -> Option<What>) {
        let what = {
            let mut st = self.state.lock();
            let Some(what) = choose(&mut st) else { return };
            st.preparing = true;
            what
        };
        let next = PreparationEnds { shared: self.clone(), outcome: None };
        self.spawn(move |shared| async move {
            shared.prepare_all(what, next).await;
            // Bounds how far the durable number can fall behind when nobody flushes.
            if shared.state.lock().unflushed.len() > UNFLUSHED_MAX {
                super::Log(shared).flush_sealed().await?;
            }
            Ok(())
        });
    }

    /// One thing after the other while there is something due.
    async fn prepare_all(self: &Arc<Self>, mut what: What, mut ends: PreparationEnds) {
        loop {
            ends.outcome = Some(match what {
                What::Next => self.prepare().await.map(|(segment, recycled)| Prepared::Next { segment, recycled }),
                What::FileAhead => self.acquire(self.config.segment_blocks()).await.map(Prepared::File),
                What::Extension => self.extend().await.map(|()| Prepared::Extension),
                What::Zeroes => {
                    self.write_zeroes().await;
                    Ok(Prepared::Extension)
                }
            });
            drop(ends);
            {
                let mut st = self.state.lock();
                // The next segment is prepared when the one in hand is used, not at once.
                match st.to_prepare(&self.config) {
                    Some(What::FileAhead) => st.preparing = true,
                    _ => return,
                }
            }
            what = What::FileAhead;
            ends = PreparationEnds { shared: self.clone(), outcome: None };
        }
    }

    /// Takes a segment that holds no space yet, and reserves its first `blocks`.
    async fn acquire(self: &Arc<Self>, blocks: u32) -> Result<Arc<Segment>> {
        let (released, raw) = {
            let mut st = self.state.lock();
            // A crash can leave gaps in a batch of new files, and the root's count must not pass a gap.
            (st.released.pop_front(), st.raw.iter().copied().find(|number| *number <= st.files))
        };
        let segment = match (released, raw) {
            (Some(segment), _) => segment,
            (None, Some(number)) => self.take_blank(number).await?,
            (None, None) => self.create_next().await?,
        };
        self.reserve(&segment, blocks).await.inspect_err(|_| self.state.lock().released.push_front(segment.clone()))?;
        Ok(segment)
    }

    /// Makes or recycles one segment and puts its header, in service under a new life, on stable media.
    /// Answers with it whether it already had its space.
    pub(super) async fn prepare(self: &Arc<Self>) -> Result<(Segment, bool)> {
        let (free, life, seq_floor, window) = {
            let mut st = self.state.lock();
            let life = st.life_next;
            st.life_next += 1;
            (st.free.pop_front(), life, st.seq_next, st.window(&self.config))
        };
        let recycled = free.is_some();
        let blank = match free {
            Some(segment) => segment,
            None => self.acquire(DATA_START + window).await?,
        };
        let entered = self.write_header(&blank, life, HeaderState::InService, seq_floor).await;
        // Not back among the free ones: those are retried without a pause.
        let segment = entered.inspect_err(|_| self.state.lock().released.push_front(blank.clone()))?;
        let counter = if blank.header.generation > 0 { &self.counters.segments_recycled } else { &self.counters.segments_created };
        counter.inc();
        Ok((segment, recycled))
    }

    /// Changes what the root says and writes it. Blocks.
    pub fn write_root(&self, change: impl FnOnce(&mut State)) -> Result<()> {
        let _one = self.root_writes.lock();
        let root = {
            let mut st = self.state.lock();
            change(&mut st);
            Root {
                log_id: self.id,
                segment_bytes: self.config.segment_bytes,
                epoch: self.epoch,
                segments: st.files,
                life_next: st.life_next,
                checkpointed: st.checkpointed,
            }
        };
        Ok(disk::replace(&*self.disk, &self.dir.join(ROOT_FILE), &root.encode(), 0o644)?)
    }

    /// Runs calls that may block, where the configuration says.
    pub async fn blocking<T: Send + 'static>(self: &Arc<Self>, work: impl FnOnce(Arc<Shared>) -> Result<T> + Send + 'static) -> Result<T> {
        let shared = self.clone();
        match self.config.blocking {
            Blocking::Here => work(shared),
            Blocking::Pool => match tokio::task::spawn_blocking(move || work(shared)).await {
                Ok(answer) => answer,
                Err(e) => Err(Error::Failed(format!("a background call ended: {e}"))),
            },
        }
    }

    /// Runs background work; [`super::Log::close`] waits for it.
    pub fn spawn<F>(self: &Arc<Self>, work: impl FnOnce(Arc<Shared>) -> F)
    where
        F: Future<Output = Result<()>> + Send + 'static,
    {
        self.state.lock().tasks += 1;
        let done = TaskDone(self.clone());
        let work = work(self.clone());
        self.runtime.spawn(async move {
            let _done = done;
            // Failures that matter have taken the log out of service already.
            if let Err(e) = work.await {
                tracing::debug!(error = %e, "background work of a log ended");
            }
        });
    }
}

/// What a preparation came to.
enum Prepared {
    Next { segment: Segment, recycled: bool },
    File(Arc<Segment>),
    Extension,
}

/// Reports the outcome of a preparation, also of one whose runtime went away.
pub(super) struct PreparationEnds {
    shared: Arc<Shared>,
    outcome: Option<Result<Prepared>>,
}

impl State {
    fn prepared(&mut self, what: Prepared) {
        let new = match what {
            Prepared::Next { segment, recycled } => {
                self.spare = Some(Arc::new(segment));
                !recycled
            }
            Prepared::File(segment) => {
                self.free.push_back(segment);
                true
            }
            Prepared::Extension => return,
        };
        // A segment that was there before says nothing about the device's room, but the next attempt is worth it again.
        self.supply = Supply { starved: self.supply.starved && !new, ..Supply::default() };
    }
}

impl PreparationEnds {
    /// Takes `State::preparing` if it is free.
    pub fn try_begin(shared: &Arc<Shared>) -> Option<Self> {
        let mut st = shared.state.lock();
        (st.failed.is_none() && !std::mem::replace(&mut st.preparing, true)).then(|| Self { shared: shared.clone(), outcome: None })
    }
}

impl Drop for PreparationEnds {
    fn drop(&mut self) {
        let mut failure = None;
        {
            let mut st = self.shared.state.lock();
            st.preparing = false;
            match self.outcome.take() {
                Some(Ok(what)) => st.prepared(what),
                Some(Err(e)) if segment::no_room(&e) => {
                    if !matches!(e, Error::Full) {
                        tracing::warn!("no segment for {}: {e}", self.shared.dir.display());
                    }
                    st.supply.starved = true;
                    st.supply.backoff = (st.supply.backoff * 2).clamp(1, BACKOFF_MAX);
                    st.supply.retry_after = st.supply.backoff;
                }
                Some(Err(e)) => failure = Some(e),
                None => {}
            }
        }
        match failure {
            Some(Error::Io(DiskError::Poisoned { why, .. })) => drop(self.shared.fail_write(format!("a flush failed: {why}"), true)),
            Some(e) => {
                let is_disk_fault = matches!(&e, Error::Io(e) if e.is_disk_fault());
                drop(self.shared.fail_write(format!("a segment could not be prepared: {e}"), is_disk_fault));
            }
            None => self.shared.changed.notify_waiters(),
        }
    }
}

struct TaskDone(Arc<Shared>);

impl Drop for TaskDone {
    fn drop(&mut self) {
        self.0.state.lock().tasks -= 1;
        self.0.changed.notify_waiters();
    }
}
