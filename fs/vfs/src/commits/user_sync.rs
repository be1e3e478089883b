//! `holdfast admin sync` of an ordinary user. It reports every loss, but other users and the administrator must still hear of theirs.

use crate::commits::Commits;
use crate::error_log::Reads;
use crate::inode::Inode;
use crate::types::{Error, Result};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

impl Commits {
    /// Makes everything durable, as [`Self::syncfs`] does. Only the losses of files that `uid` owns then count as reported.
    pub async fn sync_for_user(&self, uid: u32) -> Result<()> {
        let session = self.tables.current_session();
        // A loss is recorded on the inodes, and reported below.
        let _ = session.queue.drain().await;
        let mut outcome: Result<()> = self.sync_active_inodes().await.into_iter().collect();
        self.delegations.await_recorded_losses(&session);

        // Before the next await, during which a loss can move between its inode and the table.
        outcome = outcome.and(self.tables.unheard.lock().drain_for(uid));
        let affected = self.tables.inodes.iter().filter(|inode| inode.state.lock().errors.is_pending());
        let affected: Vec<Arc<Inode>> = affected.map(|inode| inode.clone()).collect();
        for inode in &affected {
            outcome = outcome.and(inode.state.lock().errors.undrained());
        }

        let mut own = Vec::new();
        for inode in affected {
            if self.owner_of_loss(&inode).await == Some(uid) {
                outcome = outcome.and(inode.state.lock().errors.drain());
                own.push(inode);
            }
        }
        self.allow_reads_of_own_files(uid, &own);

        if self.losses.has_crash_report.load(Ordering::Acquire) { Err(Error::Io) } else { outcome }
    }

    async fn owner_of_loss(&self, inode: &Inode) -> Option<u32> {
        let recorded = inode.state.lock().errors.owner;
        match recorded {
            Some(owner) => Some(owner),
            None => self.delegations.current_attr(inode).await.ok().map(|attr| attr.uid),
        }
    }

    /// As after `syncfs`, nothing changes while one of the user's unreadable files is open.
    fn allow_reads_of_own_files(&self, uid: u32, own: &[Arc<Inode>]) {
        let in_use = BTreeSet::from_iter(self.tables.handles.iter().filter(|handle| !handle.is_in_doubt()).map(|handle| handle.inode.ino));
        if own.iter().any(|inode| in_use.contains(&inode.ino) && inode.state.lock().errors.reads() == Reads::Refused) {
            return;
        }

        own.iter().for_each(|inode| inode.state.lock().errors.allow_reads());
        self.tables.unheard.lock().allow_reads_if(|errors| errors.owner == Some(uid));
    }
}
