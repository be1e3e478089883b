//! Answers a glimpse: another client wants the names or attributes of an inode that this mount holds for writing.
//!
//! A file that is open for writing stays delegated, and its dirty data stays in memory. Anything else is committed and then shared.
//! In both cases this mount keeps its caches.

use crate::inode::Inode;
use crate::recalls::Recalls;
use crate::tables::session::Session;
use holdfast_meta_client::{Glimpsed, Recall};
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::Kind;
use std::sync::Arc;

impl Recalls {
    pub(crate) async fn glimpse(self: Arc<Self>, generation: u64, ino: InodeId, stamp: u64) -> Glimpsed {
        let last = self.tables.current_session().queue.last();
        self.glimpse_after(generation, ino, stamp, last).await
    }

    /// `last` was the queue's last entry when the callback arrived. Later ones are concurrent with the other client's read.
    pub(super) async fn glimpse_after(self: Arc<Self>, generation: u64, ino: InodeId, stamp: u64, last: u64) -> Glimpsed {
        let s = self.tables.current_session();
        if let Some(inode) = self.tables.cached_inode(ino).filter(|_| s.generation == generation)
            && let Some(answer) = s.telling(ino, self.answer_glimpse(&s, &inode, stamp, last)).await
        {
            return answer;
        }
        self.recall(generation, Recall { ino, stamp, name: None }).await;
        Glimpsed::Returned
    }

    /// `None` if the delegation has to be returned.
    async fn answer_glimpse(&self, s: &Arc<Session>, inode: &Arc<Inode>, stamp: u64, last: u64) -> Option<Glimpsed> {
        let (queued, is_open) = {
            let mut st = inode.state.lock();
            if s.is_over() || !st.lease.begin_glimpse(stamp) {
                return None;
            }
            st.namespace.share();
            (st.namespace.queued(), st.writers > 0)
        };

        // A failure has ended the session or is recorded for the file's handles.
        let committed = match inode.kind {
            // The service relies on one glimpse for all directories of this mount. A recall concerns only this one.
            Kind::Dir => s.unless_stuck(s.queue.commit_through(last.max(queued))).await,
            _ if is_open => Some(s.queue.commit_through(queued).await),
            _ => Some(self.commits.sync_for_successor(s, inode).await),
        };

        let mut st = inode.state.lock();
        inode.changed.notify_waiters();
        // While a command is unanswered, the cache may be behind what the other client is about to see.
        if s.is_over()
            || !st.lease.end_glimpse(stamp)
            || committed.is_none()
            || st.namespace.is_changing()
            || st.data.is_publishing_through()
        {
            return None;
        }
        if st.writers == 0 && st.is_clean() {
            st.lease.downgrade();
            self.kernel.note_held(inode, &mut st);
            return Some(Glimpsed::Shared);
        }

        let own = st.overlay(st.attr.as_ref()?, self.tables.node_of(inode.ino));
        Some(Glimpsed::Writing { size: own.size, mapped: own.blocks * 512, mode: own.mode, mtime: own.mtime, ctime: own.ctime })
    }
}
