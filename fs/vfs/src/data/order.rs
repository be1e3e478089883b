//! Commits data that other clients are about to build on, together with the changes that came before it.
//!
//! | Cause | Committed first |
//! |---|---|
//! | A recall, a peek, a share, a write without a delegation, background write-back | The queue, which has the files that were closed earlier |
//! | Another mount takes a lock that this one has released, or a page that a mapping here has changed | Every change of this mount |
//!
//! Only an `fsync` of a delegated file passes the queue, as it passes other files on a local filesystem.

use crate::inode::Inode;
use crate::session::Session;
use crate::types::Result;
use crate::vfs::Vfs;
use futures::future::join_all;
use futures::stream::{self, StreamExt};
use std::sync::Arc;

impl Vfs {
    /// Like [`Vfs::sync_inode_in`], but the data never becomes durable before the entries that are queued now.
    pub(crate) async fn sync_in_order(&self, s: &Arc<Session>, inode: &Arc<Inode>) -> Result<()> {
        if !s.queue.is_drained() {
            let must_wait = {
                let mut st = inode.state.lock();
                st.has_dirty_data() && !self.queue_data(s, inode, &mut st)
            };
            if must_wait {
                self.telling(s, inode.ino, s.queue.drain()).await?;
            }
        }
        self.sync_inode_in(s, inode).await
    }

    /// Commits a file whose write delegation is about to end. A mapping's pages may refer to writes in other files.
    pub(crate) async fn sync_for_successor(&self, s: &Arc<Session>, inode: &Arc<Inode>) -> Result<()> {
        if inode.state.lock().data.has_mapped_stores {
            Box::pin(self.telling(s, inode.ino, self.commit_everything(s))).await;
        }
        self.sync_in_order(s, inode).await
    }

    /// Answers [`SessionEvents::commit_all`](holdfast_meta_client::SessionEvents::commit_all).
    pub(crate) async fn commit_for_lock_holder(&self, s: &Arc<Session>) {
        let locked = Vec::from_iter(self.locked_files().into_iter().filter_map(|ino| self.cached_inode(ino)));
        join_all(locked.iter().map(|inode| self.collect_mapped_stores(inode))).await;
        self.commit_everything(s).await;
    }

    async fn collect_mapped_stores(&self, inode: &Inode) {
        let may_have_stores = {
            let st = inode.state.lock();
            st.lease.may_buffer() && st.writers > 0 && st.kernel.may_have_pages()
        };
        if !may_have_stores {
            return;
        }
        let arrived = async {
            let _ = self.runtime.spawn(self.notify.inval_inode(self.node_of(inode.ino), 0, 0)).await;
            self.mapped_pages_arrived(inode).await;
        };
        // A recall commits the stores too. Afterwards, a page fault may hold a page's lock while it waits for another mount.
        tokio::select! {
            biased;
            () = arrived => {}
            () = inode.until(|st| (!st.lease.may_buffer()).then_some(())) => {}
        }
    }

    /// A failure ends the session, or is recorded for the file's handles.
    async fn commit_everything(&self, s: &Arc<Session>) {
        let inodes = self.active_inodes();
        let _ = s.queue.drain().await;
        self.write_together(&inodes).await;
        let sync = |inode: Arc<Inode>| async move { _ = self.sync_inode_in(s, &inode).await };
        stream::iter(inodes).for_each_concurrent(super::sync::SYNCS_AT_ONCE, sync).await;
    }
}
