//! A clone keeps the Deny statements of its source's policy. Otherwise a key that the source shuts out could read the same data there.
//!
//! The leader writes them before each step of the job, so the clone has them before it gets its name, also after a failover.

use crate::service::handles::Context;
use holdfast_meta_core::bucket::job::Job;
use holdfast_meta_core::read;
use holdfast_objstore_proto::BucketId;
use holdfast_objstore_proto::meta::{Command, MetaResult, SetXattr, XATTR_BUCKET_POLICY};
use serde_json::{Value, json};

const RESOURCE_PREFIX: &str = "arn:aws:s3:::";

pub(super) async fn pass_on(ctx: &Context, job: &Job) -> MetaResult<()> {
    let Some(source) = job.source() else { return Ok(()) };
    let root = |id: BucketId| ctx.view_applied(|kv| read::bucket_by_id(kv, id).map(Ok)).map(|bucket| bucket.map(|bucket| bucket.root));
    let (Some(source), Some(clone)) = (root(source.bucket)?, root(job.bucket)?) else { return Ok(()) };
    let policy = |root| ctx.view_applied(|kv| read::xattrs(kv, root)).map(|xattrs| xattrs.get(XATTR_BUCKET_POLICY).cloned());

    let wanted = policy(source)?.and_then(|policy| policy_of_clone(&policy, &String::from_utf8_lossy(&job.name))).map(bytes::Bytes::from);
    if policy(clone)? != wanted {
        ctx.propose_own(Command::SetXattr(SetXattr::new(clone, XATTR_BUCKET_POLICY, wanted))).await?;
    }
    Ok(())
}

/// The Deny statements of `policy`, for the bucket `name`. `None` if there are none.
pub fn policy_of_clone(policy: &[u8], name: &str) -> Option<Vec<u8>> {
    let Ok(Value::Object(mut members)) = serde_json::from_slice(policy.strip_prefix("\u{feff}".as_bytes()).unwrap_or(policy)) else {
        // A gateway denies everything under a policy that it cannot read.
        return Some(policy.into());
    };

    let mut statements = match members.remove("Statement")? {
        Value::Array(statements) => statements,
        statement => vec![statement],
    };
    statements.retain(|statement| statement["Effect"] == "Deny");
    if statements.is_empty() {
        return None;
    }

    for (element, resources) in statements.iter_mut().filter_map(Value::as_object_mut).flatten() {
        if element != "Resource" && element != "NotResource" {
            continue;
        }
        let resources = match resources {
            Value::Array(resources) => &mut resources[..],
            resource => std::slice::from_mut(resource),
        };
        for resource in resources {
            if let Some(renamed) = resource.as_str().and_then(|arn| renamed(arn, name, element == "NotResource")) {
                *resource = renamed.into();
            }
        }
    }
    members.insert("Statement".into(), json!(statements));
    Some(Value::Object(members).to_string().into_bytes())
}

/// The part of a resource before its first slash matches the source's name. A `*` in it can also match the start of a key.
/// Where no pattern for the new name is exact, the result denies more.
fn renamed(arn: &str, name: &str, is_exempt: bool) -> Option<String> {
    let path = arn.strip_prefix(RESOURCE_PREFIX)?;
    let (bucket, key) = path.split_at(path.find('/').unwrap_or(path.len()));
    let reaches_keys = if is_exempt { bucket.ends_with('*') } else { bucket.contains('*') };
    Some(format!("{RESOURCE_PREFIX}{name}{}{key}", if reaches_keys { "*" } else { "" }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of_clone(policy: &Value) -> Option<Value> {
        policy_of_clone(policy.to_string().as_bytes(), "copy").map(|text| serde_json::from_slice(&text).unwrap())
    }

    #[test]
    fn only_the_denials_remain_and_they_name_the_clone() {
        let allow = json!({"Effect": "Allow", "Principal": "*", "Resource": "arn:aws:s3:::home/*"});
        assert_eq!(of_clone(&json!({"Statement": allow})), None);

        for (element, old, new) in [
            ("Resource", "home", "copy"),
            ("Resource", "home/home/*", "copy/home/*"),
            ("Resource", "ho*", "copy*"),
            ("Resource", "h*e/a", "copy*/a"),
            ("NotResource", "h*e/a", "copy/a"),
            ("NotResource", "*/a", "copy*/a"),
        ] {
            let deny = |path| json!({"Effect": "Deny", element: [format!("{RESOURCE_PREFIX}{path}"), "*"]});
            let policy = json!({"Version": "2012-10-17", "Statement": [allow, deny(old)]});
            assert_eq!(of_clone(&policy), Some(json!({"Version": "2012-10-17", "Statement": [deny(new)]})));
        }
    }
}
