//! `holdfast key set`. One command replaces the key, so no request finds it missing or half changed.

use super::{Keyring, describe, links, new_key, permissions, table, validity};
use crate::api::{self, Kind};
use crate::storage::format;
use anyhow::bail;
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::real::RealClock;
use holdfast_objstore_proto::access::{KeyPolicy, KeyRows, KeyValidity, WholeKey};
use holdfast_objstore_proto::cluster::Secret;

/// Each failed attempt means that another change of the same key has succeeded.
const ATTEMPTS_MAX: usize = 8;

impl Keyring {
    pub async fn set(&self, request: api::SetKeyValidityRequest) -> anyhow::Result<api::Key> {
        let change = request.change.clone().unwrap_or_default();
        let id = self.named(change.key.trim()).await?.id;
        let secret_key = change.new_secret.then(|| format::new_keys().secret_key);
        for _ in 0..ATTEMPTS_MAX {
            let old = table::rows(&self.node, vec![id.clone()]).await?.pop();
            let old = old.ok_or_else(|| Kind::NotFound.because(format!("the key {id} has just been deleted")))?.key;
            if old.validity.link.is_some() {
                links::check_change(&request)?;
            }

            let mut new = WholeKey { rows: with_rights(&old.rows, &change)?, validity: with_validity(&old.validity, &request) };
            if let Some(secret) = &secret_key {
                new.rows.stored.sealed_secret = Secret(self.sealing_keys().await?.current.seal(secret.as_bytes()));
            }
            // The former time may come from the clock of another site.
            new.rows.changed_ns = RealClock.wall_ns().max(old.rows.changed_ns.saturating_add(1));
            if table::replace(&self.node, Some(old), new.clone()).await? {
                self.wait_for_gateways().await;
                return Ok(api::Key { secret_key, ..describe(&new) });
            }
        }
        bail!(Kind::Unavailable.because(format!("others keep changing the key {id}; try again")))
    }
}

fn with_validity(old: &KeyValidity, request: &api::SetKeyValidityRequest) -> KeyValidity {
    let expires_ns = request.expires_ns.map(validity::whole_seconds).or(old.expires_ns).filter(|_| !request.never_expires);
    KeyValidity { expires_ns, is_disabled: request.disabled.unwrap_or(old.is_disabled), link: old.link.clone() }
}

/// The result passes the checks of a new key.
fn with_rights(old: &KeyRows, request: &api::SetKeyRequest) -> anyhow::Result<KeyRows> {
    let choices = [request.buckets.is_some(), request.all_buckets, request.policy.is_some()];
    api::require(choices.iter().filter(|is_chosen| **is_chosen).count() <= 1, "a key has either buckets or a policy")?;
    let had = &old.stored.key.permissions;
    let (buckets, policy) = match (&request.buckets, &request.policy) {
        (Some(buckets), _) => (Some(buckets.clone()), None),
        (_, Some(policy)) => (Some(api::BucketNames::default()), Some(in_place_of(old.policy.clone(), policy.clone())?)),
        _ if request.all_buckets => (None, None),
        _ => (had.buckets.clone().map(FromIterator::from_iter), old.policy.clone()),
    };
    let settings = api::CreateKeyRequest {
        name: String::new(),
        read_only: request.read_only.unwrap_or(had.read_only),
        buckets,
        uid: request.uid.or(had.uid),
        gid: request.gid.or(had.gid),
        umask: request.umask.or(had.umask),
    };
    let mut stored = old.stored.clone();
    stored.key.permissions = new_key(String::new(), "", permissions(&settings)?)?.permissions;
    Ok(KeyRows { stored, policy, changed_ns: old.changed_ns })
}

fn in_place_of(old: Option<KeyPolicy>, new: api::KeyPolicy) -> api::Result<KeyPolicy> {
    let old = old.map(api::KeyPolicy::from).unwrap_or_default();
    let dialect = if new.dialect.is_empty() { old.dialect } else { new.dialect };
    api::KeyPolicy { document: new.document, dialect, boundary: new.boundary.or(old.boundary) }.try_into()
}
