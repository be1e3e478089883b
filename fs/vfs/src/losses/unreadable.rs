//! A file that has lost updates refuses reads until `fsync` has reported the loss.
//!
//! A database writes a page, drops it from its own cache and reads it again later. If that read returned the older contents, the database
//! would log and commit changes to them. An error from `write` or `close` does not make it recover. Only one from `fsync` does.
//! A program that started after the lost updates has nothing to build on, and reads what has survived.

use crate::error_log::{Reads, TIME_TO_STOP};
use crate::handle::Handle;
use crate::inode::{Inode, State};
use crate::losses::Losses;
use crate::types::{Error, HandleId, OpenReply, Result};
use tokio::time::Instant;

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
        self.errors.owner = self.attr.as_ref().map(|attr| attr.uid).or(self.errors.owner);
        self.errors.record(error);
        self.errors.lost_ns = self.updated_ns();
        if self.updated_ns() > 0 {
            self.errors.set_reads(Reads::Refused);
        }
    }
}

impl Losses {
    /// Lets a program that started after the file's lost changes use the handle that its `thread` has just opened.
    pub(crate) async fn admit_later_program(&self, thread: u32, inode: &Inode, opened: &mut OpenReply) {
        if let Ok(handle) = self.tables.handle(opened.handle) {
            handle.opener.get_or_init(|| thread);
            let is_foreign = inode.state.lock().errors.is_foreign();
            if is_foreign && handle.writable() {
                return Box::pin(self.exempt_if_successor(&handle)).await;
            }
            if !handle.writable() && self.has_foreign_loss(inode) {
                Box::pin(self.count_reads_for_program(thread, &handle)).await;
            }
        }

        let (seq, lost_ns) = match &inode.state.lock().errors {
            errors if errors.is_pending() && errors.lost_ns > 0 => (errors.seq, errors.lost_ns),
            _ => return,
        };
        let program = self.tables.notify.lineage(thread).await.into_iter().find(|task| task.begins_program);
        let Some(handle) = self.tables.handle(opened.handle).ok().filter(|_| program.is_some_and(|task| task.started_ns > lost_ns)) else {
            return;
        };
        let others = self
            .tables
            .handles
            .iter()
            .filter(|other| other.inode.ino == inode.ino && *other.key() != opened.handle.0 && !other.is_in_doubt());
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

    /// The files that refuse reads.
    pub fn unreadable_files(&self) -> usize {
        let loaded = self.tables.inodes.iter().filter(|inode| inode.state.lock().errors.reads() == Reads::Refused).count();
        loaded + self.tables.unheard.lock().unreadable()
    }
}
