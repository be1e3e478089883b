//! What a request acts on. This decides how it is treated when its caller, or the caller of an earlier request, is killed.

use crate::op::{NodeId, Op};
use bytes::Bytes;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Effect {
    Query,
    /// What stat(2) and statfs(2) send.
    Stat,
    Opendir,
    Change,
    /// A lock request that waits for other holders.
    Lock,
    /// Any other lock request. It waits only for the cluster.
    TryLock,
    /// Must run even if its caller is gone.
    Close,
    /// Pages of a mapping, which may hold the data of other programs.
    Writeback,
}

/// A node, and the name in it that changes.
pub(crate) type Target = (NodeId, Option<Bytes>);

#[derive(Debug, Clone)]
pub(crate) struct Footprint {
    pub effect: Effect,
    /// The request waits for abandoned changes of these nodes.
    targets: [Option<Target>; 2],
}

impl Footprint {
    pub fn of(op: &Op) -> Self {
        let on = |effect, node| Self { effect, targets: [Some((node, None)), None] };
        let named = |parent, name: &Bytes, other| Self { effect: Effect::Change, targets: [Some((parent, Some(name.clone()))), other] };

        match op {
            Op::Create(o) => named(o.parent, &o.name, None),
            Op::Mknod(o) => named(o.parent, &o.name, None),
            Op::Mkdir(o) => named(o.parent, &o.name, None),
            Op::Symlink(o) => named(o.parent, &o.name, None),
            Op::Unlink(o) => named(o.parent, &o.name, None),
            Op::Rmdir(o) => named(o.parent, &o.name, None),
            Op::Link(o) => named(o.new_parent, &o.new_name, Some((o.ino, None))),
            Op::Rename(o) => named(o.parent, &o.name, Some((o.new_parent, Some(o.new_name.clone())))),
            Op::Write(o) if o.cached => Self { effect: Effect::Writeback, targets: [None, None] },
            Op::Write(o) => on(Effect::Change, o.ino),
            Op::Setattr(o) => on(Effect::Change, o.ino),
            Op::Tmpfile(o) => on(Effect::Change, o.parent),
            Op::Setxattr(o) => on(Effect::Change, o.ino),
            Op::Removexattr(o) => on(Effect::Change, o.ino),
            Op::Fallocate(o) => on(Effect::Change, o.ino),
            Op::CopyFileRange(o) => on(Effect::Change, o.to),
            Op::Setlk(o) if o.waits_for_holders() => on(Effect::Lock, o.ino),
            Op::Setlk(o) => on(Effect::TryLock, o.ino),
            Op::Flush(o) => on(Effect::Close, o.ino),
            Op::Release(o) => on(Effect::Close, o.ino),
            Op::Releasedir(o) => on(Effect::Close, o.ino),
            Op::Opendir(o) => on(Effect::Opendir, o.ino),
            Op::Open(o) => on(Effect::Query, o.ino),
            Op::Lookup(o) => on(Effect::Query, o.parent),
            Op::Readdir(o) | Op::Readdirplus(o) => on(Effect::Query, o.ino),
            Op::Fsync(o) | Op::Fsyncdir(o) => on(Effect::Query, o.ino),
            Op::Getattr(_) | Op::Statx(_) | Op::Statfs(_) => Self { effect: Effect::Stat, targets: [None, None] },
            // A read never waits: it may hold page locks that a recall needs.
            _ => Self { effect: Effect::Query, targets: [None, None] },
        }
    }

    pub fn is_change(&self) -> bool {
        self.effect == Effect::Change
    }

    pub fn targets(&self) -> impl Iterator<Item = &Target> {
        self.targets.iter().flatten()
    }

    /// Whether `later` must wait for this request once it is abandoned.
    pub fn blocks(&self, later: &Footprint) -> bool {
        let shares_node = self.targets().any(|(node, _)| later.targets().any(|(other, _)| other == node));
        shares_node && matches!(self.effect, Effect::Change | Effect::Lock | Effect::TryLock)
    }
}
