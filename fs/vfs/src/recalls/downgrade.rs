//! Turns idle write delegations into read delegations, so that the mount's death delays no reader of what it has finished.
//!
//! The steps are those of a glimpse that ends with a shared inode. The mount keeps its caches.

use crate::inode::{Inode, State};
use crate::recalls::Recalls;
use crate::tables::session::Session;
use holdfast_objstore_base::failpoint;
use std::sync::Arc;

impl Recalls {
    pub(crate) fn downgrade_idle(self: &Arc<Self>) {
        let s = self.tables.current_session();
        if self.is_taking_over.get() {
            return;
        }

        for inode in self.delegations.idle_writers() {
            let (stamp, has_mapped_stores) = {
                let mut st = inode.state.lock();
                if s.is_over() {
                    return;
                }
                let Some(stamp) = st.lease.begin_downgrade() else { continue };
                st.namespace.share();
                (stamp, st.data.has_mapped_stores())
            };
            if !has_mapped_stores {
                self.finish_downgrade(&s, &inode, stamp);
                continue;
            }

            let (me, s) = (self.clone(), s.clone());
            self.tables.runtime.spawn(async move {
                // A failure has ended the session or is recorded for the file's handles.
                let _ = me.commits.sync_for_successor(&s, &inode).await;
                me.finish_downgrade(&s, &inode, stamp);
            });
        }
    }

    fn finish_downgrade(&self, s: &Session, inode: &Inode, stamp: u64) {
        let mut st = inode.state.lock();
        inode.changed.notify_waiters();
        if s.is_over() {
            return;
        }

        let is_held = st.lease.end_downgrade(stamp);
        let is_sent = is_held && st.is_idle_writer(self.tables.clock.boot_ns()) && self.downgrade(s, inode, &mut st, stamp);
        if is_sent {
            failpoint::reached("vfs.downgraded");
            self.tables.metrics().vfs_downgrades.inc();
        }
    }

    /// The inode must be clean, with no request for it unanswered. Returns whether the session could send the notice.
    pub(super) fn downgrade(&self, s: &Session, inode: &Inode, st: &mut State, stamp: u64) -> bool {
        // Under the inode's lock, so that the next request for an upgrade follows it.
        let is_sent = s.meta.downgrade(inode.ino, stamp);
        if is_sent {
            st.lease.downgrade();
            self.kernel.note_held(inode, st);
        }
        is_sent
    }
}
