//! unlink and rmdir.
//!
//! What always holds: a file that is open, on whichever mount, keeps its data until its last handle goes.
//! What it leaves out: what becomes of data that was not written when the last name went (forgotten).

use super::check_name;
use crate::session::unexpected;
use crate::types::{NodeId, Result};
use crate::vfs::Vfs;
use bytes::Bytes;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{Change, Reply};

impl Vfs {
    pub async fn unlink(&self, parent: NodeId, name: Bytes) -> Result<()> {
        self.remove(parent, &name, Change::Unlink { dir: self.ino_of(parent), name: Bytes::copy_from_slice(&name) }).await
    }

    pub async fn rmdir(&self, parent: NodeId, name: Bytes) -> Result<()> {
        self.remove(parent, &name, Change::Rmdir { dir: self.ino_of(parent), name: Bytes::copy_from_slice(&name) }).await
    }

    async fn remove(&self, parent: NodeId, name: &Bytes, change: Change) -> Result<()> {
        self.metrics().vfs_ops.inc();
        check_name(name)?;
        let (op, s) = (self.in_dir(parent)?, self.session().await?);
        if !self.queue_removal(&s, &op.dir, name, &change).await? {
            let (_changing, _removing) = (self.begin_change(&s, &[&op.dir]).await?, self.begin_removal(&s).await);
            op.dir.forget_name(name);
            match self.submit(&s, change.into()).await? {
                Reply::Unlinked { ino, nlink } => self.links_changed(ino, Some(nlink)),
                other => return Err(unexpected(other)),
            }
        }
        op.dir.name_removed(name);
        self.listing_changed(&op.dir).await;
        Ok(())
    }

    /// A synchronous command has added, removed or moved a name of the inode.
    pub(crate) fn links_changed(&self, ino: InodeId, nlink: Option<u32>) {
        let Some(inode) = self.cached_inode(ino) else { return };
        let mut st = inode.state.lock();
        st.changed_at = self.next_change();
        if let Some(attr) = &mut st.attr {
            (attr.nlink, attr.ctime) = (nlink.unwrap_or(attr.nlink), attr.ctime.max(self.now()));
        }
    }
}
