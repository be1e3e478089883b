//! The requests that a mount's previous process has read and not answered.
//!
//! After a planned stop, these are only waits for locks, which that process has written down. After a crash, the kernel repeats them.

use super::fd::DevFd;
use crate::decode::{Body, Request};
use crate::filesystem::{Context, Filesystem};
use crate::footprint::{Effect, Footprint};
use crate::op::{Handle, Lock, LockOwner, NodeId, Op, Setlk};
use crate::wire::{OutHeader, notify};
use bytes::Bytes;
use std::io;
use zerocopy::{FromBytes, IntoBytes};

/// Set in the number of a request that the kernel repeats.
const REPEATED: u64 = 1 << 63;

pub(super) fn encode(c: Context, o: &Setlk) -> Bytes {
    let Lock { start, end, kind, pid } = o.lock;
    let (caller, lock) = ([c.uid, c.gid, c.pid].map(u64::from), [start, end, kind as u64, pid.into(), o.flock.into()]);
    Bytes::copy_from_slice([&[c.unique, o.ino.0, o.handle.0, o.owner.0][..], &caller, &lock].concat().as_bytes())
}

pub(super) fn decode(bytes: &[u8]) -> Option<Request> {
    let [unique, ino, handle, owner, uid, gid, thread, start, end, kind, pid, flock] = <[u64; 12]>::read_from_bytes(bytes).ok()?;
    let lock = Lock { start, end, kind: kind as i32, pid: pid as u32 };
    let op = Setlk { ino: NodeId(ino), handle: Handle(handle), owner: LockOwner(owner), lock, wait: true, flock: flock != 0 };
    Some(Request { context: Context { uid: uid as u32, gid: gid as u32, pid: thread as u32, unique }, body: Body::Op(Op::Setlk(op), None) })
}

pub(super) fn ask_to_repeat(fd: &DevFd) -> io::Result<()> {
    let head = OutHeader { len: size_of::<OutHeader>() as u32, error: notify::RESEND, unique: 0 };
    fd.write(&[io::IoSlice::new(head.as_bytes())]).or_else(|error| if fd.is_disconnected() { Ok(()) } else { Err(error) })
}

/// False for a repeated change, which may have taken effect already and must fail.
pub(super) fn may_run(fs: &dyn Filesystem, context: Context, op: &Op) -> bool {
    if context.unique & REPEATED == 0 {
        return true;
    }
    let footprint = Footprint::of(op);
    if matches!(op, Op::Fsync(_) | Op::Fsyncdir(_) | Op::Flush(_)) {
        // The crashed process may have counted an error as reported.
        footprint.targets().for_each(|(node, _)| fs.failure_unreported(*node));
    }
    if let Op::Open(open) = op {
        fs.open_repeated(open.ino);
    }
    footprint.effect != Effect::Change
}
