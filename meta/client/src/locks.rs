//! Advisory file locks between sessions. They live in the leader's memory and end with their session.
//!
//! Each change only strengthens or only weakens an owner's locks. A client that lost a reply therefore still knows what it holds for
//! certain, and reclaims only that from the next leader.

mod holder;
mod table;

pub use holder::{Authority, LockHolder, Moment};
pub use table::LockTable;

use crate::MetaResult;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_proto::{BucketId, InodeId, SessionId};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::ops::RangeInclusive;
use std::time::Duration;

/// A mount refuses further locks once it holds this many ranges.
pub const RANGES_MAX: usize = 1 << 16;
/// The last byte of a lock that reaches to the end of the file.
pub const OFFSET_MAX: u64 = i64::MAX as u64;
/// How long after a close the lock's end is awaited. The kernel reports the last close of a file only after close(2) has returned, and
/// never says that a close was not the last.
pub const CLOSE_WAIT: Duration = Duration::from_millis(500);

/// Locks of different classes never conflict.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum LockClass {
    /// fcntl(2), owned by a process or by an open file.
    Record,
    Flock,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum LockMode {
    Unlocked,
    Shared,
    Exclusive,
}

/// One owner on one file. Ids of different sessions are unrelated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LockOwner {
    pub ino: InodeId,
    pub class: LockClass,
    pub id: u64,
}

impl LockOwner {
    /// Every owner that a file can have.
    pub fn all_of(ino: InodeId) -> RangeInclusive<Self> {
        Self { ino, class: LockClass::Record, id: 0 }..=Self { ino, class: LockClass::Flock, id: u64::MAX }
    }

    /// The same in every session.
    pub fn all_with_sessions(ino: InodeId) -> RangeInclusive<(Self, SessionId)> {
        let (first, last) = Self::all_of(ino).into_inner();
        (first, SessionId(0))..=(last, SessionId(u64::MAX))
    }
}

/// Covers the bytes `start..=end`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Lock {
    pub owner: LockOwner,
    pub start: u64,
    pub end: u64,
    pub mode: LockMode,
    pub pid: u32,
}

impl Lock {
    pub fn whole_file(owner: LockOwner, mode: LockMode) -> Self {
        Self { owner, start: 0, end: OFFSET_MAX, mode, pid: 0 }
    }

    /// [`LockTable`] accepts only valid locks.
    pub fn is_valid(&self) -> bool {
        self.start <= self.end && self.end <= OFFSET_MAX
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum LockChange {
    /// Gives every byte at least this mode, unless another owner's lock conflicts.
    Raise(BucketId, Lock),
    /// Gives every byte at most this mode. Always applied.
    Lower(Lock),
    /// A descriptor of the owner was closed, so its locks may be about to end. Always applied.
    Closing(LockOwner),
}

impl LockChange {
    /// The owner and the range that it concerns.
    pub fn lock(self) -> Lock {
        match self {
            Self::Raise(_, lock) | Self::Lower(lock) => lock,
            Self::Closing(owner) => Lock::whole_file(owner, LockMode::Unlocked),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum LockOutcome {
    Applied,
    Conflict,
    /// Other sessions may still reclaim locks, the file is delegated to one, or the conflicting lock may be about to end.
    /// Try again after [`Locks::test`].
    Grace,
    /// Applied, but a previous holder may have uncommitted changes. [`Locks::test`] of the same lock waits for them.
    Handover,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LockTest {
    pub bucket: BucketId,
    pub lock: Lock,
    /// Wait for a conflict to end. The leader gives up after about a second.
    pub wait: bool,
}

/// A lock in the way, with its session.
pub type Conflict = (SessionId, Lock);

pub trait Locks: Send + Sync {
    /// Changes apply once and in the order of the calls, even if the future is dropped.
    /// Only a change of a delegated file can pass earlier changes, which concern other files.
    fn change(&self, change: LockChange) -> BoxFuture<'_, MetaResult<LockOutcome>>;
    /// Finds a conflict, after any grace period, any recall and any close in progress. Cancel-safe.
    fn test(&self, test: LockTest) -> BoxFuture<'_, MetaResult<Option<Conflict>>>;
    /// For reading only. It has this session's locks until `SessionEvents::evicted` returns, and may have those of others.
    fn table(&self) -> &Mutex<LockTable>;
}
