//! The leader's table of file locks. A waiter is told when to try again, so an interrupted wait leaves nothing to cancel.

mod delegates;
mod delegation;
mod fence;
#[cfg(test)]
mod model;

use super::admin::inspect::LockStatus;
use super::core::Core;
use super::sessions::grace::Subject;
use super::sessions::local::Local;
use super::sessions::session::Session;
use crate::service::sessions::cause::Cause;
use futures::FutureExt;
use holdfast_meta_client::locks::{
    CLOSE_WAIT, Conflict, Lock, LockChange, LockMode, LockOutcome, LockOwner, LockTable, LockTest, Locks, RANGES_MAX,
};
use holdfast_meta_client::remote::wire::{BATCH_MAX, Update};
use holdfast_meta_core::SERVICE_SESSION;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_proto::meta::{MetaError, MetaResult};
use holdfast_objstore_proto::{BucketId, InodeId, SessionId};
use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

/// Below the shortest wait limit of a remote call.
const WAIT: Duration = Duration::from_millis(900);
/// A mount that keeps to its limit can briefly have twice as many ranges, between the two steps of a downgrade.
const SESSION_RANGES_MAX: usize = 3 * RANGES_MAX;

#[derive(Default)]
pub(crate) struct FileLocks {
    table: Mutex<LockTable>,
    /// Locked after `table`, and before the other fields.
    delegates: Mutex<delegates::Delegates>,
    /// By inode number, so that an unlock wakes few waiters of other files.
    lowered: [Notify; 31],
    waiters: Mutex<Waiters>,
    /// The end of [`CLOSE_WAIT`] for each owner that was closed lately. Locked after `table`.
    closing: Mutex<BTreeMap<(LockOwner, SessionId), Instant>>,
    /// Locked after `table`.
    fences: Mutex<BTreeMap<InodeId, fence::Fence>>,
}

/// A waiter that has not asked again for this long has given up.
const WAITER_EXPIRY: Duration = Duration::from_secs(2);

/// Those who recently waited for a lock. Only the operator reads this.
#[derive(Default)]
struct Waiters {
    all: BTreeMap<(LockOwner, SessionId), Waiter>,
    /// The size at which expired waiters are next removed.
    prune_at: usize,
}

struct Waiter {
    lock: Lock,
    since: Instant,
    asked: Instant,
}

impl Waiters {
    fn note(&mut self, session: SessionId, lock: Lock, is_blocked: bool) {
        let (key, now) = ((lock.owner, session), Instant::now());
        let earlier = self.all.remove(&key).filter(|waiter| waiter.lock == lock && now - waiter.asked < WAITER_EXPIRY);
        if is_blocked {
            self.all.insert(key, Waiter { lock, since: earlier.map_or(now, |waiter| waiter.since), asked: now });
        }
        if self.all.len() > self.prune_at {
            self.prune();
        }
    }

    /// Replaces the waiters of a delegate.
    fn replace(&mut self, session: SessionId, ino: InodeId, waiting: &[(Lock, Duration)]) {
        let now = Instant::now();
        self.all.extract_if(LockOwner::all_with_sessions(ino), |(_, waiter), _| *waiter == session).for_each(drop);
        for &(lock, age) in waiting {
            self.all.insert((lock.owner, session), Waiter { lock, since: now.checked_sub(age).unwrap_or(now), asked: now });
        }
        if self.all.len() > self.prune_at {
            self.prune();
        }
    }

    fn prune(&mut self) {
        let now = Instant::now();
        self.all.retain(|_, waiter| now - waiter.asked < WAITER_EXPIRY);
        self.prune_at = 2 * self.all.len();
    }
}

impl FileLocks {
    pub fn count(&self, session: SessionId) -> usize {
        self.table.lock().count(session)
    }

    /// See [`Service::locks`](super::Service::locks).
    pub fn list(&self, max: usize) -> (Vec<LockStatus>, usize) {
        let mut waiters = self.waiters.lock();
        waiters.prune();
        let waiting = waiters.all.iter().take(max);
        let waiting = waiting.map(|((_, session), w)| LockStatus { session: *session, lock: w.lock, waited: Some(w.since.elapsed()) });
        let (mut list, waiting) = (Vec::from_iter(waiting), waiters.all.len());
        drop(waiters);
        let (contended, table) = (BTreeSet::from_iter(list.iter().map(|waiter| waiter.lock.owner.ino)), self.table.lock());
        let others = table.held_on(InodeId(0)..=InodeId(u64::MAX)).filter(|(_, lock)| !contended.contains(&lock.owner.ino));
        let held = contended.iter().flat_map(|ino| table.held_on(*ino..=*ino)).chain(others).take(max);
        list.extend(held.map(|(session, lock)| LockStatus { session, lock, waited: None }));
        list.sort_by_key(|l| (!contended.contains(&l.lock.owner.ino), l.lock.owner.ino, l.waited.is_some(), l.lock.start));
        (list, waiting + table.total())
    }

    fn lowered(&self, lock: &Lock) -> &Notify {
        &self.lowered[lock.owner.ino.0 as usize % self.lowered.len()]
    }

    pub fn wake_waiters(&self) {
        self.lowered.iter().for_each(Notify::notify_waiters);
    }

    /// Whether the session holds a lock on the file, or decides its locks.
    pub fn is_locked_by(&self, session: SessionId, ino: InodeId) -> bool {
        let table = self.table.lock();
        table.holders(ino).any(|(_, holder)| holder == session) || self.delegates.lock().delegate_of(ino) == Some(session)
    }

    /// The same for any file.
    pub fn has_any(&self, session: SessionId) -> bool {
        self.count(session) > 0 || self.delegates.lock().sessions().contains(&session)
    }

    /// Only once the session's end is committed.
    pub fn end_session(&self, session: SessionId) {
        self.table.lock().end_session(session);
        self.delegates.lock().end_session(session);
        self.lowered.iter().for_each(Notify::notify_waiters);
    }

    /// Gives `heir` all of `locks` or none. The caller then ends the locks of `from`.
    /// `Stale` if another session has a conflicting one, or if the table knows the locks of `from` and one is not among them.
    pub fn pass_on(&self, from: SessionId, is_known: bool, heir: &Session, locks: &[Lock]) -> MetaResult<()> {
        if locks.len() > SESSION_RANGES_MAX || !locks.iter().all(Lock::is_valid) {
            return Err(MetaError::Invalid("an invalid lock range, or too many locks".into()));
        }
        let Some(first) = locks.first() else { return Ok(()) };
        let mut table = self.table_for(heir, first)?;
        let delegates = self.delegates.lock();
        let is_lost = |lock: &Lock| match delegates.delegate_of(lock.owner.ino) {
            Some(delegate) => delegate != from,
            None => table.conflicts(heir.id, *lock).any(|(holder, _)| holder != from) || is_known && !table.covers(from, *lock),
        };
        if locks.iter().any(is_lost) {
            return Err(MetaError::Stale);
        }
        locks.iter().for_each(|lock| table.raise(heir.id, *lock));
        Ok(())
    }

    /// The session is checked under the table's mutex, so nothing is added after `end_session`.
    fn table_for(&self, session: &Session, lock: &Lock) -> MetaResult<MutexGuard<'_, LockTable>> {
        let table = self.table.lock();
        if session.is_over() {
            return Err(MetaError::Evicted);
        }
        if !lock.is_valid() || table.count(session.id) > SESSION_RANGES_MAX {
            return Err(MetaError::Invalid("an invalid lock range, or too many locks".into()));
        }
        Ok(table)
    }

    fn note_closes(&self, table: &LockTable, session: SessionId, owners: &[LockOwner]) {
        let now = Instant::now();
        let holders = owners.iter().filter(|owner| table.exceeds(session, Lock::whole_file(**owner, LockMode::Unlocked)));
        let mut closing = self.closing.lock();
        closing.retain(|_, until| *until > now);
        closing.extend(holders.map(|owner| ((*owner, session), now + CLOSE_WAIT)));
    }

    /// Until when the conflicts of `lock` may all end by closes in progress. A mount sees its own closes in order, and need not wait.
    fn closing_until(&self, table: &LockTable, session: SessionId, lock: Lock) -> Option<Instant> {
        let (closing, now) = (self.closing.lock(), Instant::now());
        let until =
            |(holder, held): Conflict| closing.get(&(held.owner, holder)).copied().filter(|until| holder != session && *until > now);
        table.conflicts(session, lock).map(until).reduce(|a, b| Some(a?.max(b?))).flatten()
    }

    fn raise(&self, session: &Session, lock: Lock) -> MetaResult<LockOutcome> {
        let mut table = self.table_for(session, &lock)?;
        if !self.delegates.lock().admit(session.id, lock.owner.ino, Instant::now()) {
            return Ok(LockOutcome::Grace);
        }
        if table.conflicts(session.id, lock).next().is_some() {
            return Ok(if self.closing_until(&table, session.id, lock).is_some() { LockOutcome::Grace } else { LockOutcome::Conflict });
        }
        table.raise(session.id, lock);
        Ok(LockOutcome::Applied)
    }

    /// A fence shows as an exclusive lock of the service.
    fn conflict(&self, session: &Session, lock: Lock) -> MetaResult<Option<Conflict>> {
        let table = self.table_for(session, &lock)?;
        if self.is_fenced(&table, session.id, lock) {
            return Ok(Some((SERVICE_SESSION, Lock::whole_file(lock.owner, LockMode::Exclusive))));
        }
        Ok(table.conflicts(session.id, lock).next())
    }
}

impl Core {
    fn change_lock(&self, session: &Session, change: LockChange) -> MetaResult<LockOutcome> {
        match change {
            LockChange::Raise(_, lock) if !self.permits_lock(session, &lock)? => Ok(LockOutcome::Conflict),
            LockChange::Raise(bucket, lock) => match self.pass_grace(None, Subject::Bucket(bucket)).now_or_never() {
                // Deposing a leader also ends its grace period.
                Some(Ok(())) if self.check_term().is_ok() => self.grant_lock(session, bucket, lock),
                _ => Ok(LockOutcome::Grace),
            },
            LockChange::Lower(lock) => {
                let mut table = self.locks.table_for(session, &lock)?;
                self.handovers.note_release(session, &table, lock);
                table.apply(session.id, change);
                drop(table);
                self.locks.closing.lock().remove(&(lock.owner, session.id));
                self.locks.lowered(&lock).notify_waiters();
                Ok(LockOutcome::Applied)
            }
            LockChange::Closing(owner) => {
                self.locks.note_closes(&*self.locks.table_for(session, &change.lock())?, session.id, &[owner]);
                Ok(LockOutcome::Applied)
            }
        }
    }

    fn grant_lock(&self, session: &Session, bucket: BucketId, lock: Lock) -> MetaResult<LockOutcome> {
        if self.locks.is_fenced(&*self.locks.table_for(session, &lock)?, session.id, lock) {
            return Ok(LockOutcome::Grace);
        }
        let outcome = self.locks.raise(session, lock)?;
        if outcome == LockOutcome::Conflict && !self.lingering_rivals(session, lock).is_empty() {
            // The mount tests the lock next, which evicts them.
            return Ok(LockOutcome::Grace);
        }
        let is_handover = outcome == LockOutcome::Applied && self.handovers.is_needed(session.id, bucket, lock);
        Ok(if is_handover { LockOutcome::Handover } else { outcome })
    }

    /// The holders of the conflicting locks, if all of them linger.
    fn lingering_rivals(&self, session: &Session, lock: Lock) -> BTreeSet<SessionId> {
        if !self.has_lingering() {
            return BTreeSet::new();
        }
        let rivals = BTreeSet::from_iter(self.locks.table.lock().conflicts(session.id, lock).map(|(rival, _)| rival));
        if rivals.iter().all(|rival| self.lingers(*rival)) { rivals } else { BTreeSet::new() }
    }

    fn reclaim_lock(self: &Arc<Self>, session: &Session, lock: Lock) -> bool {
        let mut outcome = self.locks.raise(session, lock);
        if matches!(outcome, Ok(LockOutcome::Conflict | LockOutcome::Grace)) && session.lease.as_ref().is_some_and(|lease| lease.is_adopted)
        {
            let rivals = Vec::from_iter(self.locks.table.lock().conflicts(session.id, lock).map(|(rival, _)| rival));
            self.evict_lesser_rivals(session, rivals).into_iter().for_each(|loser| self.locks.end_session(loser));
            outcome = self.locks.raise(session, lock);
        }
        outcome == Ok(LockOutcome::Applied)
    }

    /// Applies the locks of a heartbeat. `None` if the session broke the protocol.
    pub(crate) fn update_locks(self: &Arc<Self>, session: &Session, update: &Update) -> Option<Vec<LockOutcome>> {
        self.apply_lock_reports(session, &update.delegated_locks.reports)?;
        let is_ignored = |lock: &Lock| self.permits_lock(session, lock) == Ok(false);
        let reclaim = |lock: &Lock| update.number == 1 && (is_ignored(lock) || self.reclaim_lock(session, *lock));
        if update.locks.changes.len() > BATCH_MAX || !update.locks.reclaimed.iter().all(reclaim) {
            return None;
        }
        update.locks.changes.iter().map(|change| self.change_lock(session, *change).ok()).collect()
    }

    pub(crate) async fn test_lock(self: &Arc<Self>, session: &Session, test: LockTest) -> MetaResult<Option<Conflict>> {
        self.pass_grace(None, Subject::Bucket(test.bucket)).await?;
        self.recall_locks(session, test).await?;

        let mut deadline = Instant::now() + WAIT;
        let (is_held, is_fenced, closing_until) = {
            let table = self.locks.table_for(session, &test.lock)?;
            let is_held = test.lock.mode != LockMode::Unlocked && table.covers(session.id, test.lock);
            (is_held, self.locks.is_fenced(&table, session.id, test.lock), self.locks.closing_until(&table, session.id, test.lock))
        };
        if is_held {
            self.await_handover(session, test.bucket, test.lock).await?;
        }

        let may_wait = test.wait || is_fenced || closing_until.is_some();
        if let Some(until) = closing_until.filter(|_| !test.wait) {
            deadline = until;
        }

        loop {
            // A single process has the only table, so its locks work while its log is unavailable.
            if self.term.is_some() {
                self.may_read()?;
            }
            let lowered = self.locks.lowered(&test.lock).notified();
            let conflict = self.locks.conflict(session, test.lock)?;
            if test.wait {
                self.locks.waiters.lock().note(session.id, test.lock, conflict.is_some());
            }
            let cause = Cause::new("another client needs its lock").by(session.id).at(test.lock.owner.ino);
            let ending = self.lingering_rivals(session, test.lock).into_iter().filter(|rival| self.displace(*rival, cause)).count();
            if ending > 0 {
                // Their loss reports can take a lease, and a request that does not wait must not fail for that.
                let _ = timeout_at(Instant::now() + WAIT, lowered).await;
                continue;
            }
            if conflict.is_none() || !may_wait || timeout_at(deadline, lowered).await.is_err() {
                return Ok(conflict);
            }
        }
    }
}

impl Locks for Local {
    fn change(&self, change: LockChange) -> BoxFuture<'_, MetaResult<LockOutcome>> {
        Box::pin(std::future::ready(self.core.check_term().and_then(|()| self.core.change_lock(&self.session, change))))
    }

    fn test(&self, test: LockTest) -> BoxFuture<'_, MetaResult<Option<Conflict>>> {
        Box::pin(self.core.test_lock(&self.session, test))
    }

    fn table(&self) -> &Mutex<LockTable> {
        &self.core.locks.table
    }
}
