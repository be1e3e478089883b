//! The mount's part in the versions of files: its users' requests, and the files whose writers have run out of space.

use crate::types::NodeId;
use crate::vfs::Vfs;
use holdfast_objstore_base::level::Feature;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{
    Command, HistoryChange, HistoryCursor, HistoryPage, MetaError, MetaResult, User, UserQuery, UserRequest, Versioning,
};

impl Vfs {
    /// The value of [`User::top`] for a directory of this mount.
    pub fn inode_number(&self, node: NodeId) -> InodeId {
        self.tables.ino_of(node)
    }

    /// One page of `holdfast versions` for a user.
    pub async fn history(&self, user: User, request: UserRequest, cursor: HistoryCursor) -> MetaResult<HistoryPage> {
        let s = self.delegations.session().await.map_err(|_| MetaError::Evicted)?;
        if !s.meta.has(Feature::Undelete) {
            return Err(MetaError::NeedsUpgrade);
        }
        s.meta.history(UserQuery { bucket: self.tables.bucket.id, user, request, cursor }).await
    }

    /// A write has failed for lack of space, so the file's next version is incomplete. The writer has its error already.
    pub async fn note_refused_write(&self, node: NodeId) {
        let s = self.tables.current_session();
        if s.meta.has(Feature::Undelete)
            && s.meta.protection(self.tables.bucket.id).await.is_ok_and(|protection| protection.versioning != Versioning::Off)
            && let Ok(inode) = self.tables.inode(node)
        {
            // The mark must follow the writes that have succeeded.
            let _ = self.commits.sync_in_order(&s, &inode).await;
            let _ = s.meta.submit(Command::History(HistoryChange::WriteRefused(inode.ino))).await;
        }
    }
}
