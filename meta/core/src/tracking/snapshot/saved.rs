//! Saved versions of rows.
//!
//! ```text
//! SAVED     family u8 · inode u64 · escaped rest of the key · 00 00 · snapshot u64   →  the old value, or empty if there was no row
//! SAVED_BY  snapshot u64 · key                                                       →  empty
//! ```
//! Escaping writes a zero byte as `00 ff`, so versions sort by the original key and then by snapshot.
//! Version rows have their bucket, a u32, in place of the inode. Only buckets that take part in replication save them.

use crate::state::fail::broken;
use crate::state::keys;
use crate::state::kv::rows;
use crate::state::record::{Chunk, Inode, Piece, Pieces, decode};
use crate::state::tx::Tx;
use crate::{KvRead, StateError};
use bytes::Bytes;
use holdfast_objstore_proto::{BucketId, InodeId};
use std::ops::{ControlFlow, Range};

const TERMINATOR: [u8; 2] = [0, 0];

pub(crate) struct Version {
    pub snapshot: u64,
    /// `None` if the row did not exist.
    pub value: Option<Bytes>,
}

/// The inode that a row belongs to, if snapshots cover its family.
pub(crate) fn owner(key: &[u8]) -> Option<InodeId> {
    let (family, rest) = key.split_first()?;
    let is_covered = matches!(
        *family,
        keys::INODE
            | keys::INFO
            | keys::CHUNK
            | keys::XATTRS
            | keys::DENTRY
            | keys::COOKIE
            | keys::ENDED_QUOTA
            | keys::ORIGIN
            | keys::SOURCE_SETTINGS
    );
    rest.first_chunk().filter(|_| is_covered).map(|ino| InodeId(u64::from_be_bytes(*ino)))
}

/// The bucket of a version row.
pub(super) fn versions_bucket(key: &[u8]) -> Option<BucketId> {
    let (family, rest) = key.split_first()?;
    rest.first_chunk().filter(|_| matches!(*family, keys::VERSION_HEAD | keys::VERSION)).map(|id| BucketId(u32::from_be_bytes(*id)))
}

pub(super) fn is_covered(key: &[u8]) -> bool {
    owner(key).is_some() || versions_bucket(key).is_some()
}

/// The family, and the inode or the bucket.
fn prefix_bytes(key: &[u8]) -> usize {
    if matches!(key.first(), Some(&(keys::VERSION_HEAD | keys::VERSION))) { 5 } else { 9 }
}

/// Sorts before all versions of `key` and of later keys.
pub(super) fn bound(key: &[u8]) -> Vec<u8> {
    let (prefix, rest) = key.split_at(key.len().min(prefix_bytes(key)));
    let mut out = Vec::with_capacity(key.len() + 16);
    out.push(keys::SAVED);
    out.extend_from_slice(prefix);
    for byte in rest {
        out.push(*byte);
        out.extend((*byte == 0).then_some(0xff));
    }
    out
}

fn version_key(key: &[u8], snapshot: u64) -> Vec<u8> {
    let mut out = bound(key);
    out.extend(TERMINATOR.into_iter().chain(snapshot.to_be_bytes()));
    out
}

/// The original key and the snapshot of a `SAVED` key.
pub(crate) fn original(saved: &[u8]) -> Result<(Vec<u8>, u64), StateError> {
    let split = || {
        let (body, snapshot) = saved.get(1..)?.split_last_chunk()?;
        let (prefix, rest) = body.strip_suffix(&TERMINATOR)?.split_at_checked(prefix_bytes(body))?;
        let (mut key, mut rest) = (prefix.to_vec(), rest.iter());
        while let Some(byte) = rest.next() {
            key.push(*byte);
            if *byte == 0 && rest.next() != Some(&0xff) {
                return None;
            }
        }
        Some((key, u64::from_be_bytes(*snapshot)))
    };
    split().ok_or_else(|| broken("a saved row has a malformed key"))
}

pub(crate) fn index_key(snapshot: u64, key: &[u8]) -> Vec<u8> {
    keys::key(keys::SAVED_BY, &[&snapshot.to_be_bytes(), key])
}

/// At most `max` keys from `from` on that have a version under exactly this snapshot.
pub(crate) fn keys_under(kv: &(impl KvRead + ?Sized), snapshot: u64, from: &[u8], max: usize) -> Result<Vec<Vec<u8>>, StateError> {
    let found = rows(kv, &index_key(snapshot, from), &index_key(snapshot + 1, &[]), max)?;
    Ok(found.into_iter().map(|(mut key, _)| key.split_off(key.len().min(9))).collect())
}

/// At most `max` versions of a row, oldest first.
pub(super) fn versions(kv: &(impl KvRead + ?Sized), key: &[u8], snapshots: Range<u64>, max: usize) -> Result<Vec<Version>, StateError> {
    let found = rows(kv, &version_key(key, snapshots.start), &version_key(key, snapshots.end), max)?;
    let version = |(key, value): (Vec<u8>, Bytes)| Version {
        snapshot: keys::tail_u64(&key).unwrap_or_default(),
        value: Some(value).filter(|value| !value.is_empty()),
    };
    Ok(found.into_iter().map(version).collect())
}

pub(super) fn has_version(kv: &(impl KvRead + ?Sized), key: &[u8], snapshots: Range<u64>) -> Result<bool, StateError> {
    Ok(!versions(kv, key, snapshots, 1)?.is_empty())
}

/// Whether any version records that the row existed.
pub(super) fn has_old_value(kv: &(impl KvRead + ?Sized), key: &[u8]) -> Result<bool, StateError> {
    let mut found = false;
    kv.scan(&version_key(key, 0), &version_key(key, u64::MAX), &mut |_, value| {
        found = !value.is_empty();
        if found { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })?;
    Ok(found)
}

/// The row as it was when the snapshot was taken.
pub(super) fn row_at(kv: &(impl KvRead + ?Sized), key: &[u8], snapshot: u64) -> Result<Option<Bytes>, StateError> {
    match versions(kv, key, snapshot..u64::MAX, 1)?.pop() {
        Some(version) => Ok(version.value),
        None => kv.get(key),
    }
}

/// The newest snapshot up to `snapshot` in which the inode has a name. The inode's other rows are saved under that one.
pub(super) fn last_seen(kv: &(impl KvRead + ?Sized), ino: InodeId, snapshot: u64) -> Result<Option<u64>, StateError> {
    let (key, is_named) = (keys::inode(ino), |value: &Bytes| decode::<Inode>(value).map(|inode| inode.is_linked()));
    let Some(value) = row_at(kv, &key, snapshot)? else { return Ok(None) };
    if is_named(&value)? {
        return Ok(Some(snapshot));
    }
    // An orphan can be reaped long after its last name went, and older snapshots still need its rows.
    for version in versions(kv, &key, 0..snapshot, usize::MAX)?.into_iter().rev() {
        if version.value.as_ref().map_or(Ok(false), is_named)? {
            return Ok(Some(version.snapshot));
        }
    }
    Ok(None)
}

pub(super) fn put(tx: &mut Tx, key: &[u8], snapshot: u64, value: Option<Bytes>) {
    tx.put(version_key(key, snapshot), value.unwrap_or_default());
    tx.put(index_key(snapshot, key), Bytes::new());
}

pub(super) fn remove(tx: &mut Tx, key: &[u8], snapshot: u64) {
    tx.delete(version_key(key, snapshot));
    tx.delete(index_key(snapshot, key));
}

/// The stripe references of a row.
pub(crate) fn pieces(key: &[u8], value: &[u8]) -> Result<Vec<Piece>, StateError> {
    Ok(match keys::parse_chunk(key).filter(|_| key[0] == keys::CHUNK) {
        Some((_, _, Some(_))) => decode::<Pieces>(value)?.0,
        Some((_, _, None)) => match decode(value)? {
            Chunk::Whole { pieces, .. } => pieces,
            Chunk::Split { .. } => Vec::new(),
        },
        None => Vec::new(),
    })
}

pub(super) fn is_split(head: &[u8]) -> bool {
    matches!(decode(head), Ok(Chunk::Split { .. }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_sort_by_key_and_then_by_snapshot() {
        let names: [&[u8]; 7] = [b"", b"\0", b"\0\0", b"\0\xff", b"a", b"a\0", b"a\x01"];
        let all: Vec<_> =
            names.iter().flat_map(|name| [1, 256, u64::MAX - 1].map(|n| (keys::dentry(InodeId(256), name).to_vec(), n))).collect();
        assert!(all.windows(2).all(|pair| version_key(&pair[0].0, pair[0].1) < version_key(&pair[1].0, pair[1].1)));
        for (key, snapshot) in all {
            assert!(bound(&key) < version_key(&key, snapshot) && version_key(&key, snapshot) < bound(&[&key[..], &[0]].concat()));
            assert_eq!(original(&version_key(&key, snapshot)).unwrap(), (key, snapshot));
        }
    }
}
