//! open_by_handle_at. A file handle holds the inode number, which is the same on every mount and after every restart.

use crate::names::Names;
use crate::types::{EntryReply, Error, NodeId, Result};
use std::time::Duration;

impl Names {
    /// Looks up a node that the kernel has forgotten. `Stale` if it has no name in the mounted bucket.
    pub async fn lookup_by_id(&self, node: NodeId) -> Result<EntryReply> {
        self.tables.metrics().vfs_ops.inc();
        let s = self.delegations.session().await?;
        s.queue.drain().await?;
        let granting = self.delegations.granting();
        let (attr, grant) = s.meta.stat(self.tables.ino_of(node)).await.map_err(|e| self.delegations.meta_error(&s, e))?;
        let mut entry = self.entered(&s, &granting, &attr, grant, Duration::ZERO);
        if node.is_in_snapshots() && node.0 == attr.ino.0 && self.tables.mounted_snapshot().is_none() {
            // The handles of earlier releases hold the wide id of a file in a snapshot.
            entry.attr.node = node;
        }
        if attr.bucket != self.tables.bucket.id || entry.attr.nlink == 0 || entry.attr.node != node {
            self.commits.forget(&[(entry.attr.node, 1)]);
            return Err(Error::Stale);
        }
        Ok(entry)
    }
}
