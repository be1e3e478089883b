//! One session with the metadata service.
//!
//! Its ids, delegations and unpublished stripes never pass to the next session.

use crate::acting;
use crate::inode::Inode;
use crate::tables::Tables;
use crate::tables::queue::Queue;
use crate::tables::stall::Stall;
use crate::tables::standstill::{self, Standstill};
use crate::types::{Error, Result};
use holdfast_meta_client::ids::IdPool;
use holdfast_meta_client::{Meta, MetaError};
use holdfast_objstore_proto::caller::Actors;
use holdfast_objstore_proto::meta::{Command, Reply};
use holdfast_objstore_proto::{InodeId, SessionEpoch, SessionId};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

/// How long a refused command is repeated. Also the wait for a new session in a stop, and after an outage deadline.
pub(crate) const WAIT: Duration = Duration::from_secs(30);
const RETRY: Duration = Duration::from_millis(20);
/// How often a recall is told that the wait goes on.
const TELL_EVERY: Duration = standstill::NOTE_EVERY;
/// How often a callback that waits for the queue looks whether that is stuck.
const STUCK_POLL: Duration = Duration::from_millis(200);

pub struct Session {
    pub meta: Arc<dyn Meta>,
    pub ids: IdPool,
    pub queue: Queue,
    pub stall: Stall,
    pub(crate) standstill: Standstill,
    pub id: SessionId,
    pub epoch: SessionEpoch,
    /// Counts this mount's sessions.
    pub generation: u64,
    /// The queue's newest entry when the session last resumed after lingering.
    last_entry_at_resume: AtomicU64,
    resumptions: AtomicU64,
    over: AtomicBool,
}

impl Session {
    pub fn new(meta: Arc<dyn Meta>, generation: u64) -> Self {
        let (id, epoch) = meta.session();
        Self {
            ids: IdPool::new(meta.clone()),
            queue: Queue::default(),
            stall: Stall::default(),
            standstill: Standstill::default(),
            meta,
            id,
            epoch,
            generation,
            last_entry_at_resume: AtomicU64::new(0),
            resumptions: AtomicU64::new(0),
            over: AtomicBool::new(false),
        }
    }

    /// To order an operation against an eviction, ask under the inode's lock.
    pub fn is_over(&self) -> bool {
        self.over.load(Ordering::Acquire)
    }

    /// True for the first who ends it.
    pub fn end(&self) -> bool {
        let is_first = !self.over.swap(true, Ordering::AcqRel);
        self.queue.close();
        is_first
    }

    pub(crate) fn note_resumption(&self) {
        self.last_entry_at_resume.store(self.queue.last(), Ordering::Release);
        self.resumptions.fetch_add(1, Ordering::AcqRel);
    }

    /// Grows whenever the session returns from lingering.
    pub(crate) fn resumptions(&self) -> u64 {
        self.resumptions.load(Ordering::Acquire)
    }

    pub(crate) fn has_entries_from_before_pause(&self) -> bool {
        self.resumptions() > 0 && !self.queue.is_committed(self.last_entry_at_resume.load(Ordering::Acquire))
    }

    /// Awaits what has to do with the OSDs. Waiting for them is no reason to lose everything to a recall, which has a deadline of its own.
    pub async fn telling<T>(&self, ino: InodeId, work: impl Future<Output = T>) -> T {
        self.telling_while(ino, || true, work).await
    }

    /// The same, as long as `waits` says that it is the OSDs.
    pub async fn telling_while<T>(&self, ino: InodeId, waits: impl Fn() -> bool, work: impl Future<Output = T>) -> T {
        let mut work = std::pin::pin!(work);
        loop {
            tokio::select! {
                biased;
                done = &mut work => return done,
                () = tokio::time::sleep(TELL_EVERY) => if waits() || self.stall.is_active() {
                    self.meta.progress(ino);
                },
            }
        }
    }

    /// Awaits a commit of the queue. `None` if data waits for space or for the OSDs, which can take any time.
    pub(crate) async fn unless_stuck(&self, commit: impl Future<Output = Result<()>>) -> Option<Result<()>> {
        let stuck = async {
            while !self.stall.is_active() && !self.standstill.is_active() {
                tokio::time::sleep(STUCK_POLL).await;
            }
        };
        tokio::select! {
            biased;
            done = commit => Some(done),
            () = stuck => None,
        }
    }

    /// Submits, and again while the service says so. A service that does not answer is waited for: what it was asked may have been done.
    pub fn submit(&self, command: Command) -> impl Future<Output = std::result::Result<Reply, MetaError>> {
        self.submit_for(command, acting::actors(&[acting::user()]))
    }

    /// The same for changes that are not those of the running operation.
    pub async fn submit_for(&self, command: Command, actors: Actors) -> std::result::Result<Reply, MetaError> {
        for _ in 0..WAIT.as_millis() / RETRY.as_millis() {
            match self.meta.submit_for(command.clone(), actors.clone()).await {
                Err(MetaError::Retry(_)) => tokio::time::sleep(RETRY).await,
                done => return done,
            }
        }
        self.meta.submit_for(command, actors).await
    }

    /// Waits until the metadata service knows the inode, and that it has been emptied.
    pub async fn settle(&self, inode: &Inode) -> Result<()> {
        let origin = inode.state.lock().namespace.origin();
        self.queue.commit_through(origin).await
    }

    /// Call it before a file's data or size changes, without its `order`. `NoSpace` if it would wait during a stall.
    pub async fn admit_rewrite(&self, file: &Inode) -> Result<()> {
        if file.state.lock().namespace.queued() > 0 {
            self.stall.cancels(Box::pin(self.await_rewrite(file)).as_mut()).await?;
        }
        Ok(())
    }

    /// The same for data that cannot be refused.
    pub async fn await_rewrite(&self, file: &Inode) {
        self.telling(file.ino, self.queue.admit_rewrite(file.ino)).await;
    }

    /// Commits the queue before a new change. `NoSpace` if that would wait during a stall.
    pub async fn drain_unless_stalled(&self) -> Result<()> {
        self.stall.cancels(pin!(self.queue.drain())).await?
    }
}

pub(crate) fn unexpected(reply: Reply) -> Error {
    tracing::error!(?reply, "metadata answered another command");
    Error::Io
}

impl Tables {
    pub fn session_id(&self) -> SessionId {
        self.current_session().id
    }

    /// Whether accepted data waits for space.
    pub fn awaits_space(&self) -> bool {
        self.current_session().stall.is_active()
    }

    /// How often accepted data has begun to wait for space in the current session.
    pub fn stalls(&self) -> u64 {
        self.current_session().stall.count()
    }

    /// `None` without a lease.
    pub fn lease_left(&self) -> Option<Duration> {
        self.current_session().meta.lease_left()
    }

    /// The newest session, which may be over.
    pub(crate) fn current_session(&self) -> Arc<Session> {
        self.current.lock().clone()
    }

    pub(crate) fn replace_session(&self, session: Arc<Session>) {
        *self.current.lock() = session;
    }

    /// Counts the sessions that have ended. Compare two values to learn whether an eviction came between them.
    pub fn sessions_ended(&self) -> u64 {
        let s = self.current_session();
        s.generation + u64::from(s.is_over())
    }

    pub fn is_lease_lapsed(&self) -> bool {
        self.current_session().meta.lease_left() == Some(Duration::ZERO)
    }

    /// Whether the metadata service is in another process.
    pub fn is_leased(&self) -> bool {
        self.leased
    }

    /// How long the kernel may keep what it is told under a grant. Not to be called under an inode's lock.
    pub(crate) fn kernel_timeout(&self) -> Duration {
        let left = if self.leased { self.current_session().meta.lease_left() } else { None };
        left.map_or(self.config.valid, |left| left.min(self.config.valid))
    }
}
