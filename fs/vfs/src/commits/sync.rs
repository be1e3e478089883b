//! Periodic write-back, and syncs of the whole mount.

use crate::commits::Commits;
use crate::error_log::Reads;
use crate::types::{Error, Result};
use futures::stream::{self, StreamExt};
use holdfast_objstore_base::failpoint;
use std::collections::BTreeSet;
use std::time::Duration;

/// How long a stopping mount waits while nothing at all gets done, unless there is an outage timeout.
const STALLED: Duration = Duration::from_secs(60);
/// The interval at which a sync checks its progress.
const STALL_CHECK: Duration = Duration::from_secs(1);
/// Inodes written back at once by the clockwork and by `sync_all`.
pub(super) const SYNCS_AT_ONCE: usize = 16;

impl Commits {
    /// Returns the number of inodes that were due.
    pub(crate) async fn write_back_due(&self) -> usize {
        let now = self.tables.clock.boot_ns();
        self.tables.objects.admission().forget_reports();
        if self.tables.leased && self.tables.dirty_bytes() > 0 && self.writer.is_tight() {
            // The space credit has shrunk.
            self.writer.press(true);
        }
        self.writer.press_for_waiters();
        self.writer.forget_pressable();
        let age = self.tables.config.dirty_age.as_nanos() as u64;
        let old = self.writer.active_inodes().into_iter().filter(|inode| {
            let mut st = inode.state.lock();
            if self.writer.deactivate(inode, &mut st) || st.is_data_queued() {
                return false;
            }
            st.take_due_sync(now, age)
        });
        let old: Vec<_> = old.collect();
        self.writer.write_together(&old).await;
        let count = old.len();
        stream::iter(old).for_each_concurrent(SYNCS_AT_ONCE, |inode| async move { self.sync_in_background(&inode).await }).await;
        count
    }

    /// Makes everything durable and visible: every inode's data is written, flushed and published.
    ///
    /// Errors: the first write error met, or one from before of which nobody has heard, once; what failed is recorded for its handles as well.
    pub async fn syncfs(&self) -> Result<()> {
        self.syncfs_for(0).await
    }

    /// The same for a call of the user `uid`.
    pub async fn syncfs_for(&self, uid: u32) -> Result<()> {
        let synced = self.sync_and_report(self.tables.config.outage_timeout, false).await;
        self.allow_reads_of_closed_files(uid).await;
        synced
    }

    /// The same for a caller that may discard the error, as sync(2) does. No loss counts as reported.
    pub async fn sync_keeping_errors(&self) -> Result<()> {
        let s = self.tables.current_session();
        let synced = if self.has_unsynced() { self.sync_unless_stalled(self.tables.config.outage_timeout, false).await? } else { Ok(()) };
        self.delegations.await_recorded_losses(&s);
        // After an eviction, the archive is the only durable copy of the closed files.
        self.delegations.returns.await_archives().await;
        synced.and(self.losses.unheard())
    }

    /// The same for a mount that is stopping. `Io` after `stop_timeout` without progress: the log says how much stays unwritten.
    pub async fn sync_all(&self) -> Result<()> {
        self.sync_and_report(Some(self.stop_timeout()), true).await
    }

    /// How long a stop waits without progress.
    pub fn stop_timeout(&self) -> Duration {
        self.tables.config.outage_timeout.unwrap_or(STALLED)
    }

    /// Whether a stop has no limit, because accepted data waits for space. An outage timeout is the operator's own limit, and still applies.
    pub fn stop_awaits_space(&self) -> bool {
        self.tables.config.outage_timeout.is_none() && self.tables.awaits_space()
    }

    /// Whether data or changes still have to be committed.
    pub fn has_unsynced(&self) -> bool {
        let s = self.tables.current_session();
        !s.queue.is_drained() || self.writer.active_inodes().iter().any(|inode| !inode.state.lock().is_clean())
    }

    /// Written bytes that are not durable yet: dirty, in flight, or stored but not published.
    pub fn unsynced_bytes(&self) -> u64 {
        self.writer.active_inodes().into_iter().map(|inode| inode.state.lock().data.unwritten_bytes()).sum()
    }

    fn has_given_up(&self) -> bool {
        *self.gave_up_at.lock() == Some(self.tables.metrics().write_progress())
    }

    pub(crate) async fn sync_active_inodes(&self) -> Vec<Result<()>> {
        let inodes = self.writer.active_inodes();
        self.writer.write_together(&inodes).await;
        stream::iter(inodes).map(|inode| async move { self.sync_inode(&inode).await }).buffer_unordered(SYNCS_AT_ONCE).collect().await
    }

    async fn sync_and_report(&self, limit: Option<Duration>, is_stop: bool) -> Result<()> {
        let synced = self.sync_unless_stalled(limit, is_stop).await?;
        synced.and(self.losses.unheard_before())
    }

    /// The inner result is that of the files. The outer one is `Io` after `limit` without progress.
    async fn sync_unless_stalled(&self, limit: Option<Duration>, is_stop: bool) -> Result<Result<()>> {
        let s = self.tables.current_session();

        let all = async {
            // A loss is recorded on the inodes, and reported below.
            let _ = s.queue.drain().await;
            let results = self.sync_active_inodes().await;
            self.delegations.await_recorded_losses(&s);
            results
        };

        let mut all = std::pin::pin!(all);
        let (mut before, mut idle) = (self.tables.metrics().write_progress(), Duration::ZERO);
        loop {
            let synced = tokio::time::timeout(STALL_CHECK, &mut all).await;
            let now = self.tables.metrics().write_progress();
            let is_idle = std::mem::replace(&mut before, now) == now && !self.stop_awaits_space();
            idle = if is_idle { idle + STALL_CHECK } else { Duration::ZERO };

            match synced {
                Ok(results) => return Ok(results.into_iter().collect()),
                Err(_) if limit.is_none_or(|limit| idle < limit) && !self.has_given_up() => (),
                Err(_) => {
                    if is_stop {
                        *self.gave_up_at.lock() = Some(now);
                    }
                    failpoint::reached("vfs.sync_stalled");
                    let unwritten = self.writer.active_inodes().iter().filter(|i| !i.state.lock().is_clean()).count();
                    tracing::error!(
                        inodes = unwritten,
                        bytes = self.tables.dirty_bytes(),
                        "writing back has stalled: not everything is durable"
                    );
                    return Err(Error::Io);
                }
            }
        }
    }

    /// For a mount that has stopped. It has no readers, so no grace period applies.
    pub(crate) async fn delete_all_garbage(&self) {
        self.writer.active_inodes().iter().for_each(|inode| self.writer.bury_dead(inode));
        let limit = if self.has_given_up() { STALL_CHECK } else { self.stop_timeout() };
        let _ = tokio::time::timeout(limit, self.garbage.delete_buried(true)).await;
    }

    /// `syncfs` stands for an `fsync` of each closed file, as a database uses it at its start. The caller may be another program, so
    /// nothing changes while the user `uid` owns such a file that is open. For root, every file counts.
    async fn allow_reads_of_closed_files(&self, uid: u32) {
        let unreadable =
            self.tables.inodes.iter().filter(|inode| inode.state.lock().errors.reads() == Reads::Refused).map(|inode| inode.clone());
        let unreadable = Vec::from_iter(unreadable);
        if unreadable.is_empty() && self.tables.unheard.lock().unreadable() == 0 {
            return;
        }
        let in_use = BTreeSet::from_iter(self.tables.handles.iter().filter(|handle| !handle.is_in_doubt()).map(|handle| handle.inode.ino));
        let (open, closed): (Vec<_>, Vec<_>) = unreadable.into_iter().partition(|inode| in_use.contains(&inode.ino));
        for inode in open {
            if uid == 0 || self.delegations.current_attr(&inode).await.is_ok_and(|attr| attr.uid == uid) {
                return;
            }
        }
        closed.iter().for_each(|inode| inode.state.lock().errors.allow_reads());
        self.tables.unheard.lock().allow_reads();
    }
}
