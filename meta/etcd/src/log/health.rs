//! Outages of etcd and the use of its quota.

use super::Log;
use crate::client::{Error, REQUEST_TIMEOUT};
use holdfast_meta_log::ExternalStatus;
use std::time::Duration;
use tokio::time::Instant;

/// Shorter outages are changes of endpoint or of etcd's own leader.
const REPORT_AFTER: Duration = Duration::from_secs(2);
const MEASURE_WAIT: Duration = Duration::from_secs(1);
const WARNING_PERCENT: u64 = 70;
/// An exceeded quota would stop the writes of every user of etcd.
const REFUSAL_PERCENT: u64 = 90;

#[derive(Default)]
pub(super) struct Health {
    contact: Option<Outage>,
    /// Separate, because a full etcd still answers reads.
    write: Option<Outage>,
    used_bytes: Option<u64>,
}

struct Outage {
    since: Instant,
    cause: String,
}

impl Health {
    fn outage(&self) -> Option<&Outage> {
        self.contact.iter().chain(&self.write).min_by_key(|outage| outage.since)
    }
}

impl Log {
    pub(super) fn note_contact(&self, error: Option<&Error>) {
        self.note(|health| &mut health.contact, error);
    }

    pub(super) fn note_write(&self, error: Option<&Error>) {
        self.note(|health| &mut health.write, error);
    }

    fn note(&self, kind: fn(&mut Health) -> &mut Option<Outage>, error: Option<&Error>) {
        let mut health = self.health.lock();
        let (was_out, slot) = (health.outage().is_some(), kind(&mut health));
        *slot =
            error.map(|error| Outage { since: slot.as_ref().map_or_else(Instant::now, |outage| outage.since), cause: error.to_string() });
        match (was_out, health.outage()) {
            (false, None) => return,
            (false, Some(outage)) => tracing::warn!("the metadata log in etcd is unavailable: {}", outage.cause),
            (true, None) => tracing::info!("the metadata log in etcd is available again"),
            (true, Some(_)) => {}
        }
        self.overdue.tell(|overdue| *overdue = health.outage().is_some_and(|outage| outage.since.elapsed() >= self.config.outage_deadline));
    }

    pub(super) fn outage_length(&self) -> Duration {
        self.health.lock().outage().map_or(Duration::ZERO, |outage| outage.since.elapsed())
    }

    /// The size stays unknown if etcd does not tell it to this user.
    pub(super) async fn measure_space(&self) {
        let status = self.etcd.call(REQUEST_TIMEOUT, |client| async move { Ok(client.maintenance_client().status().await.ok()) });
        if let Ok(Ok(Some(status))) = tokio::time::timeout(MEASURE_WAIT, status).await {
            self.health.lock().used_bytes = u64::try_from(status.raft_used_db_size()).ok();
        }
    }

    fn used_percent(&self) -> Option<u64> {
        self.health.lock().used_bytes?.saturating_mul(100).checked_div(self.config.quota_bytes)
    }

    pub(super) fn is_nearly_full(&self) -> bool {
        self.used_percent().is_some_and(|used| used >= REFUSAL_PERCENT)
    }

    pub(super) fn space_warning(&self) -> Option<String> {
        let used = self.used_percent().filter(|used| *used >= WARNING_PERCENT && self.role.get().leadership.leading.is_some())?;
        let way = "compact etcd, or set --etcd-quota to its real quota";
        Some(format!("etcd uses {used} % of its quota, and new files are refused from {REFUSAL_PERCENT} %; {way}"))
    }

    pub(super) fn report(&self) -> ExternalStatus {
        let (head, snapshot) = (*self.applied.lock(), self.snapshot.lock().0.clone());
        let (health, overdue) = (self.health.lock(), self.overdue.get());
        let outage = health.outage().filter(|outage| overdue || outage.since.elapsed() >= REPORT_AFTER).map(|outage| {
            format!("the metadata log in etcd has been unavailable for {} s: {}", outage.since.elapsed().as_secs(), outage.cause)
        });
        ExternalStatus {
            address: self.etcd.address.to_string(),
            outage,
            overdue,
            used_bytes: health.used_bytes,
            quota_bytes: self.config.quota_bytes,
            log_records: head.record.saturating_sub(snapshot.trimmed.record),
            log_bytes: head.bytes.saturating_sub(snapshot.trimmed.bytes),
            snapshots: snapshot.number,
            snapshot_applied: snapshot.end.index,
            snapshot_bytes: snapshot.bytes(),
        }
    }
}
