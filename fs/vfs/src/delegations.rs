//! What the mount holds in its session: delegations, shares, pins and locks. An eviction ends all of them.
//!
//! [`SessionHold`] is this part's state in an inode. Returning a delegation needs a commit, so it belongs to `recalls`.

pub(crate) mod acquire;
mod detach;
mod evict;
pub(crate) mod guesses;
mod idle;
mod lapse;
mod late_releases;
pub(crate) mod lease;
pub mod locks;
mod lost_locks;
mod noted_locks;
mod pin;
pub(crate) mod recent;
mod regions;
pub(crate) mod share;
pub(crate) mod walk;

use crate::error;
use crate::garbage::Garbage;
use crate::kernel::Kernel;
use crate::ledger::Note;
use crate::losses::Losses;
use crate::returning::Returns;
use crate::tables::Tables;
use crate::tables::session::{Session, WAIT, unexpected};
use crate::types::{Error, Result};
use holdfast_meta_client::MetaError;
use holdfast_objstore_proto::meta::{Attr, Command, Reply};
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::sync::mpsc::UnboundedSender;

pub(crate) struct Delegations {
    tables: Arc<Tables>,
    garbage: Arc<Garbage>,
    losses: Arc<Losses>,
    kernel: Arc<Kernel>,
    pub returns: Arc<Returns>,
    /// Rung after the session is replaced, and after `refused` is set.
    session_changed: Notify,
    /// The cluster refuses a new session, so operations fail without waiting for one.
    refused: AtomicBool,
    /// Takes the generation of each evicted session to the task that opens the next one.
    evictions: UnboundedSender<u64>,
    pub recent: Mutex<recent::RecentRecalls>,
    /// Counts this mount's own changes.
    changes: AtomicU64,
    pins: Mutex<pin::Pins>,
    walk: Mutex<walk::Walk>,
    write_holds: idle::WriteHolds,
    locks: locks::MountLocks,
    lost_locks: lost_locks::LostLocks,
    /// The ledger's record of the mount, with the id of the current session.
    note: Note,
}

impl Delegations {
    pub fn new(
        tables: &Arc<Tables>,
        garbage: &Arc<Garbage>,
        losses: &Arc<Losses>,
        kernel: &Arc<Kernel>,
        returns: Arc<Returns>,
        evictions: UnboundedSender<u64>,
        note: Note,
    ) -> Arc<Self> {
        Arc::new(Self {
            tables: tables.clone(),
            garbage: garbage.clone(),
            losses: losses.clone(),
            kernel: kernel.clone(),
            returns,
            session_changed: Notify::new(),
            refused: AtomicBool::new(false),
            evictions,
            recent: Mutex::default(),
            changes: AtomicU64::new(0),
            pins: Mutex::default(),
            walk: Mutex::default(),
            write_holds: Default::default(),
            locks: Default::default(),
            lost_locks: Default::default(),
            note,
        })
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
    pub busy_until_ns: u64,
    sharing: Option<Box<share::Sharing>>,
    pub guessed: guesses::Guessed,
    /// The boot time at which the write delegation was last used. It is set while the inode is in [`idle::WriteHolds`].
    written_ns: Option<std::num::NonZeroU64>,
}

impl SessionHold {
    pub fn is_contended(&self) -> bool {
        self.is_contended
    }

    /// Makes the writers wait for the recall of the session `generation`, and with `all` the readers too.
    pub fn shut_gate(&mut self, generation: u64, all: bool) {
        self.write_gate = Some(generation);
        if all {
            self.gate = self.write_gate;
        }
    }

    /// Opens the gate, if the session `generation` has shut it.
    pub fn open_gate(&mut self, generation: u64) {
        self.gate.take_if(|shut_by| *shut_by == generation);
        self.write_gate.take_if(|shut_by| *shut_by == generation);
    }

    pub fn admits_readers(&self) -> bool {
        self.gate.is_none()
    }

    pub fn admits_writers(&self) -> bool {
        self.gate.is_none() && self.write_gate.is_none()
    }
}

impl Delegations {
    /// The session in force; waits for it while its lease is lapsed or the mount reconnects.
    pub(crate) async fn session(&self) -> Result<Arc<Session>> {
        let s = self.tables.current_session();
        if !s.is_over() && s.meta.lease_left() != Some(Duration::ZERO) && !self.losses.is_stopped() {
            return Ok(s);
        }
        Box::pin(self.next_usable_session()).await
    }

    async fn next_usable_session(&self) -> Result<Arc<Session>> {
        loop {
            let changed = self.session_changed.notified();
            let s = self.tables.current_session();
            if self.losses.is_stopped() {
                return Err(Error::Io);
            }
            if !s.is_over() {
                match s.meta.lease_renewed().await {
                    Ok(()) => return Ok(s),
                    Err(_) => self.evicted(s.generation),
                }
            }
            if self.refused.load(Ordering::Acquire) || self.losses.is_stopped() {
                return Err(Error::Io);
            }
            if tokio::time::timeout(WAIT, changed).await.is_err() && (self.tables.is_stopping() || s.meta.ends_in_outage()) {
                return Err(Error::Io);
            }
        }
    }

    /// Translates, and notices an eviction the service has not told of yet.
    pub(crate) fn meta_error(&self, s: &Session, e: MetaError) -> Error {
        if matches!(e, MetaError::Evicted) {
            self.evicted(s.generation);
        }
        error::from_meta(e)
    }

    pub(crate) async fn submit(&self, s: &Session, command: Command) -> Result<Reply> {
        s.submit(command).await.map_err(|e| self.meta_error(s, e))
    }

    pub(crate) async fn submit_attr(&self, s: &Session, command: Command) -> Result<Attr> {
        match self.submit(s, command).await? {
            Reply::Attr(attr) => Ok(attr),
            other => Err(unexpected(other)),
        }
    }
}
