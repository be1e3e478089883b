//! Invalidates pages: for a caller that waits, for a request that may hold a page's lock itself, and after a reply.

use crate::inode::Inode;
use crate::kernel::Kernel;
use crate::kernel::range_set::hull;
use crate::types::PageInvalidation;
use futures::FutureExt;
use futures::future::join_all;
use holdfast_objstore_base::BoxFuture;
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// How often a request looks whether its invalidation is blocked.
const LOOK: Duration = Duration::from_millis(1);

/// The invalidations that one inode owes to the kernel.
#[derive(Default)]
pub struct Invalidations {
    next: u64,
    owed: BTreeSet<u64>,
    /// Page invalidations that can start. One task merges and sends them, so an inode occupies one notifier thread.
    due: Vec<(u64, Range<u64>)>,
    sending: bool,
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
}

impl Inode {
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

/// Keeps an invalidation listed in the inode's pages.
struct Listed {
    inode: Arc<Inode>,
    id: u64,
    is_done: bool,
}

impl Listed {
    async fn during(mut self, invalidation: BoxFuture<'static, ()>) {
        invalidation.await;
        self.is_done = true;
    }
}

impl Drop for Listed {
    fn drop(&mut self) {
        self.inode.state.lock().kernel.pages.end_invalidation(self.id, self.is_done);
    }
}

/// Invalidates a range of pages when dropped.
pub(crate) struct Uncache<'a> {
    kernel: &'a Arc<Kernel>,
    inode: &'a Arc<Inode>,
    ticket: u64,
    range: Range<u64>,
}

impl Kernel {
    pub(super) fn whole_pages(&self, range: &Range<u64>) -> Range<u64> {
        let page_bytes = self.features().page_bytes;
        range.start - range.start % page_bytes..range.end.checked_next_multiple_of(page_bytes).unwrap_or(u64::MAX)
    }

    fn invalidation(&self, inode: &Arc<Inode>, range: Range<u64>) -> PageInvalidation {
        let id = inode.state.lock().kernel.pages.begin_invalidation(&self.whole_pages(&range));
        let listed = Listed { inode: inode.clone(), id, is_done: false };
        // A length of 0 reaches to the end of the file.
        let len = if range.end > i64::MAX as u64 { 0 } else { (range.end - range.start) as i64 };
        let sent = self.tables.notify.inval_pages(self.tables.node_of(inode.ino), range.start as i64, len);
        PageInvalidation { done: Box::pin(listed.during(sent.done)), ..sent }
    }

    /// Completes when the kernel has written back and dropped the pages of `range`. It waits for their locks.
    pub(crate) fn drop_pages(&self, inode: &Arc<Inode>, range: Range<u64>) -> BoxFuture<'static, ()> {
        self.invalidation(inode, range).done
    }

    /// Like [`Self::drop_pages`], but it does not wait for reads at a recall's gate. Their pages have nothing to drop.
    pub(crate) fn drop_pages_beside_gated_reads(&self, inode: &Arc<Inode>, range: Range<u64>) -> BoxFuture<'static, ()> {
        let parts = inode.state.lock().kernel.pages.without_blank_pages(range, self.features().page_bytes);
        Box::pin(join_all(parts.into_iter().map(|part| self.drop_pages(inode, part))).map(drop))
    }

    /// Like [`Self::drop_pages`], for a request whose answer the invalidation may need. A slow invalidation is awaited without a limit.
    /// One that sleeps in the kernel for `wait`, while no page of it waits for the mount, continues after the answer.
    pub(super) async fn drop_pages_unless_deadlocked(&self, inode: &Arc<Inode>, range: Range<u64>, wait: Duration) {
        let pages = self.whole_pages(&range);
        let PageInvalidation { mut done, is_asleep } = self.invalidation(inode, range);
        let mut stuck_since = None;
        while timeout(LOOK, &mut done).await.is_err() {
            let is_in_transfer = inode.state.lock().kernel.pages.is_in_transfer(&pages);
            if is_in_transfer || !is_asleep() {
                stuck_since = None;
            } else if stuck_since.get_or_insert_with(Instant::now).elapsed() >= wait {
                let ticket = inode.state.lock().kernel.invalidations.begin();
                let inode = inode.clone();
                self.tables.runtime.spawn(async move {
                    done.await;
                    inode.end_invalidation(ticket);
                });
                return;
            }
        }
    }

    /// Hold the result during a request that goes through the page cache without a grant.
    pub(crate) fn uncache_after<'a>(self: &'a Arc<Self>, inode: &'a Arc<Inode>, range: Range<u64>) -> Uncache<'a> {
        Uncache { kernel: self, inode, ticket: inode.state.lock().kernel.invalidations.begin(), range }
    }

    async fn send_due(self: Arc<Self>, inode: Arc<Inode>) {
        loop {
            let due = {
                let invalidations = &mut inode.state.lock().kernel.invalidations;
                invalidations.sending = !invalidations.due.is_empty();
                std::mem::take(&mut invalidations.due)
            };
            let Some(all) = due.iter().map(|(_, range)| range.clone()).reduce(hull) else { return };
            self.drop_pages(&inode, all).await;
            due.into_iter().for_each(|(ticket, _)| inode.end_invalidation(ticket));
        }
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
            self.kernel.tables.runtime.spawn(self.kernel.clone().send_due(self.inode.clone()));
        }
    }
}
