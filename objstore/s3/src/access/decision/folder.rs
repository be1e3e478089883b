//! What a key may do in a folder, so that the console offers nothing else. It grants nothing: each request is still authorized.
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
use serde_json::{Value, json};
use std::sync::Arc;

pub async fn rights(door: &Inner, head: &Parts, name: &str, prefix: &str) -> S3Result<Value> {
    let caller = Caller::of(&head.extensions).clone();
    if caller.is_anonymous() {
        return Err(denied());
    }
    let (bucket, rules) = match door.rules.current(door, name, None).await? {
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
