//! Identity policies as the operator's commands handle them. An error is the reason, for the user.

use super::action::ResourceType;
use super::context::{Context, USER_ID, USER_NAME};
use super::{Json, Policy, Statement};
use holdfast_objstore_proto::access::{Dialect, KeyPolicy};

/// Reads a policy file: a plain document, or the output of `mc admin policy info`. Without a `dialect`, the form decides it.
pub fn read_file(text: &str, dialect: Option<Dialect>) -> Result<KeyPolicy, String> {
    let (mut members, mut form) = (Json::parse_wrapped(text, 2)?.into_object("the policy")?, Dialect::Aws);
    for wrapper in ["policyInfo", "Policy"] {
        if !members.contains_key("Statement")
            && let Some(inner) = members.remove(wrapper)
        {
            (members, form) = (inner.into_object(wrapper)?, Dialect::Minio);
        }
    }
    let policy = KeyPolicy { dialect: dialect.unwrap_or(form), document: Json::Object(members).to_string(), boundary: None };
    check(&policy).map(|()| policy)
}

pub fn check(policy: &KeyPolicy) -> Result<(), String> {
    let texts = [Some(&policy.document), policy.boundary.as_ref()];
    let mut variables = texts.into_iter().flatten().flat_map(|text| text.split("${").skip(1));
    statements(policy)?;
    if policy.dialect == Dialect::Minio && variables.any(|rest| !rest.starts_with("aws:username}") && !rest.starts_with("aws:userid}")) {
        return Err("MinIO reads a variable differently, unless it is written ${aws:username} or ${aws:userid}".into());
    }
    Ok(())
}

/// Whether two policies differ at most in the order of their lists.
pub fn are_equal(a: &KeyPolicy, b: &KeyPolicy) -> bool {
    let sorted = |text: &str| Json::parse(text).map(Json::sorted);
    a.dialect == b.dialect
        && sorted(&a.document) == sorted(&b.document)
        && a.boundary.as_deref().map(sorted) == b.boundary.as_deref().map(sorted)
}

/// Whether the policy is read as on AWS, but names actions on a bucket with only `BUCKET/*`, as MinIO permits.
pub fn seems_written_for_minio(policy: &KeyPolicy) -> bool {
    let statements = statements(policy).unwrap_or_default();
    let on_buckets = |statement: &&Statement| statement.actions.iter().any(|action| action.resource_type() == ResourceType::Bucket);
    let resources = Vec::from_iter(statements.iter().filter(on_buckets).flat_map(|statement| &statement.resources.listed));
    policy.dialect == Dialect::Aws && !resources.is_empty() && resources.iter().all(|pattern| pattern.bucket_part() != **pattern)
}

/// Whether the key `id` may get more rights to a bucket's data when that data takes the name `new`. In doubt, it says yes.
pub fn gains_by_name(policy: &KeyPolicy, id: &str, old: &str, new: &str) -> bool {
    let mut facts = Context::default();
    facts.add(USER_ID, id);
    facts.add(USER_NAME, id);
    let gains = |statement: &Statement| {
        let (matching, other) = if statement.denies == statement.resources.negated { (new, old) } else { (old, new) };
        let mut buckets = statement.resources.listed.iter().map(|pattern| pattern.bucket_part());
        buckets
            .any(|pattern| pattern.names_oidc_user() && old != new || pattern.matches(matching, &facts) && !pattern.matches(other, &facts))
    };
    statements(policy).unwrap_or_default().iter().any(gains)
}

fn statements(policy: &KeyPolicy) -> Result<Vec<Statement>, String> {
    let mut statements = Policy::parse_identity(&policy.document, policy.dialect)?.statements;
    if let Some(boundary) = &policy.boundary {
        statements.extend(Policy::parse_identity(boundary, policy.dialect).map_err(|why| format!("its boundary: {why}"))?.statements);
    }
    Ok(statements)
}
