//! Refuses every change below the directory of snapshots.

use super::node;
use crate::footprint::Footprint;
use crate::op::Op;

/// The errno for an operation that would change a snapshot.
pub(super) fn refusal(op: &Op) -> Option<i32> {
    let is_change = match op {
        Op::Open(o) => node(o.ino).is_in_snapshots() && (o.flags & libc::O_ACCMODE != libc::O_RDONLY || o.flags & libc::O_TRUNC != 0),
        // Programs that get EXDEV copy the file instead.
        Op::Link(o) if node(o.ino).is_in_snapshots() && !node(o.new_parent).is_in_snapshots() => return Some(libc::EXDEV),
        // The frequent operations need a handle, which was checked when it was opened.
        Op::Read(_) | Op::Write(_) | Op::Lookup(_) | Op::Getattr(_) | Op::Flush(_) | Op::Release(_) => false,
        _ => {
            let footprint = Footprint::of(op);
            footprint.is_change() && footprint.targets().any(|(target, _)| node(*target).is_in_snapshots())
        }
    };
    is_change.then_some(libc::EROFS)
}
