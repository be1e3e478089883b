//! The loop itself.

use super::fd::{DevFd, Wrote};
use super::inflight::InFlight;
use super::pending::{Done, Pending};
use super::recv::Got;
use super::watchdog;
use crate::decode::{Body, DecodeError, Request};
use crate::encode::Frame;
use crate::filesystem::{Answer, Context, Filesystem, Forget};
use crate::op::Op;
use crate::reply::Reply;
use holdfast_objstore_base::exec::InHand;
use holdfast_objstore_base::spin::Spin;
use holdfast_objstore_base::{offload, request};
use smallvec::SmallVec;
use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::task::{self, Poll};
use std::time::{Duration, Instant};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// Requests read before the first of them is handled. More would only make the first one wait.
const BATCH_MAX: usize = 64;
/// Reads after which their disk calls are submitted. With a deep queue in one batch, the device and this thread would only take turns.
const READ_BATCH_MAX: usize = 12;
/// Batches handled one after the other, without waiting, before the runtime gets a turn for its other tasks.
const ROUNDS_MAX: usize = 4;
/// A program that calls in a loop sends its next request within this time. In a virtual machine, waking that program takes up to half of it.
const POLL_WINDOW: Duration = Duration::from_micros(200);
/// Looks at the device between two turns of the runtime while polling. A turn takes as long as a small request; these take about 10 µs.
const LOOKS_PER_TURN: usize = 20;
/// The end of the mount is an error on the device, not something to read.
const WATCH: Interest = Interest::READABLE.add(Interest::ERROR);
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
}

/// Lets `AsyncFd` watch a descriptor that is shared.
struct Watched(Arc<DevFd>);

impl std::os::fd::AsRawFd for Watched {
    fn as_raw_fd(&self) -> std::os::fd::RawFd {
        self.0.as_raw_fd()
    }
}

/// What waits for its turn, in the order it was read.
enum Taken {
    Op(Context, Op, InHand),
    Forget(SmallVec<[Forget; 4]>),
    /// Of the request with this number.
    Interrupt(u64),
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

/// Answers DESTROY when it is dropped. The kernel waits for that reply uninterruptibly.
struct DestroyReply<'a>(&'a DevFd, u64);

impl Drop for DestroyReply<'_> {
    fn drop(&mut self) {
        send(self.0, &Frame::new(self.1, Reply::Empty), self.1);
    }
}

impl Loop {
    /// Serves until the mount is over. Must run inside a tokio runtime with I/O enabled.
    pub async fn run(self) -> Result<(), LoopError> {
        let Loop { fd, filesystem, max_write } = self;
        // SAFETY: `Watched` holds the device open for as long as it is watched, and always names the same descriptor.
        let watched = unsafe { AsyncFd::register_with_interest(Watched(fd.clone()), WATCH) }
            .map_err(|e| LoopError::Watch(io::Error::other(e.to_string())))?;
        let requests = InFlight::new(fd.clone(), max_write, filesystem.metrics());
        watchdog::spawn(&requests, filesystem.request_timeout()).map_err(LoopError::Watch)?;
        let mut s = Serving {
            fd: &fd,
            filesystem: &*filesystem,
            requests: &requests,
            pending: Pending::new(requests.ids),
            batch: Vec::with_capacity(BATCH_MAX),
            destroy: None,
        };
        let result = match s.serve(&watched).await {
            Ok(Mount::Unmounting(context)) => s.unmount(context, &watched).await,
            ended => ended.map(drop),
        };
        let drained = tokio::time::timeout(DRAIN_MAX, poll_fn(|cx| s.drain(cx))).await;
        if drained.is_err() {
            tracing::warn!(requests = s.pending.len(), "the mount is over; requests that never ended are dropped");
        }
        result
    }
}

struct Serving<'a> {
    fd: &'a DevFd,
    filesystem: &'a dyn Filesystem,
    requests: &'a InFlight,
    pending: Pending<'a>,
    batch: Vec<Taken>,
    /// The number of the DESTROY request.
    destroy: Option<u64>,
}

impl Serving<'_> {
    /// Makes everything durable before umount(2) returns. The kernel sends no SYNCFS for an unmount, and DESTROY only to `fuseblk`.
    /// A signal releases the caller early, and the sync continues.
    async fn unmount(&mut self, context: Context, watched: &AsyncFd<Watched>) -> Result<(), LoopError> {
        let (reply, filesystem) = (DestroyReply(self.fd, context.unique), self.filesystem);
        self.handle_batch();
        let mut sync = match filesystem.handle(context, Op::Syncfs) {
            Answer::Ready(synced) => Box::pin(std::future::ready(synced)),
            Answer::Later(sync) => sync,
        };
        let synced = tokio::select! {
            synced = &mut sync => synced,
            _ = self.serve(watched) => {
                drop(reply);
                sync.await
            }
        };
        match synced {
            Reply::Err(errno) if errno != libc::ENOSYS => Err(LoopError::Sync(io::Error::from_raw_os_error(errno))),
            _ => Ok(()),
        }
    }

    /// Answers what is done, reads and handles what is there, while the mount is live.
    async fn serve(&mut self, watched: &AsyncFd<Watched>) -> Result<Mount, LoopError> {
        let (mut rounds, mut spin) = (0, Spin::new(POLL_WINDOW));
        loop {
            let mut guard = {
                let mut ready = pin!(watched.ready(WATCH));
                poll_fn(|cx| {
                    let (requests, filesystem) = (self.requests, self.filesystem);
                    self.pending.ready(cx, |done| answer(requests, filesystem, done));
                    let poll = match ready.as_mut().poll(cx) {
                        Poll::Pending if requests.has_backlog(cx.waker()) => Poll::Ready(Ok(None)),
                        poll => poll.map_ok(Some),
                    };
                    let spins = poll.is_pending() && self.pending.len() == 0 && spin.should_poll(Instant::now());
                    let poll = if spins && (0..LOOKS_PER_TURN).any(|_| self.fd.is_readable()) { Poll::Ready(Ok(None)) } else { poll };
                    rounds = if poll.is_pending() { 0 } else { rounds + 1 };
                    if poll.is_ready() {
                        spin.event_arrived(Instant::now());
                    } else if spins {
                        // tokio runs its other tasks, checks for I/O without sleeping, and wakes this task.
                        let _ = pin!(tokio::task::yield_now()).poll(cx);
                    }
                    poll
                })
                .await
                .map_err(LoopError::Watch)?
            };
            match self.fill(&mut guard).map_err(LoopError::Read)? {
                Mount::Live => {}
                ended => return Ok(ended),
            }
            let submits_reads = self.has_enough_reads();
            self.handle_batch();
            if rounds >= ROUNDS_MAX || submits_reads {
                rounds = 0;
                tokio::task::yield_now().await;
            }
        }
    }

    fn has_enough_reads(&self) -> bool {
        self.batch.len() >= READ_BATCH_MAX && matches!(self.batch.last(), Some(Taken::Op(_, Op::Read(_), _)))
    }

    /// Reads requests into the batch until there are no more or it is full.
    fn fill(&mut self, guard: &mut Option<tokio::io::unix::AsyncFdReadyGuard<'_, Watched>>) -> io::Result<Mount> {
        while self.batch.len() < BATCH_MAX && !self.has_enough_reads() {
            match self.requests.next() {
                Got::Request(request) => match self.take(request) {
                    Mount::Live => {}
                    ended => return Ok(ended),
                },
                Got::Again => {}
                Got::Empty => {
                    guard.iter_mut().for_each(|guard| guard.clear_ready());
                    break;
                }
                Got::Ended => return Ok(Mount::Over),
                Got::Failed(e) => return Err(e),
            }
        }
        Ok(Mount::Live)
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
            Body::Forget(items) => self.batch.push(Taken::Forget(items)),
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
        for taken in self.batch.drain(..) {
            let (context, op, hand) = match taken {
                Taken::Op(context, op, hand) => (context, op, hand),
                Taken::Forget(items) => {
                    self.requests.forget(self.filesystem, &items);
                    continue;
                }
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
    fn drain(&mut self, cx: &mut task::Context<'_>) -> Poll<()> {
        self.batch.clear();
        self.pending.ready(cx, drop);
        if self.pending.len() == 0 { Poll::Ready(()) } else { Poll::Pending }
    }
}

fn answer(requests: &InFlight, filesystem: &dyn Filesystem, done: Done) {
    let Done { unique, reply, hand } = done;
    if let Some(reply) = requests.finish(filesystem, unique, reply) {
        let (fd, frame) = (requests.fd.clone(), Frame::new(unique, reply));
        // The kernel copies the data of a reply on the thread that writes it.
        offload::start(frame.len(), move || send(&fd, &frame, unique));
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
