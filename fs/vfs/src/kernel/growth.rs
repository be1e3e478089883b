//! Keeps a reply from showing a size that one of this mount's writes has not given to the kernel yet.
//!
//! The kernel raises its size when the writing thread runs again, some time after the mount has answered. A reply that runs ahead does harm:
//!
//! | The write | The kernel | Result |
//! |---|---|---|
//! | Goes through the page cache | Discards the reply, but `stat` returns it | A read ends before that size, and a mapping raises SIGBUS |
//! | Bypasses it | Stores the size, and later zeroes the cached bytes beyond it | A reader finds zeros in place of the next append |
//!
//! Such a reply therefore carries the kernel's own size, which a thread of this process reads with statx(2).

use crate::inode::{Inode, State};
use crate::kernel::Kernel;
use crate::kernel::names::UNKNOWN_THREAD;
use crate::types::FileAttr;
use std::time::Duration;

#[derive(Default)]
pub(super) struct Growth {
    writes: u64,
    /// The latest write that may extend the file, until the kernel is known to have finished it.
    unconfirmed: Option<Extender>,
}

#[derive(Clone, Copy)]
struct Extender {
    thread: u32,
    is_cached: bool,
}

impl Growth {
    pub fn begin(&mut self, thread: u32, is_cached: bool) {
        self.writes += 1;
        self.unconfirmed = Some(Extender { thread, is_cached });
    }
}

/// The largest size that a reply may show.
#[derive(Clone, Copy)]
pub(crate) struct SizeLimit(u64);

impl SizeLimit {
    const NONE: Self = Self(u64::MAX);

    pub fn apply(self, attr: &mut FileAttr, valid: &mut Duration) {
        if attr.size > self.0 {
            attr.size = self.0;
            *valid = Duration::ZERO;
        }
    }
}

impl State {
    fn is_being_extended(&self) -> bool {
        self.kernel.pages.changes.iter().any(|change| change.may_extend)
    }

    /// The write that a reply to `thread` could overtake, if that would do harm. `is_stat`: a program may get the reply itself.
    fn overtaken_write(&mut self, thread: u32, is_stat: bool) -> Option<Extender> {
        let write = self.kernel.growth.unconfirmed?;
        let has_returned = self.writers == 0 || thread != UNKNOWN_THREAD && thread == write.thread && !self.is_being_extended();
        if has_returned {
            self.kernel.growth.unconfirmed = None;
            return None;
        }
        let matters = if write.is_cached { is_stat } else { self.kernel.pages.may_exist() || self.opens > self.writers };
        matters.then_some(write)
    }

    /// Whether a listing must leave out the attributes.
    pub(crate) fn may_overtake_write(&mut self) -> bool {
        self.overtaken_write(UNKNOWN_THREAD, false).is_some()
    }

    /// The limit for the replies of a refresh, which must bring other mounts' growth but not that of an unanswered write.
    pub(crate) fn size_before_writes(&self) -> SizeLimit {
        self.kernel.pages.changes.iter().filter_map(|change| change.size_before).min().map_or(SizeLimit::NONE, SizeLimit)
    }
}

impl Kernel {
    /// The limit for a reply to `thread`. `size` is the file's size at the start of the request, which any refresh has covered since.
    pub(crate) async fn size_limit(&self, inode: &Inode, size: u64, thread: u32, is_stat: bool) -> SizeLimit {
        let (write, writes, latest) = {
            let mut st = inode.state.lock();
            if st.kernel.attrs.is_size_unrefreshed {
                return st.size_before_writes();
            }
            let Some(write) = st.overtaken_write(thread, is_stat) else {
                return if st.opens > 0 { SizeLimit(size) } else { SizeLimit::NONE };
            };
            let latest = if st.is_being_extended() { u64::MAX } else { st.size().max(size) };
            (write, st.kernel.growth.writes, latest)
        };
        let stored = self.tables.notify.stored_size(self.tables.node_of(inode.ino), write.thread).await;
        let growth = &mut inode.state.lock().kernel.growth;
        if growth.writes == writes && stored.is_none_or(|stored| stored >= latest) {
            growth.unconfirmed = None;
        }
        SizeLimit(stored.map_or(size, |stored| stored.min(size)))
    }
}
