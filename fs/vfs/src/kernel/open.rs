//! open and release.
//!
//! What always holds: a handle opened while the file is shared is direct for life, where the kernel can map such handles;
//! an open inode outlives its name (pin).

use crate::handle::Handle;
use crate::inode::Inode;
use crate::session::acquire::Mode;
use crate::types::{Error, HandleId, NodeId, OpenFlags, OpenReply, Result};
use crate::vfs::Vfs;
use holdfast_meta_client::Use;
use holdfast_objstore_proto::meta::Kind;
use std::sync::Arc;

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
        let has_inherited_pages = {
            let st = inode.state.lock();
            st.kernel.is_inherited && st.opens == 0
        };
        if has_inherited_pages {
            Box::pin(self.drop_inherited(inode)).await;
        }
        // First the handle, so that the inode cannot go while it is being opened.
        let writes = flags & libc::O_ACCMODE != libc::O_RDONLY;
        {
            let mut st = inode.state.lock();
            st.opens += 1;
            st.writers += u32::from(writes);
        }
        let id = self.add_handle(Handle::new(inode.clone(), flags));
        let opened = async {
            if writes {
                self.adopt_foreign_loss(inode);
                self.announce_writer(&s, inode).await?;
            }
            if !self.defer_pin(inode) {
                self.pin(&s, inode).await?;
            }
            if flags & libc::O_TRUNC != 0 {
                self.truncate(inode, 0, kill_suidgid).await?;
            }
            // Pages need a delegation, so a reader with pages would take the file from its writer again and again.
            let is_contended = inode.state.lock().session.is_contended();
            let follows_writer = is_contended && !writes && self.is_shared() && s.meta.has_shares() && !s.meta.delegations().crowded;
            let mode = self.hold(inode, if writes { Use::Write } else { Use::Read }).await?;
            let handle = self.handle(id)?;
            // Without a lease, the kernel does not revalidate before a read. It could then show a page that a peer has overwritten.
            let has_peer = self.has_local_peer();
            let mut st = inode.state.lock();
            let shared = follows_writer || matches!(mode, Mode::Through(_)) || !st.lease.may_cache();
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
                st.kernel.write_opens += handle.writable() as u32;
            }
            if !direct_io {
                handle.set_paged();
            }
            self.note_held(inode, &mut st);
            let keep_cache = !shared && st.kernel.old_pages.is_none() && !st.kernel.is_inherited;
            Ok(OpenReply { handle: id, direct_io, keep_cache, parallel_direct_writes: uncached })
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
        handle.allow_reads_if_lock_was_lost();
        self.release_locks(inode.ino, id);
        if handle.writable() {
            // A mapping may have written since close(2).
            self.closed(inode);
            self.confirm_if_reported(inode.ino);
        }
        let last = {
            let mut st = inode.state.lock();
            st.opens -= 1;
            st.writers -= u32::from(handle.writable());
            if st.opens == 0 {
                self.unpin(inode, &mut st);
                self.note_held(inode, &mut st);
            }
            st.kernel.write_opens -= (handle.is_cached() && handle.writable()) as u32;
            st.opens == 0
        };
        if last && inode.state.lock().lookups == 0 {
            self.reap(inode);
        }
    }
}
