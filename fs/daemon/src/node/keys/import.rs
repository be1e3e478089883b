//! Keys with a chosen id and secret, or with a policy. No error quotes an unchecked value, because it may be a secret.

use super::{Keyring, describe, new_key, permissions, table, unsealed};
use crate::api::{self, Kind};
use crate::storage::format;
use holdfast_objstore_host::credentials::{self, ACCESS_KEY_BYTES_MIN, Credentials, SECRET_KEY_BYTES_MIN};
use holdfast_objstore_proto::access::{KeyPolicy, KeyValidity};
use holdfast_objstore_s3::{identity, is_temporary_id};

/// Signatures and policies separate their fields with the other characters. Policies call a sender without a key `anonymous`.
pub(in crate::node) fn is_valid_id(id: &str) -> bool {
    let is_plain = id.chars().all(|c| c.is_ascii_alphanumeric() || "-_.@+".contains(c));
    (ACCESS_KEY_BYTES_MIN..=128).contains(&id.len()) && is_plain && !is_temporary_id(id) && id != "anonymous"
}

impl Keyring {
    pub async fn import(&self, request: api::ImportKeyRequest, validity: KeyValidity) -> anyhow::Result<api::ImportKeyReply> {
        let api::ImportKeyRequest { settings, access_key, secret_key, policy, dry_run } = request;
        let settings = settings.unwrap_or_default();
        let mut permissions = permissions(&settings)?;
        table::check_level(&self.node, &validity)?;

        let policy = policy.map(KeyPolicy::try_from).transpose()?;
        if policy.is_some() {
            api::require(permissions.buckets.get_or_insert_default().is_empty(), "a key has either buckets or a policy")?;
        }

        let is_generated = access_key.is_empty() && secret_key.is_empty();
        let pair = if is_generated { format::new_keys() } else { Credentials { access_key, secret_key } };
        self.check_pair(&pair).await?;
        let key = new_key(pair.access_key, &settings.name, permissions)?;

        if let Some(table::Row { key: old, .. }) = table::get(&self.node, &key.id).await? {
            let (stored, old_policy) = (&old.rows.stored, &old.rows.policy);
            let has_same_policy =
                *old_policy == policy || old_policy.as_ref().zip(policy.as_ref()).is_some_and(|(a, b)| identity::are_equal(a, b));
            if !has_same_policy || stored.key.permissions != key.permissions || self.secret(stored) != Some(pair.secret_key) {
                let why = format!("the key {} exists with another secret or other rights; delete it first", key.id);
                return Err(Kind::Exists.because(why).into());
            }
            if old.validity != validity {
                let why = format!("the key {} exists with another expiry or state; see `holdfast key list` and `holdfast key set`", key.id);
                return Err(Kind::Exists.because(why).into());
            }
            return Ok(api::ImportKeyReply { key: Some(describe(&old)), existed: true });
        }

        let key = unsealed(key, policy, validity);
        if !dry_run {
            self.store(key.clone(), &pair.secret_key).await?;
        }
        let key = api::Key { secret_key: is_generated.then_some(pair.secret_key), ..describe(&key) };
        Ok(api::ImportKeyReply { key: Some(key), existed: false })
    }

    pub(super) async fn check_pair(&self, Credentials { access_key, secret_key }: &Credentials) -> anyhow::Result<()> {
        let rule = "an access key id has 3 to 128 letters, digits and -_.@+, is not `anonymous` and does not begin with HFTMP0";
        api::require(is_valid_id(access_key), rule)?;
        let is_secret = (SECRET_KEY_BYTES_MIN..=1024).contains(&secret_key.len()) && !secret_key.contains(char::is_control);
        api::require(is_secret, "a secret key is one line of 8 to 1,024 bytes")?;
        let osds = self.node.storage.osds.clone();
        let root = tokio::task::spawn_blocking(move || credentials::load(osds.disk(), &osds.layout().credentials())).await??;
        Ok(api::require(root.access_key != *access_key, "the root key has this id")?)
    }
}
