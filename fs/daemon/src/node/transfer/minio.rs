//! Turns the unpacked output of `mc admin cluster iam export` and `mc admin cluster bucket export` into a settings file.
//!
//! No key gets a right that it lacks in MinIO. Whatever is left out gets a note.

use super::file::{BucketEntry, KeyEntry, PolicyEntry, QuotaEntry, SettingsFile, VERSION};
use crate::api;
use crate::node::keys::{is_valid_id, validity};
use anyhow::{Context, ensure};
use holdfast_objstore_proto::access::KeyPolicy;
use holdfast_objstore_s3::minio_policy::{self, Holder};
use holdfast_objstore_s3::{BucketSettings, PolicyJson};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

const IAM_DIRECTORY: &str = "iam-assets";
pub const DIALECT: &str = "minio";

/// The texts of one directory's files, by name.
pub type Files = BTreeMap<String, String>;

/// It holds secrets, so it has no `Debug`.
#[derive(Default)]
pub struct Conversion {
    pub settings: SettingsFile,
    /// `None` without an export of the users. Otherwise the keys that stay behind, which an earlier import may have created.
    pub withheld: Option<Vec<Withheld>>,
    /// A sentence for each thing that stays behind.
    pub notes: Vec<String>,
    /// A sentence for each thing that must be corrected before anything is imported.
    pub obstacles: Vec<String>,
}

pub struct Withheld {
    pub access_key: String,
    pub secret_key: String,
    pub user: String,
    /// MinIO refuses the key.
    pub is_revoked: bool,
}

/// Takes the directories by name. The export does not say who the `root_user` is.
pub fn convert(directories: &BTreeMap<String, Files>, root_user: Option<&str>) -> anyhow::Result<Conversion> {
    ensure!(!directories.is_empty(), "it has no directory; unpack MinIO's exports into it");
    let mut conversion = Conversion::default();
    conversion.settings.holdfast_settings = VERSION;
    for (name, files) in directories {
        let result = if name == IAM_DIRECTORY { conversion.add_keys(files, root_user) } else { conversion.add_bucket(name, files) };
        conversion.obstacles.extend(result.err().map(|e| format!("{name}: {e:#}")));
    }
    Ok(conversion)
}

impl Conversion {
    fn add_bucket(&mut self, name: &str, files: &Files) -> anyhow::Result<()> {
        // MinIO writes these for every bucket.
        ensure!(files.contains_key("quota.json") || files.contains_key("notification.xml"), "it is no part of an export from MinIO");
        let mut entry = BucketEntry { name: name.into(), s3: BucketSettings::like_minio(), ..BucketEntry::default() };
        let mut notes = Vec::new();
        for (file, text) in files {
            let is_one_empty_element = text.starts_with('<') && text.matches('<').count() <= 2;
            let result = match file.as_str() {
                "quota.json" => quota(text).map(|quota| entry.quotas.extend(quota)),
                _ if is_one_empty_element => Ok(()),
                "notification.xml" if holdfast_objstore_s3::events::imported_rules(text).is_ok() => {
                    entry.notifications = Some(text.clone());
                    Ok(())
                }
                _ => entry.s3.add_minio_file(file, text, &mut notes),
            };
            self.obstacles.extend(result.err().map(|why| format!("bucket {name}: {file}: {why}")));
        }
        self.notes.extend(BTreeSet::from_iter(notes).iter().map(|note| format!("bucket {name}: {note}")));
        self.settings.buckets.push(entry);
        Ok(())
    }

    fn add_keys(&mut self, files: &Files, root_user: Option<&str>) -> anyhow::Result<()> {
        let identities = Identities::read(files, root_user)?;
        let mut withheld = Vec::new();
        for (id, account) in identities.users.iter().chain(&identities.access_keys) {
            let user = account.parent.as_ref().unwrap_or(id);

            let revocation = identities.revocation(account, user);
            let mut notes = Vec::new();
            let policy = identities.policy(account, user, &mut notes);
            let unknown = (!identities.users.contains_key(user) && root_user != Some(user.as_str()))
                .then(|| format!("its user {user} is not in the export; if that is the root user, name it with --minio-root-user"));
            // Nobody needs a disabled key now, so it must not stop the import.
            let unfit = revocation.and_then(|revocation| check_fit(id, &policy).err().map(|why| format!("{revocation}, and {why}")));
            if let Some(why) = unknown.or(unfit) {
                self.notes.push(format!("key {id} stays behind, because {why}"));
                let secret_key = account.secret_key.clone();
                withheld.push(Withheld { access_key: id.clone(), secret_key, user: user.clone(), is_revoked: revocation.is_some() });
                continue;
            }

            self.notes.extend(revocation.map(|why| format!("key {id} is disabled, because {why}")));
            match (policy, expiry(account.expiration.as_deref())) {
                (Ok(policy), Ok(expires_ns)) => self.settings.keys.push(KeyEntry {
                    access_key: id.clone(),
                    secret_key: Some(account.secret_key.clone()),
                    name: user.clone(),
                    policy: Some(policy),
                    expires: expires_ns.map(validity::time_text),
                    disabled: revocation.is_some(),
                    ..KeyEntry::default()
                }),
                (Err(why), _) | (_, Err(why)) => self.obstacles.push(format!("key {id}: {why}")),
            }
            self.notes.extend(BTreeSet::from_iter(notes).iter().map(|note| format!("key {id}: {note}")));
        }

        self.withheld = Some(withheld);
        Ok(())
    }
}

/// Makes the checks that the cluster would make at the import.
fn check_fit(id: &str, policy: &Result<PolicyEntry, String>) -> Result<(), String> {
    if !is_valid_id(id) {
        return Err("its id is not valid here".into());
    }
    let policy = api::KeyPolicy::from(policy.as_ref().map_err(String::clone)?);
    KeyPolicy::try_from(policy).map(drop).map_err(|refusal| refusal.message)
}

fn quota(text: &str) -> Result<Option<QuotaEntry>, String> {
    let quota: Value = serde_json::from_str(text).map_err(|e| e.to_string())?;
    let bytes = ["size", "quota"].into_iter().filter_map(|field| quota[field].as_u64()).find(|bytes| *bytes > 0);
    Ok(bytes.is_some().then(|| QuotaEntry { path: "/".into(), bytes, files: None, live_only: false }))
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

/// The files of the IAM export.
struct Identities<'a> {
    root_user: Option<&'a str>,
    users: BTreeMap<String, Account>,
    access_keys: BTreeMap<String, Account>,
    groups: BTreeMap<String, Group>,
    policies: BTreeMap<String, Value>,
    of_users: BTreeMap<String, Mapping>,
    of_groups: BTreeMap<String, Mapping>,
}

impl<'a> Identities<'a> {
    fn read(files: &Files, root_user: Option<&'a str>) -> anyhow::Result<Self> {
        let users: BTreeMap<String, Account> = table(files, "users.json")?;
        ensure!(root_user.is_none_or(|name| !users.contains_key(name)), "--minio-root-user names an ordinary user");
        Ok(Self {
            root_user,
            users,
            access_keys: table(files, "svcaccts.json")?,
            groups: table(files, "groups.json")?,
            policies: table(files, "policies.json")?,
            of_users: table(files, "user_mappings.json")?,
            of_groups: table(files, "group_mappings.json")?,
        })
    }

    fn groups_of(&self, user: &str) -> Vec<(&String, &Group)> {
        self.groups.iter().filter(|(_, group)| group.members.iter().flatten().any(|member| member == user)).collect()
    }

    fn revocation(&self, account: &Account, user: &str) -> Option<&'static str> {
        // MinIO denies everything to a member of a disabled group, also what the member's own policy allows.
        if self.groups_of(user).iter().any(|(_, group)| !is_enabled(&group.status)) {
            return Some("its user is in a disabled group");
        }
        let is_disabled = !is_enabled(&account.status) || self.users.get(user).is_some_and(|user| !is_enabled(&user.status));
        is_disabled.then_some("it or its user is disabled")
    }

    fn policy(&self, account: &Account, user: &str, notes: &mut Vec<String>) -> Result<PolicyEntry, String> {
        let is_root = self.root_user == Some(user);
        let granted = if is_root {
            vec![policy_json(&json!({"Statement": {"Effect": "Allow", "Action": "s3:*", "Resource": "*"}}))?]
        } else {
            self.attached_policies(user)?
        };
        let principal_type = account.parent.is_some().then_some(if is_root { "Account" } else { "AssumedRole" });
        let holder = Holder { user, principal_type };
        let document = minio_policy::identity(&granted, holder, notes)?;
        let boundary = if inherits(&account.session_policy) {
            None
        } else {
            Some(minio_policy::identity(&[policy_json(&account.session_policy)?], holder, notes)?)
        };
        Ok(PolicyEntry { dialect: DIALECT.into(), document, boundary })
    }

    fn attached_policies(&self, user: &str) -> Result<Vec<PolicyJson>, String> {
        let of_groups = self.groups_of(user).into_iter().filter_map(|(group, _)| self.of_groups.get(group));
        let mappings = self.of_users.get(user).into_iter().chain(of_groups);
        let names = BTreeSet::from_iter(mappings.flat_map(|mapping| mapping.policy.split_terminator(',')).map(str::trim));
        let find = |name: &str| policy_json(self.policies.get(name).ok_or_else(|| format!("the policy {name} is not in policies.json"))?);
        names.into_iter().map(find).collect()
    }
}

fn is_enabled(status: &str) -> bool {
    matches!(status, "enabled" | "on")
}

/// MinIO writes the start of its calendar, or of 1970, for a key that does not expire.
pub fn expiry(time: Option<&str>) -> Result<Option<u64>, String> {
    let Some(time) = time else { return Ok(None) };
    let wall_ns = validity::parse_time(time).ok_or_else(|| format!("its expiry {time:.40} is not a time"))?;
    Ok(Some(wall_ns).filter(|wall_ns| *wall_ns > 0))
}

/// Whether an access key has all rights of its user. A policy with a version and no statement allows nothing.
fn inherits(policy: &Value) -> bool {
    policy.is_null() || policy.as_object().is_some_and(|members| members.values().all(|value| value.is_null() || value == ""))
}

/// MinIO writes `null` for an empty list.
fn policy_json(policy: &Value) -> Result<PolicyJson, String> {
    let mut policy = policy.clone();
    if let Some(members) = policy.as_object_mut() {
        members.retain(|_, value| !value.is_null());
    }
    PolicyJson::parse(&policy.to_string())
}

/// A missing file is an error, because it may have held a Deny.
fn table<T: DeserializeOwned>(files: &Files, name: &'static str) -> anyhow::Result<BTreeMap<String, T>> {
    serde_json::from_str(files.get(name).with_context(|| format!("{name} is missing"))?).context(name)
}
