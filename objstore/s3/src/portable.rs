//! A bucket's S3 settings as a settings file holds them. They pass the checks of the S3 operations that would set them.
//!
//! An error is the reason, for the user.

mod minio;

use crate::acl::Acl;
use crate::ownership::{self, Ownership};
use crate::policy::{Json, Policy};
use crate::settings::Setting;
use crate::tags::{BUCKET_TAGS_MAX, Tags};
use crate::{cors, lifecycle, lock, ops, public_access};
use holdfast_objstore_proto::meta::{
    Bucket, Command, Lifecycle, Protection, ProtectionChange, RetentionPeriod, SetXattr, Versioning, Xattrs,
};
use s3s::{S3Error, dto};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// An absent setting is left as it is.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct BucketSettings {
    #[serde(skip_serializing_if = "Option::is_none")]
    public_access_block: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ownership: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    policy: Option<Json>,
    #[serde(skip_serializing_if = "Option::is_none")]
    acl: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    tags: Option<BTreeMap<String, String>>,
    /// This and the next are S3's XML documents.
    #[serde(skip_serializing_if = "Option::is_none")]
    cors: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    lifecycle: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    versioning: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    object_lock: Option<ObjectLock>,
}

/// The default retention. All fields are absent if there is none.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct ObjectLock {
    mode: Option<String>,
    days: Option<i32>,
    years: Option<i32>,
}

/// One checked setting.
#[derive(PartialEq)]
pub enum SettingChange {
    Attribute(Vec<u8>, Option<String>),
    Protection(ProtectionChange),
}

impl SettingChange {
    pub fn command(self, bucket: &Bucket) -> Command {
        match self {
            Self::Attribute(name, value) => Command::SetXattr(SetXattr::new(bucket.root, name, value.map(Into::into))),
            Self::Protection(change) => Command::Protect { bucket: bucket.id, change },
        }
    }
}

pub(crate) fn reason(error: S3Error) -> String {
    error.message().unwrap_or("it is malformed").trim_end_matches('.').into()
}

pub(crate) fn xml<T: for<'a> s3s::xml::Deserialize<'a>>(text: &str) -> Result<T, String> {
    crate::xml::parse(text.as_bytes()).map_err(reason)
}

impl BucketSettings {
    /// `attributes` are those of the bucket's root directory.
    pub fn of(attributes: &Xattrs, protection: &Protection) -> Result<Self, String> {
        let text = |bytes: &bytes::Bytes| String::from_utf8_lossy(bytes).into_owned();
        let stored = |setting: Setting| attributes.get(&setting.attribute()).map(text);
        let retention = protection.default_retention.map(|default| {
            let mode = Some(lock::mode_text(default.mode).into());
            match default.period {
                RetentionPeriod::Days(days) => ObjectLock { mode, days: Some(days as i32), years: None },
                RetentionPeriod::Years(years) => ObjectLock { mode, days: None, years: Some(years as i32) },
            }
        });

        Ok(Self {
            public_access_block: stored(Setting::PublicAccessBlock).map(|words| words.split_terminator(',').map(Into::into).collect()),
            ownership: stored(Setting::Ownership),
            policy: stored(Setting::Policy).as_deref().map(Json::parse).transpose()?,
            acl: stored(Setting::Acl),
            tags: stored(Setting::Tags).map(|json| serde_json::from_str(&json)).transpose().map_err(|e| e.to_string())?,
            cors: stored(Setting::Cors),
            lifecycle: protection.lifecycle.as_ref().map(text),
            versioning: match protection.versioning {
                Versioning::Off => None,
                Versioning::Enabled => Some("Enabled".into()),
                Versioning::Suspended => Some("Suspended".into()),
            },
            object_lock: protection.has_lock.then(|| retention.unwrap_or_default()),
        })
    }

    pub fn has_policy(&self) -> bool {
        self.policy.is_some()
    }

    /// The settings that differ from the `current` ones, by name. Those that restrict access come before those that grant it.
    pub fn changes(&self, bucket: &str, current: &Self) -> Result<Vec<(&'static str, SettingChange)>, String> {
        let is_versioned =
            self.versioning.as_ref().or(current.versioning.as_ref()).is_some_and(|status| status.eq_ignore_ascii_case("enabled"));
        if (self.object_lock.is_some() || current.object_lock.is_some()) && !is_versioned {
            return Err("object_lock needs versioning Enabled".into());
        }
        let existing = current.checked(bucket).unwrap_or_default();
        Ok(self.checked(bucket)?.into_iter().filter(|change| !existing.contains(change)).collect())
    }

    fn checked(&self, bucket: &str) -> Result<Vec<(&'static str, SettingChange)>, String> {
        let attribute =
            |setting: Setting, value: Option<Stored>| Some(value?.map(|value| SettingChange::Attribute(setting.attribute(), value)));
        let protection = |change: Option<Result<ProtectionChange, String>>| Some(change?.map(SettingChange::Protection));
        let policy = |text: String| Policy::parse(&text, bucket).map(|_| Some(text));
        let tags = |tags: BTreeMap<_, _>| Tags::new(tags.into_iter(), BUCKET_TAGS_MAX).map(|tags| tags.stored()).map_err(reason);
        let all = [
            ("public_access_block", attribute(Setting::PublicAccessBlock, self.public_access_block.as_deref().map(stored_block))),
            ("ownership", attribute(Setting::Ownership, self.ownership.as_deref().map(stored_ownership))),
            ("versioning", protection(self.versioning.as_deref().map(versioning))),
            ("object_lock", protection(self.object_lock.as_ref().map(ObjectLock::change))),
            ("policy", attribute(Setting::Policy, self.policy.as_ref().map(Json::to_string).map(policy))),
            ("acl", attribute(Setting::Acl, self.acl.as_deref().map(stored_acl))),
            ("tags", attribute(Setting::Tags, self.tags.clone().map(tags))),
            ("cors", attribute(Setting::Cors, self.cors.as_deref().map(|text| cors::stored(&xml(text)?).map(Some).map_err(reason)))),
            ("lifecycle", protection(self.lifecycle.as_deref().map(|text| Ok(ProtectionChange::Lifecycle(Some(rules(text)?)))))),
        ];
        all.into_iter()
            .filter_map(|(name, change)| Some(change?.map(|change| (name, change)).map_err(|why| format!("{name}: {why}"))))
            .collect()
    }
}

impl ObjectLock {
    fn change(&self) -> Result<ProtectionChange, String> {
        if *self == Self::default() {
            return Ok(ProtectionChange::Lock(None));
        }
        let given =
            dto::DefaultRetention { mode: self.mode.as_ref().map(|mode| mode.to_uppercase().into()), days: self.days, years: self.years };
        Ok(ProtectionChange::Lock(Some(ops::lock::default_retention(&given).map_err(reason)?)))
    }
}

/// The value of an attribute. `None` removes it.
type Stored = Result<Option<String>, String>;

fn stored_block(words: &[String]) -> Stored {
    match words.iter().find(|word| !public_access::WORDS.contains(&word.as_str())) {
        Some(word) => Err(format!("{word:?} is not one of {}", public_access::WORDS.join(", "))),
        None => Ok(Some(words.join(","))),
    }
}

fn stored_ownership(name: &str) -> Stored {
    Ownership::parse(name).map(|known| Some(known.name().into())).ok_or_else(|| format!("it is {}", ownership::NAMES))
}

fn stored_acl(name: &str) -> Stored {
    match Acl::from_stored(Some(name)).stored() {
        None if name != "private" => Err("it is private, authenticated-read, public-read or public-read-write".into()),
        stored => Ok(stored),
    }
}

fn versioning(status: &str) -> Result<ProtectionChange, String> {
    match status.to_lowercase().as_str() {
        "enabled" => Ok(ProtectionChange::EnableVersioning),
        "suspended" => Ok(ProtectionChange::SuspendVersioning),
        _ => Err("it is Enabled or Suspended".into()),
    }
}

/// The rule that `holdfast bucket set --keep-versions` owns.
const KEEP_VERSIONS_RULE: &str = "keep-versions";

/// The bucket's lifecycle rules, with one that removes noncurrent versions after `days`, or without that rule.
pub fn rules_keeping_versions(protection: &Protection, days: Option<u32>) -> Result<Option<Lifecycle>, String> {
    let document = protection.lifecycle.as_deref();
    let mut rules = document.map(lifecycle::parse).transpose().map_err(reason)?.map_or(Vec::new(), |configuration| configuration.rules);
    rules.retain(|rule| rule.id.as_deref() != Some(KEEP_VERSIONS_RULE));
    rules.extend(days.map(|days| dto::LifecycleRule {
        id: Some(KEEP_VERSIONS_RULE.into()),
        status: dto::ExpirationStatus::from_static(dto::ExpirationStatus::ENABLED),
        filter: Some(dto::LifecycleRuleFilter { prefix: Some(String::new()), ..Default::default() }),
        expiration: Some(dto::LifecycleExpiration { expired_object_delete_marker: Some(true), ..Default::default() }),
        noncurrent_version_expiration: Some(dto::NoncurrentVersionExpiration {
            noncurrent_days: Some(days.try_into().unwrap_or(i32::MAX)),
            newer_noncurrent_versions: None,
        }),
        prefix: None,
        abort_incomplete_multipart_upload: None,
        transitions: None,
        noncurrent_version_transitions: None,
    }));
    if rules.is_empty() {
        return Ok(None);
    }
    let minimum_size = document.map(lifecycle::minimum_size);
    lifecycle::compile(dto::BucketLifecycleConfiguration { rules }, minimum_size.as_ref()).map(Some).map_err(reason)
}

fn rules(text: &str) -> Result<Lifecycle, String> {
    lifecycle::compile(xml(text)?, Some(&lifecycle::minimum_size(text.as_bytes()))).map_err(reason)
}
