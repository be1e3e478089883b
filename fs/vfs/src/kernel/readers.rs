//! Keeps a file from growing under a reader that still has its old last page.
//!
//! The kernel pads a short fill with zeros. Before Linux 5.12 (commit bd8a1f3655a7), a reader that has slept on that page uses it even
//! if it was invalidated meanwhile. The reader takes the size only when it runs again, so it would return the zeros as appended bytes.
//!
//! An extending write and a recall therefore wait until the file's readers have run. Later kernels look the page up again.

use crate::inode::{Inode, State};
use crate::kernel::names::UNKNOWN_THREAD;
use crate::kernel::{Kernel, KernelCache};
use crate::types::NodeId;
use std::collections::VecDeque;
use std::time::Duration;

/// Each append to a padded page looks at this many threads at most.
const THREADS_MAX: usize = 64;

/// Only an open file has them, and only on the kernels that need them.
#[derive(Default)]
pub(super) struct Readers {
    /// The latest is last. A thread stays listed, because it can sleep on another thread's fill without a request of its own.
    threads: VecDeque<u32>,
    /// The pages with padding end here.
    padded_end: u64,
    /// The boot time of the latest short fill.
    padded_at: Duration,
}

impl KernelCache {
    pub fn forget_readers(&mut self) {
        self.readers = None;
    }

    /// Call it when all pages are gone, and their readers have run.
    pub(super) fn forget_padding(&mut self) {
        self.readers.iter_mut().for_each(|readers| readers.padded_end = 0);
    }

    /// Whether a reader may have padding in place of the bytes from `offset` on.
    pub(super) fn has_padding_from(&self, offset: u64) -> bool {
        self.readers.as_ref().is_some_and(|readers| offset < readers.padded_end)
    }
}

impl State {
    /// Whether the kernel must keep no attributes, so that every thread asks for them before it reads the last page.
    pub(super) fn must_see_readers(&self) -> bool {
        self.writers > 0 && self.kernel.has_padding_from(0)
    }
}

impl Kernel {
    fn with_readers(&self, inode: &Inode, change: impl FnOnce(&mut Readers)) {
        let mut st = inode.state.lock();
        if st.opens > 0 {
            change(st.kernel.readers.get_or_insert_default());
        }
    }

    /// `thread` may be reading `node` through the page cache.
    pub fn note_reader(&self, node: NodeId, thread: u32) {
        if self.features().rechecks_awaited_pages {
            return;
        }
        let Ok(inode) = self.tables.inode(node) else { return };

        self.with_readers(&inode, |Readers { threads, .. }| {
            threads.retain(|known| *known != thread);
            if threads.len() == THREADS_MAX {
                threads.pop_front();
            }
            threads.push_back(thread);
        });
    }

    /// Call it before the answer to a fill that reaches beyond the file, up to `end`.
    pub(crate) fn note_short_fill(&self, inode: &Inode, end: u64) {
        if !self.features().rechecks_awaited_pages {
            let now = self.tables.boot_time();
            self.with_readers(inode, |readers| (readers.padded_end, readers.padded_at) = (readers.padded_end.max(end), now));
        }
    }

    /// Call it after the old last page has left the cache, which has woken its readers. `writer` waits for the caller.
    pub(crate) async fn await_readers(&self, inode: &Inode, writer: u32) {
        let (threads, padded_at) = match inode.state.lock().kernel.readers.as_deref() {
            Some(readers) if readers.padded_end > 0 => (readers.threads.clone(), readers.padded_at),
            _ => return,
        };

        // One at a time, because the polls compete with the readers for the processor.
        for thread in threads.into_iter().filter(|thread| *thread != writer || writer == UNKNOWN_THREAD) {
            // The kernel has the fill's reply already, so its age matters only for a thread that cannot be observed.
            let age = if thread == UNKNOWN_THREAD { self.tables.boot_time().saturating_sub(padded_at) } else { Duration::MAX };
            self.tables.notify.reply_stored(thread, age).await;
        }
    }
}
