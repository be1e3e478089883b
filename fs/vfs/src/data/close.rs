//! What close(2) does about written data.

use crate::inode::{Inode, State};
use crate::types::{HandleId, Result};
use crate::vfs::Vfs;
use std::sync::Arc;

/// The first tick this long after a close makes the file durable. The delay spares short-lived temporary files.
const CLOSE_DELAY_NS: u64 = 250_000_000;

impl State {
    pub(crate) fn note_close(&mut self, now: u64) {
        if self.has_dirty_data() {
            self.data.closed_at.get_or_insert(now);
        }
    }

    /// Whether a close asks for a sync now. A file without a name would not survive a crash anyway.
    pub(crate) fn take_due_close(&mut self, now: u64) -> bool {
        let due = self.data.closed_at.take_if(|at| now.saturating_sub(*at) >= CLOSE_DELAY_NS).is_some();
        self.data.is_due_for_close |= due;
        due && self.written_attr().is_some_and(|a| a.nlink > 0)
    }
}

impl Vfs {
    /// Each close(2): reports a write error the handle has not reported; one that could not write has none to report, and whoever asks after it
    /// should hear of it. Makes nothing durable, but where room is short it waits for what was written, since nobody looks at a later moment.
    pub async fn flush(&self, id: HandleId) -> Result<()> {
        self.metrics().vfs_ops.inc();
        let handle = self.handle(id)?;
        if !handle.writable() {
            return Ok(());
        }
        self.await_lease().await?;
        if !handle.inode.state.lock().is_clean() && self.is_tight(0) {
            self.write_back_buffered().await;
            let synced = self.sync_with_path(&handle.inode).await;
            return handle.check_at_close().and(synced);
        }
        if handle.inode.state.lock().share().is_some() {
            // The queue cannot carry a share's data, and no later change may survive a crash without it.
            let synced = self.sync_inode(&handle.inode).await;
            handle.check_at_close().and(synced)?;
        }
        let s = self.current_session();
        // If the session ends, the handle reports its own loss below.
        let _ = s.queue.wait_for_room().await;
        self.closed(&handle.inode);
        // Each copy of a descriptor is closed on its own, and the shell closes one before anything is written.
        let replaced = {
            let mut st = handle.inode.state.lock();
            st.has_dirty_data() && std::mem::take(&mut st.data.emptied)
        };
        if replaced && let Some(me) = self.me.upgrade() {
            // What stood there before is gone already: the new bytes follow at once, not when their time comes. Errors are for whoever asks next.
            let inode = handle.inode.clone();
            self.runtime.spawn(async move {
                let _ = me.sync_inode(&inode).await;
            });
        }
        handle.check_at_close()
    }

    /// Schedules the write-back of a closed file: in order with the queued changes, or else on its own.
    pub(crate) fn closed(&self, inode: &Arc<Inode>) {
        let s = self.current_session();
        let is_queueing = self.is_queueing(&s);
        let mut st = inode.state.lock();
        let is_queued = st.is_data_queued();
        if !(is_queued || is_queueing && !st.is_nameless() && self.queue_data(&s, inode, &mut st)) {
            st.note_close(self.clock.boot_ns());
        } else if !is_queued {
            self.hurry_full_batch(&s, &st);
        }
    }
}
