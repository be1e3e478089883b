//! The locks of a remote session. Changes travel in heartbeats, which the leader applies once and in order.
//!
//! The requests for a delegated file are answered here, without a message. [`LockHolder`] has the rules.

use super::session::{OnDrop, Session, timed_out};
use super::wire::{Answer, Call, DelegatedLocks, LockUpdate, NO_INODE, Renewal};
use crate::locks::{Authority, Conflict, LockChange, LockHolder, LockOutcome, LockTable, LockTest, Locks, Moment};
use crate::{Glimpsed, MetaError, MetaResult};
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_proto::{InodeId, SessionId};
use parking_lot::Mutex;
use std::sync::atomic::Ordering;
use tokio::sync::{Notify, Semaphore, oneshot};
use tokio::time::Instant;

/// Waiting programs must not use up the calls that a connection allows.
const WAITS_MAX: usize = 256;

pub(super) struct SessionLocks {
    pub holder: Mutex<LockHolder<oneshot::Sender<LockOutcome>>>,
    /// The confirmed locks. Locked after `holder`.
    table: Mutex<LockTable>,
    /// Signals an unlock of a delegated file, or a new [`Authority`]. By inode number, so that an unlock wakes few waiters of other files.
    changed: [Notify; 31],
    waits: Semaphore,
}

impl SessionLocks {
    pub fn new(session: SessionId) -> Self {
        Self {
            holder: Mutex::new(LockHolder::new(session)),
            table: Mutex::default(),
            changed: Default::default(),
            waits: Semaphore::new(WAITS_MAX),
        }
    }

    fn changed(&self, ino: InodeId) -> &Notify {
        &self.changed[ino.0 as usize % self.changed.len()]
    }

    fn wake_all(&self) {
        self.changed.iter().for_each(Notify::notify_waiters);
    }

    async fn until_delegated(&self, ino: InodeId) {
        loop {
            let changed = self.changed(ino).notified();
            if self.holder.lock().is_delegated(ino) {
                return;
            }
            changed.await;
        }
    }
}

impl Session {
    /// The leader frees the files of a closed session without waiting for its lease.
    fn moment(&self) -> Moment {
        Moment { now: Instant::now(), has_lease: !self.closing.load(Ordering::Acquire) && !self.lease_left().is_zero() }
    }

    /// The parts of the update with this number that concern locks.
    pub fn lock_update(&self, number: u64) -> (LockUpdate, DelegatedLocks) {
        let mut holder = self.locks.holder.lock();
        let (update, reports) = holder.update(&mut self.locks.table.lock(), number, Instant::now());
        if number == 1 {
            self.locks.wake_all();
        }
        // Only a mount has no deadline, and polls for recalls.
        let accepts_more = self.deadline.is_none();
        (update, DelegatedLocks { accepts_more, reports })
    }

    pub fn confirm_locks(&self, renewal: &Renewal) {
        let granted = &renewal.delegated_locks;
        let mut holder = self.locks.holder.lock();
        let changes_authority = holder.awaits_returns() || !granted.is_empty();
        let moment = self.moment();
        let answers = holder.confirm(&mut self.locks.table.lock(), &renewal.locks, granted, moment);
        for (caller, outcome) in answers {
            let _ = caller.send(outcome);
        }
        if changes_authority {
            self.locks.wake_all();
        }
        if holder.has_news() {
            self.beat.notify_one();
        }
    }

    /// Call it from the task that builds the updates, so that the answer cannot leave before the report.
    pub fn report_locks(&self, ticket: u64, recalled: Option<InodeId>) {
        match recalled {
            Some(ino) => self.locks.holder.lock().recall(ino),
            None => self.locks.holder.lock().request_report(),
        }
        self.notify(|holdings| holdings.end_glimpse(NO_INODE, ticket, Glimpsed::Shared));
    }

    async fn test_lock(&self, test: LockTest) -> MetaResult<Option<Conflict>> {
        let owner = test.lock.owner;
        let since = Instant::now();
        let _listed = test.wait.then(|| OnDrop(move || self.locks.holder.lock().end_wait(owner)));

        loop {
            let changed = self.locks.changed(owner.ino).notified();
            let authority = {
                let mut holder = self.locks.holder.lock();
                let authority = holder.authority(test.lock, self.moment());
                if authority == Authority::Session {
                    let conflict = self.locks.table.lock().conflicts(self.opened.session, test.lock).next();
                    if conflict.is_none() || !test.wait {
                        return Ok(conflict);
                    }
                    holder.begin_wait(test.lock, since);
                } else if holder.has_news() {
                    self.beat.notify_one();
                }
                authority
            };

            if authority == Authority::Leader {
                tokio::select! {
                    biased;
                    // The leader would not see the unlock.
                    () = self.locks.until_delegated(owner.ino) => {}
                    conflict = Box::pin(self.test_at_leader(test)) => return conflict,
                }
            } else {
                tokio::select! {
                    biased;
                    () = self.ended() => return Err(MetaError::Evicted),
                    () = changed => {}
                }
            }
        }
    }

    async fn test_at_leader(&self, test: LockTest) -> MetaResult<Option<Conflict>> {
        let _slot = if test.wait { self.locks.waits.acquire().await.ok() } else { None };
        match self.call(Call::TestLock(test)).await? {
            Answer::LockConflict(conflict) => Ok(conflict),
            _ => Err(MetaError::Failed("the leader's answer does not match the request".into())),
        }
    }
}

impl Locks for Session {
    fn change(&self, change: LockChange) -> BoxFuture<'_, MetaResult<LockOutcome>> {
        let mut holder = self.locks.holder.lock();
        let decided = {
            // The lease is read under the table's lock, so an eviction finds every lock that was granted here.
            let mut table = self.locks.table.lock();
            holder.decide(&mut table, change, self.moment())
        };
        if let Some(outcome) = decided {
            if let LockChange::Lower(lock) = change {
                self.locks.changed(lock.owner.ino).notify_waiters();
            }
            return Box::pin(std::future::ready(Ok(outcome)));
        }

        let (answer, outcome) = oneshot::channel();
        holder.enqueue(change, answer);
        self.beat.notify_one();

        Box::pin(async move {
            tokio::select! {
                biased;
                error = self.give_up(timed_out) => Err(error),
                outcome = outcome => outcome.map_err(|_| MetaError::Evicted),
            }
        })
    }

    fn test(&self, test: LockTest) -> BoxFuture<'_, MetaResult<Option<Conflict>>> {
        Box::pin(self.test_lock(test))
    }

    fn table(&self) -> &Mutex<LockTable> {
        &self.locks.table
    }
}
