//! The return of a member that has lost its log, and with it its votes and the entries that it acknowledged.
//!
//! The member first takes no part at all, and asks the leader to commit a blank entry: the barrier. A quorum without this member
//! therefore stores the barrier. That quorum refuses every earlier leader, and every candidate that a forgotten vote could still elect.
//! The member then follows leaders from the barrier's term on. It votes once it has applied the barrier, because its log then has
//! every entry that was committed before the loss.
//!
//! Catching up alone would not suffice with five voters: a forgotten vote could elect a second leader later.
//! The caller remembers across restarts that the member is rejoining. Each restart asks for a new barrier.

use super::Local;
use super::heartbeat::INTERVAL;
use super::wire::{Reply, Request};
use crate::raft::network::VOTE_TIMEOUT;
use crate::raft::types::{Id, term_of};
use holdfast_objstore_proto::cluster::Term;
use std::sync::Arc;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rejoin {
    /// The member promises nothing and stores nothing.
    AwaitingBarrier,
    /// The member follows leaders from this term on, and does not vote.
    CatchingUp(Term),
}

impl Local {
    pub(super) async fn rejoin(self: Arc<Self>) {
        let barrier = self.request_barrier().await;
        let term = term_of(barrier.leader_id);
        self.peers.update(|view, _| {
            view.observe(term);
            view.rejoin = Some(Rejoin::CatchingUp(term));
        });
        // An entry is applied only once it is durable here.
        while self.applied_index() < Some(barrier.index) {
            tokio::time::sleep(INTERVAL).await;
        }
        self.peers.update(|view, _| view.rejoin = None);
        tracing::info!("this node has copied the metadata and can vote again");
    }

    async fn request_barrier(&self) -> Id {
        loop {
            tokio::time::sleep(INTERVAL).await;
            let Some(term) = self.peers.update(|view, _| view.heard_from.take()) else { continue };
            if let Some(Reply::Committed(barrier)) = self.peers.control(term.leader, term, Request::Barrier, VOTE_TIMEOUT).await {
                return barrier.into();
            }
        }
    }

    /// On the leader of `term`.
    pub(super) async fn commit_barrier(&self, term: Term) -> Reply {
        if !self.peers.read(|view, now| view.accepts_proposals(term) && view.has_lease(now)) {
            return Reply::No;
        }
        match self.during(term, self.log.raft.write_blank()).await {
            Some(Ok(written)) => Reply::Committed(written.log_id.into()),
            Some(Err(_)) | None => Reply::No,
        }
    }
}
