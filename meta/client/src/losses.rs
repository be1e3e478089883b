//! What mounts learn when another session ends with writes that it may not have committed.
//! `docs/design/coherence.md` describes the protocol.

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
    /// The time since its last heartbeat. It travels at the end of the message.
    #[serde(skip)]
    pub contact_age_ms: Option<u64>,
}

/// [`LostWrites::contact_age_ms`] for the losses of one message.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct ContactAges(Vec<(SessionId, u64)>);

impl ContactAges {
    pub fn of<'a>(losses: impl IntoIterator<Item = &'a LostWrites>) -> Self {
        Self(losses.into_iter().filter_map(|loss| Some((loss.session, loss.contact_age_ms?))).collect())
    }

    pub fn add_to(&self, loss: LostWrites) -> LostWrites {
        let contact_age_ms = self.0.iter().find(|(session, _)| *session == loss.session).map(|(_, age_ms)| *age_ms);
        LostWrites { contact_age_ms, ..loss }
    }
}
