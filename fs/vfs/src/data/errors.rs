//! Written data that is lost: who has to hear of it.
//!
//! What always holds: a loss is told to every handle that could have caused it, once; to the next that opens the file when there was none; and to
//! whoever drains the mount, unless a handle has heard of it before. The kernel's forgetting a file takes nothing away from that.

use crate::data::unreadable::Reads;
use crate::inode::Inode;
use crate::ledger::{Ledger, Note, Record};
use crate::types::{Error, HandleId, Result};
use crate::vfs::Vfs;
use holdfast_objstore_proto::InodeId;
use prometheus_client::metrics::counter::Counter;
use std::collections::BTreeMap;

/// Forgotten files whose losses are kept; beyond that the log has them.
const FILES_MAX: usize = 1 << 16;

/// Write errors of one inode, each delivered once to every handle that was open, or to the next that opens.
#[derive(Debug, Default)]
pub struct ErrorLog {
    pub seq: u64,
    last: Option<Error>,
    unseen: bool,
    /// Whoever drained the mount has heard of it.
    drained: bool,
    /// The last error stands for writes of another mount.
    is_foreign: bool,
    reads: Reads,
    /// The boot time of the latest update that was lost, or else of the crash or eviction. 0 if there was none.
    pub(crate) lost_ns: u64,
    /// The read-only handles that may read although reads are refused.
    pub(super) exempt: Vec<HandleId>,
    note: Note,
}

impl ErrorLog {
    pub fn record(&mut self, error: Error) {
        self.seq += 1;
        self.last = Some(error);
        self.unseen = true;
        self.drained = false;
        self.is_foreign = false;
        self.exempt.clear();
        self.note.set(self.state());
    }

    /// Like [`Self::record`]. This mount has lost nothing, so a sync of the whole mount does not report it.
    pub(crate) fn record_foreign(&mut self, error: Error, lost_ns: u64) {
        let has_own_loss = self.is_pending() && !self.is_foreign;
        self.record(error);
        self.is_foreign = !has_own_loss;
        self.drained = !has_own_loss;
        self.lost_ns = self.lost_ns.max(lost_ns);
        self.note.set(self.state());
    }

    /// Counts the last error as reported if it stands for writes of another mount. Returns whether it does.
    pub(crate) fn dismiss_foreign(&mut self) -> bool {
        self.unseen &= !self.is_foreign;
        self.note.set(self.state());
        self.is_foreign
    }

    pub(crate) fn is_foreign(&self) -> bool {
        self.is_foreign
    }

    /// Call it before the first [`Self::record`].
    pub fn keep_in(&mut self, ledger: &Ledger, ino: InodeId) {
        if !self.note.is_kept() {
            self.note = ledger.note(|| Record::Errors { state: self.state(), ino });
        }
    }

    fn state(&self) -> u64 {
        self.seq << 3 | u64::from(self.reads == Reads::Refused) << 2 | u64::from(self.drained) << 1 | u64::from(self.unseen)
    }

    pub(crate) fn reads(&self) -> Reads {
        self.reads
    }

    pub(crate) fn set_reads(&mut self, reads: Reads) {
        self.reads = reads;
        self.note.set(self.state());
    }

    /// Counts a loss of updates as reported.
    pub(crate) fn allow_reads(&mut self) {
        if self.reads == Reads::Refused {
            self.unseen = false;
            self.set_reads(Reads::Allowed);
        }
    }

    /// Whether the log must outlive its inode.
    pub(crate) fn is_pending(&self) -> bool {
        self.unseen || self.reads == Reads::Refused
    }

    /// What a new handle has already seen.
    pub fn at_open(&self) -> u64 {
        if self.unseen { self.seq - 1 } else { self.seq }
    }

    /// The last error, without its counting as delivered.
    pub fn last(&self) -> Error {
        self.last.unwrap_or(Error::Io)
    }

    /// No handle has heard of the last error.
    pub fn is_unseen(&self) -> bool {
        self.unseen
    }

    /// The error a handle that has seen up to `seen` must report now.
    pub fn check(&mut self, seen: &mut u64) -> Result<()> {
        if *seen >= self.seq {
            return Ok(());
        }
        *seen = self.seq;
        self.unseen = false;
        self.note.set(self.state());
        Err(self.last())
    }

    /// The error that whoever drains the mount must hear of now.
    fn drain(&mut self) -> Result<()> {
        if !self.unseen || std::mem::replace(&mut self.drained, true) {
            return Ok(());
        }
        self.note.set(self.state());
        Err(self.last())
    }
}

/// Counts losses for one mount, and in the metric that all mounts of the process share.
#[derive(Clone)]
pub(crate) struct Losses {
    own: Counter,
    metric: Counter,
    pub ledger: Ledger,
}

impl Losses {
    pub fn new(metric: Counter, ledger: Ledger) -> Self {
        Self { own: Counter::default(), metric, ledger }
    }

    pub fn count(&self) {
        self.own.inc();
        self.metric.inc();
    }
}

/// Losses of files that nobody has open and the kernel has forgotten.
#[derive(Default)]
pub(crate) struct Unheard {
    files: BTreeMap<InodeId, ErrorLog>,
}

impl Unheard {
    pub fn keep(&mut self, ino: InodeId, errors: ErrorLog) {
        if self.files.len() == FILES_MAX
            && let Some((oldest, _)) = self.files.pop_first()
        {
            tracing::error!(inode = %oldest, "written data is lost, and nobody was told");
        }
        self.files.insert(ino, errors);
    }

    pub fn allow_reads(&mut self) {
        self.files.retain(|_, errors| {
            errors.allow_reads();
            errors.is_pending()
        });
    }

    pub fn unreadable(&self) -> usize {
        self.files.values().filter(|errors| errors.reads == Reads::Refused).count()
    }

    pub fn contains(&self, ino: InodeId) -> bool {
        self.files.contains_key(&ino)
    }

    /// The file is known again.
    pub fn take(&mut self, ino: InodeId) -> Option<ErrorLog> {
        self.files.remove(&ino)
    }
}

impl Vfs {
    /// How often this mount has lost changes that it had accepted. An eviction counts once per file or directory.
    pub fn dropped_writes(&self) -> u64 {
        self.data.losses.own.get()
    }

    /// The log that the previous process has left with `state`. `lost` is set if it had uncommitted changes, to the time of the last update.
    pub(crate) fn adopt_errors(&self, ino: InodeId, state: u64, lost: Option<u64>, ended_ns: u64) -> ErrorLog {
        let reads = if state & 4 != 0 || lost > Some(0) { Reads::Refused } else { Reads::Allowed };
        let mut errors = ErrorLog { seq: state >> 3, drained: state & 2 != 0, unseen: state & 1 != 0, reads, ..ErrorLog::default() };
        errors.lost_ns = lost.filter(|ns| *ns > 1).unwrap_or(ended_ns);
        errors.keep_in(&self.config.ledger, ino);
        if lost.is_some() {
            errors.record(Error::Io);
        }
        if errors.is_pending() {
            self.data.losses.count();
        }
        errors
    }

    /// Refuses a page that a mapping dirtied in the evicted session `generation`. The kernel reports the error to the file's descriptors.
    pub(crate) fn refuse_mapped_page(&self, inode: &Inode, generation: u64) -> Error {
        if inode.state.lock().data.lost_with.replace(generation) != Some(generation) {
            self.data.losses.count();
        }
        self.stop_for_mapped_page(inode.ino);
        Error::Io
    }

    /// A loss of which no handle and no drain of the mount has heard; counts as told.
    pub(crate) fn unheard_before(&self) -> Result<()> {
        let mut told = Ok(());
        self.data.unheard.lock().files.values_mut().for_each(|e| told = told.and(e.drain()));
        self.inodes.iter().for_each(|i| told = told.and(i.state.lock().errors.drain()));
        told
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_is_reported_once_per_handle_and_to_the_next_opener_when_nobody_saw_it() {
        let mut log = ErrorLog::default();
        let (mut a, mut b) = (log.at_open(), log.at_open());
        log.record(Error::NoSpace);
        let mut late = log.at_open();
        assert_eq!(log.check(&mut a), Err(Error::NoSpace));
        assert_eq!(log.check(&mut a), Ok(()));
        assert_eq!(log.check(&mut b), Err(Error::NoSpace));
        assert_eq!(log.check(&mut late), Err(Error::NoSpace));
        let mut later = log.at_open();
        assert_eq!(log.check(&mut later), Ok(()));
    }

    #[test]
    fn a_drain_hears_once_of_what_no_handle_has_heard() {
        let mut log = ErrorLog::default();
        let mut seen = log.at_open();
        log.record(Error::NoSpace);
        assert_eq!((log.drain(), log.drain()), (Err(Error::NoSpace), Ok(())));
        assert_eq!(log.check(&mut seen), Err(Error::NoSpace), "a handle hears of it all the same");
        log.record(Error::Io);
        assert_eq!(log.check(&mut seen), Err(Error::Io));
        assert_eq!(log.drain(), Ok(()));
    }

    #[test]
    fn what_is_lost_of_a_forgotten_file_is_kept_for_its_next_opener() {
        let mut unheard = Unheard::default();
        let mut log = ErrorLog::default();
        log.record(Error::NoSpace);
        unheard.keep(InodeId(7), log);
        let mut back = unheard.take(InodeId(7)).unwrap();
        let mut seen = back.at_open();
        assert_eq!(back.check(&mut seen), Err(Error::NoSpace));
        assert!(unheard.take(InodeId(7)).is_none());
    }
}
