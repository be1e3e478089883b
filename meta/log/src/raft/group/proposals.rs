//! Passes commands to openraft in rounds. A round begins when the previous one is committed.
//!
//! A follower gets one append at a time, so a command would wait that long anyway. While it waits here, it does not wake the log's
//! thread. The commands of a round share one write and one flush of the leader's log.

use super::Local;
use crate::raft::types::{Command, Id, Types, leader_id};
use crate::raft::{COMMAND_BYTES_MAX, PROPOSALS_MAX};
use crate::{Error, Result};
use bytes::Bytes;
use holdfast_objstore_proto::cluster::Term;
use openraft::errors::ClientWriteError;
use openraft::impls::ProgressResponder;
use openraft::raft::ClientWriteResult;
use openraft::type_config::alias::OneshotReceiverOf;
use std::sync::Arc;
use tokio::sync::mpsc;

pub(super) struct Proposal {
    term: Term,
    bytes: Bytes,
    responder: ProgressResponder<Types, ClientWriteResult<Types>>,
    committed: OneshotReceiverOf<Types, Id>,
}

impl Local {
    pub(super) async fn propose(&self, term: Term, bytes: Bytes) -> Result<Bytes> {
        if bytes.len() > COMMAND_BYTES_MAX {
            return Err(Error::Refused(format!("a command of {} bytes; the largest is {COMMAND_BYTES_MAX}", bytes.len())));
        }

        let admission = async {
            let permit = self.log.in_flight.acquire().await.ok()?;
            self.log.room().await.ok().map(|()| permit)
        };
        let permit = self.during(term, admission).await.flatten();
        if permit.is_none() || !self.peers.read(|view, _| view.accepts_proposals(term)) {
            // Callers may rely on the term being over when they see this error.
            self.during(term, std::future::pending::<()>()).await;
            return Err(self.not_leader());
        }

        self.log.wal.metrics.proposals.inc();
        let (responder, committed, reply) = ProgressResponder::new();
        let write = async {
            self.proposals.send(Proposal { term, bytes, responder, committed }).await.ok()?;
            reply.await.ok()
        };

        match self.during(term, write).await.flatten() {
            Some(Ok(done)) => Ok(done.data),
            Some(Err(ClientWriteError::ForwardToLeader(_))) => Err(self.not_leader()),
            Some(Err(_)) | None => Err(Error::OutcomeUnknown),
        }
    }

    pub(super) fn has_waiting_proposals(&self) -> bool {
        self.proposals.capacity() < self.proposals.max_capacity()
    }

    pub(super) async fn append_in_rounds(self: Arc<Self>, mut proposed: mpsc::Receiver<Proposal>) {
        let mut round = Vec::new();
        let mut commits = Vec::new();
        while proposed.recv_many(&mut round, PROPOSALS_MAX as usize).await > 0 {
            let leading = self.peers.read(|view, _| view.leading());
            for Proposal { term, bytes, responder, committed } in round.drain(..).filter(|proposal| Some(proposal.term) == leading) {
                // A failure drops the responder, which tells the caller.
                let _ = self.log.raft.write(Command { now_ns: 0, bytes }).with_leader(leader_id(term)).responder(responder).await;
                commits.push(committed);
            }
            if let Some((term, last)) = leading.zip(commits.pop()) {
                self.during(term, last).await;
            }
            commits.clear();
        }
    }
}
