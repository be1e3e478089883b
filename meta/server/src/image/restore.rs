//! Putting an image in the place of a state that is lost or damaged.
//!
//! What always holds: the folder says that it is being formatted until everything is durable; the incarnation is above any that was used,
//! so no new stripe gets the id of an old one; the folder says that it was restored until an operator confirms, and until then
//! nothing that the state does not know is deleted.
//! What it leaves out: asking the operator, and the data (what was deleted since the image is gone).

use super::export::check_rows;
use super::format::{Head, Reader, staged_stripe};
use crate::metrics::Metrics;
use crate::state::{Mark, Overlay, State, StateConfig, Store, encode_request};
use crate::superblock::{self, ClusterId, Found};
use bytes::Bytes;
use holdfast_meta_core::check::Rules;
use holdfast_meta_core::{SERVICE_EPOCH, SERVICE_SESSION, StateError, hold, raise_incarnation};
use holdfast_meta_log::{Blocking, Error as LogError, raft};
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::disk::{Disk, DiskError, Open};
use holdfast_objstore_proto::meta::{Command, Inline, Request};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Rows are committed in batches of about so many bytes.
const BATCH_BYTES: usize = 16 << 20;
/// Rows are written and checked in key order, so a larger page cache gains nothing.
const CACHE_BYTES: usize = 16 << 20;
/// Inline bytes are logged again in commands of about so many.
const PIECE_BYTES: usize = 1 << 20;
/// Incarnations count seconds from here at least (2020-01-01): two restores of one image never use the same.
const SECONDS_FROM: u64 = 1_577_836_800;

/// The least incarnation of a state that takes the place of a later one at this time.
pub fn incarnation_at(wall_ns: u64) -> u32 {
    u32::try_from((wall_ns / 1_000_000_000).saturating_sub(SECONDS_FROM)).unwrap_or(0)
}

#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error("the image cannot be used: {0}")]
    Image(#[from] std::io::Error),
    #[error("the image is of another cluster")]
    OtherCluster,
    #[error("the database in the image is inconsistent: {0}")]
    Unsound(String),
    #[error(transparent)]
    State(#[from] StateError),
    #[error(transparent)]
    Log(#[from] LogError),
}

/// Cuts inline bytes into commands of a sensible size.
fn pieces(staged: Vec<Inline>) -> Vec<Vec<Inline>> {
    let mut pieces: Vec<Vec<Inline>> = Vec::new();
    let mut bytes = usize::MAX;
    for inline in staged {
        bytes = bytes.saturating_add(inline.data.len());
        if bytes > PIECE_BYTES {
            pieces.push(Vec::new());
            bytes = inline.data.len();
        }
        pieces.last_mut().expect("just pushed").push(inline);
    }
    pieces
}

/// What was restored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Restored {
    pub rows: u64,
    pub applied: u64,
    pub incarnation: u32,
}

/// What can still be read of the metadata in a folder and its log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Newest {
    /// Index of the last command, and when it was stamped (wall nanoseconds, where known).
    pub log: Option<(u64, i64)>,
    /// What keeps it from being used, a sentence each; empty: it looks whole.
    pub faults: Vec<String>,
}

/// Where copies of the log of the metadata in `dir` may lie.
pub(super) fn log_dirs(dir: &Path, log: &raft::Config) -> Vec<PathBuf> {
    if log.mirrors.dirs.is_empty() { vec![superblock::wal_path(dir)] } else { log.mirrors.dirs.clone() }
}

/// Looks at a folder's metadata without changing it, as far as it can be read.
pub async fn newest(disk: &Arc<dyn Disk>, dir: &Path, cluster: ClusterId, log: &raft::Config) -> Newest {
    let mut found = Newest::default();
    match superblock::inspect(&**disk, dir) {
        Ok(Found::Ready(c)) if c == cluster => {}
        Ok(Found::HalfFormatted(_) | Found::HalfRebuilt(_)) => {
            found.faults.push(format!("{} was left half made by a restore that was cut short: run it again", dir.display()))
        }
        Ok(other) => found.faults.push(format!("{} {}", dir.display(), other.fault())),
        Err(e) => found.faults.push(e.to_string()),
    }
    if !disk.exists(&superblock::state_path(dir)) {
        found.faults.push(format!("{} is missing", superblock::state_path(dir).display()));
    }
    let copies = raft::mirror::Config { dirs: log_dirs(dir, log), ..log.mirrors.clone() };
    found.log = raft::span(disk, &copies).await.map(|s| (s.last, s.now_ns));
    if found.log.is_none() {
        found.faults.push("no copy of the metadata log can be read".into());
    }
    found
}

/// Makes `dir` hold the state in `image`, with an empty log behind it. Whatever metadata was there is gone; a state file is kept under the
/// name `state.redb.before.N`, the first that is free. Calls `progress` with the rows written so far.
/// `above`: the highest incarnation that is known of the cluster.
pub async fn restore<R: Read>(
    disk: Arc<dyn Disk>,
    dir: &Path,
    cluster: ClusterId,
    above: u32,
    image: Reader<R>,
    clock: Arc<dyn Clock>,
    log: raft::Config,
    progress: impl FnMut(u64),
) -> Result<Restored, RestoreError> {
    let head = image.head().clone();
    if head.cluster != cluster {
        return Err(RestoreError::OtherCluster);
    }
    if head.behind.is_some() {
        return Err(RestoreError::Image(std::io::Error::other("it is a part of a snapshot, not a backup")));
    }
    let mut restoring = Restoring::begin(disk, dir, head, log)?;
    restoring.load(image, |key, value| Some(hold::restored_value(key, value)), progress).await?;
    restoring.finish(above, clock).await
}

/// A new database that is being filled.
pub(super) struct Restoring<'a> {
    disk: Arc<dyn Disk>,
    dir: &'a Path,
    head: Head,
    log: raft::Config,
    store: Store,
    batch: Overlay,
    staged: Vec<Inline>,
    rows: u64,
}

impl<'a> Restoring<'a> {
    pub fn begin(disk: Arc<dyn Disk>, dir: &'a Path, head: Head, log: raft::Config) -> Result<Self, RestoreError> {
        disk.create_dir_all(dir)?;
        superblock::write_begun(&*disk, dir, head.cluster)?;
        let path = superblock::state_path(dir);
        if disk.exists(&path) {
            superblock::set_state_aside(&*disk, dir)?;
        }
        let file = disk.open(&path, Open::CreateNew)?;
        disk.sync_dir(dir)?;
        let store = Store::open(file, CACHE_BYTES, log.log.blocking)?;
        Ok(Self { disk, dir, head, log, store, batch: Overlay::default(), staged: Vec::new(), rows: 0 })
    }

    /// `convert` gives the value under which a row is restored, if it is.
    pub async fn load(
        &mut self,
        mut image: Reader<impl Read>,
        convert: fn(&[u8], Bytes) -> Option<Bytes>,
        mut progress: impl FnMut(u64),
    ) -> Result<(), RestoreError> {
        while image.block(|key, value| match staged_stripe(key) {
            Some(stripe) => self.staged.extend(value.map(|data| Inline { stripe, data })),
            None => self.batch.set(key, value.and_then(|value| convert(key, value))),
        })? {
            if self.batch.bytes() >= BATCH_BYTES {
                self.commit().await?;
                progress(self.rows + image.rows());
            }
        }
        self.rows += image.rows();
        progress(self.rows);
        Ok(())
    }

    async fn commit(&mut self) -> Result<(), StateError> {
        let mark = Mark { applied: self.head.applied, tail: self.head.tail.clone() };
        self.store.fold(&std::mem::take(&mut self.batch), &mark, |_| std::future::ready(())).await
    }

    pub async fn finish(mut self, above: u32, clock: Arc<dyn Clock>) -> Result<Restored, RestoreError> {
        self.commit().await?;
        let Self { disk, dir, head, log, store, staged, rows, .. } = self;
        check(&store, disk.clone(), dir.to_path_buf()).await?;
        let state = State::open(store, StateConfig::default(), Metrics::default())?;
        let incarnation =
            state.update(|kv| raise_incarnation(kv, incarnation_at(clock.wall_ns().max(head.wall_ns)).max(above.saturating_add(1))))?;
        state.checkpoint().await?;
        let wal = superblock::wal_path(dir);
        let mut log = raft::Config { create: true, group: None, ..log };
        log.mirrors.behind_state = true;
        let log = raft::open(disk.clone(), vec![wal], log, clock, state.clone()).await?;
        // Small writes that no pack has go into the new log, where the state looks for them.
        for piece in pieces(staged) {
            let command = Command::Restage { inline: piece };
            let request = Request { session: SERVICE_SESSION, epoch: SERVICE_EPOCH, seq: 0, acked: 0, command, callers: None };
            log.propose(encode_request(&request).map_err(StateError::new)?).await?;
        }
        log.shutdown().await;
        state.close().await?;
        superblock::write_restored(&*disk, dir, head.cluster)?;
        Ok(Restored { rows, applied: head.applied, incarnation })
    }
}

async fn check(store: &Store, disk: Arc<dyn Disk>, dir: PathBuf) -> Result<(), RestoreError> {
    let rows = store.snapshot()?.ok_or_else(|| RestoreError::Unsound("it has no rows".into()))?;
    let check = move || check_rows(&rows, Rules::Structure, &*disk, &dir);
    let complaints = match store.blocking() {
        Blocking::Here => check()?,
        Blocking::Pool => tokio::task::spawn_blocking(check).await.map_err(|e| StateError::new(e.to_string()))??,
    };
    complaints.into_iter().next().map_or(Ok(()), |first| Err(RestoreError::Unsound(first)))
}
