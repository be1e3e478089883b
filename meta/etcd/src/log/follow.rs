//! Bringing the local database up to the head of the log.
//!
//! Records are read by key at etcd's current revision. The watch only says when to read, so a compacted or broken watch loses nothing.

use super::Log;
use crate::Etcd;
use crate::client::{Error, REQUEST_TIMEOUT, RETRY_PAUSE, Result};
use crate::format::{Cursor, Image, Position, STATE, decode, diverged, encode, record_name};
use crate::view::{View, content};
use etcd_client::{GetOptions, WatchOptions};
use holdfast_meta_log::{self as log, Entry, SnapshotLoader, StateMachine};
use holdfast_objstore_proto::cluster::{NodeId, Term};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

/// At most 4 MiB.
const PAGE_RECORDS: u64 = 32;
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Limits the reads that a follower of a busy leader sends.
const READ_PAUSE: Duration = Duration::from_millis(50);
/// A watch is replaced after this long without an event, because its endpoint may be dead.
const WATCH_IDLE: Duration = Duration::from_secs(30);

pub(super) struct Applier {
    pub log: Arc<Log>,
    pub cursor: Cursor,
    machine: Arc<dyn StateMachine>,
    loader: SnapshotLoader,
}

impl From<log::Error> for Error {
    fn from(error: log::Error) -> Error {
        match error {
            log::Error::Failed(why) => Error::Fatal(why),
            other => Error::Unavailable(other.to_string()),
        }
    }
}

impl Applier {
    pub fn new(log: Arc<Log>, machine: Arc<dyn StateMachine>, loader: SnapshotLoader) -> log::Result<Applier> {
        let mut applier = Applier { log, cursor: Cursor::default(), machine, loader };
        applier.resume().map_err(|error| log::Error::Failed(error.to_string()))?;
        Ok(applier)
    }

    /// Continues at the position of the database.
    fn resume(&mut self) -> Result<()> {
        let position: Position = self.machine.restore()?.1.map_or(Ok(Position::default()), |tail| decode("the log position", &tail))?;
        self.cursor = Cursor::at(position);
        *self.log.applied.lock() = position;
        Ok(())
    }

    /// Applies the commands that end at the cursor.
    pub fn apply(&self, entries: &[Entry]) -> Result<Vec<bytes::Bytes>> {
        let replies = self.machine.apply(entries, encode(&self.cursor.position).into()).map_err(|e| Error::Fatal(e.to_string()))?;
        *self.log.applied.lock() = self.cursor.position;
        Ok(replies)
    }

    pub async fn replay_until_elected(&mut self) -> Result<Term> {
        let (log, changed, mut watcher) = (self.log.clone(), Arc::new(Notify::new()), JoinSet::new());
        watcher.spawn_on(watch(log.etcd.clone(), changed.clone()), &log.etcd.runtime);
        let mut first_failure = None;

        loop {
            let step = self.step().await;
            let obstacle = match step {
                Err(Error::Fatal(why)) => return Err(Error::Fatal(why)),
                Err(error) => Some(error),
                Ok(None) => None,
                Ok(Some(term)) => {
                    log.note_contact(None);
                    return Ok(term);
                }
            };

            log.note_contact(obstacle.as_ref());
            if log.is_single() && first_failure.get_or_insert_with(Instant::now).elapsed() > 2 * log.etcd.takeover_wait() {
                return Err(obstacle.unwrap_or_else(|| Error::Fatal("another process leads the metadata in etcd".into())));
            }
            if obstacle.is_some() {
                sleep(RETRY_PAUSE).await;
            } else {
                sleep(READ_PAUSE).await;
                let _ = timeout(POLL_INTERVAL, changed.notified()).await;
            }
        }
    }

    /// Catches up, and campaigns if nobody leads.
    async fn step(&mut self) -> Result<Option<Term>> {
        let log = self.log.clone();
        let view = View::read(&log.etcd).await?;
        let Some(identity) = view.identity.as_ref().filter(|identity| identity.cluster == log.config.cluster) else {
            return Err(Error::Fatal(format!("{} no longer holds this cluster", log.etcd.address)));
        };
        let leader = view.lease.and(view.holder.clone()).map(|holder| (NodeId(holder.term.leader), holder.address));
        log.role.tell(|role| role.leadership.leader = leader);
        let snapshot = match (&view.holder, view.head, &view.snapshot) {
            (Some(_), Some(head), Some(snapshot)) => self.catch_up(head, snapshot).await.map(|()| snapshot.clone())?,
            (None, None, None) => self.begin_log(identity.seed).await?,
            _ => return Err(Error::Fatal(format!("keys below {} were deleted in etcd", log.etcd.key(STATE)))),
        };
        *log.snapshot.lock() = (snapshot.clone(), Instant::now());
        if view.lease.is_some() || log.config.clock.boot_ns() < log.role.get().abstain_until_ns {
            return Ok(None);
        }
        log.campaign(&view, self.cursor.position, &snapshot).await
    }

    /// Chooses where the log of an unused prefix starts.
    async fn begin_log(&mut self, seed: Option<NodeId>) -> Result<Image> {
        let mut start = self.cursor.position;
        if seed.is_none() && start != Position::default() {
            return Err(diverged());
        }
        if let Some(node) = seed {
            if node != self.log.config.node || start == Position::default() {
                return Err(Error::Unavailable(format!("the log has to continue from the local metadata of {node}")));
            }
            // Every other database is then behind the trimmed part, and installs the next snapshot.
            start.record = self.log.config.clock.wall_ns().max(start.record + 1);
            self.cursor = Cursor::at(start);
            self.apply(&[])?;
            self.machine.checkpoint().await?;
        }
        Ok(Image { number: 0, end: start, trimmed: start, stripes: Vec::new() })
    }

    async fn catch_up(&mut self, head: Position, snapshot: &Image) -> Result<()> {
        if head.record < self.cursor.position.record {
            return Err(diverged());
        }
        if self.cursor.position.record < snapshot.trimmed.record {
            (self.loader)(snapshot.stripes.clone()).await?;
            self.resume()?;
            tracing::info!("the local metadata was rebuilt from the snapshot at command {}", snapshot.end.index);
        }
        let etcd = self.log.etcd.clone();
        while self.cursor.position.record < head.record {
            for stored in read_page(&etcd, self.cursor.position, head).await? {
                let entries = self.cursor.advance(&content(&stored)?)?;
                if !entries.is_empty() {
                    self.apply(&entries)?;
                }
            }
        }
        if self.cursor.position == head { Ok(()) } else { Err(diverged()) }
    }
}

async fn read_page(etcd: &Arc<Etcd>, after: Position, end: Position) -> Result<Vec<etcd_client::KeyValue>> {
    let (first, count) = (after.record + 1, (end.record - after.record).min(PAGE_RECORDS));
    let page = etcd.get(&record_name(first), GetOptions::new().with_range(etcd.key(&record_name(first + count)))).await?;
    // If the leader has trimmed them meanwhile, the next attempt uses its snapshot.
    if page.len() as u64 == count { Ok(page) } else { Err(Error::Unavailable(format!("etcd lacks log records after {}", after.record))) }
}

/// Signals changes of the control keys until it is dropped.
async fn watch(etcd: Arc<Etcd>, changed: Arc<Notify>) {
    loop {
        let (key, options) = (etcd.key(STATE), WatchOptions::new().with_prefix());
        // Only reads decide whether an endpoint has failed.
        let opened = etcd.call(REQUEST_TIMEOUT, |client| async move { Ok(client.watch_client().watch(key, Some(options)).await) }).await;
        if let Ok(Ok(mut stream)) = opened {
            while matches!(timeout(WATCH_IDLE, stream.message()).await, Ok(Ok(Some(events))) if !events.canceled()) {
                changed.notify_one();
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}
