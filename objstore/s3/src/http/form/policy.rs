//! Checks the fields of a form against its signed policy.

use super::multipart::Fields;
use s3s::post_policy::{PostPolicy, PostPolicyCondition};
use s3s::{S3Error, S3Result, s3_error};
use std::ops::RangeInclusive;
use time::OffsetDateTime;

fn denied(why: String) -> S3Error {
    s3_error!(AccessDenied, "The form does not meet its policy: {why}.")
}

/// A checksum can only make an upload fail, so it needs no condition.
fn needs_condition(field: &str) -> bool {
    !matches!(field, "policy" | "signature" | "awsaccesskeyid" | "x-amz-signature")
        && !field.starts_with("x-ignore-")
        && !field.starts_with("x-amz-checksum-")
}

pub fn parse(base64: &str) -> S3Result<PostPolicy> {
    PostPolicy::from_base64(base64).map_err(|e| s3_error!(InvalidPolicyDocument, "The policy cannot be read: {e}."))
}

/// Returns the file sizes that the policy allows. `fields` includes the bucket. A missing field counts as empty.
pub fn check(policy: &PostPolicy, fields: &Fields, now: OffsetDateTime) -> S3Result<RangeInclusive<u64>> {
    if OffsetDateTime::from(policy.expiration.clone()) <= now {
        return Err(denied("the policy has expired".into()));
    }

    let value_of = |field: &str| fields.get(field).map_or("", String::as_str);
    let (mut sizes, mut covered) = (0..=u64::MAX, Vec::new());
    for condition in &policy.conditions {
        let (field, holds) = match condition {
            PostPolicyCondition::Eq { field, value } => (field, value_of(field) == value),
            // A browser uses the last type of a list, so every type must match.
            PostPolicyCondition::StartsWith { field, prefix } if field == "content-type" => {
                (field, value_of(field).split(',').all(|item| item.trim_start().starts_with(prefix)))
            }
            PostPolicyCondition::StartsWith { field, prefix } => (field, value_of(field).starts_with(prefix)),
            PostPolicyCondition::ContentLengthRange { min, max } => {
                sizes = *min.max(sizes.start())..=*max.min(sizes.end());
                continue;
            }
        };
        if !holds {
            return Err(denied(format!("the condition on {field} does not hold")));
        }
        covered.push(field);
    }

    match fields.keys().find(|field| needs_condition(field) && !covered.contains(field)) {
        Some(field) => Err(denied(format!("the policy has no condition on {field}"))),
        None => Ok(sizes),
    }
}
