//! The write errors of a file.
//!
//! A loss is reported once to every handle that could have caused it, or else to the next one that opens the file. A drain of the mount
//! reports it too, unless a handle has. The log stays when the kernel forgets the file.

use crate::ledger::record::Record;
use crate::ledger::{Ledger, Note};
use crate::types::{Error, HandleId, Result};
use holdfast_objstore_proto::InodeId;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// Forgotten files whose losses are kept; beyond that the log has them.
const FILES_MAX: usize = 1 << 16;
/// Reads through other handles wait this long after the report. The program needs that time to stop its other processes.
pub(crate) const TIME_TO_STOP: Duration = Duration::from_secs(1);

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
    pub(crate) exempt: Vec<HandleId>,
    /// The file's owner at the loss, if it was known. The file itself may be lost too.
    pub(crate) owner: Option<u32>,
    note: Note,
}

impl ErrorLog {
    /// The log that the ledger has as `state`.
    pub(crate) fn adopt(state: u64, has_lost_updates: bool) -> Self {
        let reads = if state & 4 != 0 || has_lost_updates { Reads::Refused } else { Reads::Allowed };
        Self { seq: state >> 3, drained: state & 2 != 0, unseen: state & 1 != 0, reads, ..Self::default() }
    }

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

    /// The writes of the error number `seq` have arrived after all. A handle that was open at that time still reports it.
    pub(crate) fn withdraw(&mut self, seq: u64) {
        if self.seq == seq {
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

    /// What [`Self::drain`] would report.
    pub(crate) fn undrained(&self) -> Result<()> {
        if self.unseen && !self.drained { Err(self.last()) } else { Ok(()) }
    }

    /// The error that whoever drains the mount must hear of now.
    pub(crate) fn drain(&mut self) -> Result<()> {
        if !self.unseen || std::mem::replace(&mut self.drained, true) {
            return Ok(());
        }
        self.note.set(self.state());
        Err(self.last())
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

    /// Reports the first of the losses, and counts all as reported to a drain of the mount.
    pub fn drain(&mut self) -> Result<()> {
        self.files.values_mut().map(ErrorLog::drain).fold(Ok(()), Result::and)
    }

    pub fn undrained(&self) -> Result<()> {
        self.files.values().try_for_each(ErrorLog::undrained)
    }

    /// Reports the first of the losses, and counts only those of the user `uid` as reported.
    pub fn drain_for(&mut self, uid: u32) -> Result<()> {
        let report = |errors: &mut ErrorLog| if errors.owner == Some(uid) { errors.drain() } else { errors.undrained() };
        self.files.values_mut().map(report).fold(Ok(()), Result::and)
    }

    pub fn allow_reads(&mut self) {
        self.allow_reads_if(|_| true);
    }

    pub fn allow_reads_if(&mut self, is_chosen: impl Fn(&ErrorLog) -> bool) {
        self.files.retain(|_, errors| {
            if is_chosen(errors) {
                errors.allow_reads();
            }
            errors.is_pending()
        });
    }

    pub fn unreadable(&self) -> usize {
        self.files.values().filter(|errors| errors.reads == Reads::Refused).count()
    }

    /// See [`ErrorLog::dismiss_foreign`].
    pub fn dismiss_foreign(&mut self, ino: InodeId) -> bool {
        self.files.get(&ino).is_some_and(ErrorLog::is_foreign) && self.files.remove(&ino).is_some()
    }

    pub fn contains(&self, ino: InodeId) -> bool {
        self.files.contains_key(&ino)
    }

    /// The file is known again.
    pub fn withdraw(&mut self, ino: InodeId, seq: u64) {
        if self.files.get(&ino).is_some_and(|errors| errors.seq == seq) {
            self.files.remove(&ino);
        }
    }

    pub fn take(&mut self, ino: InodeId) -> Option<ErrorLog> {
        self.files.remove(&ino)
    }
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reads {
    #[default]
    Allowed,
    Refused,
    /// An `fsync` has reported the loss.
    Reported {
        through: HandleId,
        at: Instant,
    },
}

impl Reads {
    pub fn was_just_reported(self) -> bool {
        matches!(self, Self::Reported { at, .. } if at.elapsed() < TIME_TO_STOP)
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
    fn a_user_hears_of_every_loss_and_clears_only_its_own() {
        let mut unheard = Unheard::default();
        for (ino, owner) in [(1, 1000), (2, 1001)] {
            let mut log = ErrorLog { owner: Some(owner), ..ErrorLog::default() };
            log.record(Error::Io);
            unheard.keep(InodeId(ino), log);
        }

        assert_eq!([1000, 1000, 1002].map(|uid| unheard.drain_for(uid)), [Err(Error::Io); 3]);
        assert_eq!([1001, 1001, 1000].map(|uid| unheard.drain_for(uid)), [Err(Error::Io), Ok(()), Ok(())]);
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
