//! Refuses requests for operations that are not implemented.
//!
//! S3 selects an operation by query parameters called subresources. s3s ignores a subresource that it does not know, so it would run
//! `PUT /bucket/key?encryption` as PutObject. A write therefore passes only if all its parameters belong to one implemented operation.
//! A read may carry unknown parameters, such as cache busters, but no subresource of another operation.

use super::document::{Document, Limits};
use super::query::Query;
use crate::policy::Action;
use crate::service::Timed;
use hyper::Method;
use s3s::{S3Result, s3_error};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BodyKind {
    None,
    Object,
    Xml(Document),
}

macro_rules! xml {
    ($operation:ident, $action:ident, $limits:ident) => {
        BodyKind::Xml(Document { operation: Timed::$operation, action: Action::$action, limits: Limits::$limits })
    };
}

#[derive(Clone, Copy, PartialEq)]
enum Target {
    Service,
    Bucket,
    Object,
}

/// Every implemented write: method, target, the exact parameters in sorted order, and the body.
const WRITES: &[(&str, Target, &[&str], BodyKind)] = &[
    ("PUT", Target::Bucket, &[], xml!(create_bucket, CreateBucket, SETTING)),
    ("DELETE", Target::Bucket, &[], BodyKind::None),
    ("POST", Target::Bucket, &["delete"], xml!(delete_objects, DeleteObject, KEYS)),
    ("PUT", Target::Bucket, &["acl"], xml!(put_bucket_acl, PutBucketAcl, SETTING)),
    ("PUT", Target::Bucket, &["cors"], xml!(put_bucket_cors, PutBucketCors, SETTING)),
    ("DELETE", Target::Bucket, &["cors"], BodyKind::None),
    ("PUT", Target::Bucket, &["encryption"], xml!(put_bucket_encryption, PutEncryptionConfiguration, SETTING)),
    ("DELETE", Target::Bucket, &["encryption"], BodyKind::None),
    ("PUT", Target::Bucket, &["policy"], xml!(put_bucket_policy, PutBucketPolicy, POLICY)),
    ("DELETE", Target::Bucket, &["policy"], BodyKind::None),
    ("PUT", Target::Bucket, &["publicAccessBlock"], xml!(put_public_access_block, PutBucketPublicAccessBlock, SETTING)),
    ("DELETE", Target::Bucket, &["publicAccessBlock"], BodyKind::None),
    ("PUT", Target::Bucket, &["ownershipControls"], xml!(put_bucket_ownership_controls, PutBucketOwnershipControls, SETTING)),
    ("DELETE", Target::Bucket, &["ownershipControls"], BodyKind::None),
    ("PUT", Target::Bucket, &["tagging"], xml!(put_bucket_tagging, PutBucketTagging, SETTING)),
    ("DELETE", Target::Bucket, &["tagging"], BodyKind::None),
    ("PUT", Target::Bucket, &["notification"], xml!(put_bucket_notification_configuration, PutBucketNotification, SETTING)),
    ("PUT", Target::Bucket, &["versioning"], xml!(put_bucket_versioning, PutBucketVersioning, SETTING)),
    ("PUT", Target::Bucket, &["object-lock"], xml!(put_object_lock_configuration, PutBucketObjectLockConfiguration, SETTING)),
    ("PUT", Target::Bucket, &["lifecycle"], xml!(put_bucket_lifecycle_configuration, PutLifecycleConfiguration, LIFECYCLE)),
    ("DELETE", Target::Bucket, &["lifecycle"], BodyKind::None),
    ("PUT", Target::Object, &["retention"], xml!(put_object_retention, PutObjectRetention, SETTING)),
    ("PUT", Target::Object, &["retention", "versionId"], xml!(put_object_retention, PutObjectRetention, SETTING)),
    ("PUT", Target::Object, &["legal-hold"], xml!(put_object_legal_hold, PutObjectLegalHold, SETTING)),
    ("PUT", Target::Object, &["legal-hold", "versionId"], xml!(put_object_legal_hold, PutObjectLegalHold, SETTING)),
    ("PUT", Target::Object, &["acl"], xml!(put_object_acl, PutObjectAcl, SETTING)),
    ("PUT", Target::Object, &["acl", "versionId"], xml!(put_object_acl, PutObjectAcl, SETTING)),
    ("PUT", Target::Object, &["tagging"], xml!(put_object_tagging, PutObjectTagging, SETTING)),
    ("PUT", Target::Object, &["tagging", "versionId"], xml!(put_object_tagging, PutObjectTagging, SETTING)),
    ("DELETE", Target::Object, &["tagging"], BodyKind::None),
    ("DELETE", Target::Object, &["tagging", "versionId"], BodyKind::None),
    ("PUT", Target::Object, &[], BodyKind::Object),
    ("PUT", Target::Object, &["partNumber", "uploadId"], BodyKind::Object),
    ("DELETE", Target::Object, &[], BodyKind::None),
    ("DELETE", Target::Object, &["versionId"], BodyKind::None),
    ("DELETE", Target::Object, &["uploadId"], BodyKind::None),
    ("POST", Target::Object, &["uploads"], BodyKind::None),
    ("POST", Target::Object, &["uploadId"], xml!(complete_multipart_upload, PutObject, PARTS)),
];

/// The parameters that s3s knows in a read of a bucket. It answers 501 itself for the operations among them that are not implemented.
const BUCKET_PARAMETERS: &str = "accelerate acl analytics cors encryption intelligent-tiering inventory lifecycle location logging \
    metadataTable metrics notification object-lock ownershipControls policy policyStatus publicAccessBlock replication requestPayment \
    session tagging uploads versioning versions website id list-type prefix delimiter marker max-keys max-uploads encoding-type \
    continuation-token start-after fetch-owner key-marker version-id-marker upload-id-marker";
const SERVICE_PARAMETERS: &str = "prefix continuation-token max-buckets bucket-region";
/// Subresources of AWS and MinIO that have a value.
const WITH_VALUE: &str = "events replication-metrics max-directory-buckets";
/// Links to objects often carry parameters of their own, so only these select another operation.
const OF_OBJECTS: &str = "annotation encryption lambdaArn renameObject restore select uploads";

/// Whether a parameter of a read selects an operation that s3s would take for a listing or a download.
fn is_unknown_subresource(target: Target, name: &str, value: &str) -> bool {
    let is_in = |names: &str| names.split(' ').any(|listed| listed == name);
    // A subresource is a name without a value. A cache buster has a value, or is a number.
    let is_subresource = is_in(WITH_VALUE) || value.is_empty() && name.starts_with(|first: char| first.is_ascii_alphabetic());
    match target {
        Target::Service => is_subresource && !is_in(SERVICE_PARAMETERS),
        Target::Bucket => is_subresource && !is_in(BUCKET_PARAMETERS),
        Target::Object => is_in(OF_OBJECTS),
    }
}

fn target(path: &str) -> Target {
    // s3s decodes the path before it splits it.
    let path = path.strip_prefix('/').unwrap_or(path).replace("%2F", "/").replace("%2f", "/");
    match path.split_once('/') {
        None if path.is_empty() => Target::Service,
        None | Some((_, "")) => Target::Bucket,
        Some(_) => Target::Object,
    }
}

/// Returns the kind of body that the requested operation takes, or NotImplemented.
pub fn check(method: &Method, path: &str, query: &Query<'_>) -> S3Result<BodyKind> {
    let target = target(path);
    // S3 leaves names that begin with `x-` to clients. The SDKs send `x-id`.
    let mut names: Vec<&str> = query.operation_parameters().filter(|name| !name.starts_with("x-") && !name.starts_with("X-")).collect();
    names.sort_unstable();
    let kind = if method == Method::GET || method == Method::HEAD {
        // s3s would answer with the list of parts, or with the completed object.
        let reads_a_part = target == Target::Object && names.contains(&"uploadId") && names.contains(&"partNumber");
        let is_unknown = names.iter().any(|name| is_unknown_subresource(target, name, query.get(name).unwrap_or("")));
        (!reads_a_part && !is_unknown).then_some(BodyKind::None)
    } else if query.values("versionId").contains(&"") {
        // A script with an empty variable would otherwise change or destroy the current version.
        return Err(s3_error!(InvalidArgument, "The parameter versionId cannot be empty."));
    } else {
        WRITES.iter().find(|write| (write.0, write.1, write.2) == (method.as_str(), target, &names[..])).map(|write| write.3)
    };
    kind.ok_or_else(|| s3_error!(NotImplemented, "{method} with the parameters [{}] is not implemented.", names.join(", ")))
}
