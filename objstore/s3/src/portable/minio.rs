//! Reads the files of `mc admin cluster bucket export`. A setting that does not exist here becomes one that keeps more data.

use super::{BucketSettings, ObjectLock, rules, xml};
use crate::policy::Json;
use crate::policy::minio::translate;
use s3s::dto;

impl BucketSettings {
    /// MinIO ignores ACLs, so an application may send public ones without meaning them. They must stay without effect.
    pub fn like_minio() -> Self {
        Self { public_access_block: Some(vec!["ignore-acls".into()]), ..Self::default() }
    }

    /// Takes one file, and adds a note for each part of it that stays behind.
    pub fn add_minio_file(&mut self, name: &str, text: &str, notes: &mut Vec<String>) -> Result<(), String> {
        match name {
            "policy.json" => self.policy = translate::bucket(&Json::parse(text)?, notes)?,
            "tagging.xml" => {
                let tags = xml::<dto::Tagging>(text)?.tag_set.into_iter();
                self.tags = Some(tags.map(|tag| (tag.key.unwrap_or_default(), tag.value.unwrap_or_default())).collect());
            }
            "lifecycle.xml" => self.lifecycle = lifecycle(text, notes)?,
            "versioning.xml" => {
                let mut text = text.to_string();
                let excludes_prefixes = !cut(&mut text, "ExcludedPrefixes").is_empty();
                let excludes_folders = !cut(&mut text, "ExcludeFolders").is_empty();
                if excludes_prefixes || excludes_folders {
                    notes.push("versioning also covers the prefixes and folders that MinIO excludes".into());
                }
                self.versioning = xml::<dto::VersioningConfiguration>(&text)?.status.map(|status| status.as_str().into());
            }
            "object-lock.xml" => {
                let default = xml::<dto::ObjectLockConfiguration>(text)?.rule.and_then(|rule| rule.default_retention).unwrap_or_default();
                self.object_lock =
                    Some(ObjectLock { mode: default.mode.map(|mode| mode.as_str().into()), days: default.days, years: default.years });
            }
            _ => notes.push(format!("{name} stays behind")),
        }
        Ok(())
    }
}

/// Removes the elements of this name, and returns their contents. MinIO writes them without attributes.
fn cut(text: &mut String, name: &str) -> Vec<String> {
    let open = format!("<{name}>");
    let close = format!("</{name}>");
    let mut contents = Vec::new();
    let mut kept = String::new();
    let mut rest = text.as_str();
    while let Some((before, (content, after))) = rest.split_once(&open).and_then(|(before, rest)| Some((before, rest.split_once(&close)?)))
    {
        kept.push_str(before);
        contents.push(content.into());
        rest = after;
    }
    *text = kept + rest;
    contents
}

fn configuration(rules: &str) -> String {
    format!("<LifecycleConfiguration>{rules}</LifecycleConfiguration>")
}

/// `None` without a rule. MinIO keeps the file when its last rule is removed.
fn lifecycle(text: &str, notes: &mut Vec<String>) -> Result<Option<String>, String> {
    // `cut` would take elements out of a comment. MinIO writes none.
    if text.contains("<!") {
        return Err("its XML has a comment or CDATA".into());
    }
    let mut rest = text.to_string();
    let given = cut(&mut rest, "Rule");
    if rest.contains("Rule") || !rest.contains("</LifecycleConfiguration>") {
        return Err("its XML is malformed".into());
    }
    let kept: String = given.into_iter().filter_map(|content| rule(content, notes)).collect();
    Ok((!kept.is_empty()).then(|| configuration(&kept)))
}

fn rule(mut content: String, notes: &mut Vec<String>) -> Option<String> {
    let id = cut(&mut content.clone(), "ID").concat();

    for name in ["Transition", "NoncurrentVersionTransition", "DelMarkerExpiration"] {
        if !cut(&mut content, name).is_empty() {
            notes.push(format!("the {name} of the lifecycle rule {id} stays behind"));
        }
    }
    if cut(&mut content, "ExpiredObjectAllVersions").concat() == "true" {
        notes.push(format!("the lifecycle rule {id} expires only current versions; add a NoncurrentVersionExpiration for the others"));
    }

    for mut expiration in cut(&mut content, "NoncurrentVersionExpiration") {
        if !expiration.contains("<NoncurrentDays>") {
            notes.push(format!("the lifecycle rule {id} removes surplus versions after one day, instead of at once"));
            expiration += "<NoncurrentDays>1</NoncurrentDays>";
        }
        content += &format!("<NoncurrentVersionExpiration>{expiration}</NoncurrentVersionExpiration>");
    }

    let rule = format!("<Rule>{}</Rule>", content.replace("<Expiration></Expiration>", ""));
    match rules(&configuration(&rule)) {
        Ok(_) => Some(rule),
        Err(why) => {
            notes.push(format!("the lifecycle rule {id} stays behind: {why}"));
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_objstore_proto::meta::{CurrentExpiry, NoncurrentExpiry};

    #[test]
    fn lifecycle_rules_that_only_minio_has_delete_less_and_get_a_note() {
        let actions = [
            "<NoncurrentVersionExpiration><NewerNoncurrentVersions>3</NewerNoncurrentVersions></NoncurrentVersionExpiration>",
            "<Expiration><Days>9</Days><ExpiredObjectAllVersions>true</ExpiredObjectAllVersions></Expiration>",
            "<Transition><Days>1</Days><StorageClass>COLD</StorageClass></Transition><Expiration><Days>7</Days></Expiration>",
            "<DelMarkerExpiration><Days>1</Days></DelMarkerExpiration>",
            "<NoncurrentVersionExpiration><NewerNoncurrentVersions>500</NewerNoncurrentVersions></NoncurrentVersionExpiration>",
        ];
        let given = actions.iter().zip(0..).map(|(action, id)| format!("<Rule><ID>r{id}</ID><Status>Enabled</Status>{action}</Rule>"));
        let mut notes = Vec::new();
        let kept = rules(&lifecycle(&configuration(&given.collect::<String>()), &mut notes).unwrap().unwrap()).unwrap().rules;
        assert_eq!(
            Vec::from_iter(kept.iter().map(|rule| (rule.current, rule.noncurrent))),
            [
                (None, Some(NoncurrentExpiry { days: 1, newer_kept: 3 })),
                (Some(CurrentExpiry::Days(9)), None),
                (Some(CurrentExpiry::Days(7)), None)
            ]
        );
        assert!((0..actions.len()).all(|id| notes.iter().any(|note| note.contains(&format!("rule r{id} ")))), "{notes:?}");
        assert!(lifecycle("<LifecycleConfiguration><Rule><ID>", &mut notes).is_err());
        let commented = configuration("<!-- <Rule><Status>Enabled</Status><Expiration><Days>1</Days></Expiration></Rule> -->");
        assert!(lifecycle(&commented, &mut notes).is_err());
    }
}
