//! Sending an image of the state to a member that the retained log no longer reaches.
//!
//! One chunk is in flight at a time, and every step is safe to repeat. The image is captured only after the receiver has accepted
//! the offer, so a dead member costs nothing. It may be newer than openraft asked for; the receiver skips entries that it covers.

use super::Local;
use super::handler::stopped;
use super::peers::Peers;
use super::wire::{Reply, Request, Step, check_id};
use crate::ImageSink;
use crate::raft::machine::{Checkpoint, Shared};
use crate::raft::network::{APPEND_TIMEOUT, stored};
use crate::raft::record::{self, Tail};
use crate::raft::store::cut_to_one_message;
use crate::raft::types::{leader_vote, term_of};
use bytes::Bytes;
use holdfast_objstore_proto::cluster::Term;
use holdfast_objstore_rpc::Error;
use openraft::storage::{Snapshot, SnapshotMeta};
use std::sync::atomic::Ordering;
use std::time::Duration;

const STEP_TIMEOUT: Duration = Duration::from_secs(3);
/// A lost message or a slow disk must not restart a long transfer.
const STEP_ATTEMPTS: u32 = 20;
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Entries in one append that follows an image, at most.
const ENTRIES_MAX: u64 = 512;

/// The newest transfer that this member has accepted.
#[derive(Default)]
pub(super) struct Incoming {
    id: (Term, u64),
    chunks: u64,
    sink: Option<Box<dyn ImageSink>>,
}

fn refused(why: impl ToString) -> Error {
    Error::Refused(why.to_string())
}

/// Brings member `to` up to at least `index`. Returns `term` on success, or the later term that the member knows.
pub async fn send(peers: &Peers, shared: &Shared, to: u64, term: Term, index: u64) -> Result<Term, Error> {
    if let Some(known) = send_entries(peers, shared, to, term, index).await? {
        return Ok(known);
    }

    let transfer = peers.next_transfer.fetch_add(1, Ordering::Relaxed);
    let call = |step, body| peers.call(to, term, Request::Image { transfer, step }, body, STEP_TIMEOUT);
    match call(Step::Offer { index }, Bytes::new()).await? {
        Reply::Higher(higher) => return Ok(higher),
        Reply::No => return Ok(term),
        _ => {}
    }

    tracing::info!(node = to, "sending a snapshot of the metadata");
    let mut image = shared.sm.clone().export().await.map_err(refused)?;

    let mut number = 0;
    loop {
        let chunk =
            image.next().await.inspect_err(|error| tracing::warn!(node = to, %error, "the snapshot transfer failed")).map_err(refused)?;
        if let Some(applied) = image.applied() {
            // The log is kept from here on. The note also outlives an installation whose reply is lost.
            peers.catching_up.lock().insert(to, applied);
        }
        let (step, body) = chunk.map_or((Step::Install, Bytes::new()), |chunk| (Step::Chunk { number }, chunk));

        let mut attempts = 1;
        let reply = loop {
            match call(step, body.clone()).await {
                Err(Error::Unreachable(_) | Error::OutcomeUnknown(_)) if attempts < STEP_ATTEMPTS => attempts += 1,
                reply => break reply.inspect_err(|error| tracing::warn!(node = to, %error, "the snapshot transfer failed"))?,
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        };

        match (reply, step) {
            (Reply::Higher(higher), _) => return Ok(higher),
            (Reply::Yes, Step::Install) => return Ok(term),
            (Reply::Yes, _) => number += 1,
            _ => return Err(refused("unexpected reply to a snapshot")),
        }
    }
}

/// Brings a member that has received an image up to the checkpoint `index` from the log. `None` if it needs another image.
///
/// openraft credits the member only with the checkpoint at the start of the transfer. Once that is purged, it asks for a second image.
async fn send_entries(peers: &Peers, shared: &Shared, to: u64, term: Term, index: u64) -> Result<Option<Term>, Error> {
    let Some(mut reached) = peers.catching_up.lock().get(&to).map(|has| index.min(*has)) else { return Ok(None) };
    loop {
        let (previous, mut entries) = {
            let state = shared.wal.state.lock();
            (state.window.id_at(reached), state.window.range(reached + 1..=index.min(reached + ENTRIES_MAX)))
        };
        let Some(previous) = previous.filter(|_| reached == index || !entries.is_empty()) else { return Ok(None) };

        cut_to_one_message(&shared.wal, &mut entries);
        // A checkpoint covers only committed entries.
        let last = entries.last().map_or(previous, |entry| entry.log_id);
        let entries = entries.iter().map(stored).collect();
        let request = Request::Append { previous: Some(previous.into()), committed: Some(last.into()), entries };

        match peers.call(to, term, request, Bytes::new(), APPEND_TIMEOUT).await? {
            Reply::Yes => reached = last.index,
            Reply::Higher(higher) => return Ok(Some(higher)),
            _ => {
                peers.catching_up.lock().remove(&to);
                return Ok(None);
            }
        }

        peers.catching_up.lock().entry(to).and_modify(|has| *has = reached.max(*has));
        if reached == index {
            return Ok(Some(term));
        }
    }
}

impl Local {
    pub(super) async fn receive(&self, term: Term, transfer: u64, step: Step, body: Bytes) -> Result<Reply, Error> {
        // Retries must not pile up behind a hung disk.
        let busy = |_| Error::Unreachable("the previous step of the snapshot is still running".into());
        let mut incoming = tokio::time::timeout(STEP_TIMEOUT, self.incoming.lock()).await.map_err(busy)?;
        let highest = self.peers.read(|view, _| view.highest);
        if highest > term {
            return Ok(Reply::Higher(highest));
        }

        let id = (term, transfer);
        let unknown = || refused("this snapshot transfer has ended");

        match step {
            Step::Offer { index } if self.applied_index() >= Some(index) => return Ok(Reply::No),
            Step::Offer { .. } if id > incoming.id => {
                *incoming = Incoming { id, ..Incoming::default() };
                incoming.sink = Some(self.log.shared.sm.clone().import().await.map_err(refused)?);
            }
            _ if id != incoming.id => return Err(unknown()),
            Step::Offer { .. } => {}
            Step::Chunk { number } if number < incoming.chunks => {}
            Step::Chunk { number } => {
                let mut sink = incoming.sink.take().filter(|_| number == incoming.chunks).ok_or_else(unknown)?;
                sink.write(body).await.map_err(refused)?;
                *incoming = Incoming { id, chunks: number + 1, sink: Some(sink) };
            }
            Step::Install => return self.install(term, incoming.sink.take().ok_or_else(unknown)?).await,
        }
        Ok(Reply::Yes)
    }

    async fn install(&self, term: Term, sink: Box<dyn ImageSink>) -> Result<Reply, Error> {
        let tail = sink.tail().ok_or_else(|| refused("the snapshot is incomplete"))?;
        let tail: Tail = record::decode(&tail, "the log's record in the snapshot").map_err(refused)?;
        check_id(term, tail.applied).map_err(refused)?;
        let meta = SnapshotMeta { last_log_id: Some(tail.applied.into()), last_membership: tail.members().map_err(refused)? };
        // This removes a conflicting suffix from the image's last index on. openraft itself would cut back to the commit index that
        // it knows, and a crash before the installation would then lose acknowledged entries.
        if let Reply::Higher(higher) = self.append(term, Some(tail.applied), None, Vec::new()).await? {
            return Ok(Reply::Higher(higher));
        }
        let snapshot = Snapshot { meta, snapshot: Checkpoint::Received { sink, now_ns: tail.now_ns } };
        let response = self.log.raft.install_full_snapshot(leader_vote(term), snapshot).await.map_err(|_| stopped())?;
        let known = term_of(response.vote.leader_id);
        Ok(if known > term { Reply::Higher(known) } else { Reply::Yes })
    }
}
