//! The worker that finishes files, continues the walks of watched trees, and indexes the names from before format level 6.
//!
//! It recalls nothing. Each mount lists the files that it is writing. A file finishes if its data has kept one number for two seconds,
//! and every mount that could write it has made a list without it since that number was seen.

use super::super::core::Core;
use super::super::session::Session;
use super::retention::now;
use holdfast_meta_core::finished::{self, BUSY_FINISHES, QUIET_NS, Unfinished};
use holdfast_meta_core::lease::Using;
use holdfast_meta_core::read;
use holdfast_objstore_base::level::Feature;
use holdfast_objstore_base::worker::{self, Worker};
use holdfast_objstore_proto::meta::{Command, HISTORY_ITEMS_MAX, HistoryChange, MetaError, MetaResult, Name, Reply, TimeNs};
use holdfast_objstore_proto::{InodeId, SessionId};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::Instant;

const QUIET: Duration = Duration::from_nanos(QUIET_NS as u64);
/// The time between two passes over the unfinished files. Walks run in between.
const PASS_EVERY: Duration = Duration::from_millis(500);
/// This long after the last activity, every closed file has been quiet, and its mount has sent two lists without it.
const IDLE_AFTER: Duration = Duration::from_secs(6);
/// An idle leader reads this many unfinished files per [`PASS_EVERY`] on average.
const IDLE_FILES_PER_PASS: usize = 16;
/// Idle passes remain, because nothing announces the end of a busy file's pause, or that the metadata has room again.
const IDLE_PAUSE_MAX: Duration = Duration::from_secs(60);
const BUSY_WINDOW: Duration = Duration::from_nanos(finished::BUSY_WINDOW_NS as u64);
const BUSY_PAUSE: Duration = Duration::from_nanos(finished::BUSY_PAUSE_NS as u64);
/// The files whose last finishes are remembered.
const REMEMBERED_MAX: usize = 1 << 16;

#[derive(Default)]
pub(super) struct Finishing(Mutex<Progress>);

#[derive(Default)]
struct Progress {
    finished: u64,
    /// At the last pass.
    unfinished: u64,
    is_used: bool,
}

impl Finishing {
    pub fn status(&self, worker: &Worker) -> Option<worker::Status> {
        let progress = self.0.lock();
        worker.report(progress.finished, Some(progress.unfinished)).filter(|_| progress.is_used)
    }
}

/// What the last pass has seen of an unfinished file.
#[derive(Clone, Copy)]
struct Seen {
    number: u64,
    since: Instant,
    /// Tells this row from an earlier one of the file.
    row_since: TimeNs,
}

/// What each mount in this process is writing, in ascending order.
type LocalLists = BTreeMap<SessionId, Option<Vec<InodeId>>>;

/// It changes when a file is written or closed. Reading it costs the same for any number of files.
#[derive(Default, PartialEq, Eq)]
struct Activity {
    applied: u64,
    closes: u64,
}

impl Activity {
    fn of(core: &Core) -> Self {
        let sessions = Vec::from_iter(core.sessions.lock().values().cloned());
        let closes = sessions.iter().map(|session| session.writes.list_changes() + session.events.released_writers()).sum();
        Self { applied: core.log.applied(), closes }
    }
}

struct Finisher {
    core: Arc<Core>,
    seen: BTreeMap<InodeId, Seen>,
    finishes: BTreeMap<InodeId, Vec<Instant>>,
    /// They are made again for each page.
    local_lists: LocalLists,
    last_walk: Name,
    activity: Activity,
    /// When `activity` last changed.
    active_at: Instant,
}

pub(super) async fn run(core: Arc<Core>) {
    let work = &core.work;
    if !work.unless_stopped(core.grace.ended()).await {
        return;
    }
    let mut finisher = Finisher {
        core: core.clone(),
        seen: BTreeMap::new(),
        finishes: BTreeMap::new(),
        local_lists: BTreeMap::new(),
        last_walk: Name::new(),
        activity: Activity::default(),
        active_at: Instant::now(),
    };
    while let Some(result) = work.or_stop(finisher.round()).await {
        match result {
            Ok(()) => work.workers.finisher.advance(0),
            Err(MetaError::Failed(_)) => return,
            Err(error) => {
                work.workers.finisher.fail(&error);
                work.unless_stopped(tokio::time::sleep(work.workers.finisher.back_off())).await;
            }
        }
    }
}

impl Finisher {
    async fn round(&mut self) -> MetaResult<()> {
        let core = self.core.clone();
        self.pass().await?;
        let next_pass = Instant::now() + PASS_EVERY;
        let mut has_steps = true;
        while has_steps && Instant::now() < next_pass {
            has_steps = self.step(next_pass).await?;
        }
        if self.seen.is_empty() && !has_steps {
            core.state.tree_work.notified().await;
            core.work.finishing.0.lock().is_used = true;
        }
        tokio::time::sleep_until(next_pass).await;
        // A version that moves or is replaced can leave an orphan, which no reply names.
        core.work.orphans.look_at_all();
        if !has_steps {
            self.rest().await;
        }
        Ok(())
    }

    /// Delays the next pass while the unfinished files merely stay open.
    async fn rest(&mut self) {
        let end = Instant::now() + (PASS_EVERY * (self.seen.len() / IDLE_FILES_PER_PASS) as u32).min(IDLE_PAUSE_MAX);
        loop {
            let activity = Activity::of(&self.core);
            if activity != self.activity {
                self.activity = activity;
                self.active_at = Instant::now();
            }
            if self.active_at.elapsed() < IDLE_AFTER || Instant::now() >= end {
                return;
            }
            tokio::time::sleep(PASS_EVERY).await;
        }
    }

    /// One step of indexing and one of a walk. Returns whether there was any.
    async fn step(&mut self, next_pass: Instant) -> MetaResult<bool> {
        let is_indexing = self.core.view_applied(|kv| finished::is_indexing(kv).map(Ok))?;
        let walk = self.core.view_applied(|kv| finished::next_walk(kv, &self.last_walk).map(Ok))?;
        if !is_indexing && walk.is_none() {
            return Ok(false);
        }
        if !self.core.may_grow() {
            tokio::time::sleep_until(next_pass).await;
            return Ok(true);
        }
        if is_indexing {
            self.core.change_history(HistoryChange::IndexNames).await?;
        }
        if let Some(from) = walk {
            self.last_walk = from.clone();
            self.core.change_history(HistoryChange::Walk { from }).await?;
        }
        Ok(true)
    }

    async fn pass(&mut self) -> MetaResult<()> {
        let earlier = std::mem::take(&mut self.seen);
        let mut due = Vec::new();
        let mut from = InodeId(0);
        loop {
            let page = self.core.view_applied(|kv| {
                let mut page = Vec::new();
                for (ino, row) in finished::unfinished(kv, from, HISTORY_ITEMS_MAX)? {
                    page.push((ino, row, read::getattr(kv, ino)?.map_or(0, |attr| attr.number)));
                }
                Ok(Ok(page))
            })?;
            self.local_lists.clear();
            for (ino, row, number) in &page {
                let unchanged = earlier.get(ino).filter(|seen| (seen.number, seen.row_since) == (*number, row.since));
                let seen = unchanged.copied().unwrap_or(Seen { number: *number, since: Instant::now(), row_since: row.since });
                self.seen.insert(*ino, seen);
                if seen.since.elapsed() >= QUIET && !self.is_busy(*ino) && self.is_closed(*ino, seen.since) {
                    due.push((*ino, *number, row.is_new));
                }
            }
            let Some((last, ..)) = page.get(HISTORY_ITEMS_MAX - 1) else { break };
            from = InodeId(last.0 + 1);
            tokio::task::yield_now().await;
        }
        self.core.work.finishing.0.lock().unfinished = self.seen.len() as u64;
        for files in due.chunks(HISTORY_ITEMS_MAX) {
            self.finish(files).await?;
        }
        Ok(())
    }

    async fn finish(&mut self, files: &[(InodeId, u64, bool)]) -> MetaResult<()> {
        // While the mounts pass from one process to the next, the service does not know which files are open.
        if self.core.work.orphans.kept.load(Ordering::SeqCst) || !self.core.may_grow() {
            return Ok(());
        }
        let change = HistoryChange::Finish(files.iter().map(|(ino, number, _)| (*ino, *number)).collect());
        if let Reply::Expired { count } = self.core.change_history(change).await? {
            self.core.work.finishing.0.lock().finished += u64::from(count);
        }
        for (ino, ..) in files.iter().filter(|(_, _, is_new)| !is_new) {
            // A file with many names takes several commands, which count as one finish.
            if self.core.view_applied(|kv| finished::row(kv, *ino).map(Ok))?.is_none() {
                self.remember(*ino);
            }
        }
        Ok(())
    }

    fn remember(&mut self, ino: InodeId) {
        if self.finishes.len() >= REMEMBERED_MAX {
            self.finishes.retain(|_, times| times.len() == BUSY_FINISHES && times[0].elapsed() < BUSY_WINDOW);
            if self.finishes.len() >= REMEMBERED_MAX / 2 {
                self.finishes.clear();
            }
        }
        let times = self.finishes.entry(ino).or_default();
        if times.len() == BUSY_FINISHES {
            times.remove(0);
        }
        times.push(Instant::now());
    }

    fn is_busy(&self, ino: InodeId) -> bool {
        let Some(times) = self.finishes.get(&ino).filter(|times| times.len() == BUSY_FINISHES) else { return false };
        times[0].elapsed() < BUSY_WINDOW && times[BUSY_FINISHES - 1].elapsed() < BUSY_PAUSE
    }

    fn is_closed(&mut self, ino: InodeId, since: Instant) -> bool {
        self.core.possible_writers(ino).into_iter().all(|id| self.core.has_closed(id, ino, Some(since), &mut self.local_lists))
    }
}

impl Core {
    /// Answers [`Meta::finish_file`](holdfast_meta_client::Meta::finish_file). Usually the worker was first, and this reads one row.
    pub(crate) async fn finish_file(self: &Arc<Self>, session: &Session, ino: InodeId, number: u64) -> MetaResult<()> {
        self.admits(session)?;
        self.config.level.require(Feature::Undelete)?;
        if !self.view_applied(|kv| finished::awaits_version(kv, ino, number, now(self)))? || !self.may_grow() {
            return Ok(());
        }
        let mut local_lists = LocalLists::new();
        if !self.possible_writers(ino).into_iter().all(|id| id == session.id || self.has_closed(id, ino, None, &mut local_lists)) {
            return Ok(());
        }
        let core = self.clone();
        let finish = async move { core.change_history(HistoryChange::Finish(vec![(ino, number)])).await };
        match self.runtime.spawn(finish).await {
            // The number makes the call safe to repeat at the next leader.
            Err(_) | Ok(Err(MetaError::OutcomeUnknown(_))) => Err(MetaError::NotLeader),
            Ok(result) => result.map(drop),
        }
    }

    /// A mount that writes a file has its write delegation or a share, or has reported it as open.
    fn possible_writers(&self, ino: InodeId) -> Vec<SessionId> {
        // In this order, because a mount reports its open file before it returns the delegation.
        let holds = self.grants.lock().table().row(ino).holds;
        let writers = holds.iter().filter(|hold| hold.using != Using::Read).map(|hold| hold.session);
        writers.chain(self.opens.holders(ino)).collect()
    }

    fn has_closed(&self, id: SessionId, ino: InodeId, since: Option<Instant>, local_lists: &mut LocalLists) -> bool {
        let session = self.sessions.lock().get(&id).cloned();
        match session.filter(|session| self.may_write(session)) {
            None => true,
            Some(session) if session.is_over() => false,
            Some(session) if session.lease.is_some() => session.writes.has_closed(ino, since),
            Some(session) => {
                let list = local_lists.entry(id).or_insert_with(|| session.events.files_being_written());
                list.as_ref().is_some_and(|list| list.binary_search(&ino).is_err())
            }
        }
    }

    pub(crate) async fn change_history(&self, change: HistoryChange) -> MetaResult<Reply> {
        drop(self.state.room().await);
        tokio::task::yield_now().await;
        self.propose_own(Command::History(change)).await
    }

    /// Marks the unfinished files that an ended session was writing. If this fails, so does the commit of that session's end.
    pub(crate) async fn mark_incomplete(&self, is_cut_off: impl Fn(InodeId, &Unfinished) -> bool) {
        let mut from = InodeId(0);
        while let Ok(page) = self.view_applied(|kv| finished::unfinished(kv, from, HISTORY_ITEMS_MAX).map(Ok))
            && let Some((last, _)) = page.last()
        {
            from = InodeId(last.0 + 1);
            let files = Vec::from_iter(page.iter().filter(|(ino, row)| !row.is_incomplete && is_cut_off(*ino, row)).map(|(ino, _)| *ino));
            if !files.is_empty() && self.propose_own(Command::History(HistoryChange::MarkIncomplete(files))).await.is_err() {
                return;
            }
        }
    }
}
