//! Reads a policy document. An error is the reason, for the user.

use super::action::{Action, Actions, ResourceType};
use super::condition::Condition;
use super::context::{Context, EXISTING_TAG};
use super::json::{self, Json};
use super::minio::UNUSED_ACTIONS;
use super::pattern::{Pattern, Syntax};
use super::{Negatable, Policy, Principal, Statement};
use holdfast_objstore_proto::access::Dialect;
use std::borrow::Cow;
use std::collections::BTreeMap;

/// As on AWS, white space between the tokens does not count.
const BYTES_MAX: usize = 20 << 10;
/// Characters after a `*`, in all resources and conditions together. This bounds the time of an evaluation.
const BACKTRACKING_MAX: usize = 2048;
const RESOURCE_PREFIX: &str = "arn:aws:s3:::";

/// What a policy is attached to.
#[derive(Clone, Copy, PartialEq)]
enum Holder<'a> {
    Bucket(&'a str),
    Key(Dialect),
}

type Members = BTreeMap<String, Json>;

impl Policy {
    pub fn parse(text: &str, bucket: &str) -> Result<Policy, String> {
        Self::parse_for(text, Holder::Bucket(bucket))
    }

    /// An identity policy or a session policy. It names no principal, and may name any bucket.
    pub fn parse_identity(text: &str, dialect: Dialect) -> Result<Policy, String> {
        Self::parse_for(text, Holder::Key(dialect))
    }

    fn parse_for(text: &str, holder: Holder<'_>) -> Result<Policy, String> {
        let dialect = if let Holder::Key(dialect) = holder { dialect } else { Dialect::Aws };
        if stored_text(text).len() > BYTES_MAX {
            return Err(format!("it has more than {BYTES_MAX} bytes, not counting white space"));
        }

        let mut members = Json::parse(text)?.into_object("the policy")?;
        let variables = match members.remove("Version").map(|version| version.into_text("Version")).transpose()?.as_deref() {
            Some("2012-10-17") => true,
            Some("") | None if dialect == Dialect::Minio => true,
            Some("2008-10-17") | None => false,
            Some(_) => return Err("Version must be 2012-10-17 or 2008-10-17".into()),
        };
        // MinIO's client writes `ID`.
        members.retain(|name, value| !(matches!(name.as_str(), "Id" | "ID") && matches!(value, Json::Text(_))));
        let listed = members.remove("Statement").map(Json::into_list).unwrap_or_default();
        check_no_more(&members)?;

        let numbered = (1..).zip(listed).map(|(n, json)| statement(json, holder, variables).map_err(|why| format!("statement {n}: {why}")));
        let statements: Vec<Statement> = numbered.collect::<Result<_, _>>()?;

        let patterns = statements.iter().flat_map(|s| s.resources.listed.iter().chain(s.conditions.iter().flat_map(Condition::patterns)));
        if patterns.map(Pattern::backtracking).sum::<usize>() > BACKTRACKING_MAX {
            return Err(format!("its patterns have more than {BACKTRACKING_MAX} characters after a *"));
        }

        let has_rare_keys = statements
            .iter()
            .flat_map(|statement| &statement.conditions)
            .any(|condition| super::context::RARE_KEYS.contains(&condition.key.as_str()));
        if statements.is_empty() { Err("it has no Statement".into()) } else { Ok(Policy { statements, dialect, has_rare_keys }) }
    }
}

/// A policy is stored as it was sent, unless it fits only without its white space.
pub fn stored_text(text: &str) -> Cow<'_, str> {
    if text.len() <= BYTES_MAX { text.into() } else { json::without_white_space(text).into() }
}

/// The policy of the bucket `old` for its name `new`. It fails if a resource has a wildcard that does not match the new name.
pub fn renamed_policy(text: &str, old: &str, new: &str) -> Result<String, String> {
    let rename = |text: String, end: &str| text.replace(&format!("{RESOURCE_PREFIX}{old}{end}"), &format!("{RESOURCE_PREFIX}{new}{end}"));
    let renamed = ["\"", "/", "\\/"].into_iter().fold(text.to_string(), rename);
    Policy::parse(&renamed, new).map(|_| stored_text(&renamed).into_owned())
}

fn check_no_more(members: &Members) -> Result<(), String> {
    members.keys().next().map_or(Ok(()), |name| Err(format!("the element {name:?} is unknown")))
}

pub(super) fn either(members: &mut Members, name: &str) -> Result<Negatable<Json>, String> {
    match (members.remove(name), members.remove(&format!("Not{name}"))) {
        (Some(listed), None) => Ok(Negatable { listed, negated: false }),
        (None, Some(listed)) => Ok(Negatable { listed, negated: true }),
        _ => Err(format!("it needs either {name} or Not{name}")),
    }
}

fn statement(json: Json, holder: Holder<'_>, variables: bool) -> Result<Statement, String> {
    let mut members = json.into_object("a statement")?;
    members.remove("Sid").map(|sid| sid.into_text("Sid")).transpose()?;
    let denies = match members.remove("Effect") {
        Some(Json::Text(effect)) if effect == "Allow" || effect == "Deny" => effect == "Deny",
        _ => return Err("Effect must be Allow or Deny".into()),
    };
    let principals = match holder {
        Holder::Bucket(_) => principals(either(&mut members, "Principal")?)?,
        Holder::Key(_) if members.contains_key("Principal") => return Err("only a bucket's policy has a Principal".into()),
        Holder::Key(_) => Negatable { listed: vec![Principal::Everyone], negated: false },
    };
    if principals.negated && !denies {
        return Err("NotPrincipal needs the effect Deny".into());
    }
    let listed_actions = either(&mut members, "Action")?;
    let denies_by_name = denies && !listed_actions.negated;
    let is_minio = holder == Holder::Key(Dialect::Minio);
    // MinIO takes a statement with the action `*` for one about STS, and does not look at its resources.
    let denies_everywhere = is_minio && denies_by_name && listed_actions.listed.clone().into_list().contains(&Json::Text("*".into()));
    let actions = actions(listed_actions, holder)?;
    let Negatable { listed, negated } = either(&mut members, "Resource")?;
    let arns = listed.into_texts("Resource")?;
    let mut resources: Negatable<Vec<Pattern>> =
        Negatable { listed: arns.iter().map(|arn| resource(arn, holder, variables)).collect::<Result<_, _>>()?, negated };
    if denies_everywhere {
        resources = Negatable { listed: Vec::new(), negated: true };
    }
    let given = members.remove("Condition");
    let minio_conditions = conditions(given.clone().filter(|_| is_minio), Condition::parse_as_minio)?;
    let conditions = conditions(given, |operator, name, values| Condition::parse(operator, name, values, variables))?;
    check_no_more(&members)?;
    let dialect = if is_minio { Dialect::Minio } else { Dialect::Aws };
    let names_oidc_user = resources.listed.iter().chain(conditions.iter().flat_map(Condition::patterns)).any(Pattern::names_oidc_user);
    let is_covered = |action: Action| match action.resource_type() {
        ResourceType::Bucket => arns.iter().any(|arn| !arn.contains('/')),
        ResourceType::Object => arns.iter().any(|arn| arn.contains(['/', '*', '?'])),
    };
    let is_void = !negated && !is_minio && !actions.iter().any(is_covered);
    let statement = Statement {
        denies,
        principals,
        actions,
        denies_by_name,
        dialect,
        resources,
        conditions,
        minio_conditions,
        names_oidc_user,
        is_void,
    };
    // MinIO accepts the mistakes below, so its policies must load with them.
    if is_minio {
        return Ok(statement);
    }

    // Either mistake would leave data unprotected without a sign.
    // Stored policies may name the action for listeners with any resource.
    let checked: Actions = actions.iter().filter(|action| *action != Action::ListenBucketNotification).collect();
    if denies && !negated && (checked != Actions::default() || !denies_by_name) && !checked.iter().any(is_covered) {
        let bucket = if let Holder::Bucket(name) = holder { name } else { "BUCKET" };
        return Err(format!("no action applies to its resources. Objects are {RESOURCE_PREFIX}{bucket}/*, and the bucket has no slash"));
    }
    if statement.conditions.iter().any(|condition| condition.key.starts_with(EXISTING_TAG))
        && let Some(action) = actions.iter().find(|action| action.replaces_object())
    {
        return Err(format!("s3:ExistingObjectTag does not apply to s3:{}", action.name()));
    }
    Ok(statement)
}

fn principals(Negatable { listed, negated }: Negatable<Json>) -> Result<Negatable<Vec<Principal>>, String> {
    let names = match listed {
        Json::Text(text) if text == "*" => vec![text],
        Json::Object(mut kinds) if kinds.len() == 1 => {
            kinds.remove("AWS").ok_or("the only kind of principal is AWS")?.into_texts("a principal")?
        }
        _ => return Err(r#"a principal is "*" or {"AWS": [ACCESS_KEY_ID, ...]}"#.into()),
    };
    Ok(Negatable { listed: names.iter().map(|name| principal(name)).collect::<Result<_, _>>()?, negated })
}

fn principal(name: &str) -> Result<Principal, String> {
    let id = match name.strip_prefix("arn:aws:iam::").and_then(|rest| rest.split_once(':')) {
        Some((_, "root")) => return Ok(Principal::Account),
        Some((_, path)) => path.strip_prefix("user/"),
        None if name == "*" => return Ok(Principal::Everyone),
        None => Some(name),
    };
    let id = id.filter(|id| !id.is_empty() && !id.contains(['*', '?', ':']));
    id.map(|id| Principal::Key(id.into())).ok_or_else(|| format!("the principal {name:?} is not * or an access key id"))
}

pub(super) fn identity_actions(listed: Negatable<Json>, dialect: Dialect) -> Result<Actions, String> {
    actions(listed, Holder::Key(dialect))
}

fn actions(Negatable { listed, negated }: Negatable<Json>, holder: Holder<'_>) -> Result<Actions, String> {
    let is_minio = holder == Holder::Key(Dialect::Minio);
    let mut names = listed.into_texts("Action")?;
    names.dedup();

    // Alone, s3:HeadBucket would seem to allow a request that needs s3:ListBucket. MinIO ignores it too.
    let ignores_head = is_minio || names.iter().any(|name| name == "s3:ListBucket");
    let is_unused = |pattern: &Pattern| {
        let mut unused = UNUSED_ACTIONS.into_iter().filter(|name| ignores_head || *name != "HeadBucket");
        matches!(holder, Holder::Key(_)) && unused.any(|name| pattern.matches(name, &Context::default()))
    };

    let mut named = Actions::default();
    for name in names {
        let unknown = || format!("the action {name:?} is unknown");
        let suffix = match name.split_once(':') {
            Some((service, suffix)) if service.eq_ignore_ascii_case("s3") => suffix,
            None if name == "*" => "*",
            _ => return Err(unknown()),
        };

        let pattern = |ignore_case| Pattern::parse(suffix, Syntax { wildcards: true, variables: false, ignore_case });
        let matching = |pattern: &Pattern| -> Actions {
            let known = Action::all().filter(|action| is_minio || *action != Action::DeleteBucketCors);
            known.filter(|action| pattern.matches(action.name(), &Context::default())).collect()
        };

        // MinIO heeds the case, and has no policy with a name that matches only without it.
        let mut found = if is_minio { matching(&pattern(false)?) } else { Actions::default() };
        if found == Actions::default() {
            found = matching(&pattern(true)?);
        }
        if found == Actions::default() && !is_unused(&pattern(false)?) {
            return Err(unknown());
        }

        let implied = (is_minio && suffix == "GetObjectVersion").then_some(Action::GetObject);
        named = named.iter().chain(found.iter()).chain(implied).collect();
    }

    // On AWS, s3:PutBucketCors also decides the removal of the rules.
    let deciding = |action| if action == Action::DeleteBucketCors && !is_minio { Action::PutBucketCors } else { action };
    Ok(Action::all().filter(|action| named.contains(deciding(*action)) != negated).collect())
}

fn resource(arn: &str, holder: Holder<'_>, variables: bool) -> Result<Pattern, String> {
    let syntax = Syntax { wildcards: true, variables, ignore_case: false };
    let Holder::Bucket(bucket) = holder else {
        let path = if arn == "*" { Some(arn) } else { arn.strip_prefix(RESOURCE_PREFIX).filter(|path| !path.is_empty()) };
        return Pattern::parse(path.ok_or_else(|| format!("the resource {arn:?} is not {RESOURCE_PREFIX}BUCKET or below one"))?, syntax);
    };
    let foreign = || format!("the resource {arn:?} is not {RESOURCE_PREFIX}{bucket} or below it");
    let path = if arn == "*" { arn } else { arn.strip_prefix(RESOURCE_PREFIX).ok_or_else(foreign)? };
    let name = path.split_once('/').map_or(path, |(name, _)| name);
    if Pattern::parse(name, syntax)?.matches(bucket, &Context::default()) { Pattern::parse(path, syntax) } else { Err(foreign()) }
}

fn conditions(json: Option<Json>, parse: impl Fn(&str, &str, &[String]) -> Result<Condition, String>) -> Result<Vec<Condition>, String> {
    let Some(json) = json else { return Ok(Vec::new()) };
    let mut conditions = Vec::new();
    for (operator, keys) in json.into_object("Condition")? {
        let keys = keys.into_object("a condition")?;
        if keys.is_empty() {
            return Err(format!("the condition {operator:?} names no key"));
        }
        for (key, values) in keys {
            conditions.push(parse(&operator, &key, &values.into_texts("a condition's value")?)?);
        }
    }
    Ok(conditions)
}
