//! What mounts learn when another session ends with writes that it may not have committed. `docs/dev/LOSSES.md` describes the protocol.

use holdfast_objstore_proto::{InodeId, SessionId};
use serde::{Deserialize, Serialize};

/// The leader and each mount remember this many files whose loss no descriptor has received. It exceeds what ten mounts can queue.
pub const FILES_MAX: usize = 1 << 16;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostWrites {
    /// The session that has ended.
    pub session: SessionId,
    /// `None` if the session ended together with the leader that knew its files.
    pub files: Option<Vec<InodeId>>,
    /// The time since its end.
    pub age_ms: u64,
}
