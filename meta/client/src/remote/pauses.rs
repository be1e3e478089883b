//! A mount's side of a pause: noticing that the leader is silent, and catching up after the session has lingered.

use super::route::Leader;
use super::session::{Session, TIMEOUT_MIN};
use super::wire::{ALL_REVOKED, LeaseRequest, Missed};
use crate::losses::ContactAges;
use crate::{MetaError, MetaResult};
use std::time::Duration;

/// A heartbeat is overdue when its answer is this much later than usual.
const OVERDUE_AFTER: Duration = Duration::from_secs(1);
/// A mount that waits for the OSDs sends a heartbeat after this many leases, to learn whether it was evicted.
/// Its session lingers again before that, so other clients wait for one lease at most.
const ATTEMPT_LEASES: u32 = 2;

impl Session {
    /// The time from sending one heartbeat to the answer of the next, beyond which that answer is overdue.
    fn silence_max(&self) -> Duration {
        self.heartbeat_interval() + 2 * self.state.lock().round_trip + OVERDUE_AFTER
    }

    fn is_overdue(&self, lease_end_ns: u64, silence_max: Duration) -> bool {
        let sent_ns = lease_end_ns.saturating_sub(self.lease().as_nanos() as u64);
        Duration::from_nanos(self.clock.boot_ns().saturating_sub(sent_ns)) > silence_max
    }

    /// Repeated calls would only add to the load of such a leader.
    pub fn is_leader_slow(&self) -> bool {
        self.state.lock().round_trip > OVERDUE_AFTER
    }

    pub fn is_heartbeat_overdue(&self) -> bool {
        self.is_overdue(self.lease_end_ns.get(), self.silence_max())
    }

    /// Completes when no heartbeat is overdue, or the session has ended.
    pub async fn heartbeat_answered(&self) {
        loop {
            let renewed = self.lease_end_ns.changed();
            if !self.is_heartbeat_overdue() {
                return;
            }

            tokio::select! {
                biased;
                () = self.ended() => return,
                () = renewed => {}
            }
        }
    }

    /// Applies what the session has missed. The leader renews the lease only afterwards.
    /// False if the OSDs have not answered for the unsent commands, which the renewal would release.
    pub async fn catch_up(&self, leader: &Leader, mut missed: Missed, contacts: &ContactAges) -> MetaResult<bool> {
        tracing::info!(session = %self.opened.session, revoked = missed.revoked.len(), "the session has outlived its lease, and resumes");

        let unsent = {
            let state = &mut *self.state.lock();
            if missed.revoked == [ALL_REVOKED] {
                missed.revoked = state.holdings.void_reads();
            }
            missed.revoked.iter().for_each(|(ino, stamp)| state.holdings.end_recall(*ino, *stamp));
            state.commands.stripes_after(missed.last_command)
        };
        let resumed = self.events.resume(&missed.revoked, unsent);
        for loss in missed.lost {
            self.runtime.spawn(self.events.writes_lost(contacts.add_to(loss)));
        }

        match tokio::time::timeout(ATTEMPT_LEASES * self.lease(), resumed).await {
            Ok(true) => return Ok(true),
            Ok(false) => {}
            Err(_) => {
                tracing::warn!(session = %self.opened.session, "the session cannot resume until the OSDs confirm its unsynced data");
                return Ok(false);
            }
        }

        // If this request is lost, the session lingers until somebody needs what it holds.
        let _ = leader.ask::<()>(&LeaseRequest::Close(self.key(leader), true), TIMEOUT_MIN).await;
        Err(MetaError::Evicted)
    }
}
