//! Invalidates pages that may be stale although no recall will come.
//!
//! | Cause | Invalidation |
//! |---|---|
//! | A request brought the page without a delegation | After the reply, because the request holds the page's lock |
//! | A read filled the page while this mount's own write to it was waiting | Before the write returns |
//! | The kernel guessed the offset of an append, or leaves pages alone after a direct write | The same, as far as page locks allow |
//! | A read filled the page while an asynchronous direct write was on its way to the mount | Before the write returns |

use crate::handle::Handle;
use crate::inode::Inode;
use crate::kernel::Kernel;
use crate::tables::Tables;
use crate::types::{KernelNotify, NodeId};
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// A write through the page cache may hold the lock of its last page. If an invalidation needs that lock, the write has to return first.
const PAGED_WAIT_MAX: Duration = Duration::from_millis(200);
/// Far longer than a request takes from its program to the mount.
const RECENT_FILL_NS: u64 = 2_000_000_000;

/// The invalidations that one inode owes to the kernel.
#[derive(Default)]
pub struct Invalidations {
    next: u64,
    owed: BTreeSet<u64>,
    /// Page invalidations that can start. One task merges and sends them, so an inode occupies one notifier thread.
    due: Vec<(u64, Range<u64>)>,
    sending: bool,
    writes: Vec<WatchedWrite>,
    /// Boot time. A direct write that arrives before it may have been overtaken by a fill.
    overtaken_until_ns: u64,
}

struct WatchedWrite {
    id: u64,
    range: Range<u64>,
    /// The part of `range` that reads have put into the page cache since the write arrived.
    filled: Option<Range<u64>>,
}

/// Watches for reads that overtake a write, while it lives.
pub(crate) struct FillWatch<'a> {
    inode: &'a Arc<Inode>,
    id: u64,
    range: Range<u64>,
}

impl Drop for FillWatch<'_> {
    fn drop(&mut self) {
        self.inode.state.lock().kernel.invalidations.writes.retain(|write| write.id != self.id);
    }
}

fn hull(a: Range<u64>, b: Range<u64>) -> Range<u64> {
    a.start.min(b.start)..a.end.max(b.end)
}

impl Invalidations {
    pub fn begin(&mut self) -> u64 {
        self.next += 1;
        self.owed.insert(self.next);
        self.next
    }

    pub fn is_empty(&self) -> bool {
        self.owed.is_empty()
    }

    /// A read is about to put `range` into the page cache.
    pub fn note_fill(&mut self, range: &Range<u64>, now_ns: u64) {
        self.overtaken_until_ns = now_ns + RECENT_FILL_NS;
        for write in &mut self.writes {
            let both = write.range.start.max(range.start)..write.range.end.min(range.end);
            if !both.is_empty() {
                write.filled = write.filled.take().into_iter().chain([both]).reduce(hull);
            }
        }
    }
}

impl Inode {
    pub(crate) fn watch_fills(self: &Arc<Self>, range: Range<u64>) -> FillWatch<'_> {
        let invalidations = &mut self.state.lock().kernel.invalidations;
        invalidations.next += 1;
        invalidations.writes.push(WatchedWrite { id: invalidations.next, range: range.clone(), filled: None });
        FillWatch { inode: self, id: invalidations.next, range }
    }

    pub(crate) fn end_invalidation(&self, ticket: u64) {
        self.state.lock().kernel.invalidations.owed.remove(&ticket);
        self.changed.notify_waiters();
    }

    /// Waits for the invalidations that are owed now.
    pub(crate) async fn invalidated(&self) {
        let last = self.state.lock().kernel.invalidations.next;
        self.until(|st| st.kernel.invalidations.owed.first().is_none_or(|oldest| *oldest > last).then_some(())).await;
    }
}

/// Invalidates a range of pages when dropped.
pub(crate) struct Uncache<'a> {
    tables: &'a Tables,
    inode: &'a Arc<Inode>,
    ticket: u64,
    range: Range<u64>,
}

impl Kernel {
    /// Call after a direct write has taken effect. Linux 6.18 drops the pages of an asynchronous one only before it sends it.
    pub(crate) async fn uncache_overtaken(&self, inode: &Arc<Inode>, range: Range<u64>, arrived_ns: u64) {
        if arrived_ns < inode.state.lock().kernel.invalidations.overtaken_until_ns {
            drop(self.uncache_after(inode, range));
            // A locked page may wait for a read that the kernel holds back behind these very writes.
            let _ = Box::pin(tokio::time::timeout(PAGED_WAIT_MAX, inode.invalidated())).await;
        }
    }

    /// Call after a write on a shared mount has taken effect.
    pub(crate) async fn uncache_written(&self, watch: FillWatch<'_>, handle: &Handle, is_append: bool) {
        let (inode, range) = (watch.inode, watch.range.clone());
        let (filled, is_misplaced) = {
            let mut st = inode.state.lock();
            let filled = st.kernel.invalidations.writes.iter_mut().find(|write| write.id == watch.id).and_then(|write| write.filled.take());
            (filled, is_append && st.size() != range.end)
        };
        drop(watch);
        if !handle.is_paged() {
            let is_left_alone = !self.features().coherent_direct_io;
            if let Some(stale) = if is_left_alone { Some(range.start..u64::MAX) } else { filled } {
                drop(self.uncache_after(inode, stale));
                inode.invalidated().await;
            }
            return;
        }
        if let Some(stale) = filled {
            drop(self.uncache_after(inode, stale));
            let _ = Box::pin(tokio::time::timeout(PAGED_WAIT_MAX, inode.invalidated())).await;
        }
        if is_misplaced {
            drop(self.uncache_after(inode, range.start..u64::MAX));
        }
    }

    /// Hold the result during a request that goes through the page cache without a grant.
    pub(crate) fn uncache_after<'a>(&'a self, inode: &'a Arc<Inode>, range: Range<u64>) -> Uncache<'a> {
        Uncache { tables: &self.tables, inode, ticket: inode.state.lock().kernel.invalidations.begin(), range }
    }
}

impl Drop for Uncache<'_> {
    fn drop(&mut self) {
        let sending = {
            let invalidations = &mut self.inode.state.lock().kernel.invalidations;
            invalidations.due.push((self.ticket, self.range.clone()));
            std::mem::replace(&mut invalidations.sending, true)
        };
        if !sending {
            self.tables.runtime.spawn(send_due(self.tables.notify.clone(), self.tables.node_of(self.inode.ino), self.inode.clone()));
        }
    }
}

async fn send_due(notify: Arc<dyn KernelNotify>, node: NodeId, inode: Arc<Inode>) {
    loop {
        let due = {
            let invalidations = &mut inode.state.lock().kernel.invalidations;
            invalidations.sending = !invalidations.due.is_empty();
            std::mem::take(&mut invalidations.due)
        };
        let Some(all) = due.iter().map(|(_, range)| range.clone()).reduce(hull) else { return };
        // A length of 0 reaches to the end of the file.
        notify.inval_inode(node, all.start as i64, i64::try_from(all.end - all.start).unwrap_or(0)).await;
        due.into_iter().for_each(|(ticket, _)| inode.end_invalidation(ticket));
    }
}
