//! The settings file of `holdfast cluster export`. People edit it, so an unknown or repeated name is an error.
//!
//! It holds no time of an event and no id of the cluster, so equal settings give equal files.

use crate::api;
use crate::node::buckets;
use crate::node::keys::validity;
use crate::node::owner_quotas::INVALID_OWNER;
use anyhow::{Context, ensure};
use holdfast_meta_core::limits::SCHEDULED_SNAPSHOTS_MAX;
use holdfast_objstore_base::units::parse_size;
use holdfast_objstore_proto::access::KeyValidity;
use holdfast_objstore_proto::meta::{Limits, QuotaOwner, Shape, UNLIMITED};
use holdfast_objstore_s3::{BucketSettings, PolicyJson};
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

pub const VERSION: u32 = 1;

/// It may hold secrets, so it has no `Debug`.
#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct SettingsFile {
    pub holdfast_settings: u32,
    pub new_buckets: Option<String>,
    pub buckets: Vec<BucketEntry>,
    pub keys: Vec<KeyEntry>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub webhooks: Vec<WebhookEntry>,
}

/// The path and the query of a URL may be secret, so only an export with secrets has the three optional values.
#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct WebhookEntry {
    pub name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secret: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bearer_token: Option<String>,
    pub buckets: Vec<String>,
    pub health: bool,
}

#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct BucketEntry {
    pub name: String,
    /// Without this or the next, a new bucket gets the cluster's default.
    pub shape: Option<String>,
    pub code: Option<String>,
    pub quotas: Vec<QuotaEntry>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub owner_quotas: Vec<OwnerQuotaEntry>,
    pub schedules: Vec<ScheduleEntry>,
    pub s3: BucketSettings,
    /// S3's XML document.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub notifications: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keep_events_seconds: Option<u64>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct QuotaEntry {
    pub path: String,
    #[serde(default, deserialize_with = "directory_size")]
    pub bytes: Option<u64>,
    #[serde(default, deserialize_with = "directory_count")]
    pub files: Option<u64>,
    /// The limits of a whole tree leave out its old versions.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub live_only: bool,
}

/// The fields are those of [`api::OwnerQuota`], with the owner's own limits.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OwnerQuotaEntry {
    pub kind: String,
    pub id: Option<u32>,
    #[serde(default, deserialize_with = "size")]
    pub bytes: Option<u64>,
    #[serde(default, deserialize_with = "count")]
    pub files: Option<u64>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ScheduleEntry {
    pub every_seconds: u64,
    pub keep_seconds: u64,
}

#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct KeyEntry {
    pub access_key: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secret_key: Option<String>,
    pub name: String,
    pub read_only: bool,
    /// `["*"]` stands for all buckets, so that a line that is left out grants nothing.
    pub buckets: Vec<String>,
    pub uid: Option<u32>,
    pub gid: Option<u32>,
    /// In octal digits.
    pub umask: Option<String>,
    pub policy: Option<PolicyEntry>,
    /// A date, with or without a time. An older release refuses a file with this field or the next, so it cannot revive the key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires: Option<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub disabled: bool,
}

#[derive(PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PolicyEntry {
    #[serde(default)]
    pub dialect: String,
    pub document: PolicyJson,
    pub boundary: Option<PolicyJson>,
}

/// A number, `"unlimited"`, or a text for `parse`.
fn limit<'de, D: Deserializer<'de>>(deserializer: D, parse: fn(&str) -> Result<u64, String>) -> Result<Option<u64>, D::Error> {
    match Value::deserialize(deserializer)? {
        Value::String(text) if text.trim().eq_ignore_ascii_case("unlimited") => Ok(Some(UNLIMITED)),
        Value::String(text) => parse(&text).map(Some).map_err(D::Error::custom),
        // Release 0.8.0 exports `unlimited` as a number, which jq rounds.
        Value::Number(number) if number.as_u64().is_none() && number.as_f64() == Some(UNLIMITED as f64) => Ok(Some(UNLIMITED)),
        other => serde_json::from_value(other).map_err(D::Error::custom),
    }
}

/// A text may have a unit, as in "20G".
fn size<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u64>, D::Error> {
    limit(deserializer, parse_size)
}

fn count<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u64>, D::Error> {
    limit(deserializer, |text| text.parse().map_err(|_| format!("{text:?} is not a number of files")))
}

/// A directory has no default that `unlimited` could override.
fn directory_size<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u64>, D::Error> {
    Ok(size(deserializer)?.filter(|limit| *limit != UNLIMITED))
}

fn directory_count<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u64>, D::Error> {
    Ok(count(deserializer)?.filter(|limit| *limit != UNLIMITED))
}

/// Turns a limit in a line of the file into a text, if a double cannot hold it.
fn with_exact_limit(line: &str) -> Option<String> {
    let (name, value) = line.split_once(": ").filter(|(name, _)| matches!(name.trim_start(), "\"bytes\"" | "\"files\""))?;
    let digits = value.trim_end_matches(',');
    let text = if digits.parse::<u64>().ok().filter(|limit| *limit >= 1 << 53)? == UNLIMITED { "unlimited" } else { digits };
    Some(format!("{name}: \"{text}\"{}", &value[digits.len()..]))
}

impl SettingsFile {
    /// The file's text, which survives jq and JavaScript. Between processes the limits stay numbers, which older releases expect.
    pub fn to_text(&self) -> serde_json::Result<String> {
        let text = serde_json::to_string_pretty(self)?;
        Ok(text.lines().map(|line| with_exact_limit(line).unwrap_or_else(|| line.into()) + "\n").collect())
    }

    pub fn parse(text: &str) -> anyhow::Result<Self> {
        let file: Self = serde_json::from_str(text)?;
        ensure!(file.holdfast_settings == VERSION, "it needs \"holdfast_settings\": {VERSION}, as `holdfast cluster export` writes it");
        file.new_buckets.as_deref().map(buckets::shape).transpose().context("new_buckets")?;
        let mut seen = BTreeSet::new();
        let names = file.buckets.iter().map(|b| ("bucket", &b.name)).chain(file.keys.iter().map(|key| ("key", &key.access_key)));
        for (kind, name) in names.chain(file.webhooks.iter().map(|webhook| ("webhook", &webhook.name))) {
            ensure!(!name.is_empty(), "every webhook and every bucket needs a name, and every key an access_key");
            ensure!(seen.insert((kind, name)), "the {kind} {name} is listed twice");
        }
        Ok(file)
    }
}

impl BucketEntry {
    pub(super) fn owner_limits(&self) -> Result<BTreeMap<QuotaOwner, Limits>, String> {
        let mut found = BTreeMap::new();
        for entry in &self.owner_quotas {
            let owner = QuotaOwner::from_parts(&entry.kind, entry.id).ok_or(INVALID_OWNER)?;
            let earlier = found.insert(owner, Limits::default().changed(entry.bytes, entry.files));
            if earlier.is_some() {
                return Err(format!("the quota of {owner} is listed twice"));
            }
        }
        Ok(found)
    }

    /// Finds what the metadata would refuse only in the middle of an import.
    pub fn check(&self, shape: Shape) -> Result<(), String> {
        let mut directories = Vec::from_iter(self.quotas.iter().map(QuotaEntry::names).filter(|names| !names.is_empty()));
        directories.sort();
        if shape == Shape::Flat && !directories.is_empty() {
            return Err("the only quota of a flat bucket has the path /".into());
        }
        if directories.iter().flatten().any(|name| matches!(*name, "." | ".."))
            || directories.windows(2).any(|two| two[1].starts_with(&two[0]))
        {
            return Err("the paths of quotas cannot be nested, or contain . or ..".into());
        }
        let is_unfit = |quota: &QuotaEntry| shape == Shape::Flat || !quota.names().is_empty() || quota.bytes.or(quota.files).is_none();
        if self.quotas.iter().any(|quota| quota.live_only && is_unfit(quota)) {
            return Err("live_only needs a tree, the path / and a limit".into());
        }
        self.owner_limits()?;
        if self.keep_events_seconds == Some(0) {
            return Err("events are kept for at least one second".into());
        }
        let is_valid = |s: &ScheduleEntry| {
            s.every_seconds > 0 && (s.every_seconds..=s.every_seconds.saturating_mul(SCHEDULED_SNAPSHOTS_MAX)).contains(&s.keep_seconds)
        };
        if self.schedules.iter().all(is_valid) { Ok(()) } else { Err(format!("a schedule keeps 1 to {SCHEDULED_SNAPSHOTS_MAX} snapshots")) }
    }
}

impl QuotaEntry {
    pub(super) fn names(&self) -> Vec<&str> {
        self.path.split('/').filter(|name| !name.is_empty()).collect()
    }
}

impl From<&PolicyEntry> for api::KeyPolicy {
    fn from(PolicyEntry { dialect, document, boundary }: &PolicyEntry) -> Self {
        Self { dialect: dialect.clone(), document: document.to_string(), boundary: boundary.as_ref().map(PolicyJson::to_string) }
    }
}

impl KeyEntry {
    pub fn of(key: api::Key) -> anyhow::Result<Self> {
        let api::Key { access_key, secret_key, name, read_only, buckets, uid, gid, umask, policy, expires_ns, disabled, .. } = key;
        let entry = |api::KeyPolicy { dialect, document, boundary }| {
            Ok::<_, String>(PolicyEntry {
                dialect,
                document: PolicyJson::parse(&document)?,
                boundary: boundary.as_deref().map(PolicyJson::parse).transpose()?,
            })
        };
        let (buckets, policy) = (buckets.map_or(vec!["*".into()], |listed| listed.names), policy.map(entry).transpose());
        let (policy, expires) = (policy.map_err(anyhow::Error::msg)?, expires_ns.map(validity::time_text));
        Ok(Self { access_key, secret_key, name, read_only, buckets, uid, gid, umask, policy, expires, disabled })
    }

    pub fn validity(&self) -> anyhow::Result<KeyValidity> {
        let parse = |text: &str| validity::parse_time(text).context("expires is not a time such as 2027-06-30 or 2027-06-30T18:00:00Z");
        Ok(validity::checked(self.expires.as_deref().map(parse).transpose()?, self.disabled))
    }

    pub fn set_validity(&mut self, validity: &KeyValidity) {
        self.expires = validity.expires_ns.map(validity::time_text);
        self.disabled = validity.is_disabled;
    }

    /// `None` without a secret.
    pub fn request(&self) -> anyhow::Result<Option<(api::ImportKeyRequest, KeyValidity)>> {
        let Some(secret_key) = self.secret_key.clone() else { return Ok(None) };
        let settings = api::CreateKeyRequest {
            name: self.name.clone(),
            read_only: self.read_only,
            buckets: (self.buckets != ["*"]).then(|| api::BucketNames { names: self.buckets.clone() }),
            uid: self.uid,
            gid: self.gid,
            umask: self.umask.as_ref().map(|digits| u32::from_str_radix(digits, 8)).transpose().context("umask is not an octal number")?,
        };
        let policy = self.policy.as_ref().map(api::KeyPolicy::from);
        let key =
            api::ImportKeyRequest { settings: Some(settings), access_key: self.access_key.clone(), secret_key, policy, dry_run: false };
        Ok(Some((key, self.validity()?)))
    }
}

#[cfg(test)]
mod tests {
    use super::QuotaEntry;

    #[test]
    fn a_quota_takes_a_number_or_a_size_with_a_unit() {
        let bytes = |text: &str| serde_json::from_str::<QuotaEntry>(&format!(r#"{{"path": "/"{text}}}"#)).ok().map(|quota| quota.bytes);
        assert_eq!([r#", "bytes": "20G""#, r#", "bytes": 7"#].map(bytes), [Some(Some(20 << 30)), Some(Some(7))]);
        assert_eq!(["", r#", "bytes": null"#].map(bytes), [Some(None); 2]);
        assert_eq!([r#", "bytes": "much""#, r#", "bytes": -1"#].map(bytes), [None; 2]);
    }
}
