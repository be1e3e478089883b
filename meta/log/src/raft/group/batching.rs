//! Batches the followers' work that no client waits for, while small commits follow each other closely.
//!
//! A voter whose reply came after the quorum's rests, and then gets the new entries in one append. The voters of that quorum do not
//! rest, so they commit the next entry. If one of them stalls, the commit waits for at most [`REST`] longer.
//! Followers also learn the commit index in steps, and apply each step as one batch.
//!
//! Only the time of messages and the age of their commit index change. openraft still decides what is committed.

use super::peers::Peers;
use crate::raft::types::{Id, Payload, Types, command_bytes};
use futures::stream::{self, BoxStream, StreamExt};
use openraft::LogIdOptionExt;
use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

/// It counts from the start of the last append, so a follower behind a slow disk or link never rests.
const REST: Duration = Duration::from_millis(10);
/// A rest, or a step of the commit index, ends after this many entries.
const BATCH_ENTRIES: u64 = 16;
/// Batching begins after this many small appends without a pause.
const STREAK_MIN: u32 = 32;
/// The cost of a larger append lies in its bytes, which batching does not save.
const SMALL_BYTES_MAX: usize = 256 << 10;

type Append = AppendEntriesRequest<Types>;

/// What the leader's streams of appends know of each other.
#[derive(Default)]
pub struct Batching {
    followers: Mutex<BTreeMap<u64, Follower>>,
    rests_end: Notify,
}

struct Follower {
    /// The last index that it has acknowledged.
    stored: u64,
    is_resting: bool,
}

impl Batching {
    /// The first entry that a resting follower lacks. Purging it would cost that follower an image.
    pub fn first_withheld(&self) -> Option<u64> {
        self.followers.lock().values().filter(|follower| follower.is_resting).map(|follower| follower.stored + 1).min()
    }
}

/// The appends to `target`. The caller must poll for the next one only after the last with entries has succeeded.
pub fn batched(requests: BoxStream<'static, Append>, peers: Arc<Peers>, target: u64) -> BoxStream<'static, Append> {
    let sender = Sender { peers, target, streak: 0, sent_at: None, in_flight: None, announced: None };
    stream::unfold((requests, sender), |(mut requests, mut sender)| async move {
        if let Some(until) = sender.acknowledged() {
            Box::pin(sender.rest(until)).await;
        }
        let mut request = requests.next().await?;
        sender.prepare(&mut request);
        Some((request, (requests, sender)))
    })
    .boxed()
}

struct Sender {
    peers: Arc<Peers>,
    target: u64,
    streak: u32,
    /// When the last append with entries began.
    sent_at: Option<Instant>,
    /// The last index of the current append.
    in_flight: Option<u64>,
    /// The last commit index that was sent.
    announced: Option<Id>,
}

impl Sender {
    fn prepare(&mut self, request: &mut Append) {
        if let Some(last) = request.entries.last().map(|entry| entry.log_id) {
            let now = Instant::now();
            let is_prompt = self.sent_at.replace(now).is_some_and(|earlier| now - earlier < 2 * REST);
            let has_only_commands = request.entries.iter().all(|entry| matches!(entry.payload, Payload::Normal(_)));
            let is_small = request.entries.iter().map(command_bytes).sum::<usize>() <= SMALL_BYTES_MAX;
            self.streak = if is_prompt && has_only_commands && is_small { self.streak.saturating_add(1) } else { 0 };
            self.in_flight = Some(last.index);
            // The commit of `last` causes another request, which carries the index.
            let is_followed = request.leader_commit < Some(last);
            let step = request.leader_commit.next_index().saturating_sub(self.announced.next_index());
            if self.streak >= STREAK_MIN && is_followed && step < BATCH_ENTRIES {
                request.leader_commit = self.announced;
            }
        }
        self.announced = request.leader_commit;
    }

    /// Records the reply to the current append. Returns the end of the follower's rest, if it gets one.
    fn acknowledged(&mut self) -> Option<Instant> {
        let (stored, until) = (self.in_flight.take()?, self.sent_at? + REST);
        let (peers, is_batching) = (&self.peers, self.streak >= STREAK_MIN);
        let mut followers = peers.batching.followers.lock();
        if followers.values().any(|other| other.is_resting && (!is_batching || other.stored + BATCH_ENTRIES <= stored)) {
            peers.batching.rests_end.notify_waiters();
        }
        let was_earlier = |node: u64| node == peers.node || followers.get(&node).is_some_and(|other| other.stored >= stored);
        // A learner never rests, because it may hold the only copy beside that of a sole voter.
        let is_resting = is_batching
            && followers.values().all(|other| other.stored < stored + BATCH_ENTRIES)
            && peers.read(|view, _| view.is_quorum(was_earlier) && view.members().voter_ids().any(|voter| voter == self.target))
            && Instant::now() < until;
        followers.insert(self.target, Follower { stored, is_resting });
        is_resting.then_some(until)
    }

    async fn rest(&self, until: Instant) {
        let batching = &self.peers.batching;
        let _ = timeout_at(until, batching.rests_end.notified()).await;
        batching.followers.lock().entry(self.target).and_modify(|follower| follower.is_resting = false);
    }
}

impl Drop for Sender {
    fn drop(&mut self) {
        // openraft's heartbeats have streams of their own, without entries.
        if self.sent_at.is_some() {
            self.peers.batching.followers.lock().remove(&self.target);
            self.peers.batching.rests_end.notify_waiters();
        }
    }
}
