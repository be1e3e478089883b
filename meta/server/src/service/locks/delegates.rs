//! Which session decides the locks of each file, and who may do so next. No I/O.
//!
//! While a file is delegated, no other session holds a lock on it. The table then has only a copy of the delegate's locks, for the operator.

use holdfast_meta_client::locks::LockTable;
use holdfast_objstore_proto::{InodeId, SessionId};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// How long a session must have been a file's only user. A recall and its commit take milliseconds, so mounts that alternate lose little.
pub(super) const QUIET: Duration = Duration::from_secs(5);
/// The delegations of one session. It bounds the reports in one update.
pub(super) const FILES_MAX: usize = 4096;

#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub(super) struct Delegates {
    files: BTreeMap<InodeId, Delegation>,
    counts: BTreeMap<SessionId, usize>,
    granted: u64,
    uses: BTreeMap<InodeId, Use>,
    /// The size at which old uses are next removed.
    prune_at: usize,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Delegation {
    pub session: SessionId,
    /// Tells it from a later delegation to the same session.
    number: u64,
    is_recalled: bool,
}

/// The last request for a lock of a file.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Use {
    session: SessionId,
    at: Instant,
    /// When another session last wanted the file.
    shared_at: Option<Instant>,
}

impl Delegates {
    pub fn get(&self, ino: InodeId) -> Option<Delegation> {
        self.files.get(&ino).copied()
    }

    pub fn delegate_of(&self, ino: InodeId) -> Option<SessionId> {
        self.get(ino).map(|delegation| delegation.session)
    }

    pub fn sessions(&self) -> Vec<SessionId> {
        self.counts.iter().filter(|(_, count)| **count > 0).map(|(session, _)| *session).collect()
    }

    /// Notes a request. False if the leader cannot answer it before a recall.
    pub fn admit(&mut self, session: SessionId, ino: InodeId, now: Instant) -> bool {
        let shared_at = self.uses.get(&ino).and_then(|last| if last.session == session { last.shared_at } else { Some(last.at) });
        self.uses.insert(ino, Use { session, at: now, shared_at });
        if self.uses.len() > self.prune_at {
            self.prune(now);
        }
        self.delegate_of(ino).is_none_or(|delegate| delegate == session)
    }

    pub fn prune(&mut self, now: Instant) {
        self.uses.retain(|_, last| now - last.at < QUIET);
        self.prune_at = 2 * self.uses.len();
    }

    /// The caller also checks for previous holders and for a fence.
    pub fn may_grant(&self, table: &LockTable, session: SessionId, ino: InodeId, now: Instant) -> bool {
        let is_alone = |last: &Use| last.session == session && last.shared_at.is_none_or(|at| now - at >= QUIET);
        !self.files.contains_key(&ino)
            && self.uses.get(&ino).is_none_or(is_alone)
            && self.counts.get(&session).is_none_or(|count| *count < FILES_MAX)
            && table.holders(ino).all(|(_, holder)| holder == session)
    }

    pub fn grant(&mut self, session: SessionId, ino: InodeId) {
        self.granted += 1;
        self.files.insert(ino, Delegation { session, number: self.granted, is_recalled: false });
        *self.counts.entry(session).or_default() += 1;
    }

    /// Returns the delegation if the caller is to send its recall.
    pub fn begin_recall(&mut self, ino: InodeId) -> Option<Delegation> {
        let delegation = self.files.get_mut(&ino).filter(|delegation| !delegation.is_recalled)?;
        delegation.is_recalled = true;
        Some(*delegation)
    }

    pub fn end(&mut self, ino: InodeId, now: Instant) {
        let Some(Delegation { session, is_recalled, .. }) = self.files.remove(&ino) else { return };
        self.counts.entry(session).and_modify(|count| *count -= 1);
        if is_recalled {
            self.uses.insert(ino, Use { session, at: now, shared_at: Some(now) });
        }
    }

    pub fn end_session(&mut self, session: SessionId) {
        if self.counts.remove(&session).is_some() {
            self.files.retain(|_, delegation| delegation.session != session);
        }
    }
}
