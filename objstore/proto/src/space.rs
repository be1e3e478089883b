//! What the ledger of free space and the metadata service ask of each other. `docs/design/space.md` has the rules.

use crate::{Code, SessionId};
use holdfast_objstore_base::BoxFuture;
use serde::{Deserialize, Serialize};

/// In device bytes, including parity and copies.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpaceCredit {
    /// The limit on this session's buffered writes.
    pub own_bytes: u64,
    /// What the other sessions have, or may get before this one's next heartbeat.
    pub others_bytes: u64,
}

/// What the last heartbeat has told a remote session.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SpaceTerms {
    pub credit: SpaceCredit,
    /// The sessions that may write at the same time. 0 if the leader does not say.
    pub sessions: u32,
    /// Counts the answered heartbeats.
    pub renewal: u64,
}

/// A remote session's link to the leader's ledger.
pub trait SpaceLease: Send + Sync {
    /// `None` once the session has ended. Cheap.
    fn terms(&self) -> Option<SpaceTerms>;
    /// Sends the next heartbeat now.
    fn renew(&self);
    /// Reports a refused write, and returns the leader's answer for [`Shortage::Write`].
    fn is_freeing(&self) -> BoxFuture<'_, bool>;
    /// Whether some mount's accepted data waited for space at the last heartbeat.
    fn has_stalled_mount(&self) -> bool;
}

/// The leader's ledger, as its sessions use it.
pub trait Lender: Send + Sync {
    /// The mount may hold credit of an earlier leader.
    fn adopt(&self, mount: SessionId);
    /// `in_use` is what a mount reports, and `None` for a session that buffers nothing. The tightest of `codes` counts.
    fn renew(&self, session: SessionId, in_use: Option<u64>, codes: &[Code]) -> SpaceCredit;
    fn release(&self, session: SessionId);
    /// The reclaimer's answer for [`Shortage::Write`].
    fn is_freeing(&self) -> bool;
}

/// Why a writer asks the reclaimer, which decides what is worth its wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shortage {
    /// A client's write would take the space that rewriting needs. It waits only for rewriting.
    Headroom,
    /// The OSDs have refused a background copy. It waits only for deletions, because it may be the rewriting itself.
    Copy,
    /// The OSDs have refused a client's write. It waits for both.
    Write,
}

pub trait Reclaimer: Send + Sync {
    /// Whether space is about to return. If so, the work is hurried. It never waits.
    fn is_freeing(&self, shortage: Shortage) -> bool;
    /// Hurries the deletions if many are due, because an OSD that cleans would copy their shards.
    fn hurry_backlog(&self);
}
