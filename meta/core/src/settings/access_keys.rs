//! S3 access keys in the replicated state, with one row per key and one per identity policy. No session can read or change them.

use crate::state::fail::{Done, invalid};
use crate::state::feature::{Feature, Features};
use crate::state::keys;
use crate::state::record::{decode, encode, load};
use crate::state::tx::Tx;
use crate::{KvRead, StateError, format_level};
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_proto::access::{AccessKey, KeyPolicy, KeyRows, StoredKey};
use holdfast_objstore_proto::meta::{MetaError, Name, Reply};
use serde::{Deserialize, Serialize};
use std::ops::ControlFlow;

const ID_BYTES_MAX: usize = 128;

/// When an operator last changed a key, in wall-clock nanoseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KeyChanged(u64);

pub fn key_rows(kv: &dyn KvRead, id: &str) -> Result<Option<KeyRows>, StateError> {
    let Some(stored) = access_key(kv, id)? else { return Ok(None) };
    Ok(Some(KeyRows { stored, policy: key_policy(kv, id)?, changed_ns: load(kv, &keys::key_changed(id))?.map_or(0, |KeyChanged(ns)| ns) }))
}

pub fn key_policy(kv: &dyn KvRead, id: &str) -> Result<Option<KeyPolicy>, StateError> {
    load(kv, &keys::key_policy(id))
}

pub fn access_key(kv: &dyn KvRead, id: &str) -> Result<Option<StoredKey>, StateError> {
    if id.len() > ID_BYTES_MAX { Ok(None) } else { load(kv, &keys::access_key(id)) }
}

/// All keys in the order of their ids.
pub fn access_keys(kv: &dyn KvRead) -> Result<Vec<AccessKey>, StateError> {
    let mut found = Vec::new();
    kv.scan(&[keys::ACCESS_KEY], &[keys::ACCESS_KEY + 1], &mut |_, value| {
        found.push(decode::<StoredKey>(value).map(|stored| stored.key));
        ControlFlow::Continue(())
    })?;
    found.into_iter().collect()
}

/// The key that a row of a backup holds. `None` for every other row.
pub fn access_key_in_row(row: &[u8], value: &[u8]) -> Option<AccessKey> {
    row.strip_prefix(&[keys::ACCESS_KEY])?;
    decode::<StoredKey>(value).ok().map(|stored| stored.key)
}

pub(crate) fn create(tx: &mut Tx, stored: &StoredKey, policy: Option<&KeyPolicy>) -> Done<Reply> {
    if format_level(tx)? < FormatLevel::V2 {
        return invalid("access keys need format level 2: run holdfast admin upgrade");
    }
    if !(1..=ID_BYTES_MAX).contains(&stored.key.id.len()) {
        return invalid(format!("an access key id has 1 to {ID_BYTES_MAX} bytes"));
    }
    if let Some(existing) = access_key(tx, &stored.key.id)?
        && (existing != *stored || key_policy(tx, &stored.key.id)?.as_ref() != policy)
    {
        return Err(MetaError::Exists.into());
    }
    tx.put(keys::access_key(&stored.key.id), encode(stored));
    if let Some(policy) = policy {
        tx.put(keys::key_policy(&stored.key.id), encode(policy));
    }
    Ok(Reply::Done)
}

pub(crate) fn replace(tx: &mut Tx, old: Option<&KeyRows>, new: &KeyRows) -> Done<Reply> {
    format_level(tx)?.require(Feature::KeyChanges)?;
    let id = &new.stored.key.id;
    let current = key_rows(tx, id)?;
    if current.as_ref() != old && current.as_ref() != Some(new) {
        return Err(MetaError::Stale.into());
    }
    delete(tx, id)?;
    if new.changed_ns > 0 {
        tx.put(keys::key_changed(id), encode(&KeyChanged(new.changed_ns)));
    }
    create(tx, &new.stored, new.policy.as_ref())
}

pub(crate) fn delete(tx: &mut Tx, id: &str) -> Done<Reply> {
    let Some(rows) = key_rows(tx, id)? else { return Ok(Reply::Done) };
    tx.delete(keys::access_key(id));
    if rows.policy.is_some() {
        tx.delete(keys::key_policy(id));
    }
    if rows.changed_ns > 0 {
        tx.delete(keys::key_changed(id));
    }
    Ok(Reply::Done)
}

fn lists(key: &AccessKey, bucket: &[u8]) -> bool {
    key.permissions.buckets.iter().flatten().any(|listed| listed.as_bytes() == bucket)
}

/// The keys that list a bucket by this name.
pub fn access_keys_for(kv: &dyn KvRead, bucket: &[u8]) -> Result<Vec<AccessKey>, StateError> {
    Ok(access_keys(kv)?.into_iter().filter(|key| lists(key, bucket)).collect())
}

/// Refuses to put existing data under a name that a key lists, unless that key also lists the data's `former` name.
pub(crate) fn check_none_gains(tx: &Tx, bucket: &Name, former: Option<&Name>) -> Done<()> {
    let gaining = access_keys_for(tx, bucket)?.into_iter().find(|key| former.is_none_or(|former| !lists(key, former)));
    let Some(key) = gaining else { return Ok(()) };
    let (key, bucket) = (if key.name.is_empty() { key.id } else { key.name }, String::from_utf8_lossy(bucket));
    invalid(format!("the S3 key {key} lists a bucket named {bucket} and would gain access; delete the key, or pass --allow-keys"))
}

/// Takes a bucket's name out of every key that lists it, and puts `new` in its place.
pub(crate) fn replace_bucket(tx: &mut Tx, old: &Name, new: Option<&Name>) -> Done<()> {
    for key in access_keys_for(tx, old)? {
        let Some(mut stored) = access_key(tx, &key.id)? else { continue };
        if let Some(buckets) = &mut stored.key.permissions.buckets {
            buckets.retain(|listed| listed.as_bytes() != &old[..]);
            buckets.extend(new.map(|new| String::from_utf8_lossy(new).into_owned()));
        }
        tx.put(keys::access_key(&key.id), encode(&stored));
    }
    Ok(())
}
