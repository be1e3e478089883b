//! What is committed although no program has synced it.
//!
//! | Mount | Commits before it answers |
//! |---|---|
//! | It receives sync(2), or has waived it | Nothing |
//! | It does not: [`Vfs::commit_at_close`] | A rename, and the close of a file that the closing process has created or changed |
//! | `syncclose` | The same, and every other change of names and attributes. Those of a new file wait for its creator's close |
//! | `dirsync` | Every change of names and attributes. It queues none |
//!
//! The first three use the queue, so callers that wait at the same time share a commit.

use crate::tables::session::Session;
use crate::types::{Error, HandleId, NodeId, Result};
use crate::vfs::Vfs;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// A change of names or attributes that has to be durable when it returns. It begins before the change, to notice an eviction.
pub struct DurableChange(Arc<Session>);

impl DurableChange {
    /// After an error the change may still take effect.
    pub async fn commit(self) -> Result<()> {
        self.0.drain_unless_stalled().await?;
        // The change may be in the queue of a later session.
        if self.0.is_over() { Err(Error::Io) } else { Ok(()) }
    }
}

impl Vfs {
    /// For a mount that never learns of a sync(2). Call it before the first request.
    pub fn commit_at_close(&self) {
        self.tables.misses_syncs.store(true, Ordering::Relaxed);
    }

    pub fn commits_at_close(&self) -> bool {
        self.tables.misses_syncs.load(Ordering::Relaxed) || self.tables.config.syncclose
    }

    /// Whether the caller must make each change a [`DurableChange`], unless it [`Self::awaits_creators_close`].
    pub fn commits_each_change(&self) -> bool {
        self.tables.config.syncclose && !self.tables.config.dirsync
    }

    pub async fn begin_durable_change(&self) -> Result<DurableChange> {
        self.delegations.session().await.map(DurableChange)
    }

    /// Whether the file is new and still open for writing. A close then commits it with all its changes.
    pub fn awaits_creators_close(&self, node: NodeId) -> bool {
        self.tables.cached_inode(self.tables.ino_of(node)).is_some_and(|inode| {
            let st = inode.state.lock();
            st.writers > 0 && st.namespace.is_being_created()
        })
    }

    pub fn note_nfs_server(&self) {
        self.tables.has_nfs_server.store(true, Ordering::Relaxed);
    }

    /// Whether the kernel's NFS server uses this mount, and its clients would not learn of lost writes.
    pub fn hides_losses_from_nfs(&self) -> bool {
        self.tables.has_nfs_server.load(Ordering::Relaxed) && !self.tables.config.stops_after_eviction
    }

    /// `thread` has changed the file through this handle, in another way than by a write. 0 stands for any thread.
    pub(super) fn note_change(&self, id: HandleId, thread: u32) {
        if self.commits_at_close()
            && let Ok(handle) = self.tables.handle(id)
        {
            handle.changers.note(thread);
        }
    }
}
