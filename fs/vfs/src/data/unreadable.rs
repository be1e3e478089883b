//! A file that has lost updates refuses reads until `fsync` has reported the loss.
//!
//! A database writes a page, drops it from its own cache and reads it again later. If that read returned the older contents, the database
//! would log and commit changes to them. An error from `write` or `close` does not make it recover. Only one from `fsync` does.
//! A program that started after the lost updates has nothing to build on, and reads what has survived.

use crate::handle::Handle;
use crate::inode::{Inode, State};
use crate::types::{Error, HandleId, OpenReply, Result};
use crate::vfs::Vfs;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

/// Reads through other handles wait this long after the report. The program needs that time to stop its other processes.
const TIME_TO_STOP: Duration = Duration::from_secs(1);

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

impl Handle {
    /// Whether its program may read back what it writes, and change it in place.
    pub(crate) fn updates(&self) -> bool {
        self.flags & (libc::O_ACCMODE | libc::O_APPEND) == libc::O_RDWR
    }

    /// Call it at the release. A program that has lost its lock opens the file again and cannot expect the same contents.
    pub(crate) fn allow_reads_if_lock_was_lost(&self) {
        if self.updates() && self.check_lock().is_err() {
            self.inode.end_refusal();
        }
    }
}

impl Inode {
    pub(crate) fn end_refusal(&self) {
        let errors = &mut self.state.lock().errors;
        if errors.reads() == Reads::Refused {
            errors.set_reads(Reads::Allowed);
        }
    }

    /// Call it after the contents or the size were read, because a loss can happen during the read.
    pub(crate) async fn check_readable(&self, through: HandleId) -> Result<()> {
        loop {
            let reads = self.state.lock().errors.reads();
            match reads {
                Reads::Refused if self.state.lock().errors.exempt.contains(&through) => return Ok(()),
                Reads::Refused => return Err(Error::Io),
                Reads::Reported { through: told, at } if told != through && reads.was_just_reported() => {
                    Box::pin(tokio::time::sleep_until(at + TIME_TO_STOP)).await;
                }
                _ => return Ok(()),
            }
        }
    }

    /// Reports the loss of updates, whatever the handle has reported before.
    pub(crate) fn report_lost_updates(&self, through: HandleId) -> Result<()> {
        let errors = &mut self.state.lock().errors;
        if errors.reads() != Reads::Refused {
            return Ok(());
        }
        errors.set_reads(Reads::Reported { through, at: Instant::now() });
        Err(errors.last())
    }
}

impl State {
    /// Records a loss of this inode's unsynced changes.
    pub(crate) fn record_loss(&mut self, error: Error) {
        self.errors.record(error);
        self.errors.lost_ns = self.updated_ns();
        if self.updated_ns() > 0 {
            self.errors.set_reads(Reads::Refused);
        }
    }
}

impl Vfs {
    /// Lets a program that started after the file's lost changes use the handle that its `thread` has just opened.
    pub(crate) async fn admit_later_program(&self, thread: u32, inode: &Inode, opened: &mut OpenReply) {
        let (seq, lost_ns) = match &inode.state.lock().errors {
            errors if errors.is_pending() && errors.lost_ns > 0 => (errors.seq, errors.lost_ns),
            _ => return,
        };
        let program = self.notify.lineage(thread).await.into_iter().find(|task| task.begins_program);
        let Some(handle) = self.handle(opened.handle).ok().filter(|_| program.is_some_and(|task| task.started_ns > lost_ns)) else {
            return;
        };
        let others =
            self.handles.iter().filter(|other| other.inode.ino == inode.ino && *other.key() != opened.handle.0 && !other.is_in_doubt());
        let others = Vec::from_iter(others.map(|other| HandleId(*other.key())));
        let mut st = inode.state.lock();
        let is_refused = st.errors.reads() == Reads::Refused;
        let has_earlier_user = others.iter().any(|id| !st.errors.exempt.contains(id));
        if st.errors.seq != seq || is_refused && has_earlier_user {
            return;
        }
        if handle.updates() {
            st.errors.set_reads(Reads::Allowed);
            drop(st);
            handle.skip_errors(seq);
        } else if is_refused {
            // A reader may be a backup beside the database, which must not find these pages in the kernel's cache.
            opened.direct_io = true;
            st.errors.exempt = others;
            st.errors.exempt.push(opened.handle);
        }
    }

    /// `syncfs` stands for an `fsync` of each closed file, as a database uses it at its start. An unrelated `sync` looks the same, so
    /// nothing changes while the user `uid` owns such a file that is open. For root, every file counts.
    pub(crate) async fn allow_reads_of_closed_files(&self, uid: u32) {
        let unreadable = self.inodes.iter().filter(|inode| inode.state.lock().errors.reads() == Reads::Refused).map(|inode| inode.clone());
        let unreadable = Vec::from_iter(unreadable);
        if unreadable.is_empty() && self.data.unheard.lock().unreadable() == 0 {
            return;
        }
        let in_use = BTreeSet::from_iter(self.handles.iter().filter(|handle| !handle.is_in_doubt()).map(|handle| handle.inode.ino));
        let (open, closed): (Vec<_>, Vec<_>) = unreadable.into_iter().partition(|inode| in_use.contains(&inode.ino));
        for inode in open {
            if uid == 0 || self.current_attr(&inode).await.is_ok_and(|attr| attr.uid == uid) {
                return;
            }
        }
        closed.iter().for_each(|inode| inode.state.lock().errors.allow_reads());
        self.data.unheard.lock().allow_reads();
    }

    /// The files that refuse reads.
    pub fn unreadable_files(&self) -> usize {
        let loaded = self.inodes.iter().filter(|inode| inode.state.lock().errors.reads() == Reads::Refused).count();
        loaded + self.data.unheard.lock().unreadable()
    }
}
