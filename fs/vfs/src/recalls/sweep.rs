//! Returns the delegations of unused inodes and drops them, so that the tables stay within their share of the memory.

use crate::inode::{Inode, State};
use crate::recalls::Recalls;
use crate::tables::resident::LOOKUPS_MASK;
use futures::stream::{self, StreamExt};
use holdfast_objstore_proto::meta::Kind;
use std::sync::Arc;

/// Inodes that one sweep examines. It exceeds what one operation can add.
const SWEEP: usize = 1024;
/// While the leader's table is crowded, a sweep follows this many new inodes. An inode leaves at its second examination.
const LOADS_PER_SWEEP: usize = SWEEP / 8;
/// Each may occupy a notifier thread.
const RETURNS_AT_ONCE: usize = 8;

impl Recalls {
    /// Operations that add inodes call this first, so they cannot outrun the sweep.
    pub(crate) async fn bound_cache(&self) {
        let mounts = self.recallers.members();
        if mounts.iter().map(|mount| mount.tables.cache_bytes()).sum::<usize>() > self.tables.cache_bytes_max()
            && let Some(largest) = mounts.into_iter().max_by_key(|mount| mount.tables.cache_bytes())
        {
            // A task, because a delegation must not be left half returned when the operation is cancelled.
            let _ = largest.spawn_sweep().await;
        } else if self.tables.resident.has_loaded(LOADS_PER_SWEEP)
            && let Some(me) = self.me.upgrade().filter(|_| self.tables.current_session().meta.delegations().crowded)
        {
            let _ = me.spawn_sweep().await;
        }
    }

    pub(crate) fn spawn_sweep(self: Arc<Self>) -> tokio::task::JoinHandle<()> {
        let inos = self.tables.resident.advance(SWEEP);
        let unused =
            inos.into_iter().filter_map(|ino| self.tables.cached_inode(ino)).filter(|inode| !std::mem::take(&mut inode.state.lock().used));
        let (dirs, others): (Vec<_>, Vec<_>) = unused.partition(|inode| inode.kind == Kind::Dir);
        let retire_all = |inodes: Vec<Arc<Inode>>| {
            let me = self.clone();
            self.tables.runtime.spawn(stream::iter(inodes).for_each_concurrent(RETURNS_AT_ONCE, move |inode| me.clone().retire(inode)))
        };
        // Expiring names needs directory locks, which the waiting operation may hold.
        drop(retire_all(dirs));
        retire_all(others)
    }

    async fn retire(self: Arc<Self>, inode: Arc<Inode>) {
        let s = self.tables.current_session();
        let is_unused = |st: &State| !st.used && st.is_idle() && st.is_clean();
        let stamp = {
            let mut st = inode.state.lock();
            if !s.is_over() && is_unused(&st) && st.lookups > 0 { st.lease.begin_return() } else { None }
        };
        if let Some(stamp) = stamp {
            self.return_delegation(&s, &inode, stamp).await;
        }
        if is_unused(&inode.state.lock()) {
            self.kernel.drop_retained_pages(&inode).await;
        }
        self.tables.inodes.remove_if(&inode.ino, |_, entry| {
            let mut st = entry.state.lock();
            let kernel_caches = st.lookups > 0 && (st.lease.is_held() || st.kernel.awaits_invalidation() || st.kernel.has_retained_pages());
            let unshared = Arc::ptr_eq(entry, &inode) && Arc::strong_count(entry) == 2;
            let remove = unshared && is_unused(&st) && !kernel_caches && st.lookups <= LOOKUPS_MASK.into();
            if remove {
                self.commits.unload_inode(&s, entry, &mut st);
            }
            remove
        });
    }
}
