//! What close(2) does about written data.

use crate::commits::Commits;
use crate::handle::Handle;
use crate::inode::Inode;
use crate::types::{Error, HandleId, Result};
use std::pin::pin;
use std::sync::Arc;

/// The data stays, but a program such as `mv` must not take it for stored. Waiting would also block every child of the program,
/// which closes its copy of the descriptor.
fn close_in_stall(inode: &Inode) -> Result<()> {
    if inode.state.lock().has_dirty_data() { Err(Error::NoSpace) } else { Ok(()) }
}

impl Commits {
    /// Each close(2): reports a write error the handle has not reported; one that could not write has none to report, and whoever asks after it
    /// should hear of it. Makes nothing durable, but where room is short it waits for what was written, since nobody looks at a later moment.
    pub async fn flush(&self, id: HandleId) -> Result<()> {
        self.tables.metrics().vfs_ops.inc();
        let handle = self.tables.handle(id)?;
        if !handle.writable() {
            return Ok(());
        }

        self.delegations.await_lease().await?;

        if !handle.inode.state.lock().is_clean() && self.writer.is_tight() {
            self.writer.write_back_buffered().await;
            let synced = self.sync_at_close(&handle.inode).await;
            return handle.check_at_close().and(synced);
        }
        if handle.inode.state.lock().share().is_some() {
            // The queue cannot carry a share's data, and no later change may survive a crash without it.
            let synced = self.sync_at_close(&handle.inode).await;
            handle.check_at_close().and(synced)?;
        }

        let s = self.tables.current_session();
        let queued = async {
            // If the session ends, the handle reports its own loss below.
            let _ = s.queue.wait_for_room().await;
            self.writer.pace_close(&handle.inode, || self.closed(&handle.inode)).await;
        };
        s.stall.cancels(pin!(queued)).await.or_else(|_| close_in_stall(&handle.inode))?;
        self.delegations.await_recorded_losses(&s);

        // Each copy of a descriptor is closed on its own, and the shell closes one before anything is written.
        let replaced = handle.inode.state.lock().take_replacement();
        if replaced && let Some(me) = self.me.upgrade() {
            // What stood there before is gone already: the new bytes follow at once, not when their time comes. Errors are for whoever asks next.
            let inode = handle.inode.clone();
            self.tables.runtime.spawn(async move {
                let _ = me.sync_inode(&inode).await;
            });
        }

        handle.check_at_close()
    }

    /// Follows [`Self::flush`], which has given the data its place in the queue.
    pub(crate) async fn commit_closed(&self, id: HandleId) -> Result<()> {
        let (handle, s) = (self.tables.handle(id)?, self.tables.current_session());
        let inode = &handle.inode;
        let queued = inode.state.lock().namespace.queued();

        let committed = s.stall.cancels(pin!(s.telling(inode.ino, s.queue.commit_through(queued)))).await;
        let mut committed = committed.unwrap_or_else(|_| close_in_stall(inode));
        if committed.is_ok() && inode.state.lock().has_dirty_data() {
            committed = self.sync_at_close(inode).await;
        }

        self.delegations.await_recorded_losses(&s);
        handle.check_at_close().and(committed)
    }

    /// Commits a new file that could not keep its bytes, if `is_writer` says that the closing process has written it.
    pub(crate) async fn commit_unless_kept(&self, handle: &Handle, is_writer: impl FnOnce() -> bool) -> Result<()> {
        let must_commit = handle.inode.state.lock().begin_close();
        if !must_commit || !is_writer() {
            return Ok(());
        }

        let synced = Box::pin(self.sync_at_close(&handle.inode)).await;
        handle.check_at_close().and(synced)
    }

    async fn sync_at_close(&self, inode: &Arc<Inode>) -> Result<()> {
        self.sync_unless_space_is_awaited(inode).await.unwrap_or_else(|_| close_in_stall(inode))
    }

    /// [`Self::closed`] at the release of a handle. During a stall, an entry would keep the file's unlink from freeing space.
    pub(crate) fn released(&self, inode: &Arc<Inode>) {
        if self.tables.awaits_space() {
            inode.state.lock().note_close(self.tables.clock.boot_ns());
        } else {
            self.closed(inode);
        }
    }

    /// Schedules the write-back of a closed file: in order with the queued changes, or else on its own.
    pub(crate) fn closed(&self, inode: &Arc<Inode>) {
        let s = self.tables.current_session();
        let is_queueing = self.is_queueing(&s);
        let mut st = inode.state.lock();
        let is_queued = st.is_data_queued();
        if !(is_queued || is_queueing && !st.is_nameless() && self.queue_data(&s, inode, &mut st)) {
            st.note_close(self.tables.clock.boot_ns());
        } else if !is_queued {
            self.writer.hurry_full_batch(&s, &mut st);
        }
    }
}
