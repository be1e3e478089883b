//! open and release.
//!
//! What always holds: a handle opened while the file is shared is direct for life, where the kernel can map such handles;
//! an open inode outlives its name (pin).

use crate::delegations::acquire::Mode;
use crate::handle::Handle;
use crate::inode::Inode;
use crate::names::make::New;
use crate::types::{
    Caller, CreateArgs, CreateReply, EntryReply, Error, FileAttr, HandleId, LookupReply, NodeId, OpenFlags, OpenReply, Result,
};
use crate::vfs::Vfs;
use bytes::Bytes;
use holdfast_meta_client::Use;
use holdfast_objstore_proto::meta::Kind;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Releases the handle of an open that fails or is cancelled. A leaked writer would keep its file from finishing.
struct UnansweredOpen<'a> {
    vfs: &'a Vfs,
    id: HandleId,
}

impl Drop for UnansweredOpen<'_> {
    fn drop(&mut self) {
        self.vfs.release(self.id);
    }
}

impl Vfs {
    pub async fn open(&self, node: NodeId, a: OpenFlags) -> Result<OpenReply> {
        self.tables.metrics().vfs_ops.inc();
        let inode = self.tables.inode(node)?;
        match inode.kind {
            Kind::File => self.open_inode(&inode, a.flags, a.kill_suidgid).await,
            Kind::Dir => Err(Error::IsDir),
            _ => Err(Error::Invalid),
        }
    }

    pub(super) async fn open_inode(&self, inode: &Arc<Inode>, flags: i32, kill_suidgid: bool) -> Result<OpenReply> {
        let s = self.delegations.session().await?;

        let has_inherited_pages = {
            let st = inode.state.lock();
            st.kernel.is_inherited() && st.opens == 0
        };
        if has_inherited_pages {
            Box::pin(self.kernel.drop_inherited(inode)).await;
        }

        // First the handle, so that the inode cannot go while it is being opened.
        let writes = flags & libc::O_ACCMODE != libc::O_RDONLY;
        let was_open = {
            let mut st = inode.state.lock();
            if writes && st.writers == 0 {
                st.note_first_writer();
            }
            st.opens += 1;
            st.is_reopening |= writes && st.writers == 0;
            st.writers += u32::from(writes);
            st.opens > 1
        };

        let id = self.tables.add_handle(Handle::new(inode.clone(), flags));
        let unanswered = UnansweredOpen { vfs: self, id };

        let opened = async {
            if writes {
                self.losses.adopt_foreign_loss(inode);
                self.writer.announce_writer(&s, inode).await?;
            }
            if !self.delegations.defer_pin(inode, was_open) {
                self.delegations.pin(&s, inode).await?;
            }
            if flags & libc::O_TRUNC != 0 {
                self.truncate(inode, 0, kill_suidgid).await?;
            }

            // Pages need a delegation, so a reader with pages would take the file from its writer again and again.
            let is_contended = inode.state.lock().session.is_contended();
            let follows_writer = is_contended && !writes && self.tables.is_shared() && !s.meta.delegations().crowded;
            let mode = self.delegations.hold(inode, if writes { Use::Write } else { Use::Read }).await?;
            self.kernel.check_retained_pages(inode).await;
            if writes && self.tables.keeps_versions() {
                Box::pin(self.keep_closed_contents(inode)).await?;
            }
            let handle = self.tables.handle(id)?;

            // Without a lease, the kernel does not revalidate before a read. It could then show a page that a peer has overwritten.
            let has_peer = self.tables.has_local_peer();
            let mut st = inode.state.lock();
            st.is_reopening &= !writes;
            let size = if let Mode::Through(attr) = &mode { attr.size } else { st.size() };
            if writes && self.tables.leased && size == 0 {
                st.data.begin_keeping();
            }
            let shared = follows_writer || matches!(mode, Mode::Through(_)) || !st.lease.may_cache();
            // Without FOPEN_DIRECT_IO, O_DIRECT takes the kernel's generic direct path, which keeps the page cache coherent.
            let uncached = self.kernel.features().coherent_direct_io && (shared || flags & libc::O_DIRECT != 0);
            // The page cache shows a write before we have it, and splits an append at page borders. Other mounts would notice both.
            let is_read_write = flags & (libc::O_ACCMODE | libc::O_APPEND) == libc::O_RDWR;
            let direct_io = if self.kernel.features().coherent_direct_io {
                uncached || has_peer || self.tables.leased && writes && !(is_read_write && self.tables.config.cache_rw)
            } else {
                // Such a kernel cannot map a direct handle, so only those qualify that cannot be mapped anyway.
                (has_peer || self.tables.leased) && flags & (libc::O_ACCMODE | libc::O_APPEND) == libc::O_WRONLY | libc::O_APPEND
            };

            // A direct handle can still be mapped.
            if !uncached || self.tables.leased || has_peer {
                handle.set_cached();
                st.kernel.opened(&handle);
            }
            if !direct_io {
                handle.set_paged();
            }
            self.kernel.note_held(inode, &mut st);

            let keep_cache = !shared && !st.kernel.has_pages_of_earlier_session();
            if direct_io || !keep_cache {
                st.kernel.set_drops_pages(true);
            }
            Ok(OpenReply { handle: id, direct_io, keep_cache, parallel_direct_writes: uncached })
        };

        let opened = opened.await;
        if opened.is_ok() {
            std::mem::forget(unanswered);
        }
        opened
    }

    /// Gives a handle back. What it wrote stays, and is written in the background.
    pub fn release(&self, id: HandleId) {
        let Some((_, handle)) = self.tables.handles.remove(&id.0) else { return };
        let inode = &handle.inode;

        if handle.has_had_data_or_locks() {
            let mut st = inode.state.lock();
            st.last_user_opened_ns = st.last_user_opened_ns.max(handle.opened_ns);
        }
        handle.allow_reads_if_lock_was_lost();
        self.delegations.release_locks(inode.ino, id);

        if handle.writable() {
            // A mapping may have written since close(2).
            self.commits.released(inode);
            self.losses.confirm_if_reported(inode.ino);
            self.tables.released_writers.fetch_add(1, Ordering::Relaxed);
        }

        let last = {
            let mut st = inode.state.lock();
            st.opens -= 1;
            if handle.writable() {
                st.writers -= 1;
                if st.writers == 0 {
                    st.exempt_bytes = 0;
                }
                self.delegations.note_write_use(inode.ino, &mut st);
            }
            if st.opens == 0 {
                st.allocation = Default::default();
                self.delegations.unpin(inode, &mut st);
                self.kernel.note_held(inode, &mut st);
                st.kernel.set_drops_pages(false);
                st.kernel.forget_readers();
            }
            st.kernel.released(&handle);
            st.opens == 0
        };

        if last && inode.state.lock().lookups == 0 {
            self.commits.reap(inode);
        }
    }

    /// Makes a regular file and opens it; opens the one that is there unless O_EXCL says otherwise.
    pub async fn create(&self, caller: Caller, a: CreateArgs) -> Result<CreateReply> {
        self.tables.metrics().vfs_ops.inc();
        loop {
            if let Some(reply) = self.create_or_open(caller, &a).await? {
                self.note_change(reply.open.handle, caller.pid);
                return Ok(reply);
            }
        }
    }

    /// `None` if another client made the name and removed it again.
    async fn create_or_open(&self, caller: Caller, a: &CreateArgs) -> Result<Option<CreateReply>> {
        let new = New { kind: Kind::File, mode: a.mode, rdev: 0, target: Bytes::new(), using: Use::Write };
        let made = match self.names.make(caller, a.parent, &a.name, new).await {
            Ok((inode, entry)) => {
                // It is empty: emptying it would be a second commit, and move its times after the reply has told them.
                let open = self.open_inode(&inode, a.open.flags & !libc::O_TRUNC, false).await;
                return self.opened_or_forgotten(entry, open).map(Some);
            }
            Err(e) => e,
        };

        if made != Error::Exists || a.open.flags & libc::O_EXCL != 0 {
            return Err(made);
        }
        // Another door made it after the kernel looked.
        match self.names.lookup(caller, a.parent, a.name.clone()).await? {
            // On ESTALE the kernel looks the name up again, follows a symlink and checks the permissions.
            LookupReply::Found(entry) if needs_kernel_checks(caller, &entry.attr) => {
                self.opened_or_forgotten(entry, Err(Error::Stale)).map(Some)
            }
            LookupReply::Found(mut entry) => {
                let open = self.open(entry.attr.node, a.open).await;
                if a.open.flags & libc::O_TRUNC != 0 {
                    // The kernel takes the size from this reply, and the lookup saw the file before its truncation.
                    (entry.attr.size, entry.attr_valid) = (0, Duration::ZERO);
                    if let Ok(inode) = self.tables.inode(entry.attr.node) {
                        inode.state.lock().kernel.forget_size();
                    }
                }
                self.opened_or_forgotten(entry, open).map(Some)
            }
            LookupReply::Absent { .. } => Ok(None),
        }
    }

    fn opened_or_forgotten(&self, entry: EntryReply, open: Result<crate::types::OpenReply>) -> Result<CreateReply> {
        match open {
            // The timeouts were chosen before the open, which may have taken longer than a recall waits. A queued create does not wait.
            Ok(open) if self.tables.is_shared() && !self.tables.inode(entry.attr.node)?.state.lock().namespace.is_being_created() => {
                Ok(CreateReply { entry: EntryReply { attr_valid: Duration::ZERO, entry_valid: Duration::ZERO, ..entry }, open })
            }
            Ok(open) => Ok(CreateReply { entry, open }),
            Err(e) => {
                self.commits.forget(&[(entry.attr.node, 1)]);
                Err(e)
            }
        }
    }
}

/// The kernel skips its checks on a file that it believes it has just created. It repeats an open only once, so the cases that
/// are certain do not use up that retry.
fn needs_kernel_checks(caller: Caller, existing: &FileAttr) -> bool {
    match existing.kind {
        Kind::File => caller.uid != 0 && (caller.uid != existing.uid || existing.mode & 0o600 != 0o600),
        // Opening it fails for every caller.
        Kind::Dir => false,
        _ => true,
    }
}
