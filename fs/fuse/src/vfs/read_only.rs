//! Refuses changes: below the directory of snapshots, in a mounted snapshot, and on a mount that is about to lose its access.
//! A mount that has stopped after a loss refuses everything, with the error of a mount whose process has died.

use super::{VfsAdapter, node};
use crate::footprint::Footprint;
use crate::op::{NodeId, Op};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Prepares a mount for a time after which it can store nothing. Clones share their state, and no step can be undone.
#[derive(Clone, Default)]
pub struct WindDown(Arc<Steps>);

#[derive(Default)]
struct Steps {
    syncs_writes: AtomicBool,
    refuses_changes: AtomicBool,
}

impl WindDown {
    /// Every write(2) that returns from now on is durable, so that no backlog builds up.
    pub fn sync_writes(&self) {
        self.0.syncs_writes.store(true, Ordering::Release);
    }

    /// Further changes fail with EROFS.
    pub fn refuse_changes(&self) {
        self.sync_writes();
        self.0.refuses_changes.store(true, Ordering::Release);
    }

    pub(super) fn syncs_writes(&self) -> bool {
        self.0.syncs_writes.load(Ordering::Acquire)
    }

    pub fn refuses_changes(&self) -> bool {
        self.0.refuses_changes.load(Ordering::Acquire)
    }
}

impl VfsAdapter {
    /// The errno for an operation that would change what is read-only. A remount can clear the kernel's own flag.
    pub(super) fn refusal(&self, op: &Op) -> Option<i32> {
        if self.vfs.is_stopped() && !matches!(op, Op::Release(_)) {
            return Some(libc::ENOTCONN);
        }
        let is_fixed = |id: NodeId| node(id).is_in_snapshots() || self.vfs.mounted_snapshot().is_some() || self.wind_down.refuses_changes();
        let is_change = match op {
            Op::Open(o) => is_fixed(o.ino) && (o.flags & libc::O_ACCMODE != libc::O_RDONLY || o.flags & libc::O_TRUNC != 0),
            // Programs that get EXDEV copy the file instead.
            Op::Link(o) if is_fixed(o.ino) && !is_fixed(o.new_parent) => return Some(libc::EXDEV),
            // The pages of a mapping were written earlier.
            Op::Write(o) => !o.cached && self.wind_down.refuses_changes(),
            Op::Read(_) | Op::Lookup(_) | Op::Getattr(_) | Op::Flush(_) | Op::Release(_) => false,
            _ => {
                let footprint = Footprint::of(op);
                footprint.is_change() && footprint.targets().any(|(target, _)| is_fixed(*target))
            }
        };
        is_change.then_some(libc::EROFS)
    }
}
