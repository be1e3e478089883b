//! The forms of operations that know which thread of which program the kernel is serving.

use crate::handle::Handle;
use crate::kernel::refresh::{Outdated, Waiter};
use crate::types::{AttrReply, Caller, Error, HandleId, NodeId, OpenFlags, OpenReply, Result};
use crate::vfs::Vfs;
use holdfast_objstore_proto::meta::{InodeFlags, Kind};

impl Vfs {
    /// Runs a request of `thread` that changes a name. `created` gives the new inode, if no descriptor will report its loss.
    pub async fn authored<T>(
        &self,
        thread: u32,
        change: impl Future<Output = Result<T>>,
        created: impl FnOnce(&T) -> Option<NodeId>,
    ) -> Result<T> {
        self.delegations.await_lease().await?;
        self.losses.report_to_author(thread).await?;
        let done = change.await.inspect_err(|error| self.losses.author_has_heard(thread, *error))?;
        if let Some(inode) = created(&done).and_then(|node| self.tables.inode(node).ok()) {
            inode.state.lock().set_author(thread);
        }
        Ok(done)
    }

    /// [`Vfs::flush`] for a request of the kernel.
    pub async fn flush_for(&self, thread: u32, id: HandleId) -> Result<()> {
        let handle = self.tables.handle(id)?;
        if !handle.writable() {
            return self.commits.flush(id).await;
        }
        handle.inode.state.lock().set_author(thread);
        let flushed = async {
            self.secure_at_close(thread, id, &handle).await?;
            self.commits.commit_unless_kept(&handle, || self.closes_own_changes(thread, &handle)).await?;
            self.commits.flush(id).await?;
            let commits = self.commits_at_close() || self.is_orphan_until_commit(&handle);
            if commits && !handle.inode.state.lock().is_nameless() && self.closes_own_changes(thread, &handle) {
                Box::pin(self.commits.commit_closed(id)).await?;
            }
            Result::Ok(())
        };

        let flushed = flushed.await;
        handle.inode.state.lock().data.note_close_result(flushed.is_err());
        flushed.inspect_err(|error| self.losses.author_has_heard(thread, *error))?;
        self.losses.report_to_author(thread).await
    }

    /// Whether the leader knows the file without the name that is queued for it. After an eviction, it would free the committed bytes.
    fn is_orphan_until_commit(&self, handle: &Handle) -> bool {
        let st = handle.inode.state.lock();
        self.tables.leased && self.tables.config.archives.is_some() && st.namespace.is_being_linked() && !st.namespace.is_being_created()
    }

    /// The close of a process that has written syncs the file under `syncclose`, and otherwise waits while the leader is silent.
    async fn secure_at_close(&self, thread: u32, id: HandleId, handle: &Handle) -> Result<()> {
        let syncs = self.tables.config.syncclose;
        if !syncs && self.tables.current_session().meta.overdue_heartbeat().is_none() {
            return Ok(());
        }

        if !self.closes_own_changes(thread, handle) {
            return Ok(());
        }

        if syncs { Box::pin(self.fsync(id, false)).await } else { self.delegations.await_contact().await }
    }

    /// Whether the file has uncommitted changes, and the process of `thread` may have made some through this handle.
    fn closes_own_changes(&self, thread: u32, handle: &Handle) -> bool {
        let (is_clean, is_mapped) = {
            let st = handle.inode.state.lock();
            (st.is_clean(), st.data.has_mapped_stores())
        };
        !is_clean
            && (is_mapped || [&handle.writers, &handle.changers].iter().any(|threads| threads.may_include(thread, &*self.tables.notify)))
    }

    /// [`Vfs::getattr`] for a request of the kernel, which may go on to check permissions or to use the size.
    ///
    /// Errors: `Stale` for a permission check that would use an old mode or owner.
    pub async fn getattr_for(&self, caller: Caller, node: NodeId, handle: Option<HandleId>) -> Result<AttrReply> {
        let (inode, attr) = self.names.attr_for_kernel(node, handle).await?;
        // A seek to the end names its handle. A database finds the next free page in this way.
        if let Some(id) = handle.filter(|id| self.tables.handle(*id).is_ok_and(|handle| handle.readable())) {
            inode.check_readable(id).await?;
            self.kernel.note_reader(node, caller.pid);
        }

        // The kernel uses the size only of open files, and `open_for` refreshes it.
        let (needed, size) = {
            let st = inode.state.lock();
            (Outdated::ACCESS.with(Outdated::SIZE, st.opens > 0), st.attr.as_ref().unwrap_or(&attr).size)
        };
        let discarded = self.kernel.refresh(&inode, needed, Waiter { thread: caller.pid, has_descriptor: handle.is_some() }).await;
        if discarded.meets(Outdated::ACCESS) && handle.is_none() && caller.uid != 0 {
            return Err(Error::Stale);
        }

        if inode.kind == Kind::Dir {
            return Ok(self.names.attr_reply(&inode, &attr));
        }
        if self.tables.notify.is_refresher(caller.pid) {
            let mut reply = self.names.attr_reply(&inode, &attr);
            inode.state.lock().size_before_writes().apply(&mut reply.attr, &mut reply.attr_valid);
            // The kernel must store this reply, so the count includes the link that it may still subtract.
            if reply.attr.nlink == 1 && self.kernel.may_lower_links(&inode, 1) {
                (reply.attr.nlink, reply.attr_valid) = (2, std::time::Duration::ZERO);
            }
            return Ok(reply);
        }

        let limit = self.kernel.size_limit(&inode, size, caller.pid, handle.is_none()).await;
        let mut reply = self.names.attr_reply(&inode, &attr);
        limit.apply(&mut reply.attr, &mut reply.attr_valid);
        if self.kernel.may_lower_links(&inode, reply.attr.nlink) {
            self.kernel.discard_replies(&inode).await;
        }
        Ok(reply)
    }

    /// Whether [`Vfs::access_under_share`] may have an answer.
    pub fn is_shared_directory(&self, node: NodeId) -> bool {
        let inode = self.tables.cached_inode(self.tables.ino_of(node));
        inode.is_some_and(|inode| inode.kind == Kind::Dir && inode.state.lock().lease.usable_share().is_some())
    }

    /// Attributes of a shared directory that are good only for a permission check. A change of its mode or owner would recall the share,
    /// but its size and times may be stale.
    pub fn access_under_share(&self, node: NodeId) -> Option<AttrReply> {
        let inode = self.tables.cached_inode(self.tables.ino_of(node))?;
        let attr = {
            let mut st = inode.state.lock();
            let attr = st.lease.usable_share().and(st.shared_attr()).filter(|attr| !attr.flags.intersects(InodeFlags::ACCESS_ACL))?.clone();
            st.kernel.observe_attrs(&attr);
            (!st.kernel.has_outdated_access() && !st.kernel.is_access_unrefreshed()).then_some(attr)?
        };
        let is_current = !self.tables.is_lease_lapsed() && !self.tables.current_session().is_over() && !self.losses.is_stopped();
        is_current.then(|| self.names.attr_reply(&inode, &attr))
    }

    /// [`Vfs::open`] for a request of the kernel. Page faults and sendfile(2) use the kernel's size without asking for it.
    pub async fn open_for(&self, caller: Caller, node: NodeId, flags: OpenFlags) -> Result<OpenReply> {
        let (inode, mut opened) = (self.tables.inode(node)?, self.open(node, flags).await?);
        if flags.flags & libc::O_ACCMODE != libc::O_WRONLY {
            self.kernel.note_reader(node, caller.pid);
        }
        if let Ok(handle) = self.tables.handle(opened.handle) {
            self.tables.note_unseen_reads(&handle).await;
        }
        if flags.flags & libc::O_TRUNC != 0 {
            self.note_change(opened.handle, caller.pid);
        }
        self.losses.admit_later_program(caller.pid, &inode, &mut opened).await;
        self.losses.report_incomplete(caller.pid, &inode, opened.handle).await;
        self.kernel.refresh(&inode, Outdated::SIZE, Waiter { thread: caller.pid, has_descriptor: false }).await;
        Ok(opened)
    }
}
