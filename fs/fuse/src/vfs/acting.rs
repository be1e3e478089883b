//! Tells the mount for which user a request changes something, or opens a file that it may write.

use super::durable_changes::{changed_file, changes_names};
use crate::filesystem::Answer;
use crate::op::Op;

/// A write is not among them, because it counts for the user who has opened its handle.
pub(super) fn needs_user(op: &Op) -> bool {
    match op {
        Op::Open(open) => open.flags & (libc::O_ACCMODE | libc::O_TRUNC) != libc::O_RDONLY,
        Op::Tmpfile(_) | Op::CopyFileRange(_) => true,
        _ => changes_names(op) || changed_file(op).is_some(),
    }
}

pub(super) fn for_user(uid: u32, answer: Answer<'_>) -> Answer<'_> {
    match answer {
        Answer::Later(work) => Answer::Later(Box::pin(holdfast_fs_vfs::acting_as(uid, work))),
        ready @ Answer::Ready(_) => ready,
    }
}
