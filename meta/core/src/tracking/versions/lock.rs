//! The rules of object lock: retention and legal holds.

use super::{Settings, trusted_time};
use crate::KvRead;
use crate::state::fail::{Done, invalid};
use holdfast_objstore_proto::BucketId;
use holdfast_objstore_proto::meta::{
    DAY_NS, Governance, LOCK_HEADER, MetaError, ObjectInfo, ObjectLock, Retention, RetentionMode, RetentionPeriod, TimeNs,
};

const NS_PER_MS: i64 = 1_000_000;

/// A year counts as 365.25 days, rounded up, so the period is never shorter than on the calendar.
pub(crate) fn days(period: RetentionPeriod) -> Done<i64> {
    match period {
        RetentionPeriod::Days(days @ 1..=36_500) => Ok(days.into()),
        RetentionPeriod::Years(years @ 1..=100) => Ok((years * 1461).div_ceil(4).into()),
        _ => invalid("a default retention lasts from 1 day to 100 years"),
    }
}

/// The lock that the record of a new object asks for.
fn requested(info: &ObjectInfo, settings: &Settings) -> Done<ObjectLock> {
    match info.headers.iter().find(|(name, _)| name == LOCK_HEADER) {
        None => Ok(ObjectLock::default()),
        Some(_) if !settings.has_lock => Err(MetaError::NoObjectLock.into()),
        Some((_, json)) => serde_json::from_str(json).or_else(|_| invalid("not an object lock")),
    }
}

/// Checks the lock that a PUT or a new upload asks for. The date may have passed by the time that the upload is completed.
pub(crate) fn check_requested(kv: &impl KvRead, bucket: BucketId, info: &ObjectInfo, now: TimeNs) -> Done<()> {
    if info.headers.iter().any(|(name, _)| name == LOCK_HEADER) {
        check_date(requested(info, &Settings::of(kv, bucket)?)?.retention, now)?;
    }
    Ok(())
}

fn check_date(retention: Option<Retention>, now: TimeNs) -> Done<()> {
    if retention.is_some_and(|retention| retention.until_ms <= now / NS_PER_MS) {
        return invalid("the retain-until date must be in the future");
    }
    Ok(())
}

/// The lock of a new version: the requested one, with the bucket's default if it names no retention.
pub(crate) fn for_new_version(kv: &impl KvRead, settings: &Settings, info: &ObjectInfo, now: TimeNs) -> Done<ObjectLock> {
    let mut lock = requested(info, settings)?;
    if let (None, Some(default)) = (lock.retention, settings.default_retention) {
        let until_ms = trusted_time::for_start(kv, now)? / NS_PER_MS + days(default.period)? * (DAY_NS / NS_PER_MS);
        lock.retention = Some(Retention { mode: default.mode, until_ms });
    }
    Ok(lock)
}

/// The retention, if it still holds against this request.
fn binding(kv: &(impl KvRead + ?Sized), lock: &ObjectLock, governance: Governance, now: TimeNs) -> Done<Option<Retention>> {
    match lock.retention {
        Some(Retention { mode: RetentionMode::Governance, .. }) if governance == Governance::Bypass => Ok(None),
        Some(retention) if retention.until_ms > trusted_time::for_expiry(kv, now)? / NS_PER_MS => Ok(Some(retention)),
        _ => Ok(None),
    }
}

fn locked<T>(retention: Retention, now: TimeNs) -> Done<T> {
    let why = match retention.mode {
        _ if retention.until_ms <= now / NS_PER_MS => "retention that ends once the cluster has run for a day since its clock jumped",
        RetentionMode::Governance => "governance retention",
        RetentionMode::Compliance => "compliance retention",
    };
    Err(MetaError::Locked(why.into()).into())
}

pub(crate) fn check_removal(kv: &(impl KvRead + ?Sized), lock: &ObjectLock, governance: Governance, now: TimeNs) -> Done<()> {
    if lock.legal_hold == Some(true) {
        return Err(MetaError::Locked("a legal hold".into()).into());
    }
    binding(kv, lock, governance, now)?.map_or(Ok(()), |retention| locked(retention, now))
}

/// While a retention holds, it can only be extended in the same mode.
pub(crate) fn check_replacement(
    kv: &impl KvRead,
    lock: &ObjectLock,
    new: Option<Retention>,
    governance: Governance,
    now: TimeNs,
) -> Done<()> {
    check_date(new, now)?;
    match binding(kv, lock, governance, now)? {
        Some(old) if new.is_none_or(|new| new.mode != old.mode || new.until_ms < old.until_ms) => locked(old, now),
        _ => Ok(()),
    }
}
