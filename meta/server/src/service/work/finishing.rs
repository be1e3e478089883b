//! The worker that finishes files, continues the walks of watched trees, and indexes the names from before format level 6.
//!
//! It recalls nothing. Each mount lists the files that it is writing. A file finishes if its data has kept one number for two seconds,
//! and every mount that could write it has made a list without it since that number was seen.

use super::runner::{Fault, Next, Report, Task, Worker};
use crate::service::changes::unfinished::LocalLists;
use crate::service::handles::{Clients, Context};
use holdfast_meta_core::finished::{self, BUSY_FINISHES, QUIET_NS};
use holdfast_meta_core::read;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{Command, HISTORY_ITEMS_MAX, HistoryChange, MetaResult, Name, Reply, TimeNs};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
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
struct Progress {
    finished: u64,
    /// At the last pass.
    unfinished: u64,
    is_used: bool,
}

/// What the last pass has seen of an unfinished file.
#[derive(Clone, Copy)]
struct Seen {
    number: u64,
    since: Instant,
    /// Tells this row from an earlier one of the file.
    row_since: TimeNs,
}

/// It changes when a file is written or closed. Reading it costs the same for any number of files.
#[derive(Default, PartialEq, Eq)]
struct Activity {
    applied: u64,
    closes: u64,
}

pub(super) struct Finisher {
    ctx: Context,
    clients: Clients,
    progress: Arc<Mutex<Progress>>,
    seen: BTreeMap<InodeId, Seen>,
    finishes: BTreeMap<InodeId, Vec<Instant>>,
    /// They are made again for each page.
    local_lists: LocalLists,
    last_walk: Name,
    activity: Activity,
    /// When `activity` last changed.
    active_at: Instant,
}

impl Worker for Finisher {
    const NAME: &str = "finisher";
    const UNIT: &str = "files";

    fn report(&self) -> Report {
        let progress = self.progress.clone();
        Box::new(move |task| {
            let progress = progress.lock();
            task.progress.report(progress.finished, Some(progress.unfinished)).filter(|_| progress.is_used)
        })
    }

    async fn wait_to_start(&mut self, _: &Task) {
        self.clients.reclaimed().await;
    }

    async fn run_round(&mut self, task: &Task) -> Result<Next, Fault> {
        let ctx = &task.ctx;
        self.pass().await?;
        let next_pass = Instant::now() + PASS_EVERY;
        let mut has_steps = true;
        while has_steps && Instant::now() < next_pass {
            has_steps = self.step(next_pass).await?;
        }
        if self.seen.is_empty() && !has_steps {
            ctx.state().tree_work.notified().await;
            self.progress.lock().is_used = true;
        }
        tokio::time::sleep_until(next_pass).await;
        // A version that moves or is replaced can leave an orphan, which no reply names.
        ctx.effects().orphans.look_at_all();
        if !has_steps {
            self.rest().await;
        }
        Ok(Next::Now)
    }

    async fn failed(&mut self, _: &Task, _: &Fault) {
        // Only the status shows it.
    }
}

impl Finisher {
    pub fn new(ctx: Context, clients: Clients) -> Self {
        Self {
            ctx,
            clients,
            progress: Arc::default(),
            seen: BTreeMap::new(),
            finishes: BTreeMap::new(),
            local_lists: BTreeMap::new(),
            last_walk: Name::new(),
            activity: Activity::default(),
            active_at: Instant::now(),
        }
    }

    /// Delays the next pass while the unfinished files merely stay open.
    async fn rest(&mut self) {
        let end = Instant::now() + (PASS_EVERY * (self.seen.len() / IDLE_FILES_PER_PASS) as u32).min(IDLE_PAUSE_MAX);
        loop {
            let activity = Activity { applied: self.ctx.applied(), closes: self.clients.closes() };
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
        let is_indexing = self.ctx.view_applied(|kv| finished::is_indexing(kv).map(Ok))?;
        let walk = self.ctx.view_applied(|kv| finished::next_walk(kv, &self.last_walk).map(Ok))?;
        if !is_indexing && walk.is_none() {
            return Ok(false);
        }
        if !self.ctx.may_grow() {
            tokio::time::sleep_until(next_pass).await;
            return Ok(true);
        }
        if is_indexing {
            self.ctx.propose_step(Command::History(HistoryChange::IndexNames)).await?;
        }
        if let Some(from) = walk {
            self.last_walk = from.clone();
            self.ctx.propose_step(Command::History(HistoryChange::Walk { from })).await?;
        }
        Ok(true)
    }

    async fn pass(&mut self) -> MetaResult<()> {
        let earlier = std::mem::take(&mut self.seen);
        let mut due = Vec::new();
        let mut from = InodeId(0);

        loop {
            let page = self.ctx.view_applied(|kv| {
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
                if seen.since.elapsed() >= QUIET && !self.is_busy(*ino) && self.clients.have_closed(*ino, seen.since, &mut self.local_lists)
                {
                    due.push((*ino, *number, row.is_new));
                }
            }

            let Some((last, ..)) = page.get(HISTORY_ITEMS_MAX - 1) else { break };
            from = InodeId(last.0 + 1);
            tokio::task::yield_now().await;
        }

        self.progress.lock().unfinished = self.seen.len() as u64;
        for files in due.chunks(HISTORY_ITEMS_MAX) {
            self.finish(files).await?;
        }
        Ok(())
    }

    async fn finish(&mut self, files: &[(InodeId, u64, bool)]) -> MetaResult<()> {
        if self.clients.are_restarting() || !self.ctx.may_grow() {
            return Ok(());
        }
        let change = HistoryChange::Finish(files.iter().map(|(ino, number, _)| (*ino, *number)).collect());
        if let Reply::Expired { count } = self.ctx.propose_step(Command::History(change)).await? {
            self.progress.lock().finished += u64::from(count);
        }
        for (ino, ..) in files.iter().filter(|(_, _, is_new)| !is_new) {
            // A file with many names takes several commands, which count as one finish.
            if self.ctx.view_applied(|kv| finished::row(kv, *ino).map(Ok))?.is_none() {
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
}
