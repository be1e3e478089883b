//! Removes the inodes that neither the kernel nor a handle knows any more.
//!
//! Their unpublished data is dropped only when the service says that the inode is gone. A file without a name may still be open on
//! another mount, which must see what was written here.

use crate::commits::Commits;
use crate::inode::{Inode, State};
use crate::tables::session::Session;
use crate::types::{NodeId, ROOT};
use holdfast_meta_client::MetaError;
use std::sync::Arc;
use std::time::Duration;

/// Most files that lose their last name are gone for good a little later: what they hold is not worth writing before it is clear.
const LOOK: Duration = Duration::from_secs(1);
const LOOKS_MAX: u32 = 4;
/// Files that wait like this at once. Further ones are published.
pub(crate) const LINGERING_MAX: usize = 1024;

fn is_known(st: &State) -> bool {
    st.lookups > 0 || st.opens > 0
}

impl Commits {
    /// Gives back lookups: (node, how many). What is still unpublished is written first, in the background.
    pub fn forget(&self, nodes: &[(NodeId, u64)]) {
        for &(node, n) in nodes {
            if node == ROOT {
                continue;
            }
            let Ok(inode) = self.tables.inode(node) else { continue };
            let gone = {
                let mut st = inode.state.lock();
                st.remove_lookups(n);
                st.kernel.forgotten();
                st.lookups == 0
            };
            if gone {
                self.reap(&inode);
            }
        }
    }

    /// Publishes what the inode holds, or drops it when it is gone.
    async fn part_with(&self, inode: &Arc<Inode>) {
        let slot = self.lingering.try_acquire();
        for _ in 0..LOOKS_MAX {
            let waits = {
                let st = inode.state.lock();
                slot.is_ok() && st.is_nameless() && !st.namespace.is_private() && !is_known(&st) && !st.is_clean()
            };
            if !waits || self.tables.is_stopping() {
                break;
            }
            let Ok(s) = self.delegations.session().await else { break };
            match s.meta.getattr(inode.ino).await {
                Err(MetaError::Stale) => self.drop_gone(inode),
                _ => tokio::time::sleep(LOOK).await,
            }
        }
        // Its own errors are recorded for whoever opens it next.
        let _ = self.sync_inode(inode).await;
        if inode.state.lock().is_clean() {
            self.reap(inode);
        }
    }

    /// The inode is no more: nobody can read what is held of it.
    fn drop_gone(&self, inode: &Inode) {
        let mut st = inode.state.lock();
        if !is_known(&st) {
            st.data.drop_dirty();
        }
    }

    /// The caller is removing a clean inode from the table, and holds the table's lock.
    pub(crate) fn unload_inode(&self, s: &Session, inode: &Inode, st: &mut State) {
        if st.errors.is_pending() {
            self.tables.unheard.lock().keep(inode.ino, std::mem::take(&mut st.errors));
        }
        self.garbage.bury(st.discard());
        self.writer.deactivate(inode, st);
        if let Some(stamp) = st.lease.release() {
            s.meta.release(vec![inode.ino]);
            self.delegations.note_release(inode.ino, stamp);
        }
        self.tables.make_dormant(inode, st);
    }

    /// Removes an inode that neither the kernel nor a handle knows, gives its grant back, or writes back first what it still holds.
    pub(crate) fn reap(&self, inode: &Arc<Inode>) {
        let mut dirty = false;
        let s = self.tables.current_session();
        self.tables.inodes.remove_if(&inode.ino, |_, i| {
            let mut st = i.state.lock();
            if !Arc::ptr_eq(i, inode) || st.lookups > 0 || !st.is_idle() {
                return false;
            }
            if st.namespace.is_private() && st.is_nameless() {
                st.data.drop_dirty();
            }
            if !st.is_clean() {
                dirty = true;
                return false;
            }
            self.unload_inode(&s, i, &mut st);
            true
        });
        if dirty && let Some(me) = self.me.upgrade() {
            let inode = inode.clone();
            self.tables.runtime.spawn(async move { me.part_with(&inode).await });
        }
    }
}
