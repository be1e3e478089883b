//! Orders the requests of a hard disk.
//!
//! A drive serves the nearest request first, so a stream of appends can starve every read. The OSD therefore keeps large transfers in its
//! own two queues and gives the drive only a few. Reads and writes take turns in runs. Small requests skip the queues, and at most
//! [`OVERTAKING_BYTES`] of later transfers start before one of them has ended.

use super::health::Busy;
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use tokio::sync::oneshot;

/// A smaller transfer takes less than half a seek, so the drive gains most by reordering many of them.
pub(super) const LARGE_BYTES: u64 = 768 << 10;
/// Three full shards keep a drive busy for 70 ms, which covers a late completion.
const IN_FLIGHT_BYTES: u64 = 12 << 20;
/// A change of direction costs a seek, which is 4 % of such a run.
const RUN_BYTES: u64 = 32 << 20;
const OVERTAKING_BYTES: u64 = 8 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Direction {
    Read,
    Write,
}

#[derive(Default)]
pub(super) struct Turns(Mutex<State>);

#[derive(Default)]
struct State {
    /// By direction.
    queues: [VecDeque<(u64, oneshot::Sender<Turn>)>; 2],
    direction: usize,
    run_bytes: u64,
    in_flight_bytes: u64,
    started_bytes: u64,
    /// The number of small requests in flight, by the value of `started_bytes` when they began.
    small: BTreeMap<u64, usize>,
}

/// Held while the request is at the device.
pub(super) struct Turn {
    turns: Arc<Turns>,
    kind: Kind,
}

enum Kind {
    Small { began_at: u64 },
    Large { bytes: u64 },
}

impl Turns {
    /// Cancel-safe.
    pub async fn take(self: &Arc<Self>, direction: Direction, bytes: u64) -> Turn {
        if bytes < LARGE_BYTES {
            let mut state = self.0.lock();
            let began_at = state.started_bytes;
            *state.small.entry(began_at).or_default() += 1;
            return Turn { turns: self.clone(), kind: Kind::Small { began_at } };
        }
        let (sender, turn) = oneshot::channel();
        self.0.lock().queues[direction as usize].push_back((bytes, sender));
        self.start_due();
        turn.await.expect("a sender stays queued while its receiver exists")
    }

    fn start_due(self: &Arc<Self>) {
        loop {
            let Some((bytes, waiter)) = self.0.lock().next() else { return };
            drop(waiter.send(Turn { turns: self.clone(), kind: Kind::Large { bytes } }));
        }
    }
}

impl State {
    fn next(&mut self) -> Option<(u64, oneshot::Sender<Turn>)> {
        for queue in &mut self.queues {
            while queue.pop_front_if(|(_, waiter)| waiter.is_closed()).is_some() {}
        }
        let is_starving = self.small.first_key_value().is_some_and(|(began_at, _)| self.started_bytes - began_at >= OVERTAKING_BYTES);
        if is_starving || self.in_flight_bytes >= IN_FLIGHT_BYTES {
            return None;
        }
        let is_run_over = self.run_bytes >= RUN_BYTES || self.queues[self.direction].is_empty();
        if is_run_over && !self.queues[1 - self.direction].is_empty() {
            (self.direction, self.run_bytes) = (1 - self.direction, 0);
        }
        let (bytes, waiter) = self.queues[self.direction].pop_front()?;
        self.run_bytes += bytes;
        self.in_flight_bytes += bytes;
        self.started_bytes += bytes;
        Some((bytes, waiter))
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let mut state = self.turns.0.lock();
        match self.kind {
            Kind::Large { bytes } => state.in_flight_bytes -= bytes,
            Kind::Small { began_at } => {
                if let Some(count @ 2..) = state.small.remove(&began_at) {
                    state.small.insert(began_at, count - 1);
                }
            }
        }
        drop(state);
        self.turns.start_due();
    }
}

impl super::osd::Inner {
    /// Only a hard disk has turns. A read of a header alone is not measured, because the cache may answer it.
    pub(super) async fn turn(&self, direction: Direction, bytes: u32) -> (Option<Turn>, Option<Busy<'_>>) {
        let turn = if self.kind.tuning().takes_turns { Some(self.turns.take(direction, bytes.into()).await) } else { None };
        (turn, (bytes > 0 || direction == Direction::Write).then(|| self.health.begin(bytes.into())))
    }
}

#[cfg(test)]
mod tests {
    use super::Direction::{Read, Write};
    use super::*;
    use futures::FutureExt;
    use std::time::Duration;

    const SHARD: u64 = 4 << 20;

    #[tokio::test(start_paused = true)]
    async fn alternating_requests_reach_the_disk_in_runs() {
        let (turns, order) = (&Arc::new(Turns::default()), &Mutex::new(Vec::new()));
        let transfer = |n: u64| async move {
            let direction = [Read, Write][n as usize % 2];
            let _turn = turns.take(direction, SHARD).await;
            order.lock().push(direction);
            let stagger = order.lock().len() as u64;
            tokio::time::sleep(Duration::from_millis(100 + stagger)).await;
        };
        futures::future::join_all((0..34).map(transfer)).await;
        assert_eq!(Vec::from_iter(order.lock().chunk_by(|a, b| a == b).map(<[_]>::len)), [1, 1, 8, 8, 8, 8]);
    }

    #[test]
    fn only_two_shards_overtake_a_small_read_and_abandoned_waits_hold_nothing() {
        let turns = Arc::new(Turns::default());
        let start = |direction, bytes| turns.take(direction, bytes).now_or_never();
        let small = start(Read, 4096).unwrap();
        assert_eq!((0..10).filter_map(|_| start(Write, SHARD)).count(), 2);
        drop(small);
        let in_flight = Vec::from_iter((0..10).filter_map(|_| start(Write, SHARD)));
        assert_eq!(in_flight.len(), 3);
        assert!(start(Read, 4096).is_some());
    }
}
