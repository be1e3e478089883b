//! The loop itself.

use super::batch::{self, Batch, Next, Taken};
use super::carried;
use super::colocate;
use super::fd::{DevFd, Wrote};
use super::inflight::InFlight;
use super::pause::Restart;
use super::pending::{Done, Pending};
use super::recv::Got;
use super::relay::{HOME, Relay};
use super::watchdog;
use crate::decode::{Body, DecodeError, Request};
use crate::encode::Frame;
use crate::filesystem::{Answer, Context, Filesystem, WriteProgress};
use crate::op::Op;
use crate::reply::Reply;
use holdfast_objstore_base::exec::{self, InHand, Policy};
use holdfast_objstore_base::request;
use holdfast_objstore_base::spin::Spin;
use std::future::poll_fn;
use std::io;
use std::os::fd::OwnedFd;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{self, Poll};
use std::time::{Duration, Instant};
use tokio::io::Interest;
use tokio::io::unix::{AsyncFd, AsyncFdReadyGuard};
use tokio::runtime::Handle;
use tokio::task::JoinSet;

/// Batches handled one after the other, without waiting, before the runtime gets a turn for its other tasks.
const ROUNDS_MAX: usize = 4;
/// A program that calls in a loop sends its next request within this time. In a virtual machine, waking that program takes up to half of it.
const POLL_WINDOW: Duration = Duration::from_micros(200);
/// Looks at the device between two turns of the runtime while polling. A turn takes as long as a small request; these take about 10 µs.
const LOOKS_PER_TURN: usize = 20;
/// How long answers still under way are waited for when the mount is over.
const DRAIN_MAX: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
pub enum LoopError {
    #[error("/dev/fuse cannot be watched: {0}")]
    Watch(io::Error),
    #[error("reading from /dev/fuse failed: {0}")]
    Read(io::Error),
    #[error("writes that were not synced are lost: {0}")]
    Sync(io::Error),
}

/// An initialised connection, ready to be served.
pub(crate) struct Loop {
    pub fd: Arc<DevFd>,
    pub filesystem: Arc<dyn Filesystem>,
    pub max_write: u32,
    /// See [`crate::writebacks::slots`].
    pub slots: usize,
    pub colocate: bool,
    /// An unmount waits for its sync also while that makes no progress.
    pub awaits_outage: bool,
    /// The mount point, if the mount is for containers.
    pub host_point: Option<std::path::PathBuf>,
    pub restart: Restart,
}

/// Whether the mount goes on.
enum Mount {
    Live,
    /// The kernel has sent DESTROY, and umount(2) waits for the reply.
    Unmounting(Context),
    /// The caller of that umount(2) has got a signal.
    Interrupted,
    Over,
}

/// Why a thread has stopped reading.
enum Filled {
    Batch,
    /// The next request is for the data thread.
    NotOurs,
    Ended(Mount),
}

/// Answers DESTROY when it is dropped. The kernel waits for that reply uninterruptibly.
struct DestroyReply<'a>(&'a DevFd, u64);

impl Drop for DestroyReply<'_> {
    fn drop(&mut self) {
        send(self.0, &Frame::new(self.1, Reply::Empty), self.1);
    }
}

impl Loop {
    /// Serves until the mount is over. Must run inside a tokio runtime with I/O enabled.
    pub async fn run(self, helpers: &[Handle]) -> Result<(), LoopError> {
        let Loop { fd, filesystem, max_write, slots, colocate, awaits_outage, restart, host_point } = self;
        let relay = Relay::new(fd, helpers).map_err(LoopError::Watch)?;
        let requests = InFlight::new(relay, max_write, slots, filesystem.metrics());
        restart.pauser.attach(&requests);
        restart.waits.iter().filter_map(|wait| carried::decode(wait)).for_each(|request| requests.carry(Got::Request(Ok(request))));
        if let Some(stand_in) = restart.stand_in {
            match stand_in.finish() {
                Some(held) => held.into_iter().for_each(|got| requests.carry(got)),
                None => carried::ask_to_repeat(&requests.fd).map_err(LoopError::Read)?,
            }
        }
        watchdog::spawn(&requests, &filesystem, host_point).map_err(LoopError::Watch)?;
        let signal = watch(&requests.relay, HOME)?;
        let mut helping = JoinSet::new();
        for (seat, runtime) in (HOME + 1..).zip(helpers) {
            let signal = {
                let _its_runtime = runtime.enter();
                watch(&requests.relay, seat)?
            };
            helping.spawn_on(help(requests.clone(), filesystem.clone(), seat, signal), runtime);
        }
        let mut s = Serving::new(&requests, &*filesystem, HOME);
        s.colocate = colocate;
        let served = tokio::select! {
            biased;
            served = s.serve(&signal) => served,
            // It may have been the listener.
            Some(_) = helping.join_next() => Err(LoopError::Watch(io::Error::other("a serving thread has ended"))),
        };
        let result = match served {
            Ok(Mount::Unmounting(context)) => s.unmount(context, awaits_outage, &signal).await,
            ended => ended.map(drop),
        };
        requests.relay.close();
        futures::future::join(s.finish(), async { while helping.join_next().await.is_some() {} }).await;
        result
    }
}

async fn stalled(progress: WriteProgress) {
    let (mut before, mut idle) = (progress(), Duration::ZERO);
    while idle < watchdog::STALLED {
        tokio::time::sleep(watchdog::INTERVAL).await;
        let now = progress();
        idle = if std::mem::replace(&mut before, now) == now { idle + watchdog::INTERVAL } else { Duration::ZERO };
    }
}

/// Registers the seat's signal with the current runtime.
fn watch(relay: &Relay, seat: usize) -> Result<Signal, LoopError> {
    let signal = relay.signal(seat).map_err(LoopError::Watch)?;
    // SAFETY: an `OwnedFd` stays open and names one descriptor for its whole life.
    unsafe { AsyncFd::register_with_interest(signal, Interest::READABLE) }.map_err(|e| LoopError::Watch(io::Error::other(e.to_string())))
}

/// The loop of a helper thread. It leaves the end of the mount, like every other event, to the data thread.
async fn help(requests: Arc<InFlight>, filesystem: Arc<dyn Filesystem>, seat: usize, signal: Signal) {
    let mut s = Serving::new(&requests, &*filesystem, seat);
    if let Err(error) = s.serve(&signal).await {
        tracing::error!(%error, "a serving thread failed");
    }
    s.finish().await;
}

/// See [`Relay::signal`].
type Signal = AsyncFd<OwnedFd>;
type Ready<'a> = AsyncFdReadyGuard<'a, OwnedFd>;

/// One thread's part of a mount.
struct Serving<'a> {
    fd: &'a DevFd,
    filesystem: &'a dyn Filesystem,
    requests: &'a InFlight,
    seat: usize,
    colocate: bool,
    pending: Pending<'a>,
    batch: Batch,
    spin: Spin,
    /// Batches since the runtime last had a turn.
    rounds: usize,
    /// The number of the DESTROY request.
    destroy: Option<u64>,
}

impl<'a> Serving<'a> {
    fn new(requests: &'a InFlight, filesystem: &'a dyn Filesystem, seat: usize) -> Self {
        let (pending, batch, spin) = (Pending::new(requests.ids), Batch::new(filesystem.syncs_remotely()), Spin::new(POLL_WINDOW));
        Self { fd: &requests.fd, filesystem, requests, seat, colocate: false, pending, batch, spin, rounds: 0, destroy: None }
    }

    /// Makes everything durable before umount(2) returns. The kernel sends no SYNCFS for an unmount, and DESTROY only to `fuseblk`.
    /// A signal or a stall releases the caller early, and the sync continues.
    async fn unmount(&mut self, context: Context, awaits_outage: bool, signal: &Signal) -> Result<(), LoopError> {
        let _not_idle = self.requests.replying();
        let (reply, filesystem) = (DestroyReply(self.fd, context.unique), self.filesystem);
        self.handle_batch();
        let mut sync = match filesystem.handle(Context { pid: 0, ..context }, Op::Syncfs) {
            Answer::Ready(synced) => Box::pin(std::future::ready(synced)),
            Answer::Later(sync) => sync,
        };
        let synced = tokio::select! {
            synced = &mut sync => Some(synced),
            _ = self.serve(signal) => None,
            () = stalled(filesystem.write_progress()), if !awaits_outage => {
                tracing::warn!("the unmount returns before all data is durable; this process goes on writing it");
                None
            }
        };
        drop(reply);
        let synced = if let Some(synced) = synced { synced } else { sync.await };

        match synced {
            // A mount that has stopped has reported its loss, and has nothing to write.
            Reply::Err(errno) if !matches!(errno, libc::ENOSYS | libc::ENOTCONN) => {
                Err(LoopError::Sync(io::Error::from_raw_os_error(errno)))
            }
            _ => Ok(()),
        }
    }

    /// Answers what is done, reads and handles what is there, while the mount is live.
    async fn serve(&mut self, signal: &Signal) -> Result<Mount, LoopError> {
        loop {
            let mut ready = poll_fn(|cx| self.poll_turn(signal, cx)).await.map_err(LoopError::Watch)?;
            if self.seat != HOME && self.requests.relay.is_closed() {
                return Ok(Mount::Over);
            }
            if self.requests.expects_large_writes.load(Relaxed) && !self.requests.has_backlog() && self.fd.is_readable() {
                self.serve_large_write().await;
                continue;
            }
            let was_idle = exec::policy() == Policy::Idle;
            let expects_one = self.seat == HOME && was_idle && colocate::expects_lone_request();
            // With many threads, each reads a write of its own.
            self.batch.empties_device = self.requests.small_requests.are_expected() && !self.requests.relay.is_wide();
            let next = match self.fill(&mut ready, expects_one).map_err(LoopError::Read)? {
                Filled::Batch => {
                    let is_shared = self.requests.relay.is_wide() && self.requests.callers.lock().are_several(&self.batch);
                    self.batch.next_listener(is_shared || exec::policy() == Policy::Busy, self.requests.relay.threads())
                }
                Filled::NotOurs => Next::Home,
                Filled::Ended(mount) => return Ok(mount),
            };
            self.requests.small_requests.note(&self.batch);
            if self.seat == HOME && self.batch.awaited() > 0 {
                colocate::note_request(self.batch.lone_caller().filter(|_| was_idle), self.colocate);
            }
            if self.batch.awaited() > 0 && self.requests.relay.is_wide() {
                self.requests.expects_large_writes.store(self.batch.has_large_write(), Relaxed);
            }
            match next {
                Next::Same => {}
                Next::Following => self.requests.pass(self.requests.relay.after(self.seat)),
                Next::Home => self.requests.pass(HOME),
            }
            let submits_reads = self.batch.has_enough_reads();
            self.handle_batch();
            if self.rounds >= ROUNDS_MAX || submits_reads || next == Next::Following {
                self.rounds = 0;
                tokio::task::yield_now().await;
            }
        }
    }

    /// Passes the role on first, so that the next thread copies its payload at the same time.
    async fn serve_large_write(&mut self) {
        self.requests.pass(self.requests.relay.after(self.seat));
        if let Some(Got::Request(write)) = self.requests.next_large_write() {
            self.take(write);
            self.handle_batch();
        }
        self.rounds = 0;
        tokio::task::yield_now().await;
    }

    fn may_serve(&self, got: &Got) -> bool {
        let is_wide = self.requests.relay.is_wide();
        match got {
            _ if self.seat == HOME => true,
            Got::Request(Ok(Request { body: Body::Op(op, _), .. })) => {
                batch::moves_data(op) || is_wide && !batch::is_ordered(op, self.filesystem)
            }
            Got::Request(Ok(Request { body: Body::Forget(_) | Body::Unknown(_), .. })) => is_wide,
            _ => false,
        }
    }

    /// Answers what is done. Ready when this thread should read, with the signal's readiness if that is the reason.
    fn poll_turn<'s>(&mut self, signal: &'s Signal, cx: &mut task::Context<'_>) -> Poll<io::Result<Option<Ready<'s>>>> {
        let (requests, filesystem) = (self.requests, self.filesystem);
        self.pending.ready(cx, |done| answer(requests, filesystem, done));
        let listens = requests.relay.is_listener(self.seat, cx.waker());
        if self.seat != HOME && requests.relay.is_closed() {
            return Poll::Ready(Ok(None));
        }
        if !listens {
            while let Poll::Ready(ready) = signal.poll_read_ready(cx) {
                ready?.clear_ready();
            }
            self.rounds = 0;
            return Poll::Pending;
        }
        let poll = match signal.poll_read_ready(cx) {
            Poll::Pending if requests.has_backlog() => Poll::Ready(Ok(None)),
            poll => poll.map_ok(Some),
        };
        let is_free = poll.is_pending() && self.seat == HOME && self.pending.len() == 0 && !requests.is_paused();
        let has_met = is_free && colocate::shares_core() && colocate::meet_caller(|| self.fd.is_readable());
        // On the caller's core, polling would keep the caller from running.
        let spins = is_free && !has_met && !colocate::shares_core() && self.spin.should_poll(Instant::now());
        let has_request = has_met || spins && (0..LOOKS_PER_TURN).any(|_| self.fd.is_readable());
        let poll = if has_request { Poll::Ready(Ok(None)) } else { poll };
        self.rounds = if poll.is_pending() { 0 } else { self.rounds + 1 };
        if poll.is_ready() {
            self.spin.event_arrived(Instant::now());
        } else if spins {
            // tokio runs its other tasks, checks for I/O without sleeping, and wakes this task.
            let _ = pin!(tokio::task::yield_now()).poll(cx);
        }
        poll
    }

    /// Reads requests into the batch until there are no more or it is full. With `expects_one`, it does not look for a second request.
    fn fill(&mut self, ready: &mut Option<Ready<'_>>, expects_one: bool) -> io::Result<Filled> {
        while !(self.batch.is_full() || expects_one && self.batch.awaited() > 0) {
            let got = self.requests.next();
            match got {
                Got::Again => {}
                Got::Empty => {
                    ready.iter_mut().for_each(Ready::clear_ready);
                    break;
                }
                _ if !self.may_serve(&got) => {
                    self.requests.put_back(got);
                    return Ok(Filled::NotOurs);
                }
                Got::Request(request) => match self.take(request) {
                    Mount::Live => {}
                    ended => return Ok(Filled::Ended(ended)),
                },
                Got::Ended => return Ok(Filled::Ended(Mount::Over)),
                Got::Failed(e) => return Err(e),
            }
        }
        Ok(Filled::Batch)
    }

    /// Sorts out one request: operations join the batch, the rest is done here.
    fn take(&mut self, request: Result<Request, DecodeError>) -> Mount {
        let Request { context, body } = match request {
            Ok(r) => r,
            Err(e) => {
                tracing::error!(error = %e, "malformed FUSE request");
                if let DecodeError::Malformed { unique, .. } = e {
                    send(self.fd, &Frame::error(unique, libc::EIO), unique);
                }
                return Mount::Live;
            }
        };
        match body {
            Body::Op(op, _) => self.batch.push(Taken::Op(context, op, InHand::new())),
            // At once, so that no other thread can answer a later LOOKUP of the node first.
            Body::Forget(items) => self.requests.forget(self.filesystem, &items),
            Body::Interrupt(unique) if self.destroy == Some(unique) => return Mount::Interrupted,
            Body::Interrupt(unique) => self.batch.push(Taken::Interrupt(unique)),
            Body::Destroy => {
                self.destroy = Some(context.unique);
                return Mount::Unmounting(context);
            }
            Body::Unknown(opcode) => {
                tracing::debug!(opcode, "FUSE operation that is not served");
                send(self.fd, &Frame::error(context.unique, libc::ENOSYS), context.unique);
            }
        }
        Mount::Live
    }

    fn handle_batch(&mut self) {
        for taken in self.batch.drain() {
            let (context, op, hand) = match taken {
                Taken::Op(context, op, hand) => (context, op, hand),
                Taken::Interrupt(unique) => {
                    // Answered meanwhile, most likely: there is nothing to interrupt then.
                    if self.pending.contains(unique) {
                        self.filesystem.interrupted(unique);
                    }
                    continue;
                }
            };
            let unique = context.unique;
            // A wait for a lock can last for hours. Other requests must still count as alone meanwhile.
            let hand = (!matches!(op, Op::Setlk(_))).then_some(hand);
            let done = request::within(self.requests.ids.of(unique), || match self.requests.start(self.filesystem, context, op) {
                Answer::Ready(reply) => Some(Done { unique, reply, hand }),
                Answer::Later(future) => self.pending.start(unique, future, hand),
            });
            if let Some(done) = done {
                answer(self.requests, self.filesystem, done);
            }
        }
    }

    /// Lets what is under way end, without answering anybody.
    async fn finish(&mut self) {
        self.batch.drain().for_each(drop);
        let drained = poll_fn(|cx| {
            self.pending.ready(cx, drop);
            if self.pending.len() == 0 { Poll::Ready(()) } else { Poll::Pending }
        });
        if tokio::time::timeout(DRAIN_MAX, drained).await.is_err() {
            tracing::warn!(requests = self.pending.len(), "the mount is over; requests that never ended are dropped");
        }
    }
}

fn answer(requests: &InFlight, filesystem: &dyn Filesystem, done: Done) {
    let (Done { unique, reply, hand }, _replying) = (done, requests.replying());
    if let Some(reply) = requests.finish(filesystem, unique, reply) {
        send(&requests.fd, &Frame::new(unique, reply), unique);
    }
    drop(hand);
}

/// Sends a reply; one that the kernel refuses becomes EIO, so that nobody waits for ever.
fn send(fd: &DevFd, frame: &Frame, unique: u64) {
    if let Wrote::Refused(errno) = fd.send(frame) {
        let error = io::Error::from_raw_os_error(errno);
        tracing::error!(unique, bytes = frame.len(), %error, "the kernel refused a FUSE reply");
        fd.send(&Frame::error(unique, libc::EIO));
    }
}
