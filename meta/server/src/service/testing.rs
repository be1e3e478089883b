//! Lets the tests of other crates look into sessions and choose the moment of an eviction. The steps are the shipped ones.

use super::Service;
use super::sessions::session::Number;
use crate::service::sessions::cause::Cause;
use holdfast_objstore_proto::meta::{Command, MetaResult, Reply, Request};
use holdfast_objstore_proto::{InodeId, SessionId};

impl Service {
    /// The first session that has a delegation on the inode.
    pub fn holder(&self, ino: InodeId) -> Option<SessionId> {
        self.core.grants.lock().table().row(ino).holds.first().map(|hold| hold.session)
    }

    /// Evicts a session as a missed recall does. The orphans that it had open are freed before a mount can open them again.
    pub async fn evict_now(&self, id: SessionId) {
        let session = self.core.sessions.lock().get(&id).cloned();
        if let Some(session) = session.filter(|session| session.end()) {
            self.core.evict(&session, Cause::new("a test has asked for it")).await;
        }
        self.free_orphans().await;
    }

    /// Commits a command that only background work may send, with the ids of a client's session. It recalls nothing.
    pub async fn commit_as(&self, id: SessionId, command: Command) -> MetaResult<Reply> {
        let session = self.core.sessions.lock()[&id].clone();
        let Number { seq, acked } = session.next_number().await;
        let reply = self.core.propose(&Request { session: id, epoch: session.epoch, seq, acked, command, callers: None }).await;
        session.answered(seq);
        reply
    }
}
