//! Snapshot schedules. A schedule takes one snapshot in each interval since the epoch.
//!
//! A snapshot expires only when it is older than the retention, by the trusted time, and enough newer ones exist. An outage or a wrong
//! clock that lasts therefore removes no more snapshots than it adds.

use super::Snapshot;
use crate::commands::bucket;
use crate::state::fail::{Done, invalid};
use crate::state::kv::rows;
use crate::state::limits::{SCHEDULED_SNAPSHOTS_MAX, SCHEDULES_MAX, SNAPSHOTS_MAX};
use crate::state::record::{decode, encode, load};
use crate::state::tx::Tx;
use crate::state::{keys, level};
use crate::{KvRead, StateError};
use holdfast_objstore_proto::BucketId;
use holdfast_objstore_proto::meta::{MetaError, MetaResult, TimeNs};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

const SECOND_NS: TimeNs = 1_000_000_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schedule {
    pub bucket: BucketId,
    pub every_ns: TimeNs,
    pub keep_ns: TimeNs,
    /// The interval of the last snapshot.
    pub taken: Option<i64>,
}

impl Schedule {
    /// The current interval, if it has no snapshot yet.
    pub fn due(&self, now: TimeNs) -> Option<i64> {
        Some(now / self.every_ns.max(1)).filter(|interval| Some(*interval) != self.taken)
    }

    /// The number of snapshots that are kept whatever their age.
    fn count(&self) -> u64 {
        self.keep_ns.unsigned_abs().div_ceil(self.every_ns.unsigned_abs().max(1))
    }
}

/// All schedules, by bucket and interval.
pub fn schedules(kv: &(impl KvRead + ?Sized)) -> Result<Vec<Schedule>, StateError> {
    rows(kv, &[keys::SCHEDULE], &[keys::SCHEDULE + 1], usize::MAX)?.iter().map(|(_, value)| decode(value)).collect()
}

/// The snapshots of a schedule that are due for deletion.
pub fn expired(kv: &(impl KvRead + ?Sized), schedule: &Schedule, now: TimeNs) -> Result<Vec<Snapshot>, StateError> {
    let (time, every) = (crate::read::for_expiry(kv, now)?, schedule.every_ns.max(1));
    // The start of the next interval, so that a snapshot which was taken a moment late does not stay for a whole further one.
    let horizon = (time - time % every).saturating_add(every);
    let all = super::list(kv, schedule.bucket, u64::MAX, usize::MAX)?.into_iter();
    let surplus = all.filter(|snapshot| snapshot.every_ns == Some(schedule.every_ns)).skip(schedule.count() as usize);
    Ok(surplus.filter(|snapshot| horizon.saturating_sub(snapshot.created) >= schedule.keep_ns).collect())
}

pub(super) fn set(tx: &mut Tx, bucket: BucketId, every_ns: TimeNs, keep_ns: Option<TimeNs>) -> Done<()> {
    bucket::by_id(tx, bucket)?;
    let old: Option<Schedule> = load(tx, &keys::schedule(bucket, every_ns))?;
    let Some(keep_ns) = keep_ns else {
        old.ok_or(MetaError::NotFound)?;
        tx.delete(keys::schedule(bucket, every_ns));
        return Ok(());
    };
    let schedule = Schedule { bucket, every_ns, keep_ns, taken: old.and_then(|old| old.taken) };
    if every_ns < SECOND_NS || every_ns % SECOND_NS != 0 || keep_ns < every_ns {
        return invalid("the interval must be a whole number of seconds, and the retention at least one interval");
    }
    if schedule.count() > SCHEDULED_SNAPSHOTS_MAX {
        return invalid(format!("a schedule keeps at most {SCHEDULED_SNAPSHOTS_MAX} snapshots; add one with a longer interval instead"));
    }
    if old.is_none() && schedules(tx)?.len() >= SCHEDULES_MAX {
        return invalid(format!("the cluster already has {SCHEDULES_MAX} schedules"));
    }
    if level::has_level_4(tx)? {
        check_capacity(tx, bucket, every_ns, keep_ns)??;
    }
    tx.put(keys::schedule(bucket, every_ns), encode(&schedule));
    Ok(())
}

/// Refuses a schedule that would take the cluster over its limit on snapshots. Keeping fewer snapshots than before is always allowed.
fn check_capacity(kv: &dyn KvRead, bucket: BucketId, every_ns: TimeNs, keep_ns: TimeNs) -> Result<MetaResult<()>, StateError> {
    let mut counts: BTreeMap<_, _> = schedules(kv)?.iter().map(|other| ((other.bucket, other.every_ns), other.count())).collect();
    let wanted = Schedule { bucket, every_ns, keep_ns, taken: None }.count();
    // `set` has a better message for a schedule that is too large by itself.
    if counts.insert((bucket, every_ns), wanted).is_some_and(|old| old >= wanted) || wanted > SCHEDULED_SNAPSHOTS_MAX {
        return Ok(Ok(()));
    }
    check_total(kv, &counts, wanted)
}

/// Whether the cluster has room for the schedules of a new bucket, each of which keeps this many snapshots.
pub fn check_new_schedules(kv: &dyn KvRead, kept: &[u64]) -> Result<MetaResult<()>, StateError> {
    let mut counts: BTreeMap<_, _> = schedules(kv)?.iter().map(|other| ((other.bucket, other.every_ns), other.count())).collect();
    if counts.len() + kept.len() > SCHEDULES_MAX {
        return Ok(Err(MetaError::Invalid(format!("a cluster has at most {SCHEDULES_MAX} schedules, and {} exist", counts.len()))));
    }

    let wanted = kept.iter().map(|count| SCHEDULED_SNAPSHOTS_MAX.min(*count)).sum::<u64>();
    // No bucket has the id 0.
    counts.insert((BucketId(0), 0), wanted);
    if wanted == 0 { Ok(Ok(())) } else { check_total(kv, &counts, wanted) }
}

/// `counts` has the snapshots that each schedule keeps, and includes the `wanted` ones.
fn check_total(kv: &dyn KvRead, counts: &BTreeMap<(BucketId, TimeNs), u64>, wanted: u64) -> Result<MetaResult<()>, StateError> {
    let mut others = counts.values().sum::<u64>() - wanted;
    for (_, value) in rows(kv, &[keys::SNAPSHOT], &[keys::SNAPSHOT + 1], usize::MAX)? {
        let snapshot: Snapshot = decode(&value)?;
        others += u64::from(snapshot.every_ns.is_none_or(|every_ns| !counts.contains_key(&(snapshot.bucket, every_ns))));
    }
    if others + wanted <= SNAPSHOTS_MAX + crate::commands::replication::point_allowance(kv)? {
        return Ok(Ok(()));
    }
    Ok(Err(MetaError::Invalid(format!(
        "this schedule would keep {wanted} snapshots, but a cluster can have {SNAPSHOTS_MAX} and other schedules and snapshots take \
         {others}; shorten a retention or delete snapshots"
    ))))
}

/// Whether the schedule has all the snapshots that it keeps.
pub(super) fn is_filled(kv: &dyn KvRead, schedule: &Schedule) -> Result<bool, StateError> {
    let all = super::list(kv, schedule.bucket, u64::MAX, usize::MAX)?;
    Ok(all.iter().filter(|snapshot| snapshot.every_ns == Some(schedule.every_ns)).count() as u64 >= schedule.count())
}

/// `NotFound` if the schedule was removed meanwhile.
pub(super) fn taken(tx: &mut Tx, bucket: BucketId, every_ns: TimeNs, interval: i64) -> Done<Schedule> {
    let schedule: Schedule = load(tx, &keys::schedule(bucket, every_ns))?.ok_or(MetaError::NotFound)?;
    tx.put(keys::schedule(bucket, every_ns), encode(&Schedule { taken: Some(interval), ..schedule }));
    Ok(schedule)
}

pub(crate) fn remove_all(tx: &mut Tx, bucket: BucketId) -> Done<()> {
    for (key, _) in rows(tx, &keys::schedule(bucket, 0), &keys::schedule(bucket, -1), usize::MAX)? {
        tx.delete(key);
    }
    Ok(())
}
