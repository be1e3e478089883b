//! S3 access keys in the replicated state, one row per key. No session can read or change them.

use crate::fail::{Done, invalid};
use crate::record::{decode, encode, load};
use crate::tx::Tx;
use crate::{KvRead, StateError, format_level, keys};
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_proto::access::{AccessKey, StoredKey};
use holdfast_objstore_proto::meta::{MetaError, Reply};
use std::ops::ControlFlow;

const ID_BYTES_MAX: usize = 128;

fn row(id: &str) -> Vec<u8> {
    [&[keys::ACCESS_KEY], id.as_bytes()].concat()
}

pub fn access_key(kv: &dyn KvRead, id: &str) -> Result<Option<StoredKey>, StateError> {
    if id.len() > ID_BYTES_MAX { Ok(None) } else { load(kv, &row(id)) }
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

pub(crate) fn create(tx: &mut Tx, stored: &StoredKey) -> Done<Reply> {
    if format_level(tx)? < FormatLevel::V2 {
        return invalid("access keys need format level 2: run holdfast admin upgrade");
    }
    if !(1..=ID_BYTES_MAX).contains(&stored.key.id.len()) {
        return invalid(format!("an access key id has 1 to {ID_BYTES_MAX} bytes"));
    }
    if access_key(tx, &stored.key.id)?.is_some_and(|existing| existing != *stored) {
        return Err(MetaError::Exists.into());
    }
    tx.put(row(&stored.key.id), encode(stored));
    Ok(Reply::Done)
}

pub(crate) fn delete(tx: &mut Tx, id: &str) -> Done<Reply> {
    if access_key(tx, id)?.is_some() {
        tx.delete(row(id));
    }
    Ok(Reply::Done)
}
