//! Lets a session go on after it has lingered.
//!
//! The lease is still lapsed, so no new request uses the caches. Requests that wait for the lease can hold locks in the kernel.
//! A revoked delegation therefore ends at once, as at an eviction, and the kernel's caches follow.

use crate::inode::Inode;
use crate::recalls::Recalls;
use crate::tables::session::Session;
use futures::{StreamExt, stream};
use holdfast_objstore_base::{BoxFuture, failpoint};
use holdfast_objstore_proto::{InodeId, StripeMeta};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// How long the renewal waits for the kernel. Afterwards, an open of such a file drops its pages.
const KERNEL_WAIT: Duration = Duration::from_secs(1);
/// Invalidations in flight. One that waits for a locked page must not hold up the others.
const DROPS_AT_ONCE: usize = 64;

impl Recalls {
    /// See [`SessionEvents::resume`](holdfast_meta_client::SessionEvents::resume).
    pub(crate) fn resume(
        self: Arc<Self>,
        s: &Arc<Session>,
        revoked: &[(InodeId, u64)],
        unsent: Vec<Arc<StripeMeta>>,
    ) -> BoxFuture<'static, bool> {
        s.note_resumption();

        let mut dropped = Vec::new();
        for &(ino, stamp) in revoked {
            self.delegations.recent.lock().note(ino, stamp);
            let Some(inode) = self.tables.inodes.get(&ino).map(|inode| inode.clone()) else { continue };
            match self.revoke(&inode, stamp) {
                Some(was_held) => dropped.extend(was_held.then_some(inode)),
                None => return Box::pin(std::future::ready(false)),
            }
        }

        let (kernel, delegations, pinning, s) = (self.kernel.clone(), self.delegations.clone(), s.clone(), s.clone());
        let open = dropped.iter().filter(|inode| inode.state.lock().needs_pin()).cloned().collect();
        self.tables.runtime.spawn(async move { delegations.pin_all(&pinning, open).await });
        let drops = self.tables.runtime.spawn(async move {
            let kernel = &kernel;
            stream::iter(dropped).for_each_concurrent(DROPS_AT_ONCE, |inode| async move { kernel.drop_revoked(&inode).await }).await;
        });

        Box::pin(async move {
            let _ = timeout(KERNEL_WAIT, drops).await;
            self.commits.writer.have_survived(&s, unsent).await
        })
    }

    /// Whether the delegation was held. `None` if the mount has changes under it, which the leader has ruled out.
    fn revoke(&self, inode: &Inode, stamp: u64) -> Option<bool> {
        let mut st = inode.state.lock();
        if st.lease.may_buffer() && st.lease.clone().recall(stamp) {
            tracing::error!(inode = %inode.ino, "the leader has revoked a write delegation");
            return None;
        }
        if !st.lease.revoke(stamp) {
            return Some(false);
        }

        failpoint::reached("vfs.revoked");
        self.tables.metrics().vfs_recalls.inc();
        st.namespace.share();
        st.kernel.revoked();
        self.kernel.note_held(inode, &mut st);
        self.garbage.bury(st.discard());
        inode.changed.notify_waiters();
        Some(true)
    }
}
