//! Makes one file or directory durable: for `fsync`, for a recall, and in the background.

use crate::commits::Commits;
use crate::data::background::Departure;
use crate::data::due::SyncFor;
use crate::handle::Handle;
use crate::inode::{Inode, State};
use crate::tables::session::Session;
use crate::types::{Caller, Error, HandleId, NodeId, Result};
use holdfast_objstore_base::detach::Detach;
use std::pin::pin;
use std::sync::Arc;

/// Background write-back may queue the file during a sync. The ledger lists it as unsynced until that entry is committed.
async fn dequeue(s: &Session, inode: &Inode) -> Result<()> {
    let queued = inode.state.lock().namespace.queued();
    s.queue.commit_through(queued).await
}

impl Commits {
    /// Returns when all that was written before the call is on stable media and reachable. So are the file's name and path.
    /// `datasync` saves nothing here: data and what reaches it are one Publish.
    pub async fn fsync(&self, id: HandleId, _datasync: bool) -> Result<()> {
        self.tables.metrics().vfs_ops.inc();
        let handle = self.tables.handle(id)?;
        handle.synced();
        holdfast_objstore_base::exec::note_small_request();
        let synced = self.sync_for(&handle).await;
        let synced = synced.and(self.delegations.flush_other_writers(&handle.inode).await);
        // A handle that has lost its lock fails anyway, so its error says nothing about the data.
        handle.check_lock()?;
        // The other writer may have ended during the wait.
        self.losses.adopt_foreign_loss(&handle.inode);
        let result = synced.and(handle.check()).and(handle.inode.report_lost_updates(id)).and(handle.check_skipped());
        result.inspect_err(|_| self.losses.confirm_if_reported(handle.inode.ino))
    }

    /// `fsyncdir` for a request of the kernel. It reports a loss to each program that may have made the changes.
    pub async fn fsyncdir_for(&self, caller: Caller, node: NodeId) -> Result<()> {
        let synced = self.fsyncdir(node).await;
        synced
            .and(self.losses.report_directory_loss(self.tables.ino_of(node), caller.pid).await)
            .inspect_err(|error| self.losses.author_has_heard(caller.pid, *error))
    }

    /// Commits all queued changes. Reports once if changes in this directory were lost.
    pub async fn fsyncdir(&self, node: NodeId) -> Result<()> {
        self.tables.metrics().vfs_ops.inc();
        let dir = self.tables.inode(node)?;
        let drained = self.delegations.session().await?.queue.drain().await;
        let drained = drained.and(self.delegations.flush_other_writers(&dir).await);
        let errors = &mut dir.state.lock().errors;
        errors.check(&mut errors.at_open()).and(drained)
    }

    /// Durable and published, with the handle's own errors.
    pub(crate) async fn sync_for(&self, handle: &Handle) -> Result<()> {
        handle.inode.state.lock().data.note_program_sync();
        let synced = self.sync_with_path(&handle.inode).await;
        handle.check().and(synced)
    }

    /// For a program's own sync, which may overtake the queued changes of other files.
    async fn sync_with_path(&self, inode: &Arc<Inode>) -> Result<()> {
        let s = self.delegations.session().await?;
        self.sync_data(&s, inode, SyncFor::Program).await?;
        dequeue(&s, inode).await?;
        s.queue.commit_directory_renames().await
    }

    /// Makes all of an inode durable and reachable: what was written before the call is published when it returns.
    /// Its data never becomes durable before the entries that are queued now.
    ///
    /// Errors are recorded for the inode's handles as well, so a caller with a handle reports the handle's.
    pub(crate) async fn sync_inode(&self, inode: &Arc<Inode>) -> Result<()> {
        let s = self.delegations.session().await?;
        self.sync_earlier_writes(&s, inode).await?;
        dequeue(&s, inode).await
    }

    /// [`Self::sync_inode`] for a call that is no sync itself. The inner result is the sync's.
    /// The outer one is `NoSpace` if the file has changes during a stall, which keeps them.
    pub(crate) async fn sync_unless_space_is_awaited(&self, inode: &Arc<Inode>) -> Result<Result<()>> {
        let s = self.tables.current_session();
        if s.stall.is_active() {
            return if inode.state.lock().is_clean() { Ok(Ok(())) } else { Err(Error::NoSpace) };
        }

        // The stall would seem to end if its own flight were cancelled.
        let commits = self.me.upgrade().ok_or(Error::Io)?;
        let inode = inode.clone();
        s.stall.cancels(pin!(Detach::new(&self.tables.runtime, async move { commits.sync_inode(&inode).await }))).await
    }

    /// Publishes each write after the entries that precede it. When the session is over, what is there is the next one's and stays.
    pub(crate) async fn sync_inode_in(&self, s: &Arc<Session>, inode: &Arc<Inode>) -> Result<()> {
        self.sync_data(s, inode, SyncFor::Mount).await
    }

    async fn sync_data(&self, s: &Arc<Session>, inode: &Arc<Inode>, asker: SyncFor) -> Result<()> {
        let (queued, errors) = {
            let mut st = inode.state.lock();
            if st.namespace.queued() > 0 {
                self.queue_data(s, inode, &mut st);
            }
            (st.namespace.queued(), st.errors.seq)
        };

        if queued > 0 {
            Box::pin(s.telling(inode.ino, s.queue.commit_through(queued))).await?;
        }

        let outcome = |st: &State| if st.errors.seq > errors { Err(st.errors.last()) } else { Ok(()) };
        let ((departed, mark), _syncing) = {
            let mut st = inode.state.lock();
            if !st.has_dirty_data() {
                st.note_if_synced();
                return outcome(&st);
            }
            if s.is_over() {
                return Err(Error::Io);
            }
            (self.writer.depart_all(s, inode, &mut st, asker), st.data.begin_sync(inode))
        };

        let may_overtake = asker == SyncFor::Program;
        let departure = (!may_overtake).then(|| Departure { mark, position: s.queue.last() });
        let written = async {
            self.writer.fly_all(s, departed).await;
            inode.until(|st| st.data.has_landed_before(mark).then_some(())).await;
            if may_overtake {
                self.writer.publish(s, inode).await
            } else {
                Box::pin(self.writer.publish_in_order(s, inode, departure)).await
            }
        };
        // The commit waits for the metadata log, which can have an outage of its own.
        s.telling(inode.ino, written).await?;

        self.delegations.await_recorded_losses(s);
        let mut st = inode.state.lock();
        st.note_if_synced();
        outcome(&st)
    }

    /// The clockwork's sync, one at a time per inode; also deletes superseded stripes.
    pub(super) async fn sync_in_background(&self, inode: &Arc<Inode>) {
        if !inode.state.lock().data.begin_background_sync() {
            return;
        }
        // An entry in the queue would make a running `fsync` wait for the whole backlog.
        let is_being_synced = inode.state.lock().data.is_being_synced();
        if !self.writer.publish_full_stripes(inode).await
            && !is_being_synced
            && let Ok(s) = self.delegations.session().await
        {
            let _ = self.sync_earlier_writes(&s, inode).await;
        }
        let forgotten = {
            let mut st = inode.state.lock();
            st.data.end_background_sync();
            st.lookups == 0 && st.opens == 0
        };
        self.writer.bury_dead(inode);
        if forgotten {
            self.reap(inode);
        }
    }
}
