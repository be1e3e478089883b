//! Makes the previous holder of a lock commit its changes before another session uses that lock.
//!
//! The leader remembers the ranges that each session has released since it last committed everything. A conflicting lock is granted at
//! once, so that the previous holder cannot take it back meanwhile, but its mount waits for that commit. A lone session is never asked.

use crate::service::core::Core;
use crate::service::sessions::cause::Cause;
use crate::service::sessions::session::Session;
use holdfast_meta_client::locks::{Lock, LockChange, LockMode, LockOwner, LockTable};
use holdfast_meta_client::remote::wire::Callback;
use holdfast_objstore_base::failpoint;
use holdfast_objstore_proto::meta::{CacheScope, MetaResult};
use holdfast_objstore_proto::{BucketId, SessionId};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::Notify;

/// Beyond this many released ranges, a session counts as the previous holder of every lock. One commit then clears them all.
const RANGES_MAX: usize = 4096;

#[derive(Default)]
pub(crate) struct Handovers {
    /// Locked after the table of held locks.
    released: Mutex<Released>,
    committed: Notify,
}

#[derive(Default)]
struct Released {
    /// The id of each owner is the round of its release.
    ranges: LockTable,
    holders: BTreeMap<SessionId, Holder>,
    /// The sessions whose releases are not known, with the round of the last one.
    unknown: BTreeMap<SessionId, (u64, CacheScope)>,
}

#[derive(Default)]
struct Holder {
    /// Counts the commits that the session was asked for.
    round: u64,
    owners: BTreeSet<LockOwner>,
    is_committing: bool,
}

impl Released {
    fn previous_holders(&self, session: SessionId, bucket: BucketId, lock: Lock) -> BTreeSet<SessionId> {
        let unknown = self.unknown.iter().filter(|(_, (_, scope))| scope.covers(bucket)).map(|(holder, _)| *holder);
        self.ranges.conflicts(session, lock).map(|(holder, _)| holder).chain(unknown).filter(|holder| *holder != session).collect()
    }

    /// Forgets the releases up to `round`.
    fn clear(&mut self, session: SessionId, round: u64) {
        if self.unknown.get(&session).is_some_and(|(last, _)| *last <= round) {
            self.unknown.remove(&session);
        }
        let Some(holder) = self.holders.get_mut(&session) else { return };
        for owner in holder.owners.extract_if(.., |owner| owner.id <= round) {
            self.ranges.apply(session, LockChange::Lower(Lock::whole_file(owner, LockMode::Unlocked)));
        }
    }
}

impl Handovers {
    /// For a session of an earlier leader.
    pub fn adopt(&self, session: SessionId, scope: CacheScope) {
        if scope != CacheScope::Nothing {
            self.released.lock().unknown.insert(session, (0, scope));
        }
    }

    /// Call it before `lower` is applied to the locks that are `held`.
    pub fn note_release(&self, session: &Session, held: &LockTable, lower: Lock) {
        let is_lowered = |lock: &Lock| lock.mode > lower.mode && lock.start <= lower.end && lower.start <= lock.end;
        let clip = |lock: Lock| Lock { start: lock.start.max(lower.start), end: lock.end.min(lower.end), ..lock };
        self.note_released(session, held.around(session.id, lower).into_iter().filter(is_lowered).map(clip));
    }

    /// Makes the session a previous holder of `locks`.
    pub fn note_released(&self, session: &Session, locks: impl IntoIterator<Item = Lock>) {
        let released = &mut *self.released.lock();
        for lock in locks {
            let holder = released.holders.entry(session.id).or_default();
            if released.unknown.contains_key(&session.id) || released.ranges.count(session.id) >= RANGES_MAX {
                released.unknown.insert(session.id, (holder.round, session.cache_scope()));
                return;
            }
            let owner = LockOwner { id: holder.round, ..lock.owner };
            let range = Lock { owner, ..lock };
            if !released.ranges.covers(session.id, range) {
                holder.owners.insert(owner);
                released.ranges.raise(session.id, range);
            }
        }
    }

    pub fn is_needed(&self, session: SessionId, bucket: BucketId, lock: Lock) -> bool {
        !self.released.lock().previous_holders(session, bucket, lock).is_empty()
    }

    pub fn previous_holders(&self, session: SessionId, bucket: BucketId, locks: &[Lock]) -> BTreeSet<SessionId> {
        let released = self.released.lock();
        locks.iter().flat_map(|lock| released.previous_holders(session, bucket, *lock)).collect()
    }

    /// Only once the session's end is committed.
    pub fn end_session(&self, session: SessionId) {
        let mut released = self.released.lock();
        released.clear(session, u64::MAX);
        released.holders.remove(&session);
        released.ranges.end_session(session);
        self.committed.notify_waiters();
    }
}

impl Core {
    /// Waits until each previous holder of a lock that `session` holds has committed its changes, or has been evicted. Cancel-safe.
    pub(crate) async fn await_handover(self: &Arc<Self>, session: &Session, bucket: BucketId, lock: Lock) -> MetaResult<()> {
        loop {
            let committed = self.handovers.committed.notified();
            self.admits(session)?;
            let holders = self.handovers.released.lock().previous_holders(session.id, bucket, lock);
            if holders.is_empty() {
                return Ok(());
            }
            holders.iter().for_each(|holder| self.start_commit(*holder));
            let cause = Cause::new("another client needs the changes that it made under a lock").by(session.id).at(lock.owner.ino);
            tokio::select! {
                biased;
                () = committed => {}
                () = session.ended() => {}
                () = self.until_deposed() => {}
                never = self.keep_displacing(cause, || holders.iter().copied().collect()) => match never {},
            }
        }
    }

    pub(crate) fn start_commit(self: &Arc<Self>, id: SessionId) {
        let Some(session) = self.sessions.lock().get(&id).cloned() else { return };

        let round = {
            let mut released = self.handovers.released.lock();
            if session.is_over() {
                return;
            }
            let holder = released.holders.entry(id).or_default();
            if std::mem::replace(&mut holder.is_committing, true) {
                return;
            }
            holder.round += 1;
            holder.round - 1
        };

        failpoint::reached("meta.lock_handover");
        self.metrics.handovers.inc();
        let core = self.clone();

        self.runtime.spawn(async move {
            // Without an answer the session ends, and its releases count until that is committed.
            if core.ask_mount(session, |ticket| Callback::CommitAll { ticket }).await {
                let mut released = core.handovers.released.lock();
                released.clear(id, round);
                released.holders.entry(id).and_modify(|holder| holder.is_committing = false);
                core.handovers.committed.notify_waiters();
            }
        });
    }
}
