//! Charges the parts of open multipart uploads. An upload is counted if it has a row here, which holds the sum of its parts.

use super::{Charge, account};
use crate::state::fail::Done;
use crate::state::keys;
use crate::state::kv::rows;
use crate::state::record::{Part, decode, encode, load};
use crate::state::tx::Tx;
use crate::tracking::quota;
use crate::{KvRead, StateError};
use holdfast_objstore_proto::meta::{Amount, Name, ProjectId};
use holdfast_objstore_proto::{BucketId, UploadId};
use serde::{Deserialize, Serialize};
use std::ops::ControlFlow;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct UploadUsage {
    /// Where the key led when the last part arrived.
    pub project: ProjectId,
    pub bytes: u64,
}

impl UploadUsage {
    pub fn charge(self, bucket: BucketId) -> Charge {
        let amount = Amount::of_bytes(self.bytes);
        Charge { bucket, project: self.project, owner: None, amount, is_unlinked: false, is_old_version: false }
    }
}

fn change(tx: &mut Tx, bucket: BucketId, id: UploadId, old: Option<UploadUsage>, new: Option<UploadUsage>) {
    match new {
        Some(new) => tx.put(keys::upload_usage(id), encode(&new)),
        None => tx.delete(keys::upload_usage(id)),
    }
    tx.ledger.uploads.push((old.map(|old| old.charge(bucket)), new.map(|new| new.charge(bucket))));
}

/// The number of an upload's parts, and the sum of their sizes.
pub(crate) fn sum_parts(kv: &(impl KvRead + ?Sized), id: UploadId) -> Result<(usize, u64), StateError> {
    let (from, mut sum) = (keys::parts(id), Ok((0, 0u64)));
    kv.scan(&from, &keys::end_of(&from), &mut |_, value| {
        sum = sum.clone().and_then(|(parts, bytes)| Ok((parts + 1, bytes.wrapping_add(decode::<Part>(value)?.size))));
        ControlFlow::Continue(())
    })?;
    sum
}

/// What the open uploads of a bucket add to its account. `None` if there are more than `max`.
pub(crate) fn open_bytes(kv: &dyn KvRead, bucket: BucketId, max: usize) -> Result<Option<u64>, StateError> {
    let from = keys::upload_keys(bucket, b"");
    let open = rows(kv, &from, &keys::end_of(&from), max + 1)?;
    if open.len() > max {
        return Ok(None);
    }
    let mut bytes = 0u64;
    for id in open.iter().filter_map(|(key, _)| keys::tail_u64(key)) {
        bytes = bytes.wrapping_add(load::<UploadUsage>(kv, &keys::upload_usage(UploadId(id)))?.map_or(0, |usage| usage.bytes));
    }
    Ok(Some(bytes))
}

/// Starts to count an upload, if its bucket has an account. Returns the number of parts that it read.
pub(crate) fn count(tx: &mut Tx, bucket: BucketId, id: UploadId) -> Done<usize> {
    if account(tx, bucket, ProjectId::NONE)?.is_none() || tx.get(&keys::upload_usage(id))?.is_some() {
        return Ok(0);
    }
    let (parts, bytes) = sum_parts(tx, id)?;
    change(tx, bucket, id, None, Some(UploadUsage { project: ProjectId::NONE, bytes }));
    Ok(parts)
}

/// A part of `new_bytes` takes the place of one of `old_bytes`.
pub(crate) fn part_changed(tx: &mut Tx, bucket: BucketId, id: UploadId, key: &Name, old_bytes: u64, new_bytes: u64) -> Done<()> {
    if let Some(old) = load::<UploadUsage>(tx, &keys::upload_usage(id))? {
        let (project, _) = quota::project_of_key(tx, bucket, key)?;
        let new = UploadUsage { project, bytes: old.bytes.wrapping_sub(old_bytes).wrapping_add(new_bytes) };
        change(tx, bucket, id, Some(old), Some(new));
    }
    Ok(())
}

/// The upload was completed or aborted.
pub(crate) fn closed(tx: &mut Tx, bucket: BucketId, id: UploadId) -> Done<()> {
    if let Some(old) = load::<UploadUsage>(tx, &keys::upload_usage(id))? {
        change(tx, bucket, id, Some(old), None);
    }
    Ok(())
}
