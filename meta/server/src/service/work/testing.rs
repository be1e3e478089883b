//! Lets the tests of other crates choose the moment of an eviction or of background work. The steps are the shipped ones.

use super::super::session::Number;
use super::packs::Packer;
use super::{PackStore, StripeReaper, orphans, stripes};
use crate::Service;
use holdfast_meta_core::read;
use holdfast_objstore_proto::meta::{Command, MetaResult, Reply, Request};
use holdfast_objstore_proto::{InodeId, SessionId};
use std::sync::Arc;
use std::sync::atomic::Ordering;

impl Service {
    /// The first session that has a delegation on the inode.
    pub fn holder(&self, ino: InodeId) -> Option<SessionId> {
        self.core.grants.lock().table().row(ino).holds.first().map(|hold| hold.session)
    }

    /// Evicts a session as a missed recall does. The orphans that it had open are freed before a mount can open them again.
    pub async fn evict_now(&self, id: SessionId) {
        let session = self.core.sessions.lock().get(&id).cloned();
        if let Some(session) = session.filter(|session| session.end()) {
            self.core.evict(&session).await;
        }
        self.free_orphans().await;
    }

    /// Commits a command that only background work may send, with the ids of a client's session. It recalls nothing.
    pub async fn commit_as(&self, id: SessionId, command: Command) -> MetaResult<Reply> {
        let session = self.core.sessions.lock()[&id].clone();
        let Number { seq, acked } = session.next_number().await;
        let reply = self.core.propose(&Request { session: id, epoch: session.epoch, seq, acked, command }).await;
        session.answered(seq);
        reply
    }

    /// Accepts inline data without a running packer. It stays staged until [`Self::pack_now`].
    pub fn accept_inline(&self) {
        self.core.work.packing.store(true, Ordering::Relaxed);
    }

    /// Runs one round of the packer. Returns the number of packs that it wrote.
    pub async fn pack_now(&self, store: Arc<dyn PackStore>) -> u64 {
        let (mut packer, before) = (Packer::new(self.core.clone(), store), self.core.metrics.packs_written.get());
        assert!(packer.round().await.is_ok(), "the packer's round failed");
        packer.rewriter.close().await;
        self.core.metrics.packs_written.get() - before
    }

    /// Frees the orphans that nobody has open, then deletes the retired stripes.
    pub async fn reap_now(&self, reaper: &dyn StripeReaper) {
        self.free_orphans().await;
        let retired = stripes::round(&self.core).await.expect("the state is readable");
        assert!(stripes::delete(&self.core, reaper, &retired).await, "the deletion failed");
    }

    async fn free_orphans(&self) {
        for ino in self.core.view(|kv| read::orphans(kv, None, usize::MAX)).expect("the state is readable") {
            orphans::free(&self.core, &[ino]).await.expect("memory does not fail");
        }
    }
}
