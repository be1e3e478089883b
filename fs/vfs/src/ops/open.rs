//! open, release and flush.
//!
//! What always holds: a handle opened while the file is shared is direct for life, where the kernel can map such handles;
//! an open inode outlives its name (pin).

use crate::acquire::Mode;
use crate::handle::Handle;
use crate::inode::{Inode, State};
use crate::types::{Error, HandleId, NodeId, OpenFlags, OpenReply, Result};
use crate::vfs::Vfs;
use holdfast_meta_client::Use;
use holdfast_objstore_proto::meta::Kind;
use std::sync::Arc;

/// The first tick this long after a close makes the file durable. The delay spares short-lived temporary files.
const CLOSE_DELAY_NS: u64 = 250_000_000;

impl State {
    pub(crate) fn note_close(&mut self, now: u64) {
        if self.has_dirty_data() {
            self.closed_at.get_or_insert(now);
        }
    }

    /// Whether a close asks for a sync now. A file without a name would not survive a crash anyway.
    pub(crate) fn take_due_close(&mut self, now: u64) -> bool {
        let due = self.closed_at.take_if(|at| now.saturating_sub(*at) >= CLOSE_DELAY_NS).is_some();
        due && self.attr.as_ref().is_some_and(|a| a.nlink > 0)
    }
}

impl Vfs {
    pub async fn open(&self, node: NodeId, a: OpenFlags) -> Result<OpenReply> {
        self.metrics().vfs_ops.inc();
        let inode = self.inode(node)?;
        match inode.kind {
            Kind::File => self.open_inode(&inode, a.flags, a.kill_suidgid).await,
            Kind::Dir => Err(Error::IsDir),
            _ => Err(Error::Invalid),
        }
    }

    pub(crate) async fn open_inode(&self, inode: &Arc<Inode>, flags: i32, kill_suidgid: bool) -> Result<OpenReply> {
        let s = self.session().await?;
        // First the handle, so that the inode cannot go while it is being opened.
        let writes = flags & libc::O_ACCMODE != libc::O_RDONLY;
        {
            let mut st = inode.state.lock();
            st.opens += 1;
            st.writers += u32::from(writes);
        }
        let id = self.add_handle(Handle::new(inode.clone(), flags));
        let opened = async {
            if !self.defer_pin(inode) {
                self.pin(&s, inode).await?;
            }
            if flags & libc::O_TRUNC != 0 {
                self.truncate(inode, 0, kill_suidgid).await?;
            }
            let mode = self.hold(inode, if writes { Use::Write } else { Use::Read }).await?;
            let handle = self.handle(id)?;
            // Without a lease, the kernel does not revalidate before a read. It could then show a page that a peer has overwritten.
            let has_peer = self.has_local_peer();
            let mut st = inode.state.lock();
            let shared = matches!(mode, Mode::Through(_)) || !st.lease.may_cache();
            // Without FOPEN_DIRECT_IO, O_DIRECT takes the kernel's generic direct path, which keeps the page cache coherent.
            let uncached = self.kernel().coherent_direct_io && (shared || flags & libc::O_DIRECT != 0);
            // The page cache shows a write before we have it, and splits an append at page borders. Other mounts would notice both.
            let direct_io = if self.kernel().coherent_direct_io {
                uncached || has_peer || self.leased && writes
            } else {
                // Such a kernel cannot map a direct handle, so only those qualify that cannot be mapped anyway.
                (has_peer || self.leased) && flags & (libc::O_ACCMODE | libc::O_APPEND) == libc::O_WRONLY | libc::O_APPEND
            };
            // A direct handle can still be mapped.
            if !uncached || self.leased || has_peer {
                handle.set_cached();
                st.write_opens += handle.writable() as u32;
            }
            if !direct_io {
                handle.set_paged();
            }
            Ok(OpenReply { handle: id, direct_io, keep_cache: !shared && st.old_pages.is_none(), parallel_direct_writes: uncached })
        };
        let opened = opened.await;
        if opened.is_err() {
            self.release(id);
        }
        opened
    }

    /// Gives a handle back. What it wrote stays, and is written in the background.
    pub fn release(&self, id: HandleId) {
        let Some((_, handle)) = self.handles.remove(&id.0) else { return };
        let inode = &handle.inode;
        self.release_locks(inode.ino, id);
        if handle.writable() {
            // A mapping may have written since close(2).
            self.closed(inode);
        }
        let last = {
            let mut st = inode.state.lock();
            st.opens -= 1;
            st.writers -= u32::from(handle.writable());
            if st.opens == 0 {
                self.unpin(inode, &mut st);
            }
            st.write_opens -= (handle.is_cached() && handle.writable()) as u32;
            st.opens == 0
        };
        if last && inode.state.lock().lookups == 0 {
            self.reap(inode);
        }
    }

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
            return self.sync_for(&handle).await;
        }
        let s = self.session.lock().clone();
        // If the session ends, the handle reports its own loss below.
        let _ = s.queue.wait_for_room().await;
        self.closed(&handle.inode);
        // Each copy of a descriptor is closed on its own, and the shell closes one before anything is written.
        let replaced = {
            let mut st = handle.inode.state.lock();
            st.has_dirty_data() && std::mem::take(&mut st.emptied)
        };
        if replaced && let Some(me) = self.me.upgrade() {
            // What stood there before is gone already: the new bytes follow at once, not when their time comes. Errors are for whoever asks next.
            let inode = handle.inode.clone();
            self.runtime.spawn(async move {
                let _ = me.sync_inode(&inode).await;
            });
        }
        handle.check()
    }

    /// Schedules the write-back of a closed file: in order with the queued changes, or else on its own.
    fn closed(&self, inode: &Arc<Inode>) {
        let s = self.session.lock().clone();
        let is_queueing = self.is_queueing(&s);
        let mut st = inode.state.lock();
        let is_queued = st.queued > 0 && st.queued_writes == st.attr_changes;
        if !(is_queued || is_queueing && !st.is_nameless() && self.queue_data(&s, inode, &mut st)) {
            st.note_close(self.clock.boot_ns());
        }
    }
}
