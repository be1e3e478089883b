//! Bucket, identity and session policies in the language of AWS IAM: parsing and evaluation, without I/O.
//!
//! The parser refuses whatever the evaluator would have to ignore. `access` combines a verdict with keys and ACLs.

mod action;
mod condition;
pub mod context;
pub mod identity;
mod json;
pub mod minio;
mod parse;
mod pattern;
#[cfg(test)]
mod tests;

pub use action::{Action, ResourceType};
pub use condition::seconds;
pub use json::{Json, without_white_space};
pub use parse::{renamed_policy, stored_text};

use action::Actions;
use condition::Condition;
use context::Context;
use holdfast_objstore_proto::access::Dialect;
use pattern::{Names, Pattern};

#[derive(Debug)]
pub struct Policy {
    statements: Vec<Statement>,
    pub dialect: Dialect,
    /// A condition has one of [`context::RARE_KEYS`].
    pub has_rare_keys: bool,
}

#[derive(Debug)]
struct Statement {
    denies: bool,
    principals: Negatable<Vec<Principal>>,
    /// For NotAction, the actions that it leaves.
    actions: Actions,
    /// A Deny with Action, not NotAction. It also closes other ways to the effect of its actions.
    denies_by_name: bool,
    dialect: Dialect,
    /// Patterns for `bucket` or `bucket/key`.
    resources: Negatable<Vec<Pattern>>,
    conditions: Vec<Condition>,
    /// In that dialect, the same conditions as MinIO reads them. An Allow needs both readings, and a Deny either.
    minio_conditions: Vec<Condition>,
    /// It uses `${oidc:user}`. For a request without that value, an Allow fails and a Deny applies.
    names_oidc_user: bool,
    /// None of its actions applies to one of its resources, as with `s3:GetObject` on the bare bucket.
    is_void: bool,
}

/// An element such as Resource, or NotResource if negated.
#[derive(Debug)]
struct Negatable<T> {
    listed: T,
    negated: bool,
}

#[derive(Debug, PartialEq)]
enum Principal {
    Everyone,
    /// `arn:aws:iam::ACCOUNT:root`. All keys belong to one account.
    Account,
    Key(String),
}

#[derive(Debug, Clone, Copy, Default)]
pub struct Sender<'a> {
    /// `None` is anonymous.
    pub access_key: Option<&'a str>,
    pub is_root: bool,
}

/// The strongest effect of the matching statements, in ascending order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    Silent,
    AllowsEveryone,
    AllowsKey,
    Denies,
}

impl Policy {
    /// Stands in for a stored policy that cannot be read.
    pub fn deny_all() -> Policy {
        let statement = Statement {
            denies: true,
            principals: Negatable { listed: vec![Principal::Everyone], negated: false },
            actions: Action::all().collect(),
            denies_by_name: true,
            dialect: Dialect::Aws,
            resources: Negatable { listed: Vec::new(), negated: true },
            conditions: Vec::new(),
            minio_conditions: Vec::new(),
            names_oidc_user: false,
            is_void: false,
        };
        Policy { statements: vec![statement], dialect: Dialect::Aws, has_rare_keys: false }
    }

    /// `resource` is `bucket` or `bucket/key`.
    pub fn evaluate(&self, sender: Sender<'_>, action: Action, resource: &str, context: &Context) -> Verdict {
        self.for_every_client(context, |context| {
            self.statements.iter().map(|statement| statement.evaluate(sender, action, resource, context)).max().unwrap_or(Verdict::Silent)
        })
    }

    /// Behind an untrusted proxy, either the peer or the forwarded client may be the sender. An Allow needs both, and a Deny either.
    fn for_every_client(&self, context: &Context, evaluate: impl Fn(&Context) -> Verdict) -> Verdict {
        let by_peer = evaluate(context);
        let depends_on_client = context.values(context::FORWARDED_IP).next().is_some()
            && self.has_condition(|key| key == context::SOURCE_IP || key == context::SECURE_TRANSPORT);
        if !depends_on_client {
            return by_peer;
        }

        let combine = |a: Verdict, b: Verdict| if a.max(b) == Verdict::Denies { Verdict::Denies } else { a.min(b) };
        context.as_forwarded().map(|forwarded| evaluate(&forwarded)).fold(by_peer, combine)
    }

    /// Whether a Deny that lists the action applies. A NotAction that merely omits the action does not count.
    pub fn denies_by_name(&self, sender: Sender<'_>, action: Action, resource: &str, context: &Context) -> bool {
        let verdict = self.for_every_client(context, |context| {
            let naming = self.statements.iter().filter(|statement| statement.denies_by_name && statement.actions.contains(action));
            naming.map(|statement| statement.evaluate(sender, action, resource, context)).max().unwrap_or(Verdict::Silent)
        });
        verdict == Verdict::Denies
    }

    /// Whether any Deny applies.
    pub fn denies(&self, sender: Sender<'_>, action: Action, resource: &str, context: &Context) -> bool {
        self.evaluate(sender, action, resource, context) == Verdict::Denies
    }

    /// The strongest Allow for the sender and one of the `wanted` actions, on any resource and under any condition.
    pub fn might_allow(&self, sender: Sender<'_>, wanted: impl Fn(Action) -> bool) -> Verdict {
        let allowing = self.statements.iter().filter(|statement| !statement.denies && statement.actions.iter().any(&wanted));
        allowing.map(|statement| statement.effect_on(sender)).max().unwrap_or(Verdict::Silent)
    }

    /// The best verdict that a name directly in `folder` can get. A Deny counts only if it covers them all without a condition.
    pub fn evaluate_folder(&self, sender: Sender<'_>, action: Action, folder: &str, context: &Context) -> Verdict {
        let applies = |statement: &&Statement| {
            let Negatable { listed, negated } = &statement.resources;
            let listed = listed.iter().map(|pattern| pattern.names_in(folder, context)).max().unwrap_or(Names::None);
            let (all, none) = if *negated { (Names::None, Names::All) } else { (Names::All, Names::None) };
            if statement.denies { listed == all && statement.conditions.is_empty() } else { listed != none }
        };
        let statements = self.statements.iter().filter(|statement| statement.actions.contains(action)).filter(applies);
        statements.map(|statement| statement.effect_on(sender)).max().unwrap_or(Verdict::Silent)
    }

    /// The folders that an Allow for the sender names with a variable, as `bucket/prefix/`.
    pub fn own_folders(&self, sender: Sender<'_>, context: &Context) -> Vec<String> {
        let allows =
            |statement: &&Statement| !statement.denies && !statement.resources.negated && statement.effect_on(sender) != Verdict::Silent;
        let resources = self.statements.iter().filter(allows).flat_map(|statement| &statement.resources.listed);
        resources.filter_map(|pattern| pattern.own_folder(context)).collect()
    }

    /// Whether a statement about the action is a Deny, or has a condition or a NotResource.
    pub fn has_exceptions(&self, action: Action) -> bool {
        let is_plain = |statement: &Statement| !statement.denies && !statement.resources.negated && statement.conditions.is_empty();
        self.statements.iter().any(|statement| statement.actions.contains(action) && !is_plain(statement))
    }

    /// Whether a statement allows something to unknown senders.
    pub fn is_public(&self) -> bool {
        self.statements.iter().any(|statement| {
            statement.effect_on(Sender::default()) == Verdict::AllowsEveryone
                && !statement.is_void
                && !statement.conditions.iter().any(Condition::excludes_strangers)
        })
    }

    pub fn names_oidc_user(&self) -> bool {
        self.statements.iter().any(|statement| statement.names_oidc_user)
    }

    pub fn has_condition(&self, is_key: impl Fn(&str) -> bool) -> bool {
        self.statements.iter().flat_map(|statement| &statement.conditions).any(|condition| is_key(&condition.key))
    }

    /// The ids of the keys that are named as principals.
    pub fn access_keys(&self) -> std::collections::BTreeSet<&str> {
        let principals = self.statements.iter().flat_map(|statement| &statement.principals.listed);
        principals.filter_map(|principal| if let Principal::Key(id) = principal { Some(id.as_str()) } else { None }).collect()
    }
}

impl Statement {
    fn evaluate(&self, sender: Sender<'_>, action: Action, resource: &str, context: &Context) -> Verdict {
        // Unlike on AWS, `?versionId=null` is no way around a Deny of the plain action.
        let has_action = self.actions.contains(action) || self.denies_by_name && self.actions.contains(action.without_version());
        let effect = if has_action { self.effect_on(sender) } else { Verdict::Silent };
        if self.names_oidc_user && context.values(context::OIDC_USER).next().is_none() {
            return if self.denies { effect } else { Verdict::Silent };
        }
        if effect == Verdict::Silent || !self.covers(resource, context) {
            return Verdict::Silent;
        }
        // A condition that cannot be decided counts against the request.
        let hold = |conditions: &[Condition]| conditions.iter().all(|condition| condition.holds(context).unwrap_or(self.denies));
        let applies = match self.dialect {
            Dialect::Aws => hold(&self.conditions),
            Dialect::Minio if self.denies => hold(&self.conditions) || hold(&self.minio_conditions),
            Dialect::Minio => hold(&self.conditions) && hold(&self.minio_conditions),
        };
        if applies { effect } else { Verdict::Silent }
    }

    /// A pattern that cannot be decided counts against the request.
    fn covers(&self, resource: &str, context: &Context) -> bool {
        let Negatable { listed, negated } = &self.resources;
        let is_listed = listed.iter().any(|pattern| match self.dialect {
            Dialect::Aws => pattern.matches(resource, context),
            Dialect::Minio => minio::covers(pattern, resource, context).unwrap_or(self.denies != *negated),
        });
        is_listed != *negated
    }

    fn effect_on(&self, sender: Sender<'_>) -> Verdict {
        let Negatable { listed, negated } = &self.principals;
        let is_named = listed.iter().any(|principal| match principal {
            Principal::Everyone => false,
            // As on AWS, a Deny of the account covers all its keys, while an Allow leaves each key to its own rights.
            Principal::Account => sender.is_root || self.denies && !negated && sender.access_key.is_some(),
            Principal::Key(id) => sender.access_key == Some(id.as_str()),
        });
        match (is_named || listed.contains(&Principal::Everyone)) != *negated {
            false => Verdict::Silent,
            true if self.denies => Verdict::Denies,
            true if is_named => Verdict::AllowsKey,
            true => Verdict::AllowsEveryone,
        }
    }
}
