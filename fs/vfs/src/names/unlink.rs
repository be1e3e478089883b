//! unlink and rmdir.
//!
//! What always holds: a file that is open, on whichever mount, keeps its data until its last handle goes.
//! What it leaves out: what becomes of data that was not written when the last name went (forgotten).

use crate::inode::Inode;
use crate::names::{Names, check_name};
use crate::tables::session::{Session, unexpected};
use crate::types::{Error, NodeId, Result};
use bytes::Bytes;
use holdfast_meta_client::Use;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{Change, Reply};
use std::sync::Arc;

impl Names {
    pub async fn unlink(&self, parent: NodeId, name: Bytes) -> Result<()> {
        self.remove(parent, &name, Change::Unlink { dir: self.tables.ino_of(parent), name: Bytes::copy_from_slice(&name) }).await
    }

    pub async fn rmdir(&self, parent: NodeId, name: Bytes) -> Result<()> {
        self.remove(parent, &name, Change::Rmdir { dir: self.tables.ino_of(parent), name: Bytes::copy_from_slice(&name) }).await
    }

    async fn remove(&self, parent: NodeId, name: &Bytes, change: Change) -> Result<()> {
        self.tables.metrics().vfs_ops.inc();
        check_name(name)?;
        let (op, s) = (self.in_dir(parent)?, self.delegations.session().await?);

        let stalls = s.stall.count();
        let mut removed = self.remove_once(&s, &op.dir, name, &change, s.stall.is_active()).await;
        if removed == Err(Error::NoSpace) && s.stall.count() > stalls {
            // A stall has begun during the call.
            removed = Box::pin(self.remove_once(&s, &op.dir, name, &change, true)).await;
        }
        removed?;

        op.dir.name_removed(name);
        self.listing_changed(&op.dir).await;
        Ok(())
    }

    async fn remove_once(&self, s: &Arc<Session>, dir: &Arc<Inode>, name: &Bytes, change: &Change, is_stalled: bool) -> Result<()> {
        if is_stalled && matches!(change, Change::Unlink { .. }) && Box::pin(self.unlink_ahead_of_queue(s, dir, name)).await? {
            return Ok(());
        }

        self.keep_contents(s, dir, name).await?;
        if is_stalled && Box::pin(self.queue_waiting_removal(s, dir, name, change)).await? {
            return Ok(());
        }
        if self.queue_removal(s, dir, name, change).await? {
            return Ok(());
        }

        let (_changing, _removing) = (self.begin_change(s, &[dir]).await?, self.delegations.begin_removal(s).await);
        let _unlinking = self.kernel.begin_removal();
        dir.forget_name(name);
        match self.delegations.submit(s, change.clone().into()).await? {
            Reply::Unlinked { ino, nlink } => {
                self.link_removed(ino, dir, name, nlink);
                self.fetch_ctime(s, ino).await;
                Ok(())
            }
            other => Err(unexpected(other)),
        }
    }

    /// In a bucket with versions, a file's dirty data is committed before the loss of its name, which makes the version.
    pub(super) async fn keep_contents(&self, s: &Arc<Session>, dir: &Inode, name: &Bytes) -> Result<()> {
        if !self.tables.keeps_versions() || !self.writer.has_active_inodes() {
            return Ok(());
        }
        let Some(victim) = Box::pin(self.find(s, dir, name)).await?.0 else { return Ok(()) };
        let is_queueing = self.commits.is_queueing(s);
        let is_ordered = {
            let mut st = victim.inode.state.lock();
            !st.has_dirty_data() || st.is_data_queued() || is_queueing && self.commits.queue_data(s, &victim.inode, &mut st)
        };
        if !is_ordered {
            // A failure is recorded on the file, and must not prevent its removal.
            let _ = self.commits.sync_unless_space_is_awaited(&victim.inode).await?;
        }
        Ok(())
    }

    /// A synchronous command has removed `name` of the inode, which has `nlink` links left.
    pub(super) fn link_removed(&self, ino: InodeId, dir: &Inode, name: &[u8], nlink: u32) {
        if let Some(inode) = self.tables.cached_inode(ino) {
            inode.state.lock().note_removed_link(inode.kind, dir.ino, name, nlink);
        }
        self.links_changed(ino, Some(nlink));
    }

    /// A synchronous command has added, removed or moved a name of the inode.
    pub(super) fn links_changed(&self, ino: InodeId, nlink: Option<u32>) {
        let Some(inode) = self.tables.cached_inode(ino) else { return };
        let mut st = inode.state.lock();
        st.namespace.changed_at = self.delegations.next_change();
        if let Some(attr) = &mut st.attr {
            (attr.nlink, attr.ctime) = (nlink.unwrap_or(attr.nlink), attr.ctime.max(self.tables.now()));
        }
    }

    /// Replaces the ctime that [`Self::links_changed`] estimated, because the replies to Unlink and Rename lack the committed one.
    /// An inode with uncommitted changes keeps the estimate.
    pub(super) async fn fetch_ctime(&self, s: &Session, ino: InodeId) {
        let granting = self.delegations.granting();
        let Some(inode) = self.tables.cached_inode(ino).filter(|inode| {
            let st = inode.state.lock();
            st.attr.is_some() && !st.is_nameless() && st.is_clean()
        }) else {
            return;
        };
        // The change is committed, so a failure here must not fail the call.
        let Ok((attr, grant)) = s.meta.stat(ino).await else { return };
        self.delegations.granted(s, &granting, &inode, &attr, grant, Use::Read);
        let mut st = inode.state.lock();
        let is_unchanged = st.is_clean() && st.is_fresh(s, &granting, grant);
        if let Some(own) = st.attr.as_mut().filter(|own| is_unchanged && own.change <= attr.change) {
            own.ctime = attr.ctime;
        }
    }
}
