//! Commits data that other clients are about to build on, together with the changes that came before it.
//!
//! | Cause | Committed first |
//! |---|---|
//! | A recall, a peek, a share, a write without a delegation, background write-back, any sync for the mount's own purposes | The queue, which has the files that were closed earlier |
//! | Another mount takes a lock that this one has released, or a page that a mapping here has changed | Every change of this mount |
//!
//! Only an `fsync` of a delegated file passes the queue, as it passes other files on a local filesystem.
//! So do stored overwrites after the devices have refused a write, and [some unlinks](crate::names) during a stall.
//! The queue may need the space that their commit frees.

use crate::commits::Commits;
use crate::inode::Inode;
use crate::tables::session::Session;
use crate::types::Result;
use futures::future::join_all;
use futures::stream::{self, StreamExt};
use std::sync::Arc;

impl Commits {
    /// Like `sync_inode_in`, but the data shares the commit of the entries that are queued now, if it can.
    async fn sync_in_order(&self, s: &Arc<Session>, inode: &Arc<Inode>) -> Result<()> {
        if !s.queue.is_drained() {
            self.queue_data(s, inode, &mut inode.state.lock());
        }
        self.sync_inode_in(s, inode).await
    }

    /// `sync_in_order` beside the file's writers. Appends that pass the entry's batch wait for an entry of their own.
    pub(crate) async fn sync_earlier_writes(&self, s: &Arc<Session>, inode: &Arc<Inode>) -> Result<()> {
        let entry = {
            let mut st = inode.state.lock();
            let is_queued = !s.queue.is_drained() && self.queue_data(s, inode, &mut st);
            is_queued.then(|| (st.namespace.queued(), st.data.attr_changes(), st.errors.seq))
        };
        if let Some((number, changes, errors)) = entry {
            Box::pin(s.telling(inode.ino, s.queue.commit_through(number))).await?;
            let st = inode.state.lock();
            if st.errors.seq > errors {
                return Err(st.errors.last());
            }
            if st.data.has_only_changes_after(changes) {
                return Ok(());
            }
        }
        self.sync_in_order(s, inode).await
    }

    /// Commits a file whose write delegation is about to end. A mapping's pages may refer to writes in other files.
    pub(crate) async fn sync_for_successor(&self, s: &Arc<Session>, inode: &Arc<Inode>) -> Result<()> {
        if inode.state.lock().data.has_mapped_stores() {
            Box::pin(s.telling(inode.ino, self.commit_everything(s))).await;
        }
        self.sync_in_order(s, inode).await
    }

    /// Answers [`SessionEvents::commit_all`](holdfast_meta_client::SessionEvents::commit_all).
    pub(crate) async fn commit_for_lock_holder(&self, s: &Arc<Session>) {
        let locked = Vec::from_iter(self.delegations.locked_files().into_iter().filter_map(|ino| self.tables.cached_inode(ino)));
        join_all(locked.iter().map(|inode| self.kernel.collect_mapped_stores(inode))).await;
        self.commit_everything(s).await;
    }

    /// A failure ends the session, or is recorded for the file's handles.
    async fn commit_everything(&self, s: &Arc<Session>) {
        let inodes = self.writer.active_inodes();
        let _ = s.queue.drain().await;
        self.writer.write_together(&inodes).await;
        let sync = |inode: Arc<Inode>| async move { _ = self.sync_inode_in(s, &inode).await };
        stream::iter(inodes).for_each_concurrent(crate::commits::sync::SYNCS_AT_ONCE, sync).await;
    }
}
