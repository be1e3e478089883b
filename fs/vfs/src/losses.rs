//! Records lost writes, and decides who learns of them: descriptors, authors, directories, or the whole mount by stopping.

mod authors;
mod directory_losses;
mod foreign_losses;
mod incomplete;
pub(crate) mod paths;
mod stop;
mod successors;
mod unreadable;
pub(crate) mod withdrawal;

use crate::error_log::ErrorLog;
use crate::inode::{Inode, State};
use crate::ledger::Ledger;
use crate::tables::Tables;
use crate::tables::session::Session;
use crate::types::{Error, Result};
use holdfast_objstore_base::failpoint;
use holdfast_objstore_proto::InodeId;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::Instant;

pub(crate) struct Losses {
    tables: Arc<Tables>,
    pub loss_counter: LossCounter,
    /// Those of the counted losses whose files have returned.
    withdrawn: AtomicU64,
    pub stop: stop::Stop,
    incomplete: incomplete::Incomplete,
    authors: authors::Authors,
    directory_losses: Mutex<directory_losses::DirectoryLosses>,
    foreign_losses: foreign_losses::ForeignLosses,
    successors: successors::Successors,
    lost_paths: Mutex<paths::History>,
    /// The mount that this one has replaced lost changes, and no administrator has heard of that.
    pub has_crash_report: AtomicBool,
}

impl Losses {
    pub fn new(tables: &Arc<Tables>) -> Arc<Self> {
        Arc::new(Self {
            tables: tables.clone(),
            loss_counter: LossCounter::new(tables.metrics().vfs_write_errors.clone(), tables.config.ledger.clone()),
            withdrawn: AtomicU64::new(0),
            stop: Default::default(),
            incomplete: Default::default(),
            authors: Default::default(),
            directory_losses: Mutex::default(),
            foreign_losses: Default::default(),
            successors: Default::default(),
            lost_paths: Mutex::default(),
            has_crash_report: AtomicBool::new(false),
        })
    }
}

/// Counts losses for one mount, and in the metric that all mounts of the process share.
#[derive(Clone)]
pub(crate) struct LossCounter {
    own: Counter,
    metric: Counter,
    latest: Arc<Mutex<Option<Instant>>>,
    pub ledger: Ledger,
    /// Held from the end of a session until its losses are recorded. It is locked before everything else.
    pub evicting: Arc<Mutex<()>>,
}

impl LossCounter {
    pub fn new(metric: Counter, ledger: Ledger) -> Self {
        Self { own: Counter::default(), metric, latest: Arc::default(), ledger, evicting: Arc::default() }
    }

    pub fn count(&self) {
        *self.latest.lock() = Some(Instant::now());
        self.own.inc();
        self.metric.inc();
    }
}

impl Losses {
    /// How often this mount has lost changes that it had accepted. An eviction counts once per file or directory.
    pub fn dropped_writes(&self) -> u64 {
        self.loss_counter.own.get().saturating_sub(self.withdrawn.load(Ordering::Relaxed))
    }

    /// While this is set, the sync of an ordinary user fails.
    pub fn set_crash_report(&self, is_pending: bool) {
        self.has_crash_report.store(is_pending, Ordering::Release);
    }

    /// The time since the latest of those losses.
    pub fn last_loss_age(&self) -> Option<Duration> {
        self.loss_counter.latest.lock().map(|at| at.elapsed())
    }

    /// The log that the previous process has left with `state`. `lost` is set if it had uncommitted changes, to the time of the last update.
    pub(crate) fn adopt_errors(&self, ino: InodeId, state: u64, lost: Option<u64>, ended_ns: u64) -> ErrorLog {
        let mut errors = ErrorLog::adopt(state, lost > Some(0));
        errors.lost_ns = lost.filter(|ns| *ns > 1).unwrap_or(ended_ns);
        errors.keep_in(&self.tables.config.ledger, ino);
        if lost.is_some() {
            errors.record(Error::Io);
        }
        if errors.is_pending() {
            self.loss_counter.count();
        }
        errors
    }

    /// A loss of which no handle and no drain of the mount has heard; counts as told.
    pub(crate) fn unheard_before(&self) -> Result<()> {
        let mut told = self.tables.unheard.lock().drain();
        self.tables.inodes.iter().for_each(|i| told = told.and(i.state.lock().errors.drain()));
        told
    }

    /// What [`Self::unheard_before`] would report.
    pub(crate) fn unheard(&self) -> Result<()> {
        let forgotten = self.tables.unheard.lock().undrained();
        forgotten.and_then(|()| self.tables.inodes.iter().try_for_each(|inode| inode.state.lock().errors.undrained()))
    }

    /// Records that written data is lost; what one eviction takes counts once.
    pub(crate) fn record_error(&self, s: &Session, inode: &Inode, e: Error) {
        self.record_loss(s, inode, e, |_| Vec::new());
    }

    /// [`Self::record_error`] where the `lost` ranges are known. The file then ends before the first that would be a new hole.
    pub(crate) fn record_loss(&self, s: &Session, inode: &Inode, e: Error, lost: impl FnOnce(&State) -> Vec<Range<u64>>) {
        let mut st = inode.state.lock();
        st.data.note_dropped_data();
        if s.is_over() && !st.data.note_loss_with(s.generation) {
            return;
        }
        failpoint::reached("vfs.write_lost");
        tracing::warn!(inode = %inode.ino, error = %e, "written data is lost");
        self.loss_counter.count();
        st.errors.keep_in(&self.tables.config.ledger, inode.ino);
        st.record_loss(e);
        let lost = lost(&st);
        if !s.is_over()
            && let Some(end) = st.shorten(lost)
        {
            drop(st);
            self.tables.runtime.spawn(self.tables.notify.inval_inode(self.tables.node_of(inode.ino), end as i64, 0));
        }
    }
}
