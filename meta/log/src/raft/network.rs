//! openraft's calls to other members. A log that was opened without a group reaches nobody.

use super::group::batching::batched;
use super::group::peers::Peers;
use super::group::transfer;
use super::group::wire::{Reply, Request};
use super::machine::{Checkpoint, Shared};
use super::piggyback::{piggyback, send_in_turn};
use super::record::StoredEntry;
use super::types::{NodeId, Payload, RaftEntry, Types, Vote, candidate_vote, term_of};
use futures::future::BoxFuture;
use futures::stream::{BoxStream, Stream};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, stream_append_sequential};
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, VoteRequest, VoteResponse};
use openraft::type_config::alias::SnapshotOf;
use openraft::{AnyError, BasicNode, RaftNetworkFactory, RaftNetworkV2};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// A follower with a slower disk keeps the entries and acknowledges a later attempt.
pub const APPEND_TIMEOUT: Duration = Duration::from_secs(2);
pub const VOTE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone)]
pub struct Links {
    pub peers: Option<Arc<Peers>>,
    pub shared: Arc<Shared>,
}

/// Calls to one member, at its address at the time of each call.
pub struct Link {
    links: Links,
    target: NodeId,
}

fn unreachable(why: impl ToString) -> Unreachable<Types> {
    Unreachable::new(&AnyError::error(why.to_string()))
}

impl RaftNetworkFactory<Types> for Links {
    type Network = Link;

    async fn new_client(&mut self, target: NodeId, _node: &BasicNode) -> Link {
        Link { links: self.clone(), target }
    }
}

impl Link {
    fn peers(&self) -> Result<&Arc<Peers>, Unreachable<Types>> {
        self.links.peers.as_ref().ok_or_else(|| unreachable("the log was opened without a network"))
    }

    /// A member that is out of space gets nothing while the group can commit without it. Its remaining space stays free for deletes.
    fn check_space(&self) -> Result<(), Unreachable<Types>> {
        let spared =
            self.peers()?.read(|view, now| view.condition(self.target, now).is_some_and(|c| c.tight) && view.has_healthy_quorum(now));
        if spared { Err(unreachable("the member is out of space")) } else { Ok(()) }
    }

    /// A success acknowledges all of the entries.
    async fn append(&self, rpc: AppendEntriesRequest<Types>) -> Result<AppendResult<Types>, RPCError<Types>> {
        let peers = self.peers()?;
        if let Some(first) = rpc.entries.first() {
            self.check_space()?;
            // openraft postpones a purge for as long as it streams those entries. A slow follower would fill the leader's disk.
            if first.log_id.index < peers.retained_from.load(Ordering::Acquire) {
                return Err(unreachable("the member lags behind the retained log").into());
            }
        }
        let (previous, committed) = (rpc.prev_log_id.map(Into::into), rpc.leader_commit.map(Into::into));
        let request = Request::Append { previous, committed, entries: rpc.entries.iter().map(stored).collect() };
        let reply = peers.append(self.target, term_of(rpc.vote.leader_id), request, APPEND_TIMEOUT).await;

        match (reply.map_err(unreachable)?, rpc.prev_log_id) {
            (Reply::Yes, previous) => Ok(Ok(rpc.entries.last().map(|entry| entry.log_id).or(previous))),
            (Reply::No, Some(log_id)) => Ok(Err(AppendError::Conflict { log_id, hint: None })),
            (Reply::Higher(term), _) => Ok(Err(AppendError::HigherVote(candidate_vote(term)))),
            _ => Err(unreachable("unexpected reply to an append").into()),
        }
    }
}

pub fn stored(entry: &RaftEntry) -> StoredEntry {
    StoredEntry::from_raft(entry, if let Payload::Normal(command) = &entry.payload { command.now_ns } else { 0 })
}

impl RaftNetworkV2<Types> for Link {
    type SnapshotData = Checkpoint;

    async fn append_entries(&mut self, rpc: AppendEntriesRequest<Types>, _: RPCOption) -> Result<AppendResult<Types>, RPCError<Types>> {
        self.append(rpc).await
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult<Types>, RPCError<Types>>>, RPCError<Types>>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin + 'static,
    {
        let Some(peers) = self.links.peers.clone() else { return stream_append_sequential(self, input, option) };
        let is_empty = |request: &AppendEntriesRequest<Types>| request.entries.is_empty();
        let requests = batched(Box::pin(piggyback(input, is_empty)), peers, self.target);

        let link = &*self;
        let replies: BoxStream<'s, _> =
            Box::pin(send_in_turn(requests, is_empty, move |request| link.append(request), |reply| matches!(reply, Ok(Ok(_)))));
        Box::pin(std::future::ready(Ok(replies)))
    }

    async fn vote(&mut self, rpc: VoteRequest<Types>, _: RPCOption) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let request = Request::Vote { last: rpc.last_log_id.map(Into::into) };
        match Box::pin(self.peers()?.control(self.target, term_of(rpc.vote.leader_id), request, VOTE_TIMEOUT)).await {
            Some(Reply::Yes) => Ok(VoteResponse::new(rpc.vote, None, true)),
            Some(Reply::Higher(term)) => Ok(VoteResponse::new(candidate_vote(term), None, false)),
            _ => Err(unreachable("the vote was not granted").into()),
        }
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: SnapshotOf<Types, Checkpoint>,
        cancel: impl Future<Output = ReplicationClosed> + openraft::OptionalSend + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        self.check_space()?;
        let index = snapshot.meta.last_log_id.map_or(0, |id| id.index);
        let send = transfer::send(self.peers()?, &self.links.shared, self.target, term_of(vote.leader_id), index);
        tokio::select! {
            biased;
            closed = cancel => Err(closed.into()),
            known = send => Ok(SnapshotResponse::new(candidate_vote(known.map_err(unreachable)?))),
        }
    }
}
