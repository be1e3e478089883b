//! fsync, fdatasync, fsyncdir.

use crate::types::{Caller, HandleId, NodeId, Result};
use crate::vfs::Vfs;

impl Vfs {
    /// Returns when all that was written before the call is on stable media and reachable. So are the file's name and path.
    /// `datasync` saves nothing here: data and what reaches it are one Publish.
    pub async fn fsync(&self, id: HandleId, _datasync: bool) -> Result<()> {
        self.metrics().vfs_ops.inc();
        let handle = self.handle(id)?;
        handle.synced();
        let synced = self.sync_for(&handle).await;
        let synced = synced.and(self.flush_other_writers(&handle.inode).await);
        // A handle that has lost its lock fails anyway, so its error says nothing about the data.
        handle.check_lock()?;
        // The other writer may have ended during the wait.
        self.adopt_foreign_loss(&handle.inode);
        let result = synced.and(handle.check()).and(handle.inode.report_lost_updates(id)).and(handle.check_skipped());
        result.inspect_err(|_| self.confirm_if_reported(handle.inode.ino))
    }

    /// [`Vfs::fsyncdir`] for a request of the kernel. It reports a loss to each program that may have made the changes.
    pub async fn fsyncdir_for(&self, caller: Caller, node: NodeId) -> Result<()> {
        let synced = self.fsyncdir(node).await;
        synced
            .and(self.report_directory_loss(self.ino_of(node), caller.pid).await)
            .inspect_err(|error| self.author_has_heard(caller.pid, *error))
    }

    /// Commits all queued changes. Reports once if changes in this directory were lost.
    pub async fn fsyncdir(&self, node: NodeId) -> Result<()> {
        self.metrics().vfs_ops.inc();
        let dir = self.inode(node)?;
        let drained = self.session().await?.queue.drain().await;
        let drained = drained.and(self.flush_other_writers(&dir).await);
        let errors = &mut dir.state.lock().errors;
        errors.check(&mut errors.at_open()).and(drained)
    }
}
