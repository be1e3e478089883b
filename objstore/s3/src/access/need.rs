//! What a request needs: an action on a bucket or an object, taken from the operation's input.

use crate::policy::Action;
use s3s::dto::{AccessControlPolicy, CopySource, ObjectLockLegalHold, ObjectLockRetention, TagSet};

pub struct Need<'a> {
    pub action: Action,
    pub bucket: &'a str,
    pub key: Option<&'a str>,
    pub version: Option<&'a str>,
    pub kind: Kind<'a>,
    /// The source of a copy.
    pub source: Option<&'a CopySource>,
}

/// Where the request's condition values and further actions come from.
#[derive(Clone, Copy)]
pub enum Kind<'a> {
    Plain,
    /// The request names no existing bucket, so only the key's policies apply.
    Service,
    /// GetObject or HeadObject, which the object's ACL can open.
    Content {
        with_body: bool,
    },
    Listing {
        prefix: Option<&'a str>,
        delimiter: Option<&'a str>,
        max_keys: Option<i32>,
    },
    /// The headers describe the object.
    NewObject,
    NewUpload,
    /// The headers that began the upload describe the object.
    Part {
        upload: &'a str,
        completes: bool,
    },
    /// The operation checks each key with `Access::check_deletion`.
    Batch,
    /// AbortMultipartUpload or ListParts, which the upload's initiator may always send.
    Upload(&'a str),
    /// The body will give values to condition keys, but has not been read. The operation is authorized again with them.
    Unread,
    Acl(Option<&'a AccessControlPolicy>),
    Tags(&'a TagSet),
    Retention(Option<&'a ObjectLockRetention>),
    LegalHold(Option<&'a ObjectLockLegalHold>),
}

impl<'a> Need<'a> {
    pub fn bucket(action: Action, bucket: &'a str, kind: Kind<'a>) -> Self {
        Self { action, bucket, key: None, version: None, kind, source: None }
    }

    pub fn object(action: Action, bucket: &'a str, key: &'a str, version: Option<&'a str>, kind: Kind<'a>) -> Self {
        Self { action: action.with_version(version), bucket, key: Some(key), version, kind, source: None }
    }
}

/// The [`Need`] of an operation's input under a rule of the operation table.
macro_rules! need {
    (@bucket $i:expr, $action:ident, $($kind:tt)+) => {
        $crate::access::need::Need::bucket($crate::policy::Action::$action, &$i.bucket, $crate::access::need::Kind::$($kind)+)
    };
    (@key $i:expr, $action:ident, $version:expr, $($kind:tt)+) => {
        $crate::access::need::Need::object(
            $crate::policy::Action::$action, &$i.bucket, &$i.key, $version, $crate::access::need::Kind::$($kind)+
        )
    };
    (any_key, $i:expr) => {
        $crate::access::need::Need::bucket($crate::policy::Action::ListAllMyBuckets, "", $crate::access::need::Kind::Service)
    };
    // rclone and restic send CreateBucket before they upload, so a key may create every bucket that it may write to.
    (new_bucket, $i:expr) => { need!(@bucket $i, CreateBucket, Service) };
    (bucket, $i:expr, $action:ident) => { need!(@bucket $i, $action, Plain) };
    (bucket_acl, $i:expr) => { need!(@bucket $i, PutBucketAcl, Acl($i.access_control_policy.as_ref())) };
    (head_bucket, $i:expr) => { need!(@bucket $i, ListBucket, Plain) };
    (listing, $i:expr, $action:ident) => {
        need!(@bucket $i, $action, Listing { prefix: $i.prefix.as_deref(), delimiter: $i.delimiter.as_deref(), max_keys: $i.max_keys })
    };
    (uploads, $i:expr) => {
        need!(@bucket $i, ListBucketMultipartUploads, Listing { prefix: $i.prefix.as_deref(), delimiter: $i.delimiter.as_deref(), max_keys: None })
    };
    (batch, $i:expr) => { need!(@bucket $i, DeleteObject, Batch) };
    (object, $i:expr, $action:ident) => { need!(@key $i, $action, $i.version_id.as_deref(), Plain) };
    (content, $i:expr) => { need!(@key $i, GetObject, $i.version_id.as_deref(), Content { with_body: true }) };
    (head, $i:expr) => { need!(@key $i, GetObject, $i.version_id.as_deref(), Content { with_body: false }) };
    (object_acl, $i:expr) => { need!(@key $i, PutObjectAcl, $i.version_id.as_deref(), Acl($i.access_control_policy.as_ref())) };
    (object_tags, $i:expr) => { need!(@key $i, PutObjectTagging, $i.version_id.as_deref(), Tags(&$i.tagging.tag_set)) };
    (retention, $i:expr) => { need!(@key $i, PutObjectRetention, $i.version_id.as_deref(), Retention($i.retention.as_ref())) };
    (legal_hold, $i:expr) => { need!(@key $i, PutObjectLegalHold, $i.version_id.as_deref(), LegalHold($i.legal_hold.as_ref())) };
    (new_object, $i:expr) => { need!(@key $i, PutObject, None, NewObject) };
    (copy, $i:expr) => { $crate::access::need::Need { source: Some(&$i.copy_source), ..need!(new_object, $i) } };
    (new_upload, $i:expr) => { need!(@key $i, PutObject, None, NewUpload) };
    (upload, $i:expr, $action:ident) => { need!(@key $i, $action, None, Upload(&$i.upload_id)) };
    (part, $i:expr) => { need!(@key $i, PutObject, None, Part { upload: &$i.upload_id, completes: false }) };
    (part_copy, $i:expr) => { $crate::access::need::Need { source: Some(&$i.copy_source), ..need!(part, $i) } };
    (completion, $i:expr) => { need!(@key $i, PutObject, None, Part { upload: &$i.upload_id, completes: true }) };
}
pub(crate) use need;
