//! The locks of a remote session. Changes travel in heartbeats, which the leader applies once and in order.

use super::session::{Session, timed_out};
use super::wire::{Answer, BATCH_MAX, Call, LockUpdate};
use crate::locks::{Conflict, LockChange, LockOutcome, LockTable, LockTest, Locks};
use crate::{MetaError, MetaResult};
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::level::FormatLevel;
use parking_lot::Mutex;
use std::collections::VecDeque;
use tokio::sync::{Semaphore, oneshot};

/// Waiting programs must not use up the calls that a connection allows.
const WAITS_MAX: usize = 256;

pub(super) struct SessionLocks {
    /// The confirmed locks.
    table: Mutex<LockTable>,
    unanswered: Mutex<VecDeque<(LockChange, oneshot::Sender<LockOutcome>)>>,
    waits: Semaphore,
}

impl Default for SessionLocks {
    fn default() -> Self {
        Self { table: Mutex::default(), unanswered: Mutex::default(), waits: Semaphore::new(WAITS_MAX) }
    }
}

impl Session {
    /// The locks part of the update with this number. The first update to a leader reclaims.
    pub fn lock_update(&self, number: u64) -> LockUpdate {
        let changes: Vec<_> = self.locks.unanswered.lock().iter().take(BATCH_MAX).map(|(change, _)| *change).collect();
        let mut reclaimed = Vec::new();
        if number == 1 {
            let mut table = self.locks.table.lock();
            // The last leader may have applied these and granted the ranges to others.
            for change in changes.iter().filter(|change| matches!(change, LockChange::Lower(_))) {
                table.apply(self.opened.session, *change);
            }
            reclaimed.extend(table.all());
        }
        LockUpdate { reclaimed, changes }
    }

    pub fn confirm_locks(&self, outcomes: &[LockOutcome]) {
        let mut unanswered = self.locks.unanswered.lock();
        for outcome in outcomes {
            let Some((change, answer)) = unanswered.pop_front() else { break };
            if matches!(outcome, LockOutcome::Applied | LockOutcome::Handover) {
                self.locks.table.lock().apply(self.opened.session, change);
            }
            let _ = answer.send(*outcome);
        }
        if !unanswered.is_empty() {
            self.beat.notify_one();
        }
    }
}

impl Locks for Session {
    fn change(&self, change: LockChange) -> BoxFuture<'_, MetaResult<LockOutcome>> {
        if matches!(change, LockChange::Closing(_)) && !self.level.allows(FormatLevel::V4) {
            return Box::pin(std::future::ready(Ok(LockOutcome::Applied)));
        }
        let (answer, outcome) = oneshot::channel();
        self.locks.unanswered.lock().push_back((change, answer));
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
        Box::pin(async move {
            let _slot = if test.wait { self.locks.waits.acquire().await.ok() } else { None };
            match self.call(Call::TestLock(test)).await? {
                Answer::LockConflict(conflict) => Ok(conflict),
                _ => Err(MetaError::Failed("the leader's answer does not match the request".into())),
            }
        })
    }

    fn table(&self) -> &Mutex<LockTable> {
        &self.locks.table
    }
}
