//! Lets a file's only locker decide its locks, and takes that right back. `docs/design/coherence.md` describes the protocol.
//!
//! The leader does not see the delegate's ranges. For handovers, a delegation therefore counts as an exclusive lock on the whole file
//! in both classes.

use super::delegates::{Delegation, FILES_MAX};
use super::{SESSION_RANGES_MAX, WAIT};
use crate::service::Service;
use crate::service::core::Core;
use crate::service::sessions::cause::Cause;
use crate::service::sessions::session::Session;
use futures::future::join_all;
use holdfast_meta_client::locks::{Lock, LockChange, LockClass, LockMode, LockOutcome, LockOwner, LockTest};
use holdfast_meta_client::remote::wire::{Callback, LockReport, NO_INODE, Update};
use holdfast_objstore_base::failpoint;
use holdfast_objstore_proto::meta::MetaResult;
use holdfast_objstore_proto::{BucketId, InodeId};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// The locks for which a delegation stands.
fn whole_file(ino: InodeId) -> [Lock; 2] {
    [LockClass::Record, LockClass::Flock].map(|class| Lock::whole_file(LockOwner { ino, class, id: 0 }, LockMode::Exclusive))
}

fn is_valid(report: &LockReport) -> bool {
    let mut locks = report.held.iter().chain(report.waiting.iter().map(|(lock, _)| lock));
    locks.all(|lock| lock.is_valid() && lock.owner.ino == report.ino) && report.closing.iter().all(|owner| owner.ino == report.ino)
}

impl Service {
    /// Asks the delegates for their current locks. One that does not answer within `wait` is listed as of its last report.
    pub async fn refresh_locks(&self, wait: Duration) {
        let delegates = self.core.locks.delegates.lock().sessions();
        let ask = |id| {
            let session = self.core.sessions.lock().get(&id).cloned();
            // The requests would pile up for as long as it lingers.
            let session = session.filter(|_| !self.core.lingers(id))?;
            let ticket = session.next_ticket();
            Some(session.lease.as_ref()?.recalls.push((NO_INODE, ticket), Callback::ReportLocks { ticket, recalled: None }))
        };
        let answers = Vec::from_iter(delegates.into_iter().filter_map(ask));
        let _ = timeout(wait, join_all(answers)).await;
    }
}

impl Core {
    /// Call it after all changes of the update. Returns the files that are delegated with its renewal.
    pub(crate) fn delegate_locks(self: &Arc<Self>, session: &Session, update: &Update, outcomes: &[LockOutcome]) -> Vec<InodeId> {
        let mut granted = Vec::new();
        if !update.delegated_locks.accepts_more {
            return granted;
        }
        for (change, outcome) in update.locks.changes.iter().zip(outcomes) {
            if let LockChange::Raise(bucket, lock) = *change
                && *outcome == LockOutcome::Applied
                && self.try_to_delegate(session, bucket, lock.owner.ino)
            {
                self.metrics.lock_delegations.inc();
                granted.push(lock.owner.ino);
            }
        }
        granted
    }

    fn try_to_delegate(self: &Arc<Self>, session: &Session, bucket: BucketId, ino: InodeId) -> bool {
        let locks = whole_file(ino);
        let [record, _] = locks;
        // A new leader waits only for the sessions that cache in the bucket.
        if !session.cache_scope().covers(bucket) || self.permits_lock(session, &record) != Ok(true) {
            return false;
        }
        let previous_holders = {
            let Ok(table) = self.locks.table_for(session, &record) else { return false };
            let mut delegates = self.locks.delegates.lock();
            if !delegates.may_grant(&table, session.id, ino, Instant::now()) || self.locks.has_fence(&table, ino) {
                return false;
            }
            let previous_holders = self.handovers.previous_holders(session.id, bucket, &locks);
            if previous_holders.is_empty() {
                delegates.grant(session.id, ino);
                return true;
            }
            previous_holders
        };
        // Nobody waits for these commits. A later request gets the delegation.
        previous_holders.into_iter().for_each(|holder| self.start_commit(holder));
        false
    }

    /// Call it before the changes of the update. `None` if the session broke the protocol.
    pub(super) fn apply_lock_reports(&self, session: &Session, reports: &[LockReport]) -> Option<()> {
        let entries = reports.iter().map(|report| report.held.len() + report.waiting.len() + report.closing.len());
        if reports.len() > FILES_MAX || entries.sum::<usize>() > SESSION_RANGES_MAX || !reports.iter().all(is_valid) {
            return None;
        }
        reports.iter().try_for_each(|report| self.apply_lock_report(session, report))
    }

    fn apply_lock_report(&self, session: &Session, report: &LockReport) -> Option<()> {
        let locks = whole_file(report.ino);
        let [record, _] = locks;
        let mut table = self.locks.table_for(session, &record).ok()?;
        let mut delegates = self.locks.delegates.lock();
        if delegates.delegate_of(report.ino) != Some(session.id) {
            return None;
        }
        table.replace(session.id, report.ino, &report.held);
        self.locks.waiters.lock().replace(session.id, report.ino, &report.waiting);
        if report.is_returned {
            self.handovers.note_released(session, locks);
            self.locks.note_closes(&table, session.id, &report.closing);
            self.locks.review_fence(&table, report.ino);
            delegates.end(report.ino, Instant::now());
            self.locks.lowered(&record).notify_waiters();
        }
        Some(())
    }

    /// Waits until no other session decides the locks of the file. Cancel-safe.
    pub(super) async fn recall_locks(self: &Arc<Self>, session: &Session, test: LockTest) -> MetaResult<()> {
        let ino = test.lock.owner.ino;
        let mut has_waited = false;

        loop {
            let returned = self.locks.lowered(&test.lock).notified();
            let recalled = {
                let _table = self.locks.table_for(session, &test.lock)?;
                let mut delegates = self.locks.delegates.lock();
                if delegates.admit(session.id, ino, Instant::now()) {
                    break;
                }
                delegates.begin_recall(ino)
            };
            if let Some(delegation) = recalled {
                self.send_lock_recall(ino, delegation);
            }
            let delegate = self.locks.delegates.lock().delegate_of(ino);
            let cause = Cause::new("another client needs a lock on a file whose locks it manages").by(session.id).at(ino);
            delegate.into_iter().for_each(|delegate| _ = self.displace(delegate, cause));
            self.check_term()?;
            self.locks.waiters.lock().note(session.id, test.lock, true);
            has_waited = true;
            // The timeout keeps the waiter listed.
            let _ = timeout(WAIT, returned).await;
        }

        if has_waited && !test.wait {
            self.locks.waiters.lock().note(session.id, test.lock, false);
        }
        Ok(())
    }

    fn send_lock_recall(self: &Arc<Self>, ino: InodeId, delegation: Delegation) {
        let Some(delegate) = self.sessions.lock().get(&delegation.session).cloned() else { return };
        failpoint::reached("meta.locks_recalled");
        self.metrics.lock_recalls.inc();
        let core = self.clone();
        self.runtime.spawn(async move {
            // Without an answer the session ends, and keeps the delegation until that is committed.
            let has_answered = core.ask_mount(delegate.clone(), |ticket| Callback::ReportLocks { ticket, recalled: Some(ino) }).await;
            if has_answered && core.locks.delegates.lock().get(ino) == Some(delegation) {
                tracing::warn!(session = %delegate.id, inode = %ino, "a mount has answered a recall without returning the locks");
                core.evict_in_background(delegate, Cause::new("it did not return the locks of a file").at(ino));
            }
        });
    }
}
