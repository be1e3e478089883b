//! Serving the requests of other members. Heartbeats, releases and pre-votes are answered from memory.

use super::Local;
use super::wire::{Envelope, Reply, Request};
use crate::raft::record::{self, StoredEntry, StoredId};
use crate::raft::types::{Id, Types, candidate_vote, leader_vote, term_of};
use bytes::Bytes;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_proto::cluster::Term;
use holdfast_objstore_rpc::{Error, Handler, Message, Peer};
use openraft::raft::{AppendEntriesRequest, AppendError, VoteRequest, VoteResponse};
use std::sync::{Arc, Weak};

const DIVERGED: &str = "the leader lacks changes that this node has committed, as after a voter was restored from an old copy. \
    Stop all voters and run `holdfast cluster recover` on the one with the newest metadata";

pub(super) struct RaftHandler(pub Weak<Local>);

pub(super) fn stopped() -> Error {
    Error::OutcomeUnknown("the metadata log has stopped".into())
}

impl Handler for RaftHandler {
    fn handle(&self, peer: Peer, request: Message) -> BoxFuture<'_, Result<Message, Error>> {
        Box::pin(async move {
            let local = self.0.upgrade().filter(|local| local.log.health.failure().is_none()).ok_or_else(stopped)?;
            let sender = match peer {
                Peer::Node(node) if node.0 != local.peers.node => node.0,
                _ => return Err(Error::Refused("only other nodes may send Raft requests".into())),
            };
            let envelope = Envelope::decode(&request.head, sender).map_err(Error::Refused)?;
            let reply = local.serve(sender, envelope, request.body).await?;
            Ok(Message::from_parts(record::encode(&reply).into(), Bytes::new()))
        })
    }
}

impl Local {
    async fn serve(self: Arc<Self>, sender: u64, envelope: Envelope, body: Bytes) -> Result<Reply, Error> {
        let Envelope { term, address, request } = envelope;
        if !self.peers.update(|view, _| view.admit(sender, address, term, matches!(request, Request::Heartbeat))) {
            return Err(Error::Refused("one of the two nodes holds metadata from before a forced recovery".into()));
        }

        match request {
            Request::Heartbeat => Ok(self.peers.update(|view, now| view.heartbeat(term, now))),
            Request::Release { successor } => {
                self.peers.update(|view, now| view.release(term, successor, now));
                Ok(Reply::Yes)
            }
            Request::PreVote { last } => {
                let granted = last.map(Id::from) >= self.last_id() && self.peers.read(|view, now| view.may_vote(now));
                Ok(if granted { Reply::Yes } else { Reply::No })
            }
            Request::Vote { last } => self.vote(term, last).await,
            Request::Barrier => Ok(self.commit_barrier(term).await),
            Request::Append { .. } | Request::Image { .. } if !self.peers.read(|view, _| view.follows(term)) => {
                Err(Error::Unreachable("this node has lost its log and waits for the leader's barrier".into()))
            }
            Request::Append { previous, committed, entries } => self.append(term, previous, committed, entries).await,
            Request::Image { transfer, step } => {
                let local = self.clone();
                self.runtime.spawn(async move { local.receive(term, transfer, step, body).await }).await.map_err(|_| stopped())?
            }
        }
    }

    pub(super) fn last_id(&self) -> Option<Id> {
        self.log.wal.state.lock().window.last()
    }

    /// Whether the current leader's log lacks this member's last committed entry. openraft would skip the entries up to that index
    /// unread, and the two states would differ for good.
    fn is_contradicted(&self, term: Term, previous: Option<StoredId>, entries: &[StoredEntry]) -> bool {
        let Some(committed) = self.log.wal.state.lock().committed else { return false };
        let sent = entries.iter().map(|entry| StoredId { term: entry.term, leader: entry.leader, index: entry.index });
        // Terms never decrease along one log.
        let contradicts = |id: Id| {
            (id.index <= committed.index && id.leader_id > committed.leader_id)
                || (id.index >= committed.index && id.leader_id < committed.leader_id)
        };
        previous.into_iter().chain(sent).map(Id::from).any(contradicts) && self.peers.read(|view, _| term >= view.highest)
    }

    async fn vote(&self, term: Term, last: Option<StoredId>) -> Result<Reply, Error> {
        if !self.peers.update(|view, now| view.begin_vote(now)) {
            return Ok(Reply::No);
        }
        let response = self.submit_vote(term, last.map(Id::from)).await;
        let granted = response.as_ref().is_ok_and(|r| r.vote_granted);
        self.peers.update(|view, now| view.end_vote(granted.then_some(term), now));
        Ok(match term_of(response?.vote.leader_id) {
            _ if granted => Reply::Yes,
            known if known > term => Reply::Higher(known),
            _ => Reply::No,
        })
    }

    pub(super) async fn append(
        &self,
        term: Term,
        previous: Option<StoredId>,
        committed: Option<StoredId>,
        entries: Vec<StoredEntry>,
    ) -> Result<Reply, Error> {
        let _permit = self.appends.try_acquire().map_err(|_| Error::Unreachable("the metadata disk is busy".into()))?;
        if self.is_contradicted(term, previous, &entries) {
            self.log.health.fail(DIVERGED);
            return Err(stopped());
        }
        if !entries.is_empty() {
            self.log.room().await.map_err(|_| stopped())?;
        }
        let request = AppendEntriesRequest::<Types> {
            vote: leader_vote(term),
            prev_log_id: previous.map(Id::from),
            leader_commit: committed.map(Id::from),
            entries: entries.into_iter().map(StoredEntry::into_raft).collect::<Result<_, _>>().map_err(Error::Refused)?,
        };
        let last = request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id);

        match self.log.raft.append_entries(request).await.map_err(|_| stopped())? {
            Ok(stored) if stored == last => Ok(Reply::Yes),
            Ok(_) => Err(Error::OutcomeUnknown("only some entries were stored".into())),
            Err(AppendError::Conflict { .. }) => Ok(Reply::No),
            Err(AppendError::HigherVote(vote)) => Ok(Reply::Higher(term_of(vote.leader_id))),
        }
    }

    /// Asks openraft for a vote, and bypasses its lease. The view has already checked this member's promises.
    ///
    /// openraft lifts the lease only for a transfer from the leader that it follows. If it accepts another leader between the two
    /// calls, it denies the vote, which is always safe.
    pub(super) async fn submit_vote(&self, term: Term, last_log_id: Option<Id>) -> Result<VoteResponse<Types>, Error> {
        let followed = self.log.raft.with_raft_state(|state| *state.vote_ref()).await.map_err(|_| stopped())?;
        let request = VoteRequest { vote: candidate_vote(term), last_log_id, leadership_transfer_from: Some(followed) };

        self.log.raft.vote(request).await.map_err(|_| stopped())
    }
}
