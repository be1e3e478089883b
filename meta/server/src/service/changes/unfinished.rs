//! The part of requests and sessions in finishing files: who may still write a file, a mount's own request, and an ended writer's files.

use crate::service::core::Core;
use crate::service::sessions::session::Session;
use holdfast_meta_core::finished::{self, Unfinished};
use holdfast_meta_core::lease::Using;
use holdfast_objstore_proto::meta::{Command, HISTORY_ITEMS_MAX, HistoryChange, MetaError, MetaResult, Reply};
use holdfast_objstore_proto::{InodeId, SessionId};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::time::Instant;

/// What each mount in this process is writing, in ascending order.
pub(crate) type LocalLists = BTreeMap<SessionId, Option<Vec<InodeId>>>;

impl Core {
    /// Answers [`Meta::finish_file`](holdfast_meta_client::Meta::finish_file). Usually the worker was first, and this reads one row.
    pub(crate) async fn finish_file(self: &Arc<Self>, session: &Session, ino: InodeId, number: u64) -> MetaResult<()> {
        self.admits(session)?;
        if !self.view_applied(|kv| finished::awaits_version(kv, ino, number, self.wall_time()))? || !self.may_grow() {
            return Ok(());
        }
        let mut local_lists = LocalLists::new();
        if !self.possible_writers(ino).into_iter().all(|id| id == session.id || self.has_closed(id, ino, None, &mut local_lists)) {
            return Ok(());
        }
        let core = self.clone();
        let finish = async move { core.change_history(HistoryChange::Finish(vec![(ino, number)])).await };
        match self.runtime.spawn(finish).await {
            // The number makes the call safe to repeat at the next leader.
            Err(_) | Ok(Err(MetaError::OutcomeUnknown(_))) => Err(MetaError::NotLeader),
            Ok(result) => result.map(drop),
        }
    }

    /// A mount that writes a file has its write delegation or a share, or has reported it as open.
    pub(crate) fn possible_writers(&self, ino: InodeId) -> Vec<SessionId> {
        // In this order, because a mount reports its open file before it returns the delegation.
        let holds = self.grants.lock().table().row(ino).holds;
        let writers = holds.iter().filter(|hold| hold.using != Using::Read).map(|hold| hold.session);
        writers.chain(self.opens.holders(ino)).collect()
    }

    pub(crate) fn has_closed(&self, id: SessionId, ino: InodeId, since: Option<Instant>, local_lists: &mut LocalLists) -> bool {
        let session = self.sessions.lock().get(&id).cloned();
        match session.filter(|session| self.may_write(session)) {
            None => true,
            Some(session) if session.is_over() => false,
            // It makes no further list, and can write only under a delegation that it has.
            Some(_) if self.lingers(id) && !self.has_lingering_writer(ino) => true,
            Some(session) if session.lease.is_some() => session.writes.has_closed(ino, since),
            Some(session) => {
                let list = local_lists.entry(id).or_insert_with(|| session.events.files_being_written());
                list.as_ref().is_some_and(|list| list.binary_search(&ino).is_err())
            }
        }
    }

    pub(crate) async fn change_history(&self, change: HistoryChange) -> MetaResult<Reply> {
        self.propose_step(Command::History(change)).await
    }

    /// Marks the unfinished files that an ended session was writing. If this fails, so does the commit of that session's end.
    pub(crate) async fn mark_incomplete(&self, is_cut_off: impl Fn(InodeId, &Unfinished) -> bool) {
        let mut from = InodeId(0);
        while let Ok(page) = self.view_applied(|kv| finished::unfinished(kv, from, HISTORY_ITEMS_MAX).map(Ok))
            && let Some((last, _)) = page.last()
        {
            from = InodeId(last.0 + 1);
            let files = Vec::from_iter(page.iter().filter(|(ino, row)| !row.is_incomplete && is_cut_off(*ino, row)).map(|(ino, _)| *ino));
            if !files.is_empty() && self.propose_own(Command::History(HistoryChange::MarkIncomplete(files))).await.is_err() {
                return;
            }
        }
    }
}
