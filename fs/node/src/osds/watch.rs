//! Finds disks that fail while no request uses them, and closes what is open on every failed disk.
//!
//! Each OSD is probed, and so is each directory with metadata. Each has a loop of its own, so a disk that hangs delays no other.
//! Only an error of the device or its filesystem counts. A shortage of the process and a missing file decide nothing.

use super::OsdTable;
use futures::stream::{FuturesUnordered, StreamExt};
use holdfast_meta_log::Blocking;
use holdfast_meta_server::superblock;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::disk::{self, Disk, DiskError, probe_any};
use holdfast_objstore_host::layout::FILE;
use holdfast_objstore_host::state::OsdState;
use holdfast_objstore_proto::OsdId;
use holdfast_objstore_proto::shard::ShardService;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};

const TICK: Duration = Duration::from_secs(1);
/// One seek in this time takes less than a thousandth of a busy hard disk.
const PROBE_EVERY: Duration = Duration::from_secs(10);
/// A failure starts a rebuild, so the errors must last. This many probes must fail in a row, with this pause between them.
const FAILURES_MIN: u32 = 3;
const RETRY_AFTER: Duration = Duration::from_secs(2);

/// What the process does about its data directories.
pub trait Directories: Sync {
    /// No OSD and no metadata database uses the directory any more.
    fn unlock(&self, dir: &Path);
    /// Closes the metadata files of a directory whose disk has failed. It is repeated while the disk fails.
    fn close_metadata<'a>(&'a self, dir: &'a Path) -> BoxFuture<'a, ()>;
    /// The failed directory holds the metadata database. Called once per failure.
    fn on_home_failed<'a>(&'a self, why: &'a str) -> BoxFuture<'a, ()>;
}

pub struct DiskWatch {
    table: Arc<OsdTable>,
    disk: Arc<dyn Disk>,
    blocking: Blocking,
    failed: Mutex<BTreeSet<PathBuf>>,
    /// One probe at a time for each directory, so that a disk that hangs holds one thread.
    turns: Mutex<BTreeMap<PathBuf, Arc<tokio::sync::Mutex<()>>>>,
}

/// When a disk is probed next, and how many probes have failed in a row.
struct Schedule {
    due: Instant,
    failures: u32,
}

impl Schedule {
    fn new() -> Schedule {
        Schedule { due: Instant::now() + PROBE_EVERY, failures: 0 }
    }

    fn is_due(&self) -> bool {
        Instant::now() >= self.due
    }

    /// Takes the fault that a probe has found, if any. Returns it once the disk counts as failed.
    fn record(&mut self, fault: Option<DiskError>) -> Option<DiskError> {
        self.failures = if fault.is_some() { self.failures.saturating_add(1) } else { 0 };
        let is_in_doubt = (1..FAILURES_MIN).contains(&self.failures);
        self.due = Instant::now() + if is_in_doubt { RETRY_AFTER } else { PROBE_EVERY };
        fault.filter(|_| !is_in_doubt)
    }
}

impl DiskWatch {
    pub fn new(table: Arc<OsdTable>, disk: Arc<dyn Disk>, blocking: Blocking) -> DiskWatch {
        DiskWatch { table, disk, blocking, failed: Mutex::default(), turns: Mutex::default() }
    }

    /// Whether the disk of a data directory has failed.
    pub fn has_failed(&self, dir: &Path) -> bool {
        self.failed.lock().contains(dir)
    }

    /// Probes the directory with the metadata database now. Cancel-safe.
    pub async fn probe_home(&self) -> disk::Result<()> {
        let home = self.table.layout().home().to_path_buf();
        self.probe(&home).await
    }

    /// Runs until it is dropped.
    pub async fn run(&self, directories: &dyn Directories) {
        let mut loops: FuturesUnordered<BoxFuture<'_, ()>> = FuturesUnordered::new();
        let mut osds: BTreeMap<OsdId, Weak<OsdState>> = BTreeMap::new();
        let mut dirs = BTreeSet::new();

        loop {
            for state in self.table.list() {
                let known = osds.insert(state.id, Arc::downgrade(&state));
                if known.is_none_or(|known| known.as_ptr() != Arc::as_ptr(&state)) {
                    loops.push(Box::pin(self.watch_osd(state)));
                }
            }
            for dir in self.table.layout().dirs {
                if dirs.insert(dir.clone()) {
                    loops.push(Box::pin(self.watch_directory(dir, directories)));
                }
            }

            let next = Instant::now() + TICK;
            loop {
                tokio::select! {
                    biased;
                    Some(()) = loops.next() => {}
                    () = sleep_until(next) => break,
                }
            }
        }
    }

    /// Ends when the OSD has failed or was stopped, and its files are closed.
    async fn watch_osd(&self, state: Arc<OsdState>) {
        let Some(osd) = &state.osd else { return };
        let mut schedule = Schedule::new();
        let why = loop {
            sleep(TICK).await;
            if let Some(why) = osd.failure() {
                break why;
            }
            // A probe that hangs gets the OSD given up like any other call.
            if schedule.is_due()
                && let Ok(error) = state.service().probe().await
                && let Some(fault) = schedule.record(error.filter(|error| self.is_fault(error)))
            {
                tracing::error!("{} is out of service: its disk has failed: {fault}", state.id);
                osd.note_disk_failure();
                break format!("its disk has failed: {fault}");
            }
        };
        osd.stop(&why).await;
    }

    async fn watch_directory(&self, dir: PathBuf, directories: &dyn Directories) {
        let mut schedule = Schedule::new();
        loop {
            sleep(TICK).await;
            // A replacement takes the lock of its directory while it holds the change lock.
            if self.has_only_failed_osds(&dir)
                && !self.is_kept_for_metadata(&dir)
                && let Ok(_no_change) = self.table.change.try_lock()
            {
                directories.unlock(&dir);
            }

            if !schedule.is_due() {
                continue;
            }
            if !self.needs_probes(&dir) {
                self.failed.lock().remove(&dir);
                schedule = Schedule::new();
                continue;
            }

            let probed = self.probe(&dir).await;
            if probed.is_ok() {
                self.failed.lock().remove(&dir);
            }
            if let Some(fault) = schedule.record(probed.err().filter(|error| self.is_fault(error))) {
                self.give_up(&dir, fault, directories).await;
            }
        }
    }

    async fn give_up(&self, dir: &Path, fault: DiskError, directories: &dyn Directories) {
        let Ok(no_change) = self.table.change.try_lock() else { return };
        if !self.needs_probes(dir) {
            return;
        }
        let is_new = self.failed.lock().insert(dir.into());
        directories.unlock(dir);
        drop(no_change);
        let why = format!("the disk of {} has failed: {fault}", dir.display());
        if is_new {
            tracing::error!("{why}");
        }
        directories.close_metadata(dir).await;
        if is_new && self.table.layout().home() == dir {
            directories.on_home_failed(&why).await;
        }
    }

    async fn probe(&self, dir: &Path) -> disk::Result<()> {
        let turn = self.turns.lock().entry(dir.into()).or_default().clone();
        let turn = turn.lock_owned().await;
        let disk = self.disk.clone();
        let dir = dir.to_path_buf();
        let probe = move || {
            let _turn = turn;
            match probe_directory(&*disk, &dir.join("meta")) {
                Err(error) if error.is_not_found() => disk.probe(&dir.join(FILE)),
                probed => probed,
            }
        };
        match self.blocking {
            Blocking::Here => probe(),
            // A probe is cancelled only when the process ends.
            Blocking::Pool => tokio::task::spawn_blocking(probe).await.unwrap_or(Ok(())),
        }
    }

    /// A disk that only refuses writes stays in service if nothing else has its data, so that the data can still be copied away.
    fn is_fault(&self, error: &DiskError) -> bool {
        if !error.is_read_only() {
            return error.is_disk_fault();
        }
        let layout = self.table.layout();
        let devices: BTreeSet<_> = self.table.list().iter().filter_map(|osd| osd.device()).collect();
        layout.is_replicated() || layout.metadata_parity() > 0 && devices.len() > 1
    }

    /// While an OSD serves in a directory, its probes cover that disk. Afterwards a copy of the metadata log may still be open there.
    fn needs_probes(&self, dir: &Path) -> bool {
        self.is_kept_for_metadata(dir) || self.has_only_failed_osds(dir)
    }

    fn is_kept_for_metadata(&self, dir: &Path) -> bool {
        let layout = self.table.layout();
        layout.home() == dir || layout.is_on_devices()
    }

    /// An OSD that only hangs does not count, because it may return.
    fn has_only_failed_osds(&self, dir: &Path) -> bool {
        let mut osds = self.table.list();
        osds.retain(|osd| osd.path.parent() == Some(dir));
        !osds.is_empty() && osds.iter().all(|osd| osd.was_open() && osd.failure().is_some() && !osd.service().may_return())
    }
}

/// Probes the database and the log in a metadata directory. Blocks.
pub fn probe_directory(disk: &dyn Disk, meta: &Path) -> disk::Result<()> {
    probe_any(disk, &[superblock::state_path(meta), meta.join("wal").join("00000000.segment")])
}

#[cfg(test)]
mod tests;
