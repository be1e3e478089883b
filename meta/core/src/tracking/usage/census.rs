//! Counts the buckets that were created below format level 3, in bounded steps and while they are in use.
//!
//! The census passes over the inodes in the order of their numbers, and then over the uploads. A change of an inode is charged if the
//! census has passed that inode. Otherwise the census will see its result.

use super::{Account, Charge, account, put_account, uploads};
use crate::state::fail::{Done, broken};
use crate::state::record::{BucketRecord, Inode, UploadRecord, decode, encode, load};
use crate::state::tx::Tx;
use crate::state::{keys, kv};
use crate::{KvRead, StateError, format_level};
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_proto::meta::ProjectId;
use holdfast_objstore_proto::{BucketId, InodeId, UploadId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Rows that one step reads. The parts of its last upload can exceed that.
pub(crate) const STEP_ROWS: usize = 2048;

/// The row exists while a bucket's account is not counted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Census {
    /// `u64::MAX` when all inodes are counted.
    next_inode: u64,
    next_upload: u64,
}

pub(crate) fn counted_below(kv: &(impl KvRead + ?Sized)) -> Result<u64, StateError> {
    Ok(load::<Census>(kv, &[keys::CENSUS])?.map_or(0, |census| census.next_inode))
}

/// A bucket, its root, and its account.
type Uncounted = (BucketId, InodeId, Option<Account>);

fn uncounted(kv: &(impl KvRead + ?Sized)) -> Result<Vec<Uncounted>, StateError> {
    let mut found = Vec::new();
    for (key, value) in kv::rows(kv, &[keys::BUCKET], &[keys::BUCKET + 1], usize::MAX)? {
        let id = key.last_chunk().map(|id| BucketId(u32::from_be_bytes(*id))).ok_or_else(|| broken("a bucket's key is cut short"))?;
        let stored = account(kv, id, ProjectId::NONE)?;
        if stored.is_none_or(|stored| !stored.is_counted) {
            found.push((id, decode::<BucketRecord>(&value)?.root, stored));
        }
    }
    Ok(found)
}

pub(crate) fn is_running(kv: &(impl KvRead + ?Sized)) -> Result<bool, StateError> {
    Ok(kv.get(&[keys::CENSUS])?.is_some())
}

/// Reads every bucket.
pub(crate) fn must_begin(kv: &(impl KvRead + ?Sized)) -> Result<bool, StateError> {
    Ok(format_level(kv)? >= FormatLevel::V3 && !is_running(kv)? && !uncounted(kv)?.is_empty())
}

pub(crate) fn begin(tx: &mut Tx) -> Done<()> {
    if must_begin(tx)? {
        for (bucket, root, _) in uncounted(tx)? {
            put_account(tx, bucket, ProjectId::NONE, &Account::new(root, false));
        }
        tx.put(vec![keys::CENSUS], encode(&Census::default()));
    }
    Ok(())
}

pub(crate) fn step(tx: &mut Tx) -> Done<()> {
    let next = match load::<Census>(tx, &[keys::CENSUS])? {
        None => return Ok(()),
        Some(census) if census.next_inode < u64::MAX => Some(Census { next_inode: count_inodes(tx, census.next_inode)?, ..census }),
        Some(census) => count_uploads(tx, census.next_upload)?.map(|next_upload| Census { next_upload, ..census }),
    };
    match next {
        Some(census) => tx.put(vec![keys::CENSUS], encode(&census)),
        None => {
            for (bucket, _, stored) in uncounted(tx)? {
                stored.into_iter().for_each(|stored| put_account(tx, bucket, ProjectId::NONE, &Account { is_counted: true, ..stored }));
            }
            tx.delete(vec![keys::CENSUS]);
        }
    }
    Ok(())
}

fn id_in(key: &[u8]) -> Result<u64, StateError> {
    keys::tail_u64(key).ok_or_else(|| broken("a key is cut short"))
}

/// Returns the inode at which to continue.
fn count_inodes(tx: &mut Tx, from: u64) -> Done<u64> {
    let rows = kv::rows(tx, &keys::inode(InodeId(from)), &[keys::INODE + 1], STEP_ROWS + 1)?;
    let mut is_uncounted = BTreeMap::new();
    for (key, value) in rows.iter().take(STEP_ROWS) {
        let inode: Inode = decode(value)?;
        let counts = match is_uncounted.get(&inode.bucket) {
            Some(known) => *known,
            None => account(tx, inode.bucket, ProjectId::NONE)?.is_some_and(|account| !account.is_counted),
        };
        is_uncounted.insert(inode.bucket, counts);
        if counts {
            tx.ledger.note(InodeId(id_in(key)?), None, Charge::of(&inode));
        }
    }
    Ok(rows.get(STEP_ROWS).map_or(Ok(u64::MAX), |(key, _)| id_in(key))?)
}

/// Returns the upload at which to continue, or `None` at the end.
fn count_uploads(tx: &mut Tx, from: u64) -> Done<Option<u64>> {
    let (mut next, mut rows) = (None, 0);
    while rows < STEP_ROWS
        && let Some((key, value)) = kv::rows(tx, &keys::upload(UploadId(next.unwrap_or(from))), &[keys::UPLOAD + 1], 1)?.pop()
    {
        let id = id_in(&key)?;
        rows += 1 + uploads::count(tx, decode::<UploadRecord>(&value)?.bucket, UploadId(id))?;
        next = Some(id + 1);
    }
    Ok(next.filter(|_| rows >= STEP_ROWS))
}
