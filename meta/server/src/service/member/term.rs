//! A service as the leader of one term. It commits only in that term. Once deposed it fails every call, and the replica stays healthy.

use crate::service::Service;
use crate::service::core::Core;
use crate::service::errors::log_error;
use holdfast_meta_core::{KvRead, StateError, read};
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::cluster::Term;
use holdfast_objstore_proto::meta::{Command, MappedExtent, MetaResult, Reply};
use std::ops::Range;
use std::sync::Arc;

impl Service {
    /// A service on the same storage, with empty session tables.
    pub(crate) fn for_term(&self, term: Term) -> Arc<Service> {
        let c = &self.core;
        let fresh = Core::new(c.state.clone(), c.log.clone(), c.kept.clone(), c.clock.clone(), c.config.clone(), c.metrics.clone());
        Service::new(Core { term: Some(term), notes: c.notes.clone(), ..fresh }, Some(self))
    }

    /// The default term in a single process.
    pub fn term(&self) -> Term {
        self.core.term.unwrap_or_default()
    }

    /// The index of this service's first command. Every command of its predecessors has a lower one.
    pub fn first_command(&self) -> u64 {
        *self.core.first_command.get_or_init(|| self.core.log.applied())
    }

    pub fn is_deposed(&self) -> bool {
        self.core.deposed.get()
    }

    pub async fn deposed(&self) {
        self.core.until_deposed().await;
    }

    /// A linearizable read. `NotLeader` is temporary unless the service is deposed; [`Service::confirm`] waits it out.
    pub fn read<T>(&self, read: impl FnOnce(&dyn KvRead) -> Result<T, StateError>) -> MetaResult<T> {
        self.core.view(|kv| read(kv).map(Ok))
    }

    /// The committed map of a file's chunks. It recalls nothing, so it lacks what mounts have buffered.
    pub fn committed_extents(&self, ino: InodeId, chunks: Range<u32>) -> MetaResult<Vec<MappedExtent>> {
        self.core.view(|kv| read::extents(kv, ino, chunks, &|id| kv.staged(id)))
    }

    /// Waits until a majority has confirmed this leader's read lease.
    pub async fn confirm(&self) -> MetaResult<()> {
        self.core.confirm().await
    }

    /// Commits an idempotent command of the service itself. It recalls nothing.
    pub async fn propose(&self, command: Command) -> MetaResult<Reply> {
        self.core.propose_own(command).await
    }

    /// Records in the state whether recovered metadata awaits the operator's confirmation. Logs nothing if the state already says so.
    pub async fn set_unconfirmed(&self, unconfirmed: bool) -> MetaResult<()> {
        self.confirm().await?;
        if self.read(holdfast_meta_core::is_unconfirmed)? != unconfirmed {
            self.propose(Command::SetUnconfirmed(unconfirmed)).await?;
        }
        Ok(())
    }
}

impl Core {
    pub(crate) async fn confirm(&self) -> MetaResult<()> {
        if let Some(term) = self.term {
            self.log.confirm(term).await.map_err(log_error)?;
        }
        self.check_term()
    }

    pub(crate) async fn until_deposed(&self) {
        self.deposed.until(|deposed| deposed.then_some(())).await;
    }

    /// Stops the background work and wakes every waiting call. Idempotent.
    pub(crate) fn depose(&self) {
        if self.deposed.tell(|deposed| std::mem::replace(deposed, true)) {
            return;
        }
        self.announce_stop();
        self.grace.cancel();
        self.grants.lock().wake_all();
        self.metrics.grants_held.set(0);
        // The next leader evicts the sessions that have no lease.
        let sessions: Vec<_> = self.sessions.lock().values().cloned().collect();
        sessions.iter().filter(|session| session.lease.is_none()).for_each(|session| session.events.evicted());
    }

    pub(crate) fn announce_stop(&self) {
        self.stopping.tell(|is_stopping| *is_stopping = true);
    }

    pub(crate) fn has_several_voters(&self) -> bool {
        self.log.members().iter().filter(|member| member.voter).count() > 1
    }
}
