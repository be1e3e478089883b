//! The drive names and error totals of all OSDs, kept by the leader or the single process.
//!
//! Reports change the records in memory at once. New counts are committed at most once a minute, so a dying disk cannot flood the log.
//! Every other change is committed at once. Hosts repeat their reports for a new leader, so a failover loses nothing that they still know.

use holdfast_meta_server::Service;
use holdfast_objstore_proto::OsdId;
use holdfast_objstore_proto::disks::{DiskRecord, DiskReport, ErrorCounts, Opening};
use holdfast_objstore_proto::meta::{Command, MetaResult, Reply};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

const STORE_EVERY: Duration = Duration::from_secs(60);

pub struct DiskRecords {
    service: Arc<Service>,
    /// Loaded at the first use.
    state: Mutex<Option<State>>,
    /// Keeps the commits in order.
    storing: tokio::sync::Mutex<()>,
}

struct State {
    records: BTreeMap<OsdId, DiskRecord>,
    /// The records that differ from the metadata.
    changed: BTreeSet<OsdId>,
    /// When they are stored next.
    due: Instant,
}

impl DiskRecords {
    pub fn new(service: Arc<Service>) -> DiskRecords {
        DiskRecords { service, state: Mutex::default(), storing: Default::default() }
    }

    /// It never reads the database, whose disk may hang. An OSD without names and errors may have no record.
    pub fn loaded(&self) -> Option<BTreeMap<OsdId, DiskRecord>> {
        self.state.lock().as_ref().map(|state| state.records.clone())
    }

    /// The offline OSDs, and whether the rebuild of each is due.
    pub(crate) fn offline(&self, now_ns: u64) -> MetaResult<BTreeMap<OsdId, bool>> {
        self.with_state(|state| state.records.iter().filter_map(|(osd, record)| Some((*osd, record.offline_until_ns? <= now_ns))).collect())
    }

    /// Changes only memory.
    pub fn add(&self, reports: &[DiskReport]) -> MetaResult<()> {
        self.with_state(|state| {
            for report in reports {
                let before = state.records.get(&report.osd).cloned().unwrap_or_default();
                let mut record = DiskRecord { offline_until_ns: report.offline_until_ns, ..before.clone() };
                report.openings.iter().for_each(|opening| add_opening(&mut record, opening));
                if record.last.log_id != before.last.log_id
                    || record.last.drives != before.last.drives
                    || record.offline_until_ns != before.offline_until_ns
                {
                    state.due = Instant::now();
                }
                if record != before {
                    state.records.insert(report.osd, record);
                    state.changed.insert(report.osd);
                }
            }
        })
    }

    /// Sets the totals of an OSD to zero, durably.
    pub async fn clear(&self, osd: OsdId) -> MetaResult<()> {
        self.with_state(|state| {
            state.records.entry(osd).or_default().errors = ErrorCounts::default();
            state.changed.insert(osd);
        })?;
        self.store().await
    }

    /// Drops the records of removed OSDs, and stores the changes that are due.
    pub async fn maintain(&self, exists: impl Fn(OsdId) -> bool) -> MetaResult<()> {
        let is_due = self.with_state(|state| {
            state.changed.extend(state.records.extract_if(.., |osd, _| !exists(*osd)).map(|(osd, _)| osd));
            state.due <= Instant::now()
        })?;
        if is_due { self.store().await } else { Ok(()) }
    }

    /// Commits every change. Cancel-safe.
    pub async fn store(&self) -> MetaResult<()> {
        let _one = self.storing.lock().await;
        let begun = Instant::now();
        let changes: Vec<_> = self.with_state(|state| state.changed.iter().map(|osd| (*osd, state.records.get(osd).cloned())).collect())?;
        if changes.is_empty() {
            return Ok(());
        }
        // A refused commit is not repeated sooner either.
        self.with_state(|state| state.due = begun + STORE_EVERY)?;
        if let Reply::Error(error) = self.service.propose(Command::SetDiskRecords(changes.clone())).await? {
            return Err(error);
        }
        self.with_state(|state| {
            for (osd, stored) in changes {
                if state.records.get(&osd) == stored.as_ref() {
                    state.changed.remove(&osd);
                }
            }
        })
    }

    fn with_state<T>(&self, use_state: impl FnOnce(&mut State) -> T) -> MetaResult<T> {
        if let Some(state) = &mut *self.state.lock() {
            return Ok(use_state(state));
        }
        let records = self.service.read(holdfast_meta_core::disks::records)?;
        Ok(use_state(self.state.lock().get_or_insert(State { records, changed: BTreeSet::new(), due: Instant::now() })))
    }
}

/// Adds the errors that the record does not include yet. A restart without errors changes nothing.
fn add_opening(DiskRecord { last, errors, .. }: &mut DiskRecord, seen: &Opening) {
    if seen.log_id != last.log_id {
        *last = Opening::default();
        *errors = ErrorCounts::default();
    }
    if seen.epoch < last.epoch || seen.errors == ErrorCounts::default() && seen.drives == last.drives {
        return;
    }
    let mut counted = if seen.epoch == last.epoch { last.errors } else { ErrorCounts::default() };
    for (total, counted, seen) in [
        (&mut errors.read, &mut counted.read, seen.errors.read),
        (&mut errors.write, &mut counted.write, seen.errors.write),
        (&mut errors.checksum, &mut counted.checksum, seen.errors.checksum),
    ] {
        *total = total.saturating_add(seen.saturating_sub(*counted));
        *counted = seen.max(*counted);
    }
    *last = Opening { errors: counted, ..seen.clone() };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_error_counts_once_until_the_osd_is_replaced() {
        let mut record = DiskRecord::default();
        // The log, the epoch and the count of a report, and the total after it.
        let reports = [(1, 1, 3, 3), (1, 1, 3, 3), (1, 1, 2, 3), (1, 1, 4, 4), (1, 2, 0, 4), (1, 3, 1, 5), (1, 1, 4, 5), (2, 1, 0, 0)];
        for (log, epoch, read, total) in reports {
            let errors = ErrorCounts { read, ..ErrorCounts::default() };
            add_opening(&mut record, &Opening { log_id: [log; 16], epoch, drives: Vec::new(), errors });
            assert_eq!(record.errors.read, total);
        }
    }
}
