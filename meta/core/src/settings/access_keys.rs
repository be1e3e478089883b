//! S3 access keys in the replicated state, with one row per key and further rows for what only some keys have.
//!
//! No session can read or change them.

use crate::state::fail::{Done, invalid};
use crate::state::feature::{Feature, Features};
use crate::state::keys;
use crate::state::record::{decode, encode, load};
use crate::state::tx::Tx;
use crate::{KvRead, StateError, format_level};
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_proto::access::{AccessKey, KeyPolicy, KeyRows, KeyValidity, StoredKey, WholeKey};
use holdfast_objstore_proto::meta::{MetaError, Name, Reply};
use serde::{Deserialize, Serialize};
use std::ops::ControlFlow;

const ID_BYTES_MAX: usize = 128;

/// When an operator last changed a key, in wall-clock nanoseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KeyChanged(u64);

/// The hour in which a key last signed a request, in wall-clock nanoseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KeyUsed(u64);

pub fn whole_key(kv: &dyn KvRead, id: &str) -> Result<Option<WholeKey>, StateError> {
    let Some(rows) = key_rows(kv, id)? else { return Ok(None) };
    Ok(Some(WholeKey { rows, validity: key_validity(kv, id)? }))
}

pub fn key_validity(kv: &dyn KvRead, id: &str) -> Result<KeyValidity, StateError> {
    Ok(load(kv, &keys::key_validity(id))?.unwrap_or_default())
}

/// The first keys after the id `after` that expire, are disabled or are links.
pub fn key_validities(kv: &dyn KvRead, after: &str, count_max: usize) -> Result<Vec<(String, KeyValidity)>, StateError> {
    let from = [&[keys::KEY_VALIDITY][..], after.as_bytes(), &[0][..]].concat();
    let mut found = Vec::new();
    kv.scan(&from, &[keys::KEY_VALIDITY + 1], &mut |row, value| {
        found.push(decode::<KeyValidity>(value).map(|validity| (String::from_utf8_lossy(&row[1..]).into_owned(), validity)));
        if found.len() < count_max { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    found.into_iter().collect()
}

pub fn key_last_used(kv: &dyn KvRead, id: &str) -> Result<Option<u64>, StateError> {
    Ok(load(kv, &keys::key_used(id))?.map(|KeyUsed(ns)| ns))
}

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

/// Finds a key with a validity stale, because the sender has not seen that row.
pub(crate) fn replace(tx: &mut Tx, old: Option<&KeyRows>, new: &KeyRows) -> Done<Reply> {
    format_level(tx)?.require(Feature::KeyChanges)?;
    let whole = |rows: &KeyRows| WholeKey { rows: rows.clone(), validity: KeyValidity::default() };
    swap(tx, old.map(whole).as_ref(), &whole(new))
}

pub(crate) fn replace_whole(tx: &mut Tx, old: Option<&WholeKey>, new: &WholeKey) -> Done<Reply> {
    if format_level(tx)? < FormatLevel::V10 {
        return invalid("a key that expires or is disabled needs format level 10; run `holdfast admin upgrade` first");
    }
    swap(tx, old, new)
}

fn swap(tx: &mut Tx, old: Option<&WholeKey>, new: &WholeKey) -> Done<Reply> {
    let id = &new.rows.stored.key.id;
    let current = whole_key(tx, id)?;
    if current.as_ref() != old && current.as_ref() != Some(new) {
        return Err(MetaError::Stale.into());
    }

    if let Some(current) = &current {
        remove(tx, current);
    }
    if new.rows.changed_ns > 0 {
        tx.put(keys::key_changed(id), encode(&KeyChanged(new.rows.changed_ns)));
    }
    if !new.validity.is_unlimited() {
        tx.put(keys::key_validity(id), encode(&new.validity));
    }
    create(tx, &new.rows.stored, new.rows.policy.as_ref())
}

/// Skips deleted keys, and never moves a time back.
pub(crate) fn note_uses(tx: &mut Tx, uses: &[(String, u64)]) -> Done<Reply> {
    if format_level(tx)? < FormatLevel::V10 {
        return invalid("the last use of a key needs format level 10; run `holdfast admin upgrade` first");
    }
    for (id, hour_ns) in uses {
        if access_key(tx, id)?.is_some() && key_last_used(tx, id)? < Some(*hour_ns) {
            tx.put(keys::key_used(id), encode(&KeyUsed(*hour_ns)));
        }
    }
    Ok(Reply::Done)
}

pub(crate) fn delete(tx: &mut Tx, id: &str) -> Done<Reply> {
    let Some(key) = whole_key(tx, id)? else { return Ok(Reply::Done) };
    remove(tx, &key);
    if key_last_used(tx, id)?.is_some() {
        tx.delete(keys::key_used(id));
    }
    Ok(Reply::Done)
}

fn remove(tx: &mut Tx, WholeKey { rows, validity }: &WholeKey) {
    let id = &rows.stored.key.id;
    tx.delete(keys::access_key(id));
    if rows.policy.is_some() {
        tx.delete(keys::key_policy(id));
    }
    if rows.changed_ns > 0 {
        tx.delete(keys::key_changed(id));
    }
    if !validity.is_unlimited() {
        tx.delete(keys::key_validity(id));
    }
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
