//! Where MinIO decides a request differently from AWS. A policy of this dialect never allows what MinIO refuses.
//!
//! `tests/e2e/s3/test_s3_minio_rights.py` compares these rules with a real MinIO.

#[cfg(test)]
mod tests;
pub mod translate;

use super::action::Action;
use super::context::{self, Context};
use super::pattern::Pattern;

/// Actions that no request needs here, so naming one neither allows nor denies anything. `s3:ListBucket` decides HeadBucket.
pub(super) const UNUSED_ACTIONS: [&str; 5] =
    ["ListenNotification", "ForceDeleteBucket", "PutObjectFanOut", "ResetBucketReplicationState", "HeadBucket"];

/// The condition keys that have other values in MinIO. A request's context holds those values under [`own_key`].
const KEYS: [&str; 18] = [
    context::REFERER,
    context::USER_AGENT,
    context::PRINCIPAL_TYPE,
    context::AUTH_TYPE,
    context::SIGNATURE_VERSION,
    context::SIGNATURE_AGE,
    context::CONTENT_SHA256,
    context::VERSION_ID,
    context::STORAGE_CLASS,
    context::COPY_SOURCE,
    context::METADATA_DIRECTIVE,
    context::LOCK_MODE,
    context::LEGAL_HOLD,
    context::RETAIN_UNTIL,
    context::RETENTION_DAYS,
    context::ENCRYPTION,
    context::KMS_KEY,
    context::CUSTOMER_ALGORITHM,
];

/// The name of MinIO's value of a condition key. The key of a tag keeps its case there.
pub fn own_key(key: &str) -> String {
    format!("minio/{key}")
}

pub fn is_about_tags(key: &str) -> bool {
    key == context::REQUEST_TAG_KEYS || key.starts_with(context::REQUEST_TAG) || key.starts_with(context::EXISTING_TAG)
}

/// Where a context holds MinIO's value of the condition key `name`.
pub(super) fn key_of(name: &str) -> String {
    let key = match name.split_once('/') {
        Some((start, tag)) => format!("{}/{tag}", start.to_lowercase()),
        None => name.to_lowercase(),
    };
    if KEYS.contains(&key.as_str()) || is_about_tags(&key) { own_key(&key) } else { key }
}

/// Whether a request that needs `action` on AWS passes, given the actions that the sender's policies allow.
pub fn permits(action: Action, is_allowed: impl Fn(Action) -> bool) -> bool {
    match action {
        Action::ListBucketVersions => is_allowed(action) || is_allowed(Action::ListBucket),
        Action::GetObjectVersionAttributes => is_allowed(action) && is_allowed(Action::GetObjectVersion),
        // MinIO governs these settings by the actions for a bucket's policy, or lacks them. Each can open a bucket as a policy does.
        Action::PutBucketAcl
        | Action::PutObjectAcl
        | Action::PutObjectVersionAcl
        | Action::PutBucketPublicAccessBlock
        | Action::PutBucketOwnershipControls => is_allowed(action.without_version()) && is_allowed(Action::PutBucketPolicy),
        Action::GetBucketAcl | Action::GetObjectAcl | Action::GetObjectVersionAcl => is_allowed(Action::GetBucketPolicy),
        Action::GetBucketWebsite | Action::GetBucketLogging | Action::GetBucketRequestPayment | Action::GetAccelerateConfiguration => {
            is_allowed(Action::GetBucketPolicy)
        }
        _ => is_allowed(action.without_version()),
    }
}

/// Whether the pattern matches `bucket` or `bucket/key`. `None` if only MinIO's matching of single bytes could tell.
pub(super) fn covers(pattern: &Pattern, resource: &str, context: &Context) -> Option<bool> {
    if pattern.depends_on_bytes(resource) {
        return None;
    }
    // Wildcards see a bucket with a slash at its end. A pattern without them ignores such a slash.
    Some(match (pattern.has_wildcard(), resource.contains('/')) {
        (true, true) => pattern.matches(resource, context),
        (true, false) => pattern.matches(&format!("{resource}/"), context),
        (false, true) => pattern.matches(resource, context) || pattern.matches(resource.trim_end_matches('/'), context),
        (false, false) => pattern.matches(resource, context) || pattern.matches(&format!("{resource}/"), context),
    })
}
