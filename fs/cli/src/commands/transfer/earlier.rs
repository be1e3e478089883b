//! The keys that an earlier import from MinIO has created. A new import must not leave them more rights than they now have there.

use holdfast_fs_daemon::admin::client::Client;
use holdfast_fs_daemon::api;
use holdfast_fs_daemon::node::transfer::file::KeyEntry;
use holdfast_fs_daemon::node::transfer::minio::{Conversion, DIALECT};
use holdfast_objstore_base::text::shell_word;
use holdfast_objstore_proto::access::KeyValidity;
use std::collections::{BTreeMap, BTreeSet};

/// Ids of keys.
#[derive(Default)]
pub struct Outdated {
    /// MinIO no longer accepts them.
    pub revoked: Vec<String>,
    /// Their policies have changed.
    pub replaced: BTreeSet<String>,
    /// They end earlier in MinIO, or are disabled there.
    pub shortened: BTreeMap<String, KeyValidity>,
}

/// Adds a note or an obstacle for each key that it cannot safely change.
pub async fn find(client: &mut Client, conversion: &mut Conversion) -> anyhow::Result<Outdated> {
    let mut outdated = Outdated::default();
    let Some(withheld) = &conversion.withheld else { return Ok(outdated) };
    if client.call(api::ListKeysRequest {}).await?.keys.is_empty() {
        return Ok(outdated);
    }

    let mut existing = BTreeMap::new();
    for key in client.call(api::RevealKeysRequest { knows_validity: true }).await?.keys {
        existing.insert(key.access_key.clone(), KeyEntry::of(key)?);
    }

    for key in &mut conversion.settings.keys {
        let Some(old) = existing.remove(&key.access_key) else { continue };
        if !is_imported(&old, &key.name) || old.secret_key != key.secret_key {
            continue;
        }

        // An administrator may have ended the key here, so an import never prolongs it.
        let (here, there) = (old.validity()?, key.validity()?);
        let both = here.within(&there);
        key.set_validity(&both);
        if both != there {
            conversion.notes.push(format!("key {} ends earlier here, or is disabled; `holdfast key set` changes that", key.access_key));
        }
        if both != here {
            outdated.shortened.insert(old.access_key.clone(), both);
        }
        if old.policy != key.policy {
            outdated.replaced.insert(old.access_key);
        }
    }

    for key in withheld {
        let Some(old) = existing.remove(&key.access_key) else { continue };
        let id = &key.access_key;
        if !key.is_revoked || !is_imported(&old, &key.user) {
            conversion.notes.push(format!("key {id} exists here and keeps working; `holdfast key delete {}` ends that", shell_word(id)));
        } else if old.secret_key.as_ref() == Some(&key.secret_key) {
            outdated.revoked.push(old.access_key);
        } else {
            conversion.obstacles.push(format!("key {id}: MinIO has revoked it, and it exists here with another secret; delete it first"));
        }
    }

    // These may come from another MinIO, or from `key create`.
    for id in existing.values().filter(|key| has_minio_policy(key) && !key.disabled).map(|key| &key.access_key) {
        conversion.notes.push(format!(
            "key {id} is not in the export and keeps working; if it was removed, run `holdfast key delete {}`",
            shell_word(id)
        ));
    }
    Ok(outdated)
}

fn has_minio_policy(key: &KeyEntry) -> bool {
    key.policy.as_ref().is_some_and(|policy| policy.dialect == DIALECT)
}

/// Whether the key has the form that an import gives to a key of `user`. Release 0.4.0 gave no policy to a key without rights.
fn is_imported(key: &KeyEntry, user: &str) -> bool {
    let has_own_settings = key.read_only || !key.buckets.is_empty() || key.uid.is_some() || key.gid.is_some() || key.umask.is_some();
    key.name == user && !has_own_settings && (key.policy.is_none() || has_minio_policy(key))
}
