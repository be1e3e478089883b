//! Turns the unpacked output of `mc admin cluster iam export` and `mc admin cluster bucket export` into a settings file.
//!
//! Whatever is left out gets a note, and leaving it out never gives a key more rights.

use super::file::{BucketEntry, KeyEntry, PolicyEntry, QuotaEntry, SettingsFile, VERSION};
use anyhow::{Context, ensure};
use holdfast_objstore_s3::BucketSettings;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

const IAM_DIRECTORY: &str = "iam-assets";

/// The texts of one directory's files, by name.
pub type Files = BTreeMap<String, String>;

/// Takes the directories by name. Returns the settings, and a sentence for each thing that stays behind.
pub fn convert(directories: &BTreeMap<String, Files>) -> anyhow::Result<(SettingsFile, Vec<String>)> {
    let (mut file, mut notes) = (SettingsFile { holdfast_settings: VERSION, ..SettingsFile::default() }, Vec::new());
    ensure!(!directories.is_empty(), "it has no directory; unpack MinIO's exports into it");
    for (name, files) in directories {
        if name == IAM_DIRECTORY {
            file.keys = keys(files, &mut notes).context(IAM_DIRECTORY)?;
        } else {
            file.buckets.push(bucket(name, files, &mut notes).with_context(|| name.clone())?);
        }
    }
    Ok((file, notes))
}

fn bucket(name: &str, files: &Files, notes: &mut Vec<String>) -> anyhow::Result<BucketEntry> {
    // MinIO writes these for every bucket.
    ensure!(files.contains_key("quota.json") || files.contains_key("notification.xml"), "it is no part of an export from MinIO");
    let mut entry = BucketEntry { name: name.into(), s3: BucketSettings::like_minio(), ..BucketEntry::default() };
    for (file, text) in files {
        let is_one_empty_element = text.starts_with('<') && text.matches('<').count() <= 2;
        if file == "quota.json" {
            let quota: Value = serde_json::from_str(text).context("quota.json")?;
            let bytes = ["size", "quota"].into_iter().filter_map(|field| quota[field].as_u64()).find(|bytes| *bytes > 0);
            entry.quotas.extend(bytes.is_some().then(|| QuotaEntry { path: "/".into(), bytes, files: None }));
        } else if !is_one_empty_element && !entry.s3.add_minio_file(file, text).map_err(anyhow::Error::msg).with_context(|| file.clone())? {
            notes.push(format!("bucket {name}: {file} stays behind"));
        }
    }
    Ok(entry)
}

/// A user, or an access key of a user.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Account {
    secret_key: String,
    status: String,
    parent: Option<String>,
    session_policy: Value,
    expiration: Option<String>,
}

#[derive(Deserialize)]
struct Group {
    status: String,
    members: Option<Vec<String>>,
}

#[derive(Deserialize)]
struct Mapping {
    /// Names, separated by commas.
    policy: String,
}

fn is_enabled(status: &str) -> bool {
    matches!(status, "enabled" | "on")
}

/// A missing file is an error, because it may have held a Deny.
fn table<T: DeserializeOwned>(files: &Files, name: &'static str) -> anyhow::Result<BTreeMap<String, T>> {
    serde_json::from_str(files.get(name).with_context(|| format!("{name} is missing"))?).context(name)
}

fn keys(files: &Files, notes: &mut Vec<String>) -> anyhow::Result<Vec<KeyEntry>> {
    let (users, access_keys) = (table::<Account>(files, "users.json")?, table::<Account>(files, "svcaccts.json")?);
    let (of_users, of_groups) = (table::<Mapping>(files, "user_mappings.json")?, table::<Mapping>(files, "group_mappings.json")?);
    let (groups, policies) = (table::<Group>(files, "groups.json")?, table::<Value>(files, "policies.json")?);
    let mut keys = Vec::new();
    for (id, account) in users.iter().chain(&access_keys) {
        let user = account.parent.as_ref().unwrap_or(id);
        let own_groups = Vec::from_iter(groups.iter().filter(|(_, group)| group.members.iter().flatten().any(|member| member == user)));
        // MinIO denies everything to a member of a disabled group, also what the member's own policy allows.
        let by_group = own_groups.iter().any(|(_, group)| !is_enabled(&group.status)).then_some("its user is in a disabled group");
        if let Some(why) = obstacle(account, users.get(user)).or(by_group) {
            notes.push(format!("key {id} stays behind, because {why}"));
            continue;
        }
        let mappings = of_users.get(user).into_iter().chain(own_groups.into_iter().filter_map(|(group, _)| of_groups.get(group)));
        let mut granted = Vec::new();
        for name in BTreeSet::from_iter(mappings.flat_map(|mapping| mapping.policy.split_terminator(',')).map(str::trim)) {
            granted.extend(statements(policies.get(name).with_context(|| format!("the policy {name} of {user} is not in policies.json"))?));
        }
        let limits = statements(&account.session_policy);
        if granted.iter().any(is_administrative) {
            notes.push(format!("key {id}: its admin: and kms: actions stay behind"));
        }
        let policy = match (document(&granted, user)?, document(&limits, user)?) {
            (Some(document), boundary) if boundary.is_some() || limits.is_empty() => {
                Some(PolicyEntry { dialect: "minio".into(), document, boundary })
            }
            _ => None,
        };
        keys.push(KeyEntry {
            access_key: id.clone(),
            secret_key: Some(account.secret_key.clone()),
            name: user.clone(),
            policy,
            ..KeyEntry::default()
        });
    }
    Ok(keys)
}

fn obstacle(account: &Account, user: Option<&Account>) -> Option<&'static str> {
    let expires = account.expiration.as_ref().is_some_and(|time| !time.starts_with("1970-") && !time.starts_with("0001-"));
    match user {
        None => Some("it belongs to the root user, or to a user of LDAP or OpenID"),
        Some(user) if !is_enabled(&user.status) || !is_enabled(&account.status) => Some("it or its user is disabled"),
        Some(_) => expires.then_some("it has an expiry"),
    }
}

fn statements(policy: &Value) -> Vec<Value> {
    match &policy["Statement"] {
        Value::Null => Vec::new(),
        Value::Array(list) => list.clone(),
        one => vec![one.clone()],
    }
}

fn is_administrative(statement: &Value) -> bool {
    let is_foreign = |action: &Value| action.as_str().is_some_and(|name| name.starts_with("admin:") || name.starts_with("kms:"));
    statement["Action"].as_array().is_some_and(|actions| !actions.is_empty() && actions.iter().all(is_foreign))
}

/// `None` without a statement about S3. In MinIO, the variables stand for the user even when one of its access keys signs.
fn document(statements: &[Value], user: &str) -> anyhow::Result<Option<holdfast_objstore_s3::PolicyJson>> {
    let kept = Vec::from_iter(statements.iter().filter(|statement| !is_administrative(statement)));
    ensure!(!user.contains(['"', '\\', '*', '?', '$']), "the user {user:?} cannot be the id of an access key");
    let text =
        json!({ "Version": "2012-10-17", "Statement": kept }).to_string().replace("${aws:username}", user).replace("${aws:userid}", user);
    Ok(if kept.is_empty() { None } else { Some(serde_json::from_str(&text)?) })
}
