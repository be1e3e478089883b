//! Turns the policies of MinIO's exports into documents that can be stored.
//!
//! A part that cannot be evaluated here is replaced by a stricter one, and gets a note. Equal policies give equal documents.

use super::super::action::ResourceType;
use super::super::condition::Condition;
use super::super::context::{self, Context};
use super::super::{Action, Json, parse};
use super::{own_key, permits};
use holdfast_objstore_proto::access::Dialect;
use std::collections::BTreeMap;

type Members = BTreeMap<String, Json>;

/// Who sends the requests that a policy decides.
#[derive(Clone, Copy)]
pub struct Holder<'a> {
    /// Policies see this name, also when one of the user's access keys signs.
    pub user: &'a str,
    /// The value of `aws:principaltype`, unless a request's own value is right.
    pub principal_type: Option<&'a str>,
}

/// One identity policy in the dialect `minio`, with the statements of all `policies`.
pub fn identity(policies: &[Json], holder: Holder<'_>, notes: &mut Vec<String>) -> Result<Json, String> {
    if holder.user.contains(['*', '?', '$']) {
        return Err(format!("a policy cannot name the user {:?}", holder.user));
    }
    let mut kept = Vec::new();
    for policy in policies {
        for members in statements(policy)? {
            kept.extend(translate(members, Some(holder), notes)?);
        }
    }
    if kept.is_empty() {
        // A key without a policy would get what bucket policies and ACLs give to everyone.
        kept.push([("Effect", "Deny"), ("Action", "s3:*"), ("Resource", "*")].map(|(name, value)| (name.into(), text(value))).into());
    }
    Ok(document(kept))
}

/// A bucket policy that gives anonymous requests what MinIO gave them. MinIO applies a bucket's policy to no other request.
pub fn bucket(policy: &Json, notes: &mut Vec<String>) -> Result<Option<Json>, String> {
    let mut kept = Vec::new();
    for mut members in statements(policy)? {
        let principals = match members.insert("Principal".into(), Json::Object([("AWS".into(), list(["*".into()]))].into())) {
            Some(Json::Object(mut kinds)) => kinds.remove("AWS"),
            other => other,
        };
        let names = principals.ok_or("a statement has no Principal")?.into_texts("a principal")?;
        // MinIO matches each name against the empty one, and lets a `?` match at the end of a text.
        if !names.iter().any(|name| name.trim_start_matches('*').is_empty() || name.trim_start_matches('*').starts_with('?')) {
            notes.push(format!("the statement for {} stays behind, because MinIO ignores it", names.join(", ")));
            continue;
        }
        if let Some(members) = translate(members, None, notes)? {
            kept.extend(for_anonymous(members)?);
        }
    }
    Ok((!kept.is_empty()).then(|| document(kept)))
}

fn text(value: &str) -> Json {
    Json::Text(value.into())
}

fn list(values: impl IntoIterator<Item = String>) -> Json {
    Json::List(values.into_iter().map(Json::Text).collect())
}

fn document(statements: Vec<Members>) -> Json {
    let statements = Json::List(statements.into_iter().map(Json::Object).collect());
    Json::Object([("Version".into(), text("2012-10-17")), ("Statement".into(), statements)].into()).sorted()
}

fn statements(policy: &Json) -> Result<Vec<Members>, String> {
    let listed = policy.clone().into_object("a policy")?.remove("Statement").map(Json::into_list).unwrap_or_default();
    listed.into_iter().map(|statement| statement.into_object("a statement")).collect()
}

fn denies(members: &Members) -> bool {
    members.get("Effect") != Some(&text("Allow"))
}

/// Removes an element or its negation. Returns its values, and whether it is negated.
fn take(members: &mut Members, name: &str) -> Result<(Vec<String>, bool), String> {
    let listed = parse::either(members, name)?;
    Ok((listed.listed.into_texts(name)?, listed.negated))
}

/// Returns false if the element matches nothing.
fn put(members: &mut Members, name: &str, values: Vec<String>, negated: bool, everything: &str) -> bool {
    match (values.is_empty(), negated) {
        (true, false) => return false,
        (true, true) => members.insert(name.into(), list([everything.into()])),
        (false, false) => members.insert(name.into(), list(values)),
        (false, true) => members.insert(format!("Not{name}"), list(values)),
    };
    true
}

/// `None` if the statement can never apply. Without a `holder`, it is for anonymous requests.
fn translate(mut members: Members, holder: Option<Holder<'_>>, notes: &mut Vec<String>) -> Result<Option<Members>, String> {
    members.retain(|_, value| *value != Json::List(Vec::new()));
    let (mut actions, negated) = take(&mut members, "Action")?;
    let is_foreign = |name: &String| ["admin:", "kms:", "sts:"].iter().any(|service| name.starts_with(service));
    if !negated && actions.iter().any(is_foreign) {
        notes.push("its admin: and kms: actions stay behind".into());
    }
    if !members.contains_key("Resource") && !members.contains_key("NotResource") && actions == ["*"] {
        members.insert("Resource".into(), text("*"));
    }
    actions.retain(|name| !is_foreign(name) && name != "s3:HeadBucket");
    let applies = put(&mut members, "Action", actions, negated, "s3:*")
        && resources(&mut members, holder, notes)?
        && conditions(&mut members, holder, notes)?;
    Ok(applies.then_some(members))
}

/// Fails with the first variable that has no value here.
fn with_user(value: &str, holder: Option<Holder<'_>>) -> Result<String, String> {
    let value = holder.map_or(value.into(), |holder| value.replace("${aws:username}", holder.user).replace("${aws:userid}", holder.user));
    match value.find("${") {
        Some(start) => Err(value[start..].split_inclusive('}').next().unwrap_or_default().into()),
        None => Ok(value),
    }
}

fn resources(members: &mut Members, holder: Option<Holder<'_>>, notes: &mut Vec<String>) -> Result<bool, String> {
    let (given, negated) = take(members, "Resource")?;
    let mut kept = Vec::new();
    for arn in given {
        match with_user(&arn, holder) {
            Ok(arn) => kept.push(arn),
            Err(variable) if denies(members) == negated => {
                notes.push(format!("the resource {arn} stays behind, because {variable} is not supported"));
            }
            Err(variable) => {
                let wider = format!("{}*", arn.split("${").next().unwrap_or_default());
                notes.push(format!("the resource {arn} becomes {wider}, because {variable} is not supported"));
                kept.push(wider);
            }
        }
    }
    Ok(put(members, "Resource", kept, negated, "*"))
}

enum Outcome {
    Known(bool),
    PerRequest(Vec<String>),
}

/// Returns false if the conditions can never hold.
fn conditions(members: &mut Members, holder: Option<Holder<'_>>, notes: &mut Vec<String>) -> Result<bool, String> {
    let Some(given) = members.remove("Condition") else { return Ok(true) };
    let is_deny = denies(members);
    let mut kept = Members::new();

    for (operator, keys) in given.into_object("Condition")? {
        let mut kept_keys = Members::new();
        for (name, values) in keys.into_object("a condition")? {
            match condition(&operator, &name, values.into_texts("a condition's value")?, holder, is_deny) {
                Ok(Outcome::PerRequest(values)) => drop(kept_keys.insert(name, list(values))),
                Ok(Outcome::Known(true)) => {}
                Ok(Outcome::Known(false)) => return Ok(false),
                Err(why) if is_deny => notes.push(format!("a Deny applies without its condition on {name}, because {why}")),
                Err(why) => {
                    notes.push(format!("an Allow stays behind, because {why}"));
                    return Ok(false);
                }
            }
        }
        if !kept_keys.is_empty() {
            kept.insert(operator, Json::Object(kept_keys));
        }
    }

    if !kept.is_empty() {
        members.insert("Condition".into(), Json::Object(kept));
    }
    Ok(true)
}

fn condition(operator: &str, name: &str, values: Vec<String>, holder: Option<Holder<'_>>, is_deny: bool) -> Result<Outcome, String> {
    let values: Result<Vec<_>, _> = values.iter().map(|value| with_user(value, holder)).collect();
    let values = values.map_err(|variable| format!("{variable} is not supported"))?;
    let as_on_aws = Condition::parse(operator, name, &values, true)?;
    let as_in_minio = Condition::parse_as_minio(operator, name, &values)?;

    let known = match as_on_aws.key.as_str() {
        context::USER_NAME | context::USER_ID => Some(holder.map_or("", |holder| holder.user)),
        context::PRINCIPAL_TYPE => holder.map_or(Some("Anonymous"), |holder| holder.principal_type),
        _ => None,
    };
    let mut facts = Context::default();
    if let Some(value) = known {
        facts.add(as_in_minio.key.clone(), value);
        return Ok(Outcome::Known(as_in_minio.holds(&facts).unwrap_or(is_deny)));
    }

    if holder.is_none() {
        // A bucket's policy is read as on AWS. MinIO reads a missing value of these keys as an empty one.
        for key in [context::REFERER, context::USER_AGENT, context::VERSION_ID, context::AUTH_TYPE, context::SIGNATURE_VERSION] {
            facts.add(own_key(key), "");
        }
        if as_on_aws.holds(&facts) == Some(!is_deny) && as_in_minio.holds(&facts) == Some(is_deny) {
            return Err(format!("MinIO reads {operator} differently for a request without {name}"));
        }
    }
    Ok(Outcome::PerRequest(values))
}

/// Lists the actions by AWS's rules, and keeps a Deny from applying to keys. `None` if no action is left.
fn for_anonymous(mut members: Members) -> Result<Option<Members>, String> {
    let named = parse::identity_actions(parse::either(&mut members, "Action")?, Dialect::Minio)?;
    let is_deny = denies(&members);
    let applies = |action: &Action| match action {
        Action::DeleteBucketCors | Action::ListenBucketNotification => false,
        _ if is_deny => named.contains(*action) || !permits(*action, |needed| !named.contains(needed)),
        // MinIO decides an object's ACL by the statements for the bucket, and lets only keys change a retention.
        _ if action.resource_type() == ResourceType::Object && action.name().ends_with("Acl") => false,
        Action::PutObjectRetention => false,
        Action::PutBucketCors => named.contains(*action) && named.contains(Action::DeleteBucketCors),
        _ => permits(*action, |needed| named.contains(needed)),
    };

    let names = if is_deny && Action::all().all(|action| named.contains(action)) {
        vec!["s3:*".into()]
    } else {
        Action::all().filter(applies).map(|action| format!("s3:{}", action.name())).collect()
    };

    if is_deny {
        let mut conditions = members.remove("Condition").map_or(Ok(Members::new()), |json| json.into_object("Condition"))?;
        let mut equal = conditions.remove("StringEquals").map_or(Ok(Members::new()), |json| json.into_object("a condition"))?;
        equal.insert(context::USER_ID.into(), list([context::ANONYMOUS.into()]));
        conditions.insert("StringEquals".into(), Json::Object(equal));
        members.insert("Condition".into(), Json::Object(conditions));
    }

    Ok(put(&mut members, "Action", names, false, "s3:*").then_some(members))
}
