//! Orders the transfers of one OSD, so that a small request never waits behind a long queue in the device.
//!
//! The device gets as much work as it completes in a few tens of milliseconds. The rest waits here, where [`policy`] orders it.
//! While small requests wait in the device, [`window`] lowers that amount.
//! A request that finds space in its window starts on its caller's task, without a hand-off. docs/design/data-path.md has the design.

mod device;
mod history;
mod pieces;
mod policy;
#[cfg(test)]
mod tests;
mod window;

pub(crate) use device::DeviceShare;
pub use policy::Class;
pub(crate) use policy::Direction;

use crate::DeviceKind;
use history::History;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::disk::QueueId;
use holdfast_objstore_base::drain::Drain;
use holdfast_objstore_base::failpoint;
use holdfast_objstore_base::latency::{Latencies, Started};
use holdfast_objstore_base::origin::Origin;
use holdfast_objstore_proto::queue::QueueReport;
use parking_lot::Mutex;
use policy::{Grant, Limits, Policy, Request};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::{Instant, timeout};

/// The rate of a hard disk or a cloud volume.
const ASSUMED_BYTES_PER_SECOND: u64 = 180_000_000;
/// The window stays short for this long after a small request.
const SMALL_MEMORY: Duration = Duration::from_secs(10);
/// A transfer that has not ended after this long stops holding up others. It may have met a bad sector, or a caller that does not poll it.
const OVERDUE: Duration = Duration::from_secs(1);
/// A quicker transfer has not held up those behind it for long enough to matter, so its end visits none of them.
const SLOW_TRANSFER: Duration = Duration::from_millis(100);

pub struct Scheduler {
    kind: DeviceKind,
    window_bytes_max: u64,
    /// From a request's arrival to its end.
    pub(crate) latencies: Latencies<Class>,
    state: Mutex<State>,
}

impl std::fmt::Debug for Scheduler {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Scheduler").finish_non_exhaustive()
    }
}

struct State {
    policy: Policy,
    drain: Drain,
    /// `None` until the log is open.
    device: Option<DeviceShare>,
    last_number: u64,
    /// The requests that did not start whole on arrival.
    waiters: BTreeMap<u64, UnboundedSender<u64>>,
    /// For each class, when the requests arrived that have not started.
    queued: [BTreeMap<u64, Instant>; 3],
    at_device: BTreeMap<u64, AtDevice>,
    history: History,
    small_at: Option<Instant>,
    /// When a large transfer last completed.
    large_at: Option<Instant>,
    /// When a request last left this queue, or moved up in that of the device.
    moved_at: Option<Instant>,
}

struct AtDevice {
    class: Class,
    /// Its wait before the start.
    queued: Duration,
    started_at: Instant,
    /// Its start, the completion of its latest piece, or that of a transfer which was ahead of it in the device.
    since: Instant,
    bytes: u64,
}

impl State {
    fn wake(&mut self, grant: Grant, now: Instant) {
        for class in [Class::Small, Class::Bulk, Class::Background] {
            if let Some(arrived_at) = self.queued[class as usize].remove(&grant.number) {
                self.enter_device(grant.number, class, now - arrived_at, now);
            }
        }

        self.start(grant, now);
        self.moved_at = Some(now);
        // A turn removes its request before it drops the receiver.
        let _ = self.waiters[&grant.number].send(grant.bytes);
    }

    fn enter_device(&mut self, number: u64, class: Class, queued: Duration, now: Instant) {
        self.history.note_start(now);
        self.at_device.insert(number, AtDevice { class, queued, started_at: now, since: now, bytes: 0 });
    }

    fn start(&mut self, grant: Grant, now: Instant) {
        self.drain.begin(now, grant.bytes);
        self.at_device.get_mut(&grant.number).expect("the request has entered the device").bytes += grant.bytes;
    }

    /// Tells the device's window that `bytes` of the transfer `number` have completed.
    fn note_for_window(&mut self, number: u64, bytes: u64, now: Instant) {
        let Some(device) = self.device.as_ref().filter(|_| bytes > 0) else { return };
        let AtDevice { class, started_at, .. } = self.at_device[&number];

        // Without large transfers, the OSDs of a device need not meet at its lock.
        if class != Class::Small {
            self.large_at = Some(now);
            device.note_large(bytes);
        } else if self.large_at.is_some_and(|at| now < at + window::IDLE) {
            device.note_small(now - started_at);
        }
    }

    /// The device has completed the transfer `number`, or a piece of it.
    fn note_completion(&mut self, number: u64, is_last: bool, now: Instant) {
        let AtDevice { class, queued, started_at, .. } = self.at_device[&number];
        self.history.note_completion(now, class, queued, now - started_at, !is_last || self.at_device.len() > 1);

        // Transfers that started later may have waited behind this one. Those that it has passed may be stuck.
        if now - started_at >= SLOW_TRANSFER && self.at_device.len() > 1 {
            let behind = self.at_device.iter_mut().filter(|(other, transfer)| (transfer.started_at, **other) > (started_at, number));
            behind.for_each(|(_, transfer)| transfer.since = now);
            self.moved_at = Some(now);
        }
    }
}

/// The right to make one transfer. Call [`Turn::finish`] when the device has completed it. A turn that is only dropped was abandoned.
pub(crate) struct Turn {
    scheduler: Arc<Scheduler>,
    number: u64,
    class: Class,
    is_finished: bool,
    started: Option<Started>,
    first_bytes: u64,
    /// The lengths of the further pieces. `None` if the transfer is whole.
    pieces: Option<UnboundedReceiver<u64>>,
}

impl Scheduler {
    pub(crate) fn new(kind: DeviceKind, window_bytes_max: u64) -> Arc<Self> {
        let state = State {
            policy: Policy::default(),
            drain: Drain::new(kind.tuning().queue.time, ASSUMED_BYTES_PER_SECOND),
            device: None,
            last_number: 0,
            waiters: BTreeMap::new(),
            queued: Default::default(),
            at_device: BTreeMap::new(),
            history: History::default(),
            small_at: None,
            large_at: None,
            moved_at: None,
        };
        Arc::new(Self { kind, window_bytes_max, latencies: Latencies::default(), state: Mutex::new(state) })
    }

    pub(crate) fn join_device(&self, queue: QueueId) {
        self.state.lock().device = Some(DeviceShare::for_osd(queue));
    }

    pub(crate) fn is_alone_on_device(&self) -> bool {
        self.state.lock().device.as_ref().is_some_and(DeviceShare::has_one_osd)
    }

    /// Waits until the transfer may start, for the current [`Origin`]. A flush has no bytes, and never waits. Cancel-safe.
    pub(crate) async fn turn(self: &Arc<Self>, direction: Direction, bytes: u64) -> Turn {
        let origin = Origin::current();
        let class = if origin.is_maintenance && bytes > 0 {
            Class::Background
        } else if bytes <= self.small_bytes_max() {
            Class::Small
        } else {
            Class::Bulk
        };
        let mut turn = self.submit(Request { class, direction, bucket: origin.bucket, client: origin.client, bytes });
        if turn.first_bytes == 0 && bytes > 0 {
            failpoint::reached("osd.transfer_queued");
            turn.first_bytes = Box::pin(turn.next_piece()).await;
        }
        if turn.first_bytes == bytes {
            turn.pieces = None;
        }
        turn
    }

    fn small_bytes_max(&self) -> u64 {
        self.kind.tuning().queue.small_bytes_max.min(self.window_bytes_max / 4)
    }

    fn submit(self: &Arc<Self>, request: Request) -> Turn {
        let started = (request.bytes > 0).then(|| self.latencies.begin(request.class));
        let now = Instant::now();
        let mut state = self.state.lock();
        if request.class == Class::Small && request.bytes > 0 {
            state.small_at = Some(now);
        }
        state.last_number += 1;
        let (number, class) = (state.last_number, request.class);
        let mut turn = Turn { scheduler: self.clone(), number, class, is_finished: false, started, first_bytes: 0, pieces: None };

        let limits = self.limits(&state, now);
        if let Some(grant) = state.policy.submit(turn.number, request, limits) {
            state.enter_device(number, class, Duration::ZERO, now);
            state.start(grant, now);
            turn.first_bytes = grant.bytes;
        } else {
            state.queued[class as usize].insert(number, now);
        }

        if turn.first_bytes < request.bytes {
            let (sender, pieces) = unbounded_channel();
            state.waiters.insert(turn.number, sender);
            turn.pieces = Some(pieces);
            self.dispatch(&mut state, now);
        }
        turn
    }

    fn limits(&self, state: &State, now: Instant) -> Limits {
        let queue = &self.kind.tuning().queue;
        let has_small = state.small_at.is_some_and(|at| now < at + SMALL_MEMORY);
        let time = if has_small { queue.time } else { queue.time_without_small };
        Limits {
            window_bytes: state.drain.window(time).max(queue.window_bytes_min).min(self.window_bytes_max),
            narrow_bytes: state.device.as_ref().and_then(DeviceShare::limit_bytes),
            seeks: queue.seeks,
        }
    }

    fn dispatch(&self, state: &mut State, now: Instant) {
        if state.waiters.is_empty() {
            return;
        }
        let limits = self.limits(state, now);
        while let Some(grant) = state.policy.next(limits) {
            state.wake(grant, now);
        }
    }

    fn write_off_overdue(&self) {
        let now = Instant::now();
        let state = &mut *self.state.lock();
        let overdue = state.at_device.iter().filter(|(_, transfer)| now >= transfer.since + OVERDUE);
        for rest in Vec::from_iter(overdue.filter_map(|(number, _)| state.policy.write_off(*number))) {
            state.wake(rest, now);
        }
        self.dispatch(state, now);
    }

    /// See [`holdfast_objstore_proto::shard::ShardService::device_wait_max`].
    pub(crate) fn device_wait_max(&self) -> Duration {
        let state = self.state.lock();
        let Some(moved_at) = state.moved_at else { return Duration::MAX };
        state.at_device.values().map(|transfer| transfer.since).fold(moved_at, Instant::min).elapsed()
    }

    pub(crate) fn report(&self) -> QueueReport {
        let now = Instant::now();
        let state = &mut *self.state.lock();

        let mut queued = state.queued.each_ref().map(|class| class.first_key_value().map_or(Duration::ZERO, |(_, at)| now - *at));
        for transfer in state.at_device.values() {
            let longest = &mut queued[transfer.class as usize];
            *longest = transfer.queued.max(*longest);
        }

        QueueReport {
            bytes_per_second: state.drain.bytes_per_second(),
            small_bytes_max: self.small_bytes_max() as u32,
            ..state.history.report(now, queued, !state.at_device.is_empty())
        }
    }
}

impl Turn {
    /// The device has completed the transfer, with or without an error.
    pub fn finish(mut self) {
        self.is_finished = true;
    }

    /// Makes a transfer that is not cut.
    pub async fn make_whole<T>(turn: Option<Turn>, transfer: BoxFuture<'_, T>) -> T {
        let result = transfer.await;
        turn.into_iter().for_each(Turn::finish);
        result
    }

    /// Whether the transfer must be made with [`Turn::read`] or [`Turn::write`].
    pub fn is_cut(&self) -> bool {
        self.pieces.is_some()
    }

    /// Cancel-safe.
    async fn next_piece(&mut self) -> u64 {
        let pieces = self.pieces.as_mut().expect("the transfer has bytes left");
        loop {
            match timeout(OVERDUE, pieces.recv()).await {
                Ok(bytes) => return bytes.expect("the sender lives as long as the turn"),
                Err(_) => self.scheduler.write_off_overdue(),
            }
        }
    }

    fn complete(&self, bytes: u64) {
        let now = Instant::now();
        let mut state = self.scheduler.state.lock();
        let transfer = state.at_device.get_mut(&self.number).expect("the piece was granted");
        transfer.since = now;
        transfer.bytes -= bytes;

        state.note_completion(self.number, false, now);
        state.note_for_window(self.number, bytes, now);
        state.drain.end(now, bytes);
        state.policy.complete(self.number, bytes);
        self.scheduler.dispatch(&mut state, now);
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        if let Some(started) = self.started.take() {
            self.scheduler.latencies.end(started, false);
        }
        let now = Instant::now();
        let mut state = self.scheduler.state.lock();
        if self.is_finished {
            let bytes = state.at_device[&self.number].bytes;
            state.note_completion(self.number, true, now);
            state.note_for_window(self.number, bytes, now);
        }

        match state.at_device.remove(&self.number) {
            Some(transfer) => state.drain.end(now, transfer.bytes),
            None => _ = state.queued[self.class as usize].remove(&self.number),
        }
        state.policy.remove(self.number);
        state.waiters.remove(&self.number);
        self.scheduler.dispatch(&mut state, now);
    }
}
