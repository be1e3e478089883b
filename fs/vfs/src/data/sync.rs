//! Periodic write-back, and syncs of the whole mount.

use crate::inode::Inode;
use crate::types::{Error, Result};
use crate::vfs::Vfs;
use futures::stream::{self, StreamExt};
use holdfast_objstore_base::failpoint;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// How often the clockwork looks for old data.
const TICK: Duration = Duration::from_millis(500);
/// With `batch_writeback`, the pause after several files. It keeps batches large when files are created slowly.
const BATCH_INTERVAL: Duration = Duration::from_secs(2);
/// How long a stopping mount waits while nothing at all gets done, unless there is an outage timeout.
const STALLED: Duration = Duration::from_secs(60);
/// The interval at which a sync checks its progress.
const STALL_CHECK: Duration = Duration::from_secs(1);
/// Inodes written back at once by the clockwork and by `sync_all`.
pub(super) const SYNCS_AT_ONCE: usize = 16;

/// Ends when the mount stops or is dropped.
pub(crate) async fn write_back_periodically(vfs: Weak<Vfs>) {
    let mut ticks = tokio::time::interval(TICK);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let Some(vfs) = vfs.upgrade().filter(|vfs| !vfs.is_stopping()) else { return };
        if vfs.write_back_due().await > 1 && vfs.config.batch_writeback {
            ticks.reset_after(BATCH_INTERVAL);
        }
    }
}

impl Vfs {
    /// One look at the clock: writes back and publishes what is old. Done in the background twice a second; tests with a clock of their own call it.
    pub async fn tick(&self) {
        let s = self.current_session();
        // The queue has its own timer, which such a test cannot await.
        let _ = s.queue.drain().await;
        self.write_back_due().await;
    }

    /// Returns the number of inodes that were due.
    async fn write_back_due(&self) -> usize {
        let now = self.clock.boot_ns();
        self.data.allowance.renew();
        if self.leased && self.dirty_bytes() > 0 && self.is_tight(0) {
            // The space credit has shrunk.
            self.press(true);
        }
        self.press_for_waiters();
        self.forget_pressable();
        let meta = self.current_session().meta.clone();
        if let Some(me) = self.me.upgrade().filter(|_| meta.delegations().crowded) {
            drop(me.spawn_sweep());
        }
        let age = self.config.dirty_age.as_nanos() as u64;
        let old = self.active_inodes().into_iter().filter(|inode| {
            let mut st = inode.state.lock();
            if self.deactivate(inode, &mut st) || st.is_data_queued() {
                return false;
            }
            !st.data.syncing && (st.take_due_close(now) || st.data.unpublished_since.is_none_or(|since| now.saturating_sub(since) >= age))
        });
        let old: Vec<_> = old.collect();
        self.write_together(&old).await;
        let count = old.len();
        stream::iter(old).for_each_concurrent(SYNCS_AT_ONCE, |inode| async move { self.sync_in_background(&inode).await }).await;
        count
    }

    pub(crate) fn active_inodes(&self) -> Vec<Arc<Inode>> {
        self.data.active.lock().values().cloned().collect()
    }

    /// Makes everything durable and visible: every inode's data is written, flushed and published.
    ///
    /// Errors: the first write error met, or one from before of which nobody has heard, once; what failed is recorded for its handles as well.
    pub async fn syncfs(&self) -> Result<()> {
        self.syncfs_for(0).await
    }

    /// The same for a call of the user `uid`.
    pub async fn syncfs_for(&self, uid: u32) -> Result<()> {
        let synced = self.sync_unless_stalled(self.config.outage_timeout, false).await;
        self.allow_reads_of_closed_files(uid).await;
        synced
    }

    /// The same for a mount that is stopping. `Io` after [`Vfs::stop_timeout`] without progress: the log says how much stays unwritten.
    pub async fn sync_all(&self) -> Result<()> {
        self.sync_unless_stalled(Some(self.stop_timeout()), true).await
    }

    /// How long a stop waits without progress.
    pub fn stop_timeout(&self) -> Duration {
        self.config.outage_timeout.unwrap_or(STALLED)
    }

    /// Whether data or changes still have to be committed.
    pub fn has_unsynced(&self) -> bool {
        let s = self.current_session();
        !s.queue.is_drained() || self.active_inodes().iter().any(|inode| !inode.state.lock().is_clean())
    }

    /// Written bytes that are not durable yet: dirty, in flight, or stored but not published.
    pub fn unsynced_bytes(&self) -> u64 {
        let sizes = self.active_inodes().into_iter().map(|inode| {
            let data = &inode.state.lock().data;
            data.pages.bytes() + data.unpublished.buffered_bytes + data.unpublished.pending.bytes()
        });
        sizes.sum()
    }

    fn has_given_up(&self) -> bool {
        *self.data.gave_up_at.lock() == Some(self.metrics().write_progress())
    }

    pub(crate) async fn sync_active_inodes(&self) -> Vec<Result<()>> {
        let inodes = self.active_inodes();
        self.write_together(&inodes).await;
        stream::iter(inodes).map(|inode| async move { self.sync_inode(&inode).await }).buffer_unordered(SYNCS_AT_ONCE).collect().await
    }

    async fn sync_unless_stalled(&self, limit: Option<Duration>, is_stop: bool) -> Result<()> {
        let s = self.current_session();
        let all = async {
            // A loss is recorded on the inodes, and reported below.
            let _ = s.queue.drain().await;
            self.sync_active_inodes().await
        };
        let mut all = std::pin::pin!(all);
        let (mut before, mut idle) = (self.metrics().write_progress(), Duration::ZERO);
        loop {
            let synced = tokio::time::timeout(STALL_CHECK, &mut all).await;
            let now = self.metrics().write_progress();
            idle = if std::mem::replace(&mut before, now) == now { idle + STALL_CHECK } else { Duration::ZERO };
            match synced {
                Ok(results) => {
                    let before = self.unheard_before();
                    return results.into_iter().collect::<Result<()>>().and(before);
                }
                Err(_) if limit.is_none_or(|limit| idle < limit) && !self.has_given_up() => (),
                Err(_) => {
                    if is_stop {
                        *self.data.gave_up_at.lock() = Some(now);
                    }
                    failpoint::reached("vfs.sync_stalled");
                    let unwritten = self.active_inodes().iter().filter(|i| !i.state.lock().is_clean()).count();
                    tracing::error!(inodes = unwritten, bytes = self.dirty_bytes(), "writing back has stalled: not everything is durable");
                    return Err(Error::Io);
                }
            }
        }
    }

    /// For a mount that has stopped. It has no readers, so no grace period applies.
    pub(crate) async fn delete_all_garbage(&self) {
        self.active_inodes().iter().for_each(|inode| self.bury_dead(inode));
        let limit = if self.has_given_up() { STALL_CHECK } else { self.stop_timeout() };
        let _ = tokio::time::timeout(limit, self.delete_buried(true)).await;
    }
}
