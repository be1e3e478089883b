//! The kinds of record. The first field of each is the one that [`Note::set`](super::Note::set) changes.

use crate::loss::{Cause, Loss};
use bytes::Bytes;
use holdfast_meta_client::locks::{Lock, LockClass, LockMode, LockOwner};
use holdfast_objstore_proto::meta::Kind;
use holdfast_objstore_proto::{InodeId, SessionId};
use smallvec::SmallVec;

const CLASSES: [LockClass; 2] = [LockClass::Record, LockClass::Flock];
const CAUSES: [Cause; 2] = [Cause::Crash, Cause::Eviction];
const MODES: [LockMode; 3] = [LockMode::Unlocked, LockMode::Shared, LockMode::Exclusive];

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Record {
    /// `processes` counts those that have served the mount.
    Mount {
        session: SessionId,
        bucket_root: InodeId,
        root: InodeId,
        processes: u64,
    },
    /// The kernel knows the inode, unless `lookups` is 0.
    Node {
        lookups: u64,
        ino: InodeId,
        kind: Kind,
    },
    /// The kernel may have cached this name, or its absence.
    Name {
        dir: InodeId,
        name: Bytes,
    },
    Handle {
        state: u64,
        id: u64,
        ino: InodeId,
        flags: i32,
    },
    /// The inode has accepted changes that are not committed. `updated_ns` is the boot time of the latest update among them,
    /// or 0 without one.
    Unsynced {
        updated_ns: u64,
        ino: InodeId,
    },
    /// The inode has had write errors.
    Errors {
        state: u64,
        ino: InodeId,
    },
    Lock(Lock),
    /// The owner has asked for a lock through this handle.
    LockUser {
        handle: u64,
        owner: LockOwner,
    },
    /// A directory of a flat bucket that the kernel knows. `snapshot` is its tag plus one, or 0.
    Prefix {
        lookups: u64,
        node: u64,
        snapshot: u64,
        btime: i64,
        keys: Bytes,
    },
    /// The delegation of an open file, under which the kernel may have pages.
    Held {
        ino: InodeId,
        writes: bool,
    },
    /// Only in a sealed ledger: a request that waits for a lock, in the encoding of the FUSE binding.
    Waiting(Bytes),
    /// The process stopped in order. It has answered every request that it read, except the waiting ones.
    Sealed,
    /// The mount has stopped. A release that does not know this record must not continue it.
    Stopped(Loss),
    /// Optional. An open listing of a flat bucket has offered the entry with this cookie and key.
    Listed {
        handle: u64,
        cookie: u64,
        key: Bytes,
    },
    /// Optional. The address of a node of the cluster.
    Address(Bytes),
    /// Optional. The directory lost changes before this boot time.
    DirectoryLoss {
        at_ns: u64,
        dir: InodeId,
    },
    /// Optional. The thread has received that loss.
    Reported {
        dir: InodeId,
        thread: u32,
    },
    /// Optional. The file lost writes with an earlier mount, before this boot time.
    Incomplete {
        before_ns: u64,
        ino: InodeId,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Unusable {
    #[error("the handover state has version {0}, which this release cannot read")]
    Version(u64),
    #[error("the handover state has outgrown its memory")]
    Overflow,
    #[error("the handover state is damaged")]
    Damaged,
}

fn index<T: PartialEq>(all: &[T], value: T) -> u64 {
    all.iter().position(|each| *each == value).unwrap_or(0) as u64
}

fn owner(ino: u64, class: u64, id: u64) -> Option<LockOwner> {
    Some(LockOwner { ino: InodeId(ino), class: *CLASSES.get(class as usize)?, id })
}

impl Record {
    /// The tag, the fields and the name.
    pub(super) fn encode(&self) -> (u16, SmallVec<u64, 7>, &[u8]) {
        match self {
            Self::Mount { session, bucket_root, root, processes } => {
                (1, SmallVec::from([session.0, bucket_root.0, root.0, *processes]), &[])
            }
            Self::Node { lookups, ino, kind } => (2, SmallVec::from([*lookups, ino.0, kind.mode_bits().into()]), &[]),
            Self::Name { dir, name } => (3, SmallVec::from([dir.0]), name),
            Self::Handle { state, id, ino, flags } => (4, SmallVec::from([*state, *id, ino.0, *flags as u64]), &[]),
            Self::Unsynced { updated_ns, ino } => (5, SmallVec::from([*updated_ns, ino.0]), &[]),
            Self::Errors { state, ino } => (6, SmallVec::from([*state, ino.0]), &[]),
            Self::Lock(Lock { owner, start, end, mode, pid }) => (
                7,
                SmallVec::from([owner.ino.0, index(&CLASSES, owner.class), owner.id, *start, *end, index(&MODES, *mode), (*pid).into()]),
                &[],
            ),
            Self::LockUser { handle, owner } => (8, SmallVec::from([*handle, owner.ino.0, index(&CLASSES, owner.class), owner.id]), &[]),
            Self::Prefix { lookups, node, snapshot, btime, keys } => (9, SmallVec::from([*lookups, *node, *snapshot, *btime as u64]), keys),
            Self::Held { ino, writes } => (10, SmallVec::from([(*writes).into(), ino.0]), &[]),
            Self::Waiting(request) => (11, SmallVec::from([0]), request),
            Self::Sealed => (12, SmallVec::from([0]), &[]),
            Self::Stopped(Loss { cause, inodes, locks, names }) => (13, SmallVec::from([index(&CAUSES, *cause), *inodes, *locks]), names),
            Self::Listed { handle, cookie, key } => (0x100, SmallVec::from([*handle, *cookie]), key),
            Self::Address(address) => (0x200, SmallVec::from([0]), address),
            Self::DirectoryLoss { at_ns, dir } => (0x300, SmallVec::from([*at_ns, dir.0]), &[]),
            Self::Reported { dir, thread } => (0x400, SmallVec::from([dir.0, (*thread).into()]), &[]),
            Self::Incomplete { before_ns, ino } => (0x500, SmallVec::from([*before_ns, ino.0]), &[]),
        }
    }

    pub(super) fn decode(tag: u16, fields: &[u64], name: Bytes) -> Option<Self> {
        Some(match (tag, fields) {
            (1, &[session, bucket_root, root, processes]) => {
                Self::Mount { session: SessionId(session), bucket_root: InodeId(bucket_root), root: InodeId(root), processes }
            }
            (2, &[lookups, ino, mode]) => Self::Node { lookups, ino: InodeId(ino), kind: Kind::from_mode(mode as u32)? },
            (3, &[dir]) => Self::Name { dir: InodeId(dir), name },
            (4, &[state, id, ino, flags]) => Self::Handle { state, id, ino: InodeId(ino), flags: flags as i32 },
            (5, &[updated_ns, ino]) => Self::Unsynced { updated_ns, ino: InodeId(ino) },
            (6, &[state, ino]) => Self::Errors { state, ino: InodeId(ino) },
            (7, &[ino, class, id, start, end, mode, pid]) => {
                let lock = Lock { owner: owner(ino, class, id)?, start, end, mode: *MODES.get(mode as usize)?, pid: pid as u32 };
                Self::Lock(Some(lock).filter(Lock::is_valid)?)
            }
            (8, &[handle, ino, class, id]) => Self::LockUser { handle, owner: owner(ino, class, id)? },
            (9, &[lookups, node, snapshot, btime]) => Self::Prefix { lookups, node, snapshot, btime: btime as i64, keys: name },
            (10, &[writes, ino]) => Self::Held { ino: InodeId(ino), writes: writes != 0 },
            (11, _) => Self::Waiting(name),
            (12, _) => Self::Sealed,
            (13, &[cause, inodes, locks]) => Self::Stopped(Loss { cause: *CAUSES.get(cause as usize)?, inodes, locks, names: name }),
            (0x100, &[handle, cookie]) => Self::Listed { handle, cookie, key: name },
            (0x200, _) => Self::Address(name),
            (0x300, &[at_ns, dir]) => Self::DirectoryLoss { at_ns, dir: InodeId(dir) },
            (0x400, &[dir, thread]) => Self::Reported { dir: InodeId(dir), thread: thread as u32 },
            (0x500, &[before_ns, ino]) => Self::Incomplete { before_ns, ino: InodeId(ino) },
            _ => return None,
        })
    }

    /// One of each kind, for tests and fuzzing.
    pub fn samples() -> Vec<Self> {
        let (ino, name) = (InodeId(7), Bytes::from_static(b"a name of 19 bytes\xff"));
        let owner = LockOwner { ino, class: LockClass::Flock, id: u64::MAX };
        vec![
            Self::Mount { session: SessionId(3), bucket_root: InodeId(1), root: ino, processes: 2 },
            Self::Node { lookups: 4, ino, kind: Kind::Dir },
            Self::Name { dir: ino, name: name.clone() },
            Self::Handle { state: 1 << 40, id: 9, ino, flags: i32::MIN | libc::O_RDWR },
            Self::Unsynced { updated_ns: 77, ino },
            Self::Errors { state: 3, ino },
            Self::Lock(Lock { owner, start: 5, end: 6, mode: LockMode::Shared, pid: 8 }),
            Self::LockUser { handle: 9, owner },
            Self::Prefix { lookups: 1, node: 1 << 50, snapshot: 0, btime: -1, keys: name.clone() },
            Self::Held { ino, writes: true },
            Self::Stopped(Loss { cause: Cause::Eviction, inodes: 3, locks: 1, names: name.clone() }),
            Self::Listed { handle: 9, cookie: 22, key: name.clone() },
            Self::Address(name.clone()),
            Self::DirectoryLoss { at_ns: 5, dir: ino },
            Self::Reported { dir: ino, thread: 8 },
            Self::Incomplete { before_ns: 6, ino },
            Self::Waiting(name),
            Self::Sealed,
        ]
    }
}
