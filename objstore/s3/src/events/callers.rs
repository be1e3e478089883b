//! Tells the console who has made the versions of a key. S3 has no such request.

use crate::access::need::{Kind, Need};
use crate::access::{self, Caller};
use crate::door::Inner;
use crate::policy::Action;
use crate::{error, ops};
use holdfast_objstore_proto::meta::{HistoryCursor, User, UserQuery, UserRequest};
use hyper::http::request::Parts;
use s3s::{S3Result, s3_error};
use serde_json::{Map, Value};

/// The `principalId` of each version id, for one page of the newest versions. The key must be allowed to list and to read them.
pub async fn of_versions(door: &Inner, head: &Parts, bucket: &str, key: &str) -> S3Result<Value> {
    let Parts { extensions, headers, .. } = head;
    let listing = Kind::Listing { prefix: Some(key), delimiter: None, max_keys: None };
    let access = access::authorize(door, extensions, headers, Need::bucket(Action::ListBucketVersions, bucket, listing)).await?;
    if Caller::of(extensions).is_anonymous() || !access.may_read_any_version(extensions, headers, key) {
        return Err(s3_error!(AccessDenied, "Access Denied"));
    }

    // S3 ignores file modes.
    let bucket = access.bucket()?;
    let user = User { uid: 0, groups: Vec::new(), has_all_groups: true, is_root: true, top: bucket.root };
    let request = UserRequest { path: ops::key(key), restore: None };
    let query = UserQuery { bucket: bucket.id, user, request, cursor: HistoryCursor::default() };
    let session = door.session().await?;
    let (entries, _) = session.meta.history(query).await.map_err(error::meta)?;

    let mut callers = Map::new();
    for entry in entries.into_iter().filter(|entry| entry.path[..] == *key.as_bytes()) {
        callers.extend(entry.caller.map(|caller| (entry.id.to_string(), Value::from(caller.actor.to_string()))));
    }
    Ok(Value::Object(callers))
}
