//! Bounds the data that one OSD has read for its clients, and that their links have not carried yet.
//!
//! While links keep up, a get reserves nothing, and only the device's queue orders it. If a finished get finds no room, its data is
//! dropped and read again later. Once half of the memory is in use, gets wait for room before they read.
//! Slow links share that half, so the rest stays free for the other clients.

use super::BULK_BYTES_MIN;
use super::wire::Op;
use holdfast_objstore_proto::shard::ShardRanges;
use holdfast_objstore_rpc::Error;
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

/// One reader keeps up to three shards of 4 MiB in flight at each OSD.
const LIMIT_BYTES_MIN: u64 = 16 << 20;
/// The window of a connection bounds shorter replies.
const UNCOUNTED_BYTES_MAX: u64 = 16 << 10;
/// A link of 1 Gbit/s carries a reader's whole read-ahead in less.
const SLOW_SEND: Duration = Duration::from_millis(500);
/// The socket's buffer takes some replies at once even on a slow link, so it takes this many quick ones in a row to count as fast again.
const QUICK_SENDS_MIN: u8 = 4;
/// An idle client is forgotten after one to two such periods.
const FLOW_MEMORY: Duration = Duration::from_secs(30);
/// Longer than a client waits before it sends the request again.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// A client, and whether the gets are bulk. The small ones have a connection of their own.
type FlowId = (u64, bool);

/// The reply that a get will have.
#[derive(Clone, Copy)]
pub(super) struct Wanted {
    flow: FlowId,
    bytes: u64,
}

impl Wanted {
    /// `None` if the request needs no room. Repair bounds its own reads.
    pub fn of(op: &Op, client: u64) -> Option<Wanted> {
        let bytes = match op {
            Op::Get { len, .. } | Op::GetBlocks { len, .. } => u64::from(*len),
            Op::GetRanges(wanted) => wanted.iter().map(ShardRanges::bytes).sum::<usize>() as u64,
            _ => 0,
        };
        (bytes > UNCOUNTED_BYTES_MAX).then_some(Wanted { flow: (client, bytes >= BULK_BYTES_MIN as u64), bytes })
    }
}

#[derive(Clone)]
pub(super) struct GetMemory(Arc<Mutex<State>>);

impl Default for GetMemory {
    /// Without a bound.
    fn default() -> Self {
        Self(Arc::new(Mutex::new(State { bytes_max: u64::MAX, ..State::default() })))
    }
}

#[derive(Default)]
struct State {
    bytes_max: u64,
    /// Reserved and unsent.
    used_bytes: u64,
    last_number: u64,
    /// The waiters of all flows.
    waiting: usize,
    flows: BTreeMap<FlowId, Flow>,
    pruned_at: Option<Instant>,
}

#[derive(Default)]
struct Flow {
    used_bytes: u64,
    /// When each unsent reply became ready, with its number.
    unsent: VecDeque<(Instant, u64)>,
    /// When its last reply left.
    sent_at: Option<Instant>,
    /// The quick sends that must still follow a slow one.
    quick_sends_owed: u8,
    waiters: VecDeque<Waiter>,
}

struct Waiter {
    number: u64,
    bytes: u64,
    since: Instant,
    granted: oneshot::Sender<()>,
}

impl Flow {
    fn is_slow(&self, now: Instant) -> bool {
        self.quick_sends_owed > 0 || self.unsent.front().is_some_and(|(ready_at, _)| now >= *ready_at + SLOW_SEND)
    }

    /// A new client is neither fast nor slow.
    fn is_fast(&self) -> bool {
        self.sent_at.is_some() && self.quick_sends_owed == 0
    }

    fn note_sent(&mut self, took: Duration, now: Instant) {
        self.sent_at = Some(now);
        self.quick_sends_owed = if took >= SLOW_SEND { QUICK_SENDS_MIN } else { self.quick_sends_owed.saturating_sub(1) };
    }

    fn is_forgettable(&self, now: Instant) -> bool {
        self.used_bytes == 0 && self.waiters.is_empty() && self.sent_at.is_none_or(|at| now >= at + FLOW_MEMORY)
    }
}

impl State {
    /// The last quarter is for clients that hold little, so one that has stopped reading its replies cannot block the others.
    /// Its second half is for those that have proved fast, so a crowd of new clients cannot block them either.
    fn has_room_for(&self, flow: &Flow) -> bool {
        let eighth = self.bytes_max / 8;
        let eighths = match flow.used_bytes {
            used if used < eighth && flow.is_fast() => 8,
            0 => 7,
            _ => 6,
        };
        self.used_bytes < eighths * eighth
    }

    fn forget_idle_flows(&mut self, now: Instant) {
        if self.pruned_at.is_none_or(|at| now >= at + FLOW_MEMORY) {
            self.flows.retain(|_, flow| !flow.is_forgettable(now));
            self.pruned_at = Some(now);
        }
    }

    fn charge(&mut self, flow: FlowId, bytes: u64) {
        self.used_bytes += bytes;
        self.flows.entry(flow).or_default().used_bytes += bytes;
    }

    /// Grants room, first to the flow that holds the least. The last grant may exceed a bound.
    fn dispatch(&mut self, now: Instant) {
        while self.waiting > 0 && self.used_bytes < self.bytes_max {
            let slow_bytes: u64 = self.flows.values().filter(|flow| flow.is_slow(now)).map(|flow| flow.used_bytes).sum();
            let may_go = |flow: &Flow| self.has_room_for(flow) && (slow_bytes < self.bytes_max / 2 || !flow.is_slow(now));
            let candidates = self.flows.iter().filter(|(_, flow)| may_go(flow));
            let next = candidates.filter_map(|(id, flow)| Some((flow.used_bytes, flow.waiters.front()?.number, *id))).min();
            let Some((_, _, id)) = next else { return };

            let waiter = self.flows.get_mut(&id).and_then(|flow| flow.waiters.pop_front()).expect("it was just found");
            self.waiting -= 1;
            self.charge(id, waiter.bytes);
            let _ = waiter.granted.send(());
        }
    }
}

impl GetMemory {
    pub fn set_limit(&self, bytes_max: u64) {
        self.0.lock().bytes_max = bytes_max.max(LIMIT_BYTES_MIN);
    }

    /// Calls `read` once or twice. The caller keeps the room until the reply has left. Cancel-safe.
    pub async fn read<T, F: Future<Output = Result<T, Error>>>(&self, wanted: Wanted, read: impl Fn() -> F) -> Result<(T, Room), Error> {
        if !self.is_crowded_for(wanted.flow) {
            let data = read().await?;
            if let Some(room) = self.try_take(wanted) {
                return Ok((data, room.filled()));
            }
        }

        let (room, grant) = self.enqueue(wanted);
        if timeout(WAIT_MAX, grant).await.is_err() {
            return Err(Error::OutcomeUnknown("the node has had no memory for the reply".into()));
        }
        Ok((read().await?, room.filled()))
    }

    /// The longest wait among the clients whose own links do not explain it.
    pub fn longest_wait(&self) -> Duration {
        let (state, now) = (self.0.lock(), Instant::now());
        if state.waiting == 0 {
            return Duration::ZERO;
        }

        let oldest = state.flows.values().filter(|flow| !flow.is_slow(now)).filter_map(|flow| Some(flow.waiters.front()?.since)).min();
        oldest.map_or(Duration::ZERO, |since| now - since)
    }

    fn is_crowded_for(&self, flow: FlowId) -> bool {
        let state = self.0.lock();
        state.used_bytes >= state.bytes_max / 2
            || state.flows.get(&flow).is_some_and(|flow| flow.is_slow(Instant::now()) && state.used_bytes >= state.bytes_max / 4)
    }

    fn try_take(&self, wanted: Wanted) -> Option<Room> {
        let mut state = self.0.lock();
        if !state.has_room_for(state.flows.get(&wanted.flow).unwrap_or(&Flow::default())) {
            return None;
        }

        state.charge(wanted.flow, wanted.bytes);
        state.last_number += 1;
        Some(Room { memory: self.clone(), wanted, number: state.last_number })
    }

    fn enqueue(&self, wanted: Wanted) -> (Room, oneshot::Receiver<()>) {
        let (granted, grant) = oneshot::channel();
        let now = Instant::now();
        let mut state = self.0.lock();
        state.last_number += 1;
        state.waiting += 1;

        let number = state.last_number;
        state.flows.entry(wanted.flow).or_default().waiters.push_back(Waiter { number, bytes: wanted.bytes, since: now, granted });
        state.dispatch(now);
        (Room { memory: self.clone(), wanted, number }, grant)
    }
}

/// The place of one get: in the queue, then reserved, and then filled with its unsent reply.
pub(super) struct Room {
    memory: GetMemory,
    wanted: Wanted,
    number: u64,
}

impl Room {
    fn filled(self) -> Room {
        self.memory.0.lock().flows.entry(self.wanted.flow).or_default().unsent.push_back((Instant::now(), self.number));
        self
    }
}

impl Drop for Room {
    fn drop(&mut self) {
        let now = Instant::now();
        let state = &mut *self.memory.0.lock();
        let flow = state.flows.get_mut(&self.wanted.flow).expect("a flow stays while it holds room or waits");

        if let Ok(at) = flow.waiters.binary_search_by_key(&self.number, |waiter| waiter.number) {
            flow.waiters.remove(at);
            state.waiting -= 1;
        } else {
            flow.used_bytes -= self.wanted.bytes;
            state.used_bytes -= self.wanted.bytes;
        }
        if let Some((ready_at, _)) = flow.unsent.iter().position(|(_, number)| *number == self.number).and_then(|at| flow.unsent.remove(at))
        {
            flow.note_sent(now - ready_at, now);
        }

        state.forget_idle_flows(now);
        state.dispatch(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::future::{poll_immediate, ready};
    use std::cell::Cell;
    use tokio::time::{advance, sleep};

    const MIB: u64 = 1 << 20;

    fn smallest() -> GetMemory {
        let memory = GetMemory::default();
        memory.set_limit(0);
        memory
    }

    fn wanted(client: u64) -> Wanted {
        Wanted { flow: (client, true), bytes: MIB }
    }

    /// The replies that a client gets without waiting.
    async fn take_all(memory: &GetMemory, client: u64) -> Vec<Room> {
        let mut rooms = Vec::new();
        while let Some(read) = poll_immediate(memory.read(wanted(client), || ready(Ok(())))).await {
            rooms.push(read.unwrap().1);
        }
        rooms
    }

    #[tokio::test(start_paused = true)]
    async fn stopped_and_slow_clients_leave_room_for_others() {
        let memory = smallest();
        let stopped = take_all(&memory, 1).await;
        assert_eq!((stopped.len(), take_all(&memory, 2).await.len()), (12, 1));

        advance(SLOW_SEND).await;
        drop(stopped);
        let slow = take_all(&memory, 1).await;
        assert_eq!((slow.len(), take_all(&memory, 2).await.len()), (8, 4));

        drop(slow);
        assert!(memory.0.lock().flows.values().all(Flow::is_fast), "the quick sends have cleared the client");

        advance(FLOW_MEMORY).await;
        drop(take_all(&memory, 3).await);
        let state = memory.0.lock();
        assert_eq!((state.used_bytes, state.waiting, state.flows.len()), (0, 0, 1));
    }

    #[tokio::test(start_paused = true)]
    async fn a_crowd_of_new_clients_leaves_room_for_one_that_has_proved_fast() {
        let memory = smallest();
        drop(take_all(&memory, 0).await);

        let mut crowd = Vec::new();
        for client in 1..30 {
            crowd.extend(take_all(&memory, client).await);
        }
        assert_eq!((crowd.len(), take_all(&memory, 0).await.len()), (14, 2));
    }

    #[tokio::test(start_paused = true)]
    async fn a_get_that_finds_no_room_is_read_again_and_a_hung_one_holds_none() {
        let (memory, reads) = (smallest(), Cell::new(0));
        let read = async || {
            reads.update(|count| count + 1);
            sleep(SLOW_SEND / 2).await;
            Ok(())
        };
        let mut late = Box::pin(memory.read(wanted(1), read));
        assert!(poll_immediate(&mut late).await.is_none());

        let others = take_all(&memory, 1).await;
        advance(SLOW_SEND / 2).await;
        assert!(poll_immediate(&mut late).await.is_none());
        assert_eq!((others.len(), reads.get()), (12, 1));

        drop(others);
        late.await.unwrap();
        assert_eq!(reads.get(), 2);
    }
}
