//! Bounds the bytes of the clients' puts that wait at one OSD. Each OSD has its own bound, so that a hung disk blocks no other.
//!
//! A put that finds no room is declined. Its client then asks for a reservation, which waits its turn without the data.
//! A client that expects a crowd asks first, so that its shard crosses the network only once.

use super::BULK_BYTES_MIN;
use holdfast_objstore_base::fair::{FairQueue, Position};
use holdfast_objstore_base::origin::Origin;
use holdfast_objstore_proto::shard::ShardKey;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

/// A dead client's reservation ends after this long. The put of a slow client is admitted later too.
const RESERVED_FOR: Duration = Duration::from_secs(2);
/// Small puts may exceed the bound by this part of it, so that they do not wait for large ones.
const SMALL_HEADROOM_PARTS: u64 = 4;

/// A wait for memory, and the number of its request.
type Wait = (Duration, u64);

pub(super) struct PutMemory(Mutex<State>);

impl Default for PutMemory {
    /// Without a bound.
    fn default() -> Self {
        Self(Mutex::new(State { bytes_max: u64::MAX, ..State::default() }))
    }
}

#[derive(Default)]
struct State {
    bytes_max: u64,
    /// Admitted and reserved.
    used_bytes: u64,
    last_number: u64,
    queue: FairQueue<u64>,
    waiters: BTreeMap<u64, Waiter>,
    reserved: BTreeMap<ShardKey, Reserved>,
    /// When each reservation ends, with its key and its number.
    expiries: VecDeque<(Instant, ShardKey, u64)>,
    /// The waits of the reservations, and of the unfinished puts that had one.
    waits: BTreeSet<Wait>,
}

struct Waiter {
    key: ShardKey,
    bytes: u64,
    since: Instant,
    position: Position,
    granted: oneshot::Sender<()>,
}

struct Reserved {
    bytes: u64,
    wait: Wait,
}

impl State {
    fn release(&mut self, bytes: u64, wait: Option<Wait>) {
        self.used_bytes -= bytes;
        if let Some(wait) = wait {
            self.waits.remove(&wait);
        }
    }

    /// Ends the reservations that have expired, and grants new ones. The last one may exceed the bound.
    fn dispatch(&mut self) {
        if self.expiries.is_empty() && self.waiters.is_empty() {
            return;
        }

        let now = Instant::now();
        while let Some((_, key, number)) = self.expiries.pop_front_if(|(at, ..)| *at <= now) {
            if self.reserved.get(&key).is_some_and(|reserved| reserved.wait.1 == number) {
                let unused = self.reserved.remove(&key).expect("it was just found");
                self.release(unused.bytes, Some(unused.wait));
            }
        }

        while self.used_bytes < self.bytes_max {
            let Some(number) = self.queue.pop() else { break };
            let Waiter { key, bytes, since, granted, .. } = self.waiters.remove(&number).expect("a waiter leaves the queue when it ends");
            let wait = (now - since, number);

            self.used_bytes += bytes;
            self.waits.insert(wait);
            self.expiries.push_back((now + RESERVED_FOR, key, number));
            if let Some(repeated) = self.reserved.insert(key, Reserved { bytes, wait }) {
                self.release(repeated.bytes, Some(repeated.wait));
            }
            let _ = granted.send(());
        }
    }
}

impl PutMemory {
    pub fn set_limit(&self, bytes_max: u64) {
        self.0.lock().bytes_max = bytes_max.max(1);
    }

    /// Counts a put until the guard is dropped. `None` if it `may_decline` the put, and has neither room nor a reservation for it.
    pub fn admit(&self, key: ShardKey, bytes: u64, may_decline: bool) -> Option<Admitted<'_>> {
        let mut state = self.0.lock();
        state.dispatch();

        let reserved = state.reserved.remove(&key);
        let headroom = if bytes < BULK_BYTES_MIN as u64 { state.bytes_max / SMALL_HEADROOM_PARTS } else { 0 };
        if may_decline && reserved.is_none() && state.used_bytes >= state.bytes_max.saturating_add(headroom) {
            return None;
        }

        state.used_bytes = state.used_bytes + bytes - reserved.as_ref().map_or(0, |reserved| reserved.bytes);
        Some(Admitted { memory: self, bytes, wait: reserved.map(|reserved| reserved.wait) })
    }

    /// Waits until a put of `key` has room. Buckets and clients take turns as they do at the device. Cancel-safe.
    pub async fn reserve(&self, key: ShardKey, bytes: u64) {
        let (granted, mut grant) = oneshot::channel();
        let _queued = self.enqueue(key, bytes, granted);

        // Nothing else may happen when a reservation expires.
        while timeout(RESERVED_FOR, &mut grant).await.is_err() {
            self.0.lock().dispatch();
        }
    }

    fn enqueue(&self, key: ShardKey, bytes: u64, granted: oneshot::Sender<()>) -> Queued<'_> {
        let origin = Origin::current();
        let mut state = self.0.lock();
        state.last_number += 1;

        let number = state.last_number;
        let position = state.queue.push(number, origin.bucket, origin.client, bytes);
        state.waiters.insert(number, Waiter { key, bytes, since: Instant::now(), position, granted });
        state.dispatch();
        Queued { memory: self, number }
    }

    /// Whether clients should ask before they send.
    pub fn is_crowded(&self) -> bool {
        let state = self.0.lock();
        state.used_bytes > state.bytes_max / 2
    }

    pub fn used_bytes(&self) -> u64 {
        self.0.lock().used_bytes
    }

    /// The longest wait among the puts that have not ended.
    pub fn longest_wait(&self) -> Duration {
        let mut state = self.0.lock();
        state.dispatch();

        let waiting = state.waiters.first_key_value().map(|(_, oldest)| oldest.since.elapsed());
        waiting.max(state.waits.last().map(|(waited, _)| *waited)).unwrap_or_default()
    }
}

struct Queued<'a> {
    memory: &'a PutMemory,
    number: u64,
}

impl Drop for Queued<'_> {
    fn drop(&mut self) {
        let mut state = self.memory.0.lock();
        if let Some(abandoned) = state.waiters.remove(&self.number) {
            state.queue.remove(abandoned.position);
        }
    }
}

pub(super) struct Admitted<'a> {
    memory: &'a PutMemory,
    bytes: u64,
    wait: Option<Wait>,
}

impl Drop for Admitted<'_> {
    fn drop(&mut self) {
        let mut state = self.memory.0.lock();
        state.release(self.bytes, self.wait);
        state.dispatch();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::future::poll_immediate;
    use holdfast_objstore_proto::StripeId;

    const SHARD: u64 = 1 << 20;

    fn key(counter: u64) -> ShardKey {
        ShardKey { stripe: StripeId { incarnation: 1, group: 0, counter }, shard: 0 }
    }

    fn for_two_shards() -> PutMemory {
        let memory = PutMemory::default();
        memory.set_limit(2 * SHARD);
        memory
    }

    #[tokio::test(start_paused = true)]
    async fn a_declined_put_gets_the_memory_that_another_one_frees() {
        let memory = for_two_shards();
        let first = memory.admit(key(1), SHARD, true).unwrap();
        let _second = memory.admit(key(2), SHARD, true).unwrap();
        assert!(memory.admit(key(3), SHARD, true).is_none());
        assert!(memory.admit(key(4), 4096, true).is_some(), "a small put has headroom");
        assert!(memory.admit(key(5), SHARD, false).is_some(), "the leader cannot wait");

        let mut reservation = Box::pin(memory.reserve(key(3), SHARD));
        assert!(poll_immediate(&mut reservation).await.is_none());
        tokio::time::advance(RESERVED_FOR / 2).await;
        drop(first);
        reservation.await;

        assert!(memory.admit(key(6), SHARD, true).is_none());
        let third = memory.admit(key(3), SHARD, true).unwrap();
        assert_eq!(memory.longest_wait(), RESERVED_FOR / 2);
        drop(third);
        assert_eq!((memory.longest_wait(), memory.is_crowded()), (Duration::ZERO, false));
    }

    #[tokio::test(start_paused = true)]
    async fn unused_repeated_and_abandoned_reservations_leave_nothing() {
        let memory = for_two_shards();
        for counter in [1, 1, 2] {
            poll_immediate(memory.reserve(key(counter), SHARD)).await.unwrap();
        }
        assert!(poll_immediate(memory.reserve(key(3), SHARD)).await.is_none());

        memory.reserve(key(4), SHARD).await;
        drop(memory.admit(key(4), SHARD, true).unwrap());
        let state = memory.0.lock();
        assert_eq!((state.used_bytes, state.reserved.len(), state.waits.len(), state.waiters.len()), (0, 0, 0, 0));
    }
}
