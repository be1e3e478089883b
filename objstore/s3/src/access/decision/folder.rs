//! What the console asks about a key: its own folders, and what it may do in a folder. Each later request is still authorized.
//!
//! A right is reported unless no name directly in the folder can have it. A Deny with a condition is left to the request.

use super::{Access, Grant, denied};
use crate::access::Caller;
use crate::access::need::{Kind, Need};
use crate::door::Inner;
use crate::policy::context::Context;
use crate::policy::{Action, Policy, Verdict};
use holdfast_objstore_proto::access::Dialect;
use holdfast_objstore_proto::meta::Shape;
use hyper::http::request::Parts;
use parking_lot::Mutex;
use s3s::S3Result;
use s3s::path::check_bucket_name;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Each costs a lookup of its bucket.
const OWN_FOLDERS_MAX: usize = 16;
/// As in the console's listings.
const PAGE_KEYS: i32 = 500;

/// The folders that policies name after the caller, and that the caller may list. The policy of `bucket` counts besides the key's.
pub async fn own_folders(door: &Inner, head: &Parts, bucket: Option<&str>) -> S3Result<Value> {
    let asked = listing_access(door, head, bucket).await?;
    let named: BTreeSet<String> = asked.policies().flat_map(|policy| policy.own_folders(asked.caller.sender(), &asked.facts)).collect();
    let mut places: Vec<(&str, &str)> = named.iter().filter_map(|folder| folder.split_once('/')).collect();
    places.retain(|(name, _)| check_bucket_name(name) && bucket.is_none_or(|wanted| wanted == *name));
    places.truncate(OWN_FOLDERS_MAX);

    let mut folders = Vec::new();
    for (name, prefix) in places {
        let access = listing_access(door, head, Some(name)).await?;
        let listing = Kind::Listing { prefix: Some(prefix), delimiter: Some("/"), max_keys: Some(PAGE_KEYS) };
        let facts = access.facts_of(&head.extensions, &head.headers, &Need::bucket(Action::ListBucket, name, listing));
        let grant = access.grant(Action::ListBucket, None, &facts, access.bucket_acl_allows(Action::ListBucket));
        if access.bucket.is_ok() && grant != Grant::None {
            folders.push(json!({ "bucket": name, "prefix": prefix }));
        }
    }
    Ok(folders.into())
}

/// Without a bucket, it has only the key's policies.
async fn listing_access(door: &Inner, head: &Parts, bucket: Option<&str>) -> S3Result<Access> {
    let caller = Caller::of(&head.extensions).clone();
    if caller.is_anonymous() {
        return Err(denied());
    }

    let name = bucket.unwrap_or_default();
    let found = if bucket.is_some() { door.rules.current(door, name, None).await? } else { None };
    let (bucket, rules) = match found {
        Some(found) => (Ok(found.bucket), found.rules),
        None => (Err(name.into()), Arc::default()),
    };
    let action = Action::ListBucket;
    let mut access = Access {
        caller,
        bucket,
        rules,
        facts: Context::default(),
        action,
        is_content: false,
        subject: None,
        source: None,
        object: Mutex::new(None),
    };
    access.facts = access.facts_of(&head.extensions, &head.headers, &Need::bucket(action, name, Kind::Plain));
    Ok(access)
}

pub async fn rights(door: &Inner, head: &Parts, name: &str, prefix: &str) -> S3Result<Value> {
    let access = listing_access(door, head, Some(name)).await?;
    let lists = |action| access.allows_listing(action, &head.extensions, &head.headers, prefix);
    Ok(json!({
        "read": access.might_allow_in(prefix, Action::GetObject, false),
        "write": access.might_allow_in(prefix, Action::PutObject, access.is_public_for_writes()),
        "delete": access.might_allow_in(prefix, Action::DeleteObject, access.is_public_for_writes()),
        "abort": access.might_allow_in(prefix, Action::AbortMultipartUpload, access.is_public_for_writes()),
        "versions": lists(Action::ListBucketVersions),
        "uploads": lists(Action::ListBucketMultipartUploads),
        // Only a caller who may list the bucket learns that it exists.
        "is_flat": lists(Action::ListBucketVersions) && access.bucket.as_ref().is_ok_and(|bucket| bucket.shape == Shape::Flat),
    }))
}

impl Access {
    fn might_allow_in(&self, prefix: &str, action: Action, by_acl: bool) -> bool {
        let folder = self.resource(Some(prefix));
        let ask = |policy: &Policy| policy.evaluate_folder(self.caller.sender(), action, &folder, &self.facts);
        let by_key = self.caller.verdict(ask);
        if self.caller.dialect() == Dialect::Minio && by_key != Verdict::AllowsKey {
            return false;
        }
        let by_bucket = self.rules.policy.as_ref().map_or(Verdict::Silent, ask);
        self.combine(action, by_key.max(by_bucket), by_acl) != Grant::None
    }
}
