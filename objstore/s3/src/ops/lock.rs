//! Object lock: a bucket's configuration, and the retention and legal hold of a version.

use crate::access::{Access, Caller};
use crate::door::Inner;
use crate::{error, lock, versioning};
use holdfast_objstore_proto::meta::{self, MetaError, ObjectLock, ProtectionChange, RetentionMode, RetentionPeriod, VersionChange};
use s3s::dto::*;
use s3s::{S3Error, S3Request, S3Response, S3Result, s3_error};

fn mode(given: Option<&ObjectLockRetentionMode>) -> S3Result<RetentionMode> {
    given.and_then(|mode| lock::mode(mode.as_str())).ok_or_else(|| s3_error!(MalformedXML, "Mode is GOVERNANCE or COMPLIANCE."))
}

fn shown_mode(mode: RetentionMode) -> Option<ObjectLockRetentionMode> {
    Some(ObjectLockRetentionMode::from_static(lock::mode_text(mode)))
}

pub async fn get_configuration(
    door: &Inner,
    r: S3Request<GetObjectLockConfigurationInput>,
) -> S3Result<S3Response<GetObjectLockConfigurationOutput>> {
    let protection = versioning::protection(door, &r.input.bucket).await?;
    if !protection.has_lock {
        return Err(error::custom("ObjectLockConfigurationNotFoundError", 404, "The bucket does not have object lock enabled.".into()));
    }
    let rule = protection.default_retention.map(|default| {
        let (days, years) = match default.period {
            RetentionPeriod::Days(days) => (Some(days as i32), None),
            RetentionPeriod::Years(years) => (None, Some(years as i32)),
        };
        ObjectLockRule { default_retention: Some(DefaultRetention { days, years, mode: shown_mode(default.mode) }) }
    });
    let configuration =
        ObjectLockConfiguration { object_lock_enabled: Some(ObjectLockEnabled::from_static(ObjectLockEnabled::ENABLED)), rule };
    Ok(S3Response::new(GetObjectLockConfigurationOutput { object_lock_configuration: Some(configuration) }))
}

pub async fn put_configuration(
    door: &Inner,
    r: S3Request<PutObjectLockConfigurationInput>,
) -> S3Result<S3Response<PutObjectLockConfigurationOutput>> {
    let configuration = r.input.object_lock_configuration.unwrap_or_default();
    if configuration.object_lock_enabled.is_none_or(|enabled| enabled.as_str() != ObjectLockEnabled::ENABLED) {
        return Err(s3_error!(MalformedXML, "ObjectLockEnabled must be Enabled. Object lock cannot be turned off."));
    }
    let default = configuration.rule.map(|rule| default_retention(&rule.default_retention.unwrap_or_default())).transpose()?;
    versioning::protect(door, &r.input.bucket, ProtectionChange::Lock(default)).await?;
    Ok(S3Response::new(Default::default()))
}

pub fn default_retention(given: &DefaultRetention) -> S3Result<meta::DefaultRetention> {
    let mode = mode(given.mode.as_ref())?;
    let period = match (given.days, given.years) {
        (Some(days @ 1..=36_500), None) => RetentionPeriod::Days(days as u32),
        (None, Some(years @ 1..=100)) => RetentionPeriod::Years(years as u32),
        (Some(_), Some(_)) | (None, None) => return Err(s3_error!(MalformedXML, "A default retention has either Days or Years.")),
        _ => return Err(error::custom("InvalidRetentionPeriod", 400, "A default retention lasts from 1 day to 100 years.".into())),
    };
    Ok(meta::DefaultRetention { mode, period })
}

async fn lock_of(door: &Inner, access: &Access, bucket: &str, key: &str, version: Option<&str>) -> S3Result<ObjectLock> {
    let object = super::record(door, bucket, key, version).await?;
    access.check_object(key, &object.info)?;
    object.lock.ok_or_else(|| error::meta(MetaError::NoObjectLock))
}

fn not_set(what: &str) -> S3Error {
    error::custom("NoSuchObjectLockConfiguration", 404, format!("The version has no {what}."))
}

async fn change(door: &Inner, caller: &Caller, bucket: &str, key: &str, version: Option<&str>, change: VersionChange) -> S3Result<()> {
    let bucket = door.bucket(&*door.session().await?, bucket).await?;
    versioning::change(door, caller, &bucket, key, versioning::parse_id(version)?, change).await.map(drop)
}

pub async fn get_retention(door: &Inner, r: S3Request<GetObjectRetentionInput>) -> S3Result<S3Response<GetObjectRetentionOutput>> {
    let i = r.input;
    let retention = lock_of(door, Access::of(&r.extensions)?, &i.bucket, &i.key, i.version_id.as_deref())
        .await?
        .retention
        .ok_or_else(|| not_set("retention"))?;
    let retention = ObjectLockRetention { mode: shown_mode(retention.mode), retain_until_date: Some(lock::until(&retention)) };
    Ok(S3Response::new(GetObjectRetentionOutput { retention: Some(retention) }))
}

/// An empty retention removes the present one.
pub async fn put_retention(door: &Inner, r: S3Request<PutObjectRetentionInput>) -> S3Result<S3Response<PutObjectRetentionOutput>> {
    let i = r.input;
    let retention = match i.retention {
        Some(ObjectLockRetention { mode: None, retain_until_date: None }) => None,
        Some(ObjectLockRetention { mode: given, retain_until_date: Some(until) }) => Some(lock::retention(mode(given.as_ref())?, until)),
        _ => return Err(s3_error!(MalformedXML, "A Retention has both Mode and RetainUntilDate, or neither.")),
    };
    let governance = Access::of(&r.extensions)?.governance(&i.key, i.version_id.as_deref(), None, i.bypass_governance_retention);
    change(door, Caller::of(&r.extensions), &i.bucket, &i.key, i.version_id.as_deref(), VersionChange::Retention { retention, governance })
        .await?;
    Ok(S3Response::new(Default::default()))
}

pub async fn get_hold(door: &Inner, r: S3Request<GetObjectLegalHoldInput>) -> S3Result<S3Response<GetObjectLegalHoldOutput>> {
    let i = r.input;
    let is_on = lock_of(door, Access::of(&r.extensions)?, &i.bucket, &i.key, i.version_id.as_deref())
        .await?
        .legal_hold
        .ok_or_else(|| not_set("legal hold"))?;
    let status = Some(ObjectLockLegalHoldStatus::from_static(lock::hold_text(is_on)));
    Ok(S3Response::new(GetObjectLegalHoldOutput { legal_hold: Some(ObjectLockLegalHold { status }) }))
}

pub async fn put_hold(door: &Inner, r: S3Request<PutObjectLegalHoldInput>) -> S3Result<S3Response<PutObjectLegalHoldOutput>> {
    let i = r.input;
    let is_on =
        i.legal_hold.and_then(|hold| lock::hold(hold.status?.as_str())).ok_or_else(|| s3_error!(MalformedXML, "Status is ON or OFF."))?;
    change(door, Caller::of(&r.extensions), &i.bucket, &i.key, i.version_id.as_deref(), VersionChange::LegalHold(is_on)).await?;
    Ok(S3Response::new(Default::default()))
}
