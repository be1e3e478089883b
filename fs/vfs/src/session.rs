//! The session a mount speaks through, and its replacement after an eviction.
//!
//! What always holds: what belongs to one session (ids, grants, unpublished stripes) never leaks into the next: everything checks the generation.
//! What it leaves out: what an eviction does to inodes and handles (evict).

pub(crate) mod acquire;
mod detach;
mod events;
pub(crate) mod evict;
mod glimpse;
mod lapse;
pub(crate) mod lease;
pub mod locks;
mod lost_locks;
mod noted_locks;
mod peek;
mod pin;
pub(crate) mod recall;
pub(crate) mod share;

pub(crate) use events::Events;

use crate::error;
use crate::ledger::Note;
use crate::namespace::queue::Queue;
use crate::types::{Error, Result};
use crate::vfs::Vfs;
use holdfast_meta_client::MetaService;
use holdfast_meta_client::ids::IdPool;
use holdfast_meta_client::{Meta, MetaError};
use holdfast_objstore_proto::meta::{Attr, Command, Reply};
use holdfast_objstore_proto::{SessionEpoch, SessionId};
use parking_lot::Mutex;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::Notify;

/// How long a refused command is repeated. Also the wait for a new session in a stop, and after an outage deadline.
const WAIT: Duration = Duration::from_secs(30);
const RETRY: Duration = Duration::from_millis(20);

/// The sessions of one mount. Whoever replaces `current` or sets `refused` then rings `session_changed`.
pub(crate) struct Sessions {
    service: Arc<dyn MetaService>,
    current: Mutex<Arc<Session>>,
    session_changed: Notify,
    /// The cluster refuses a new session, so operations fail without waiting for one.
    refused: AtomicBool,
    recent: Mutex<recall::RecentRecalls>,
    /// Counts this mount's own changes.
    changes: AtomicU64,
    pins: Mutex<pin::Pins>,
    locks: locks::MountLocks,
    lost_locks: lost_locks::LostLocks,
    /// The ledger's record of the mount, with the id of `current`.
    note: Note,
}

impl Sessions {
    pub fn new(service: Arc<dyn MetaService>, first: Arc<Session>, note: Note) -> Self {
        let (session_changed, refused, recent, changes, pins, locks, lost_locks) = Default::default();
        Self { service, current: Mutex::new(first), session_changed, refused, recent, changes, pins, locks, lost_locks, note }
    }
}

/// What one inode has from the current session, beside its delegation. An eviction resets all of it.
/// `gate` is never shut without `write_gate`.
#[derive(Default)]
pub(crate) struct SessionHold {
    /// Readers and writers other than the kernel's write-back wait until the recall of this session has ended.
    gate: Option<u64>,
    /// The same for such writers alone.
    write_gate: Option<u64>,
    /// The result of our newest change without a grant. The reply with an older grant may arrive after it.
    own_change: Option<Box<Attr>>,
    /// The session that knows the file to be open.
    pinned: Option<Weak<Session>>,
    /// The latest attributes came without a grant, so another mount may be writing.
    is_contended: bool,
    /// Until this boot time, a peek leaves a directory delegated.
    busy_until_ns: u64,
    sharing: Option<Box<share::Sharing>>,
}

impl SessionHold {
    pub fn is_contended(&self) -> bool {
        self.is_contended
    }

    pub fn admits_readers(&self) -> bool {
        self.gate.is_none()
    }

    pub fn admits_writers(&self) -> bool {
        self.gate.is_none() && self.write_gate.is_none()
    }
}

pub struct Session {
    pub meta: Arc<dyn Meta>,
    pub ids: IdPool,
    pub queue: Queue,
    pub id: SessionId,
    pub epoch: SessionEpoch,
    /// Counts this mount's sessions.
    pub generation: u64,
    over: AtomicBool,
}

impl Session {
    pub fn new(meta: Arc<dyn Meta>, generation: u64) -> Self {
        let (id, epoch) = meta.session();
        Self { ids: IdPool::new(meta.clone()), queue: Queue::default(), meta, id, epoch, generation, over: AtomicBool::new(false) }
    }

    pub fn is_over(&self) -> bool {
        self.over.load(Ordering::Acquire)
    }

    /// True for the first who ends it.
    pub fn end(&self) -> bool {
        let is_first = !self.over.swap(true, Ordering::AcqRel);
        self.queue.close();
        is_first
    }
}

impl Vfs {
    /// The newest session, which may be over.
    pub(crate) fn current_session(&self) -> Arc<Session> {
        self.sessions.current.lock().clone()
    }

    /// The session in force; waits for it while its lease is lapsed or the mount reconnects.
    pub(crate) async fn session(&self) -> Result<Arc<Session>> {
        let s = self.current_session();
        if !s.is_over() && s.meta.lease_left() != Some(Duration::ZERO) && !self.is_stopped() {
            return Ok(s);
        }
        Box::pin(self.next_usable_session()).await
    }

    async fn next_usable_session(&self) -> Result<Arc<Session>> {
        loop {
            let changed = self.sessions.session_changed.notified();
            let s = self.current_session();
            if self.is_stopped() {
                return Err(Error::Io);
            }
            if !s.is_over() {
                match s.meta.lease_renewed().await {
                    Ok(()) => return Ok(s),
                    Err(_) => self.evicted(s.generation),
                }
            }
            if self.sessions.refused.load(Ordering::Acquire) || self.is_stopped() {
                return Err(Error::Io);
            }
            if tokio::time::timeout(WAIT, changed).await.is_err() && (self.is_stopping() || s.meta.ends_in_outage()) {
                return Err(Error::Io);
            }
        }
    }

    /// Counts the sessions that have ended. Compare two values to learn whether an eviction came between them.
    pub fn sessions_ended(&self) -> u64 {
        let s = self.current_session();
        s.generation + u64::from(s.is_over())
    }

    /// Whether `s` is still the one in force. Ask under the inode's lock: evictions take it too.
    pub(crate) fn is_current(&self, s: &Session) -> bool {
        !s.is_over()
    }

    /// Translates, and notices an eviction the service has not told of yet.
    pub(crate) fn meta_error(&self, s: &Session, e: MetaError) -> Error {
        if matches!(e, MetaError::Evicted) {
            self.evicted(s.generation);
        }
        error::from_meta(e)
    }

    /// Submits, and again while the service says so. A service that does not answer is waited for: what it was asked may have been done.
    pub(crate) async fn submit_raw(&self, s: &Session, command: Command) -> std::result::Result<Reply, MetaError> {
        for _ in 0..WAIT.as_millis() / RETRY.as_millis() {
            match s.meta.submit(command.clone()).await {
                Err(MetaError::Retry(_)) => tokio::time::sleep(RETRY).await,
                done => return done,
            }
        }
        s.meta.submit(command).await
    }

    pub(crate) async fn submit(&self, s: &Session, command: Command) -> Result<Reply> {
        self.submit_raw(s, command).await.map_err(|e| self.meta_error(s, e))
    }

    pub(crate) async fn submit_attr(&self, s: &Session, command: Command) -> Result<Attr> {
        match self.submit(s, command).await? {
            Reply::Attr(attr) => Ok(attr),
            other => Err(unexpected(other)),
        }
    }
}

pub(crate) fn unexpected(reply: Reply) -> Error {
    tracing::error!(?reply, "metadata answered another command");
    Error::Io
}
