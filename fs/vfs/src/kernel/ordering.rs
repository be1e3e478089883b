//! Orders the changes of a file's bytes with the fills and write-backs of its pages, by the rules of [`super::pages`].
//!
//! A change takes effect after the write-backs that arrived before it. It is answered when no stale page is left.

use crate::handle::Handle;
use crate::inode::{Inode, State};
use crate::kernel::Kernel;
use crate::kernel::names::UNKNOWN_THREAD;
use crate::kernel::pages::{Parts, Route};
use crate::kernel::range_set::overlap;
use crate::types::WriteArgs;
use bytes::Bytes;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// An invalidation that sleeps this long on a cached write's last page is waiting for that write.
const OWN_LOCK_WAIT: Duration = Duration::from_millis(1);
/// The same for any other page. Its request is then one that the kernel holds back, because writes like this one have all of its slots.
const HELD_BACK_WAIT: Duration = Duration::from_millis(500);

/// A fill or a write-back, from its arrival until its answer.
pub(crate) struct Transfer<'a> {
    inode: &'a Inode,
    id: u64,
    is_write_back: bool,
}

impl Drop for Transfer<'_> {
    fn drop(&mut self) {
        self.inode.state.lock().kernel.pages.end_transfer(self.id);
        if self.is_write_back {
            self.inode.changed.notify_waiters();
        }
    }
}

impl Inode {
    pub(crate) fn begin_fill(&self, range: Range<u64>, is_shared: bool) -> Transfer<'_> {
        Transfer { inode: self, id: self.state.lock().kernel.pages.begin_fill(range, is_shared), is_write_back: false }
    }

    /// Also returns the parts to store.
    pub(crate) fn begin_write_back(&self, offset: u64, data: &Bytes) -> (Transfer<'_>, Parts) {
        let (id, parts) = self.state.lock().kernel.pages.begin_write_back(offset, data);
        (Transfer { inode: self, id, is_write_back: true }, parts)
    }
}

/// Names a [`Change`] while it lasts.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ChangeId(u64);

/// A write, a punch or a copy, from its arrival until its answer.
pub(crate) struct Change<'a> {
    inode: &'a Arc<Inode>,
    id: u64,
    route: Route,
    /// Where the kernel expects it.
    expected: Range<u64>,
    thread: u32,
    may_raise_size: bool,
}

impl Change<'_> {
    pub fn id(&self) -> ChangeId {
        ChangeId(self.id)
    }

    pub fn bypasses_cache(&self) -> bool {
        self.route != Route::Cached
    }

    /// The change must not take effect before this returns.
    pub async fn follow_write_backs(&self) {
        self.inode.until(|st| (!st.kernel.pages.has_write_back_before(self.id, &self.expected)).then_some(())).await;
    }
}

impl Drop for Change<'_> {
    fn drop(&mut self) {
        self.inode.state.lock().kernel.pages.end_change(self.id, self.route == Route::Cached);
    }
}

impl State {
    /// Records the bytes that a write gets. Call it before the size rises.
    pub(crate) fn place_change(&mut self, id: ChangeId, range: Range<u64>) {
        let size_before = self.attr.as_ref().map(|attr| attr.size).filter(|size| *size < range.end);
        let change = self.kernel.pages.change(id.0);
        change.range = range;
        change.size_before = size_before;
    }
}

impl Kernel {
    /// `thread` has sent the write.
    pub(crate) fn begin_write<'a>(&self, handle: &'a Handle, write: &WriteArgs, thread: u32) -> Change<'a> {
        let route = match (handle.is_paged(), write.direct) {
            (true, false) => Route::Cached,
            (false, _) if !self.features().coherent_direct_io => Route::Unknown,
            _ => Route::Bypassing,
        };
        let expected = write.offset..write.offset.saturating_add(write.data.len() as u64);
        let mut st = handle.inode.state.lock();
        let may_extend = write.append || expected.end > st.size();
        if may_extend {
            st.kernel.growth.begin(thread, route == Route::Cached);
        }
        let id = st.kernel.pages.begin_change(route, if write.append { 0..0 } else { expected.clone() }, may_extend);
        if route == Route::Cached && !write.append {
            st.kernel.pages.change(id).pending = Some(write.data.clone());
        }
        Change { inode: &handle.inode, id, route, expected, thread, may_raise_size: may_extend }
    }

    /// For a punch or a copy. The kernel corrects its pages only after the answer, and not at all after an error.
    pub(crate) fn begin_range_change<'a>(&self, inode: &'a Arc<Inode>, range: Range<u64>) -> Change<'a> {
        let mut st = inode.state.lock();
        let may_raise_size = range.end > st.size();
        let id = st.kernel.pages.begin_change(Route::Unknown, range.clone(), false);
        Change { inode, id, route: Route::Unknown, expected: range, thread: UNKNOWN_THREAD, may_raise_size }
    }

    /// Call it when the change has taken effect or failed. The kernel may have the answer afterwards.
    pub(crate) async fn end_change(&self, change: Change<'_>, has_failed: bool) {
        let inode = change.inode;
        let (stale, is_misplaced, extends_pages) = {
            let mut st = inode.state.lock();
            let has_old_size = st.kernel.has_outdated_size();

            let pages = &mut st.kernel.pages;
            let is_cached = change.route == Route::Cached;
            pages.has_had_any |= is_cached;
            // Before a cached write, the kernel zeroes the cached bytes between its own size and the write.
            let has_wrong_zeros = is_cached && has_old_size && pages.has_fills();

            let own = pages.change(change.id);
            own.pending = None;
            let is_misplaced = !own.range.is_empty() && own.range != change.expected;
            if is_cached && has_failed && !is_misplaced {
                own.range = change.expected.clone();
            }
            if is_misplaced || is_cached && has_failed {
                own.route = Route::Unknown;
            }

            let (route, range, may_extend) = (own.route, own.range.clone(), own.may_extend);
            let stale = if has_wrong_zeros || is_cached && is_misplaced { Some(0..u64::MAX) } else { pages.stale(route, &range) };
            (stale, is_misplaced, may_extend && !is_cached && pages.may_exist())
        };

        if let Some(stale) = stale {
            Box::pin(self.drop_stale_pages(&change, stale)).await;
        }
        if change.may_raise_size && inode.state.lock().kernel.has_padding_from(change.expected.start) {
            self.await_readers(inode, change.thread).await;
        }
        if extends_pages {
            inode.await_refresh().await;
        }
        if is_misplaced && self.tables.is_shared() {
            // The kernel derives its size from the offset that it expected.
            inode.state.lock().kernel.attrs.outdate_size();
        }
    }

    async fn drop_stale_pages(&self, change: &Change<'_>, stale: Range<u64>) {
        self.drop_around_own_lock(change, &stale).await;
        if change.inode.state.lock().kernel.pages.unmask(change.id) {
            // A newer page may have a store that was left out.
            self.drop_around_own_lock(change, &stale).await;
        }
    }

    /// A cached write keeps its last page locked if it fills only a part of it, and found the rest missing. Such a page cannot be stale,
    /// but the request does not say whether this is the case.
    async fn drop_around_own_lock(&self, change: &Change<'_>, stale: &Range<u64>) {
        let Range { start, end } = change.expected;
        let page_bytes = self.features().page_bytes;
        let last_page = self.whole_pages(&(end.saturating_sub(1)..end));
        let may_hold_lock = change.route == Route::Cached && (start > last_page.start || !end.is_multiple_of(page_bytes));
        let locked = if may_hold_lock { last_page } else { 0..0 };
        for (part, wait) in [(0..locked.start, HELD_BACK_WAIT), (locked.end..u64::MAX, HELD_BACK_WAIT), (locked, OWN_LOCK_WAIT)] {
            if let Some(part) = overlap(&part, stale) {
                self.drop_pages_unless_deadlocked(change.inode, part, wait).await;
            }
        }
    }
}
