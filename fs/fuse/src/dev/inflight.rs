//! The requests that were read and have not finished. The loop and the watchdog share them.
//!
//! The kernel keeps even a killed thread waiting for its reply. The watchdog therefore *abandons* such a request: it replies EINTR early.
//! A request that passes the filesystem's timeout is abandoned with EIO.
//! An abandoned request that has not started is dropped, and one that has started runs to its end. The kernel no longer holds its inode
//! locks then, so later requests for the same nodes wait here, and no node is forgotten meanwhile.

use super::batch::{Callers, SmallRequests, is_large_write};
use super::carried;
use super::fd::DevFd;
use super::recv::{Got, Receiver};
use super::relay::Relay;
use crate::decode::{Body, Request};
use crate::encode::Frame;
use crate::filesystem::{Answer, Context, Filesystem, Forget, Undo};
use crate::footprint::{Effect, Footprint};
use crate::metrics::{Metrics, Timed, is_failure};
use crate::op::{Handle, NodeId, Op, Release, Releasedir, Setlk};
use crate::reply::Reply;
use crate::writebacks::{Background, Progress};
use futures::FutureExt;
use holdfast_objstore_base::latency::Started;
use holdfast_objstore_base::request::RequestIds;
use parking_lot::{Mutex, RwLock, RwLockWriteGuard};
use smallvec::SmallVec;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use tokio::sync::Notify;

/// Limits on the requests that the watchdog reads for a blocked loop.
const BACKLOG_MAX: usize = 4096;
const BACKLOG_BYTES_MAX: usize = 32 << 20;

pub(super) struct InFlight {
    pub fd: Arc<DevFd>,
    pub ids: RequestIds,
    pub relay: Relay,
    slots: usize,
    /// Held while the device is read, and shared only by [`Self::next_large_write`]. Locked before `state`.
    intake: RwLock<Intake>,
    /// What threads have read under the shared lock in place of a large write.
    strays: Mutex<Vec<Got>>,
    /// The latest batch had a large write.
    pub expects_large_writes: AtomicBool,
    pub callers: Mutex<Callers>,
    pub small_requests: SmallRequests,
    /// How often the loop has asked for a request.
    turns: AtomicU64,
    /// FORGET requests that were read and have not been applied.
    forgets: AtomicUsize,
    state: Mutex<State>,
    has_abandoned: AtomicBool,
    has_backlog: AtomicBool,
    /// The device is not read. It changes under `intake`.
    is_paused: AtomicBool,
    /// See [`Self::replying`].
    replying: AtomicUsize,
    /// A request was interrupted or abandoned, or an abandoned one finished.
    changed: Notify,
    metrics: Metrics,
}

impl Drop for InFlight {
    fn drop(&mut self) {
        std::mem::take(&mut self.state.get_mut().open).into_values().for_each(|open| self.metrics.end(open.started, false));
    }
}

struct Intake {
    receiver: Receiver,
    backlog: VecDeque<Got>,
    backlog_bytes: usize,
}

#[derive(Default)]
struct State {
    open: BTreeMap<u64, Open>,
    abandoned: BTreeMap<u64, Footprint>,
    /// For the started requests with [`Effect::TryLock`], with their files and owners.
    undos: BTreeMap<u64, ((NodeId, u64), Undo)>,
    deferred_forgets: Vec<Forget>,
    /// The open requests belong to the next process.
    is_sealed: bool,
}

pub(super) struct Replying<'a>(&'a AtomicUsize);

impl Drop for Replying<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

struct Open {
    thread: u32,
    footprint: Footprint,
    interrupted: bool,
    /// How often the watchdog has seen it.
    looks: u32,
    started: Started,
    lock_wait: Option<Box<(Context, Setlk)>>,
    background: Option<Background>,
}

impl InFlight {
    pub fn new(relay: Relay, max_write: u32, slots: usize, metrics: Metrics) -> Arc<Self> {
        let intake =
            RwLock::new(Intake { receiver: Receiver::new(max_write, relay.threads()), backlog: VecDeque::new(), backlog_bytes: 0 });
        let (strays, expects_large_writes, turns, forgets) = Default::default();
        let (state, has_abandoned, has_backlog, is_paused, replying, changed) = Default::default();

        Arc::new(Self {
            fd: relay.fd.clone(),
            ids: RequestIds::random(),
            relay,
            slots,
            intake,
            strays,
            expects_large_writes,
            callers: Mutex::default(),
            small_requests: SmallRequests::default(),
            turns,
            forgets,
            state,
            has_abandoned,
            has_backlog,
            is_paused,
            replying,
            changed,
            metrics,
        })
    }

    /// Waits for the concurrent reads, and puts their strays back into the kernel's order.
    fn intake(&self) -> RwLockWriteGuard<'_, Intake> {
        let mut intake = self.intake.write();
        if self.has_backlog() {
            let mut strays = std::mem::take(&mut *self.strays.lock());
            strays.sort_by_key(|got| if let Got::Request(Ok(request)) = got { request.context.unique } else { u64::MAX });
            intake.backlog.extend(strays.into_iter().map(|got| self.register(got)));
        }
        intake
    }

    fn read(&self, intake: &mut Intake) -> Got {
        if self.is_paused() { Got::Empty } else { self.register(intake.receiver.next(&self.fd)) }
    }

    fn register(&self, got: Got) -> Got {
        match &got {
            Got::Request(Ok(Request { context, body: Body::Op(op, _) })) => {
                let started = self.metrics.begin_for(Timed::of(op), self.ids.of(context.unique));
                let lock_wait =
                    if let Op::Setlk(lock @ Setlk { wait: true, .. }) = op { Some(Box::new((*context, lock.clone()))) } else { None };
                self.state.lock().open.insert(
                    context.unique,
                    Open {
                        thread: context.pid,
                        footprint: Footprint::of(op),
                        interrupted: false,
                        looks: 0,
                        started,
                        lock_wait,
                        background: Background::of(op),
                    },
                );
            }
            Got::Request(Ok(Request { body: Body::Interrupt(unique), .. })) => {
                self.state.lock().open.entry(*unique).and_modify(|open| open.interrupted = true);
                self.changed.notify_waiters();
            }
            Got::Request(Ok(Request { body: Body::Forget(_), .. })) => drop(self.forgets.fetch_add(1, Ordering::SeqCst)),
            _ => {}
        }
        got
    }

    // ---- the loop ----

    pub fn next(&self) -> Got {
        let mut intake = self.intake();
        self.turns.fetch_add(1, Ordering::Relaxed);
        intake.backlog.pop_front().unwrap_or_else(|| {
            intake.backlog_bytes = 0;
            self.has_backlog.store(false, Ordering::Relaxed);
            self.read(&mut intake)
        })
    }

    /// Reads one request while other threads do the same, because the read copies a write's payload.
    /// Any other request than a large write is left to the listener.
    pub fn next_large_write(&self) -> Option<Got> {
        let intake = self.intake.read();
        let mut receiver = intake.receiver.sibling().filter(|_| !self.has_backlog() && !self.is_paused());
        self.turns.fetch_add(1, Ordering::Relaxed);
        match receiver.as_mut().map(|receiver| receiver.next(&self.fd)) {
            Some(Got::Empty | Got::Again) => return None,
            Some(got) if matches!(&got, Got::Request(Ok(Request { body: Body::Op(op, _), .. })) if is_large_write(op)) => {
                return Some(self.register(got));
            }
            other => self.strays.lock().extend(other),
        }
        self.expects_large_writes.store(false, Ordering::Relaxed);
        self.has_backlog.store(true, Ordering::SeqCst);
        self.relay.wake_listener();
        None
    }

    /// Leaves the result of [`Self::next`] to the next listener.
    pub fn put_back(&self, got: Got) {
        let mut intake = self.intake();
        intake.backlog.push_front(got);
        self.has_backlog.store(true, Ordering::SeqCst);
    }

    /// Whether there are requests that the device no longer signals.
    pub fn has_backlog(&self) -> bool {
        self.has_backlog.load(Ordering::SeqCst)
    }

    /// Makes the thread `to` the listener. Only the listener may call it.
    pub fn pass(&self, to: usize) {
        self.relay.pass(to);
        if self.has_backlog() {
            self.relay.wake_listener();
        }
    }

    /// Passes a request to the filesystem as soon as it may start.
    pub fn start<'a>(&'a self, fs: &'a dyn Filesystem, context: Context, op: Op) -> Answer<'a> {
        if !carried::may_run(fs, context, &op) {
            return Answer::Ready(Reply::Err(libc::EIO));
        }
        let outage = fs.outage();

        if outage.is_none() && !self.has_abandoned.load(Ordering::Acquire) {
            return self.run(fs, context, op);
        }

        Answer::Later(Box::pin(async move {
            let (unique, footprint) = (context.unique, Footprint::of(&op));
            let is_cancelled = |state: &State| match footprint.effect {
                Effect::Close | Effect::Writeback => false,
                Effect::Lock => state.open.get(&unique).is_none_or(|open| open.interrupted),
                _ => !state.open.contains_key(&unique),
            };

            let admitted = async {
                if let Some(outage) = outage.filter(|_| footprint.is_change()) {
                    outage.await?;
                }
                self.until(|state| !state.abandoned.values().any(|earlier| earlier.blocks(&footprint))).await;
                Ok(())
            };
            let admitted = tokio::select! {
                biased;
                () = self.until(is_cancelled) => Err(libc::EINTR),
                admitted = admitted => admitted,
            };

            match admitted.map(|()| self.run(fs, context, op)) {
                Err(errno) => Reply::Err(errno),
                Ok(Answer::Ready(reply)) => reply,
                Ok(Answer::Later(work)) => work.await,
            }
        }))
    }

    fn run<'a>(&self, fs: &'a dyn Filesystem, context: Context, op: Op) -> Answer<'a> {
        if let Op::Setlk(request) = &op {
            let owner = (request.ino, request.owner.0);
            let undo = if request.wait { None } else { fs.undo_for_lock(request) };

            // Another thread of the owner may be waiting too. Undoing its request could release what this one is granted.
            let undos = &mut self.state.lock().undos;
            undos.retain(|_, (earlier, _)| *earlier != owner);
            undos.extend(undo.map(|undo| (context.unique, (owner, undo))));
        }
        fs.handle(context, op)
    }

    async fn until(&self, holds: impl Fn(&State) -> bool) {
        loop {
            let changed = self.changed.notified();
            if holds(&self.state.lock()) {
                return;
            }
            changed.await;
        }
    }

    pub fn forget(&self, fs: &dyn Filesystem, items: &[Forget]) {
        if self.has_abandoned.load(Ordering::Acquire) {
            self.state.lock().deferred_forgets.extend(items)
        } else {
            fs.forget(items)
        }
        self.forgets.fetch_sub(1, Ordering::SeqCst);
    }

    /// Returns the reply if the kernel still waits for it.
    pub fn finish(&self, fs: &dyn Filesystem, unique: u64, reply: Reply) -> Option<Reply> {
        let mut state = self.state.lock();
        if state.is_sealed {
            return None;
        }
        let undo = state.undos.remove(&unique);
        if let Some(open) = state.open.remove(&unique) {
            drop(state);
            self.metrics.end(open.started, is_failure(&reply));
            return Some(reply);
        }

        // The program's next attempt starts as soon as this request has left the table.
        if let (Some((_, undo)), Reply::Empty) = (undo, &reply) {
            parking_lot::MutexGuard::unlocked(&mut state, undo);
        }

        let footprint = state.abandoned.remove(&unique)?;
        self.has_abandoned.store(!state.abandoned.is_empty(), Ordering::Release);
        let forgets = if state.abandoned.is_empty() { std::mem::take(&mut state.deferred_forgets) } else { Vec::new() };
        drop(state);
        discard(fs, unique, &footprint, &reply);
        fs.forget(&forgets);
        self.changed.notify_waiters();
        None
    }

    /// It reads the requests that are still in the device. A reply can release a request that the kernel has held back, so the open
    /// requests are listed first.
    pub fn writeback_progress(&self, node: NodeId) -> Progress {
        let mut intake = self.intake();
        let mut requests = Vec::from_iter(self.state.lock().open.values().filter_map(|open| open.background));
        let is_hidden = self.replying.load(Ordering::SeqCst) > 0 || self.is_paused() && self.fd.is_readable();
        let listed = intake.backlog.len();
        if !self.fill_backlog(&mut intake) {
            return Progress::Unanswered;
        }
        requests.extend(intake.backlog.range(listed..).filter_map(|got| match got {
            Got::Request(Ok(Request { body: Body::Op(op, _), .. })) => Background::of(op),
            _ => None,
        }));
        Progress::of(node, &requests, if is_hidden { 0 } else { self.slots })
    }

    // ---- restarts ----

    /// Takes a request that was read before the loop began.
    pub fn carry(&self, got: Got) {
        self.intake().backlog.push_back(self.register(got));
        self.has_backlog.store(true, Ordering::SeqCst);
    }

    /// Hold it from before a request leaves the table until its reply is written.
    pub fn replying(&self) -> Replying<'_> {
        self.replying.fetch_add(1, Ordering::SeqCst);
        Replying(&self.replying)
    }

    pub fn is_paused(&self) -> bool {
        self.is_paused.load(Ordering::Relaxed)
    }

    pub fn set_paused(&self, is_paused: bool) {
        let _intake = self.intake();
        self.is_paused.store(is_paused, Ordering::Relaxed);
        // The device does not signal its requests a second time.
        self.has_backlog.store(true, Ordering::SeqCst);
        self.relay.wake_listener();
    }

    /// Whether only waits for locks are unanswered.
    pub fn is_idle(&self) -> bool {
        let (intake, state) = (self.intake(), self.state.lock());
        let only_waits = state.open.values().all(|open| open.lock_wait.is_some() && !open.interrupted);
        let is_applied = self.replying.load(Ordering::SeqCst) == 0 && self.forgets.load(Ordering::SeqCst) == 0;
        only_waits && intake.backlog.is_empty() && state.abandoned.is_empty() && is_applied
    }

    /// Ends all replies, and returns the waits. The mount must be paused and idle.
    pub fn seal(&self) -> Vec<bytes::Bytes> {
        let mut state = self.state.lock();
        state.is_sealed = true;
        let waits = state.open.values().filter_map(|open| open.lock_wait.as_deref());
        waits.map(|(context, lock)| carried::encode(*context, lock)).collect()
    }

    // ---- the watchdog ----

    pub fn turns(&self) -> u64 {
        self.turns.load(Ordering::Relaxed)
    }

    /// Reads in place of a loop that is blocked in a disk call. An exiting program waits for its FLUSH even while that is unread.
    /// Returns false if the backlog is full.
    pub fn read_backlog(&self) -> bool {
        self.fill_backlog(&mut self.intake())
    }

    fn fill_backlog(&self, intake: &mut Intake) -> bool {
        while intake.backlog.len() < BACKLOG_MAX && intake.backlog_bytes < BACKLOG_BYTES_MAX {
            let got @ Got::Request(_) = self.read(intake) else { return true };
            if let Got::Request(Ok(Request { body: Body::Op(_, Some(payload)), .. })) = &got {
                intake.backlog_bytes += payload.len();
            }
            intake.backlog.push_back(got);
            self.has_backlog.store(true, Ordering::SeqCst);
            self.relay.wake_listener();
        }
        false
    }

    /// The number, thread and effect of each request that was already open at the previous call, and how many calls have seen it.
    pub fn slow_requests(&self) -> Vec<(u64, u32, Effect, u32)> {
        let mut state = self.state.lock();
        let slow = state.open.iter_mut().filter_map(|(unique, open)| {
            let effect = open.footprint.effect;
            // Waiting for a lock is normal, and a fatal signal interrupts it first.
            let is_candidate = effect != Effect::Writeback && (effect != Effect::Lock || open.interrupted);
            let looks = open.looks;
            open.looks = looks.saturating_add(1);
            (looks > 0 && is_candidate).then_some((*unique, open.thread, effect, looks))
        });
        slow.collect()
    }

    pub fn abandon(&self, unique: u64, errno: i32) {
        let mut state = self.state.lock();
        let Some(open) = (if state.is_sealed { None } else { state.open.remove(&unique) }) else { return };
        self.metrics.end(open.started, is_failure(&Reply::Err(errno)));
        state.abandoned.insert(unique, open.footprint);
        self.has_abandoned.store(true, Ordering::Release);
        drop(state);
        self.fd.send(&Frame::error(unique, errno));
        self.changed.notify_waiters();
    }
}

/// Gives back the handle and the lookups in a reply that the kernel will not see.
pub(crate) fn discard(fs: &dyn Filesystem, unique: u64, footprint: &Footprint, reply: &Reply) {
    if footprint.is_change() {
        footprint.targets().for_each(|(node, name)| fs.changed_unreported(*node, name.clone()));
    }

    let release = |ino, handle: Handle| {
        let op = match footprint.effect {
            Effect::Opendir => Op::Releasedir(Releasedir { ino, handle }),
            _ => Op::Release(Release { ino, handle, flags: 0, flock_owner: None }),
        };
        if let Answer::Later(work) = fs.handle(Context { uid: 0, gid: 0, pid: 0, unique }, op) {
            work.now_or_never();
        }
    };

    let mut nodes: SmallVec<NodeId, 1> = SmallVec::new();
    match reply {
        Reply::Opened(opened) => footprint.targets().for_each(|(node, _)| release(*node, opened.handle)),
        Reply::Created(entry, opened) => {
            release(entry.node, opened.handle);
            nodes.push(entry.node);
        }
        Reply::Entry(entry) => nodes.push(entry.node),
        Reply::Err(libc::EIO | libc::ENOSPC) => footprint.targets().for_each(|(node, _)| fs.failure_unreported(*node)),
        Reply::DirPlus(bytes) => {
            let entries = crate::dirbuf::parse(bytes.clone(), true).into_iter().filter_map(|entry| entry.plus);
            nodes.extend(entries.map(|entry| NodeId(entry.nodeid)).filter(|node| node.0 != 0));
        }
        _ => {}
    }

    nodes.into_iter().for_each(|node| fs.forget(&[Forget { node, lookups: 1 }]));
}
