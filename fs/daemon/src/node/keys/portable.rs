//! A key in the form in which two sites compare it.
//!
//! A promotion limits a key to some buckets. For a key with a policy, the limit is stored as one more statement of that policy.
//! In this form the policy lacks the statement, and `key.permissions.buckets` has the limit for both kinds of keys.

use super::{new_key, permissions, validity};
use crate::api;
use holdfast_objstore_proto::access::{AccessKey, KeyPolicy, KeyRows, KeyValidity, Permissions, StoredKey, WholeKey};
use holdfast_objstore_proto::cluster::Secret;
use holdfast_objstore_rpc::seal::SealingKey;
use holdfast_objstore_s3::identity;
use serde_json::{Value, json};
use std::collections::BTreeSet;

const ARN_PREFIX: &str = "arn:aws:s3:::";

/// It holds a secret, so it has no `Debug`.
#[derive(Clone, PartialEq)]
pub(super) struct PortableKey {
    pub key: AccessKey,
    pub secret: String,
    pub policy: Option<KeyPolicy>,
    pub changed_ns: u64,
    pub validity: KeyValidity,
}

impl PortableKey {
    pub fn of(WholeKey { rows, validity }: WholeKey, secret: String) -> PortableKey {
        let mut key = rows.stored.key;
        let mut policy = rows.policy;
        if let Some(policy) = &mut policy {
            key.permissions.buckets = take_limit(policy);
        }
        PortableKey { key, secret, policy, changed_ns: rows.changed_ns, validity }
    }

    /// Fails if the limit makes the policy too long.
    pub fn into_rows(self, sealing: &SealingKey) -> Result<WholeKey, String> {
        let PortableKey { mut key, secret, mut policy, changed_ns, validity } = self;
        if let Some(policy) = &mut policy
            && let Some(buckets) = key.permissions.buckets.replace(BTreeSet::new())
        {
            add_limit(policy, &buckets)?;
        }
        let stored = StoredKey { key, sealed_secret: Secret(sealing.seal(secret.as_bytes())) };
        Ok(WholeKey { rows: KeyRows { stored, policy, changed_ns }, validity })
    }

    pub fn covers(&self, bucket: &str) -> bool {
        self.key.permissions.buckets.as_ref().is_none_or(|buckets| buckets.contains(bucket))
    }

    /// Whether both keys allow the same in a bucket that both cover.
    pub fn has_rights_of(&self, other: &PortableKey) -> bool {
        let without_buckets = |key: &PortableKey| Permissions { buckets: None, ..key.key.permissions.clone() };
        let has_same_policy = match (&self.policy, &other.policy) {
            (Some(own), Some(other)) => identity::are_equal(own, other),
            (own, other) => own == other,
        };
        has_same_policy && without_buckets(self) == without_buckets(other)
    }
}

impl From<PortableKey> for api::SourceKey {
    fn from(PortableKey { key, secret, policy, changed_ns, validity }: PortableKey) -> Self {
        let Permissions { read_only, buckets, uid, gid, umask } = key.permissions;
        let settings = api::CreateKeyRequest { name: key.name, read_only, buckets: buckets.map(FromIterator::from_iter), uid, gid, umask };
        let policy = policy.map(Into::into);
        Self {
            access_key: key.id,
            secret_key: secret,
            settings: Some(settings),
            policy,
            created_ns: key.created_ns,
            changed_ns,
            expires_ns: validity.expires_ns,
            disabled: validity.is_disabled,
        }
    }
}

/// Checks the rights like those of a new key. The caller checks the id and the secret.
impl TryFrom<api::SourceKey> for PortableKey {
    type Error = anyhow::Error;

    fn try_from(given: api::SourceKey) -> anyhow::Result<Self> {
        let settings = given.settings.ok_or_else(|| anyhow::anyhow!("it states no rights"))?;
        let key = AccessKey { created_ns: given.created_ns, ..new_key(given.access_key, &settings.name, permissions(&settings)?)? };
        let policy = given.policy.map(KeyPolicy::try_from).transpose()?;
        let validity = validity::checked(given.expires_ns, given.disabled);
        Ok(PortableKey { key, secret: given.secret_key, policy, changed_ns: given.changed_ns, validity })
    }
}

/// Denies everything outside the buckets. No request needs the action that it spares.
/// A Deny that names `s3:*` would also refuse ListBuckets, while this one only shortens its answer.
fn limit(buckets: &BTreeSet<String>) -> Value {
    let mut statement = json!({ "Sid": "OnlyPromotedBuckets", "Effect": "Deny", "NotAction": "s3:ListenNotification" });
    if buckets.is_empty() {
        statement["Resource"] = "*".into();
    } else {
        statement["NotResource"] =
            buckets.iter().flat_map(|name| [format!("{ARN_PREFIX}{name}"), format!("{ARN_PREFIX}{name}/*")]).collect();
    }
    statement
}

fn add_limit(policy: &mut KeyPolicy, buckets: &BTreeSet<String>) -> Result<(), String> {
    let mut document: serde_json::Map<String, Value> = serde_json::from_str(&policy.document).map_err(|error| error.to_string())?;
    let mut statements = match document.remove("Statement") {
        Some(Value::Array(statements)) => statements,
        single => Vec::from_iter(single),
    };
    statements.push(limit(buckets));
    document.insert("Statement".into(), statements.into());
    policy.document = Value::from(document).to_string();
    identity::check(policy)
}

/// Removes the last statement if [`add_limit`] has written it, and returns its buckets.
fn take_limit(policy: &mut KeyPolicy) -> Option<BTreeSet<String>> {
    let mut document: Value = serde_json::from_str(&policy.document).ok()?;
    let last = document.get_mut("Statement")?.as_array_mut()?.pop()?;
    let resources = last["NotResource"].as_array().into_iter().flatten();
    let names = resources.filter_map(|resource| resource.as_str()?.strip_prefix(ARN_PREFIX)).filter(|name| !name.contains('/'));
    let buckets = names.map(String::from).collect();
    if last != limit(&buckets) {
        return None;
    }
    policy.document = document.to_string();
    Some(buckets)
}
