//! Why a session is evicted. The leader logs it, because an eviction can cost a mount its unsynced changes.

use super::session::Session;
use crate::service::core::Core;
use holdfast_meta_core::read::PathSearch;
use holdfast_objstore_proto::{InodeId, SessionId};

/// A path needs one step for each of its directories. The eviction does not wait for a longer search.
const SEARCH_STEPS_MAX: usize = 64;
const STEP_ROWS: usize = 256;

#[derive(Debug, Clone, Copy)]
pub(crate) struct Cause {
    reason: &'static str,
    /// The session that needs the eviction.
    pub requester: Option<SessionId>,
    ino: Option<InodeId>,
}

impl Cause {
    pub const fn new(reason: &'static str) -> Self {
        Self { reason, requester: None, ino: None }
    }

    pub fn by(self, requester: SessionId) -> Self {
        Self { requester: Some(requester), ..self }
    }

    pub fn at(self, ino: InodeId) -> Self {
        Self { ino: Some(ino), ..self }
    }
}

impl Core {
    pub(super) fn log_eviction(&self, session: &Session, cause: Cause) {
        let other = cause.requester.and_then(|id| self.sessions.lock().get(&id).cloned());
        let other_client = other.map(|other| format!("{} ({})", other.client, other.id));
        let path = cause.ino.map(|ino| self.path_for_log(ino).unwrap_or_else(|| ino.to_string()));

        tracing::warn!(session = %session.id, client = %session.client, cause = cause.reason, other_client, path, "session evicted");
    }

    fn path_for_log(&self, ino: InodeId) -> Option<String> {
        let path = self.view_applied(|kv| {
            let mut search = PathSearch::new(kv, [ino])?;
            for _ in 0..SEARCH_STEPS_MAX {
                if !search.is_done() {
                    search.step(kv, STEP_ROWS)?;
                }
            }
            Ok(Ok(search.path(ino)))
        });

        path.ok()?.map(|path| holdfast_objstore_base::text::distinct(&path))
    }
}
