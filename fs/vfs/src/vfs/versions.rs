//! The mount's part in the versions of files: its users' requests, files that are written again, and files whose writers have run out of space.

use crate::inode::Inode;
use crate::types::{NodeId, Result};
use crate::vfs::Vfs;
use holdfast_meta_client::QUIET_NS;
use holdfast_objstore_base::detach::Detach;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{
    Command, HistoryChange, HistoryCursor, HistoryPage, MetaError, MetaResult, User, UserQuery, UserRequest, Versioning,
};
use std::pin::pin;
use std::sync::Arc;

impl Vfs {
    /// The value of [`User::top`] for a directory of this mount.
    pub fn inode_number(&self, node: NodeId) -> InodeId {
        self.tables.ino_of(node)
    }

    /// One page of `holdfast versions` for a user.
    pub async fn history(&self, user: User, request: UserRequest, cursor: HistoryCursor) -> MetaResult<HistoryPage> {
        let s = self.delegations.session().await.map_err(|_| MetaError::Evicted)?;
        // For a listing, the leader calls back only what this mount holds alone. Changes in a shared directory are queued too.
        if request.restore.is_none() && cursor.key.is_empty() {
            let _ = s.drain_unless_stalled().await;
        }
        s.meta.history(UserQuery { bucket: self.tables.bucket.id, user, request, cursor }).await
    }

    /// Call it before a file is opened for writing or truncated. If it was closed and quiet, it has a version when this returns.
    /// The leader's worker may be late, and would then see the file open again.
    pub(super) async fn keep_closed_contents(&self, inode: &Arc<Inode>) -> Result<()> {
        let was_closed = || {
            let st = inode.state.lock();
            st.writers == 0 || st.is_reopening
        };

        let s = self.delegations.session().await?;
        if !was_closed() {
            return Ok(());
        }
        let mut attr = self.delegations.current_attr(inode).await?;
        // `cp -p` gives a new file an old mtime.
        if [attr.mtime, attr.btime].iter().any(|time| self.tables.now().abs_diff(*time) < QUIET_NS.unsigned_abs()) {
            return Ok(());
        }

        if !inode.state.lock().is_clean() {
            // A failure is recorded for the file's handles.
            let _ = self.commits.sync_unless_space_is_awaited(inode).await?;
            attr = self.delegations.current_attr(inode).await?;
        }

        // A parallel open may have done all this, and written since.
        if !was_closed() {
            return Ok(());
        }
        s.meta.finish_file(inode.ino, attr.number).await.map_err(|e| self.delegations.meta_error(&s, e))
    }

    /// A write has failed for lack of space, so the file's next version is incomplete. The writer has its error already.
    pub async fn note_refused_write(&self, node: NodeId) {
        let s = self.tables.current_session();
        if s.meta.protection(self.tables.bucket.id).await.is_ok_and(|protection| protection.versioning != Versioning::Off)
            && let Ok(inode) = self.tables.inode(node)
        {
            // A writer can be refused any number of times during a stall. One waiting mark covers them all.
            let is_first = inode.state.lock().data.begin_refusal_mark();
            if !is_first && s.stall.is_active() {
                return;
            }

            // The mark must follow the writes that have succeeded.
            let commits = self.commits.clone();
            let session = s.clone();
            let mark = async move {
                let _ = commits.sync_earlier_writes(&session, &inode).await;
                inode.state.lock().data.end_refusal_mark();
                let _ = session.meta.submit(Command::History(HistoryChange::WriteRefused(inode.ino))).await;
            };
            let _ = s.stall.cancels(pin!(Detach::new(&self.tables.runtime, mark))).await;
        }
    }
}
