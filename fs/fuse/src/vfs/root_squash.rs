//! Refuses changes by uid 0. This guards against accidents only, because root can act as any other user.
//!
//! A request on a descriptor is never refused: the user who opened it was checked, and the kernel writes every user's mapped pages back as uid 0.

use super::{VfsAdapter, versions};
use crate::filesystem::Context;
use crate::footprint::Footprint;
use crate::op::Op;
use std::sync::Once;

pub(super) const REMEDY: &str = "the mount's token refuses changes by root; work as an ordinary user, or on a mount with another token";

pub(super) struct RootSquash {
    /// A program sees only EACCES, so the log explains the first refusal.
    explained: Once,
}

fn is_refused(op: &Op) -> bool {
    match op {
        Op::Open(o) => o.flags & libc::O_ACCMODE != libc::O_RDONLY || o.flags & libc::O_TRUNC != 0,
        Op::Write(_) | Op::Fallocate(_) | Op::CopyFileRange(_) => false,
        // Only ftruncate(2) sends both, and it needs a descriptor that is open for writing.
        Op::Setattr(o) => o.handle.is_none() || o.size.is_none(),
        // This changes nothing. The restore that follows is refused with a message.
        Op::Setxattr(o) if versions::is_request(&o.name) => false,
        _ => Footprint::of(op).is_change(),
    }
}

impl VfsAdapter {
    pub fn with_root_squash(self) -> Self {
        Self { root_squash: Some(RootSquash { explained: Once::new() }), ..self }
    }

    pub(super) fn is_squashed(&self, uid: u32) -> bool {
        uid == 0 && self.root_squash.is_some()
    }

    /// The errno for a change that root may not make.
    pub(super) fn refusal_of_root(&self, c: Context, op: &Op) -> Option<i32> {
        let squash = self.root_squash.as_ref().filter(|_| c.uid == 0 && is_refused(op))?;
        squash.explained.call_once(|| tracing::warn!(pid = c.pid, "{REMEDY}"));
        Some(libc::EACCES)
    }
}
