//! The second binding: the `fuser` crate.
//!
//! What it is: fuser's callbacks turned into [`Op`]s and our [`crate::Reply`]s into its replies. It keeps the seam honest and is the
//! comparison. What always holds: a callback polls its operation once on fuser's worker; one that has to wait moves to a
//! task of the runtime that awaits [`Session::run`], and frees the worker. What it leaves out: lock kinds,
//! interrupts, TMPFILE, STATX, SYNCFS, READDIRPLUS, cached absent names,
//! zero-copy payloads.

mod calls;
mod replies;
mod unanswered;

use crate::dev::DevFd;
use crate::filesystem::{Answer, Context, Filesystem, KernelInfo};
use crate::flags;
use crate::metrics::{Metrics, Timed, is_failure};
use crate::op::Op;
use crate::options::MountOptions;
use crate::refresh::Refresher;
use crate::writebacks::{self, Writebacks};
use ::fuser as lib;
use holdfast_objstore_base::exec::InHand;
use holdfast_objstore_base::request::{self, RequestIds};
use replies::Answered;
use std::io;
use std::sync::{Arc, OnceLock};
use std::task::{self, Waker};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use unanswered::Unanswered;

/// What fuser calls.
struct Adapter {
    filesystem: Arc<dyn Filesystem>,
    /// Set before fuser's threads start.
    runtime: Arc<OnceLock<Handle>>,
    agreed: Arc<OnceLock<(u64, Writebacks)>>,
    unanswered: Arc<Unanswered>,
    max_write: u32,
    max_background: u16,
    metrics: Metrics,
    ids: RequestIds,
}

impl Adapter {
    fn init(&self, config: &mut lib::KernelConfig) -> io::Result<()> {
        let lib::Version(major, minor) = config.kernel_abi();
        let kernel = KernelInfo { major, minor, flags: config.capabilities().bits(), max_readahead: 0 };
        // This binding has no callbacks for locks and READDIRPLUS.
        let unusable = flags::INIT_EXT | flags::POSIX_LOCKS | flags::FLOCK_LOCKS | flags::DO_READDIRPLUS | flags::READDIRPLUS_AUTO;
        // With ASYNC_DIO, the kernel sends the parts of an append together, and fuser's threads would start them in any order.
        let want = self.filesystem.init(&kernel).flags & kernel.flags & !(unusable | flags::ASYNC_DIO);

        // fuser asks for these two by default.
        config.remove_capabilities(lib::InitFlags::FUSE_ASYNC_DIO | lib::InitFlags::FUSE_SETXATTR_EXT);
        config
            .add_capabilities(lib::InitFlags::from_bits_retain(want))
            .map_err(|refused| io::Error::other(format!("fuser does not support {refused:?}")))?;

        // fuser keeps its own limit if one of these exceeds it.
        let _ = config.set_max_write(self.max_write);
        let _ = config.set_max_background(self.max_background);
        let _ = self.agreed.set((want, Writebacks::of(self.unanswered.clone(), &kernel)));
        Ok(())
    }

    /// Polls the operation here; lets a task end it if it has to wait.
    fn drive<R: Answered>(&self, request: &lib::Request, op: Op, reply: R) {
        // Only a request on an idmapped mount lacks the ids, and the kernel refuses such mounts without ALLOW_IDMAP.
        let (Some(uid), Some(gid)) = (request.uid(), request.gid()) else { return reply.answer(crate::Reply::Err(libc::EOVERFLOW)) };
        let context = Context { uid, gid, pid: request.pid(), unique: request.request_id().0 };
        let Some(runtime) = self.runtime.get() else { return reply.answer(crate::Reply::Err(libc::EIO)) };
        if let Some(answer) = self.unanswered.answer_probe(context.pid, &op) {
            return reply.answer(answer);
        }
        let is_tracked = self.agreed.get().is_some_and(|(_, writebacks)| writebacks.can_be_late());
        let tracked = is_tracked.then(|| self.unanswered.track(context.unique, &op));
        let (filesystem, metrics) = (self.filesystem.clone(), self.metrics.clone());
        let mut work = Box::pin(request::scope(self.ids.of(context.unique), async move {
            let timer = metrics.start(Timed::of(&op));
            let answer = match filesystem.handle(context, op) {
                Answer::Ready(r) => r,
                Answer::Later(f) => f.await,
            };
            timer.finish(is_failure(&answer));
            reply.answer(answer);
            drop(tracked);
        }));
        let _inside = runtime.enter();
        let hand = InHand::new();
        // Polled again by the task at once, so this waker is never missed.
        let first = work.as_mut().poll(&mut task::Context::from_waker(Waker::noop()));
        drop(hand);
        if first.is_pending() {
            runtime.spawn(work);
        }
    }
}

/// An initialised connection, ready to be served.
pub(crate) struct Session {
    session: lib::Session<Adapter>,
    /// Kept open for the notifier: fuser's own cannot expire names.
    device: Arc<DevFd>,
    runtime: Arc<OnceLock<Handle>>,
}

impl Session {
    /// Agrees with the kernel over an opened and mounted (blocking) device. Also the flags agreed.
    pub fn start(
        device: Arc<DevFd>,
        filesystem: Arc<dyn Filesystem>,
        o: &MountOptions,
        prober: Refresher,
    ) -> io::Result<(Self, u64, Writebacks)> {
        let threads = usize::from(o.threads.unwrap_or(4));
        let (runtime, agreed) = (Arc::new(OnceLock::new()), Arc::new(OnceLock::new()));
        let adapter = Adapter {
            metrics: filesystem.metrics(),
            ids: RequestIds::random(),
            filesystem,
            runtime: runtime.clone(),
            agreed: agreed.clone(),
            unanswered: Unanswered::new(prober, threads, writebacks::slots(o.max_background)),
            max_write: o.max_write,
            max_background: o.max_background,
        };
        let mut config = lib::Config::default();
        config.n_threads = Some(threads);
        let session = lib::Session::from_fd(adapter, device.duplicate()?, lib::SessionACL::All, config)?;
        let (flags, writebacks) = agreed.get().cloned().unwrap_or_default();
        Ok((Self { session, device, runtime }, flags, writebacks))
    }

    /// Serves on fuser's threads until the mount is over.
    pub async fn run(self) -> io::Result<()> {
        let Session { session, device: _device, runtime } = self;
        // Set once: a session runs once.
        let _ = runtime.set(Handle::current());
        let (tx, rx) = oneshot::channel();
        std::thread::Builder::new().name("fuser".into()).spawn(move || {
            // Whoever ran it may have stopped waiting; the mount is aborted then.
            let _ = tx.send(session.run());
        })?;
        rx.await.unwrap_or_else(|_| Err(io::Error::other("its threads ended early")))
    }
}
