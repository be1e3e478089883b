//! Buckets whose code an operator has changed.
//!
//! Such a bucket has a row for the rest of its life. The row permits repair to rewrite the bucket's stripes even in a weaker code.
//! It is pending while any stripe may have another code. Each such stripe renews the pending index, so a scan that began
//! earlier cannot end the change.

use crate::commands::bucket;
use crate::state::fail::{Done, broken};
use crate::state::keys;
use crate::state::record::{decode, encode, load};
use crate::state::tx::Tx;
use crate::{KvRead, StateError};
use holdfast_objstore_proto::stripe::code_for;
use holdfast_objstore_proto::{BucketId, Code, StripeMeta};
use serde::{Deserialize, Serialize};
use std::ops::ControlFlow;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Reencoding {
    /// A copy of the bucket's code, so that publishing reads only this row.
    pub code: Code,
    /// The log index of the last command that may have left a stripe in another code.
    pub pending: Option<u64>,
}

/// The bucket's code, and whether an operator has changed it. `None` if the bucket does not exist.
pub fn target_code(kv: &dyn KvRead, id: BucketId) -> Result<Option<(Code, bool)>, StateError> {
    if let Some(row) = load::<Reencoding>(kv, &keys::reencoding(id))? {
        return Ok(Some((row.code, true)));
    }
    Ok(load::<crate::state::record::BucketRecord>(kv, &keys::bucket(id))?.map(|bucket| (bucket.code, false)))
}

pub fn is_reencoding(kv: &dyn KvRead, id: BucketId) -> Result<bool, StateError> {
    Ok(load::<Reencoding>(kv, &keys::reencoding(id))?.is_some_and(|row| row.pending.is_some()))
}

/// The buckets that may have stripes in another code, each with its pending index.
pub fn pending_reencodings(kv: &dyn KvRead) -> Result<Vec<(BucketId, u64)>, StateError> {
    let (from, mut rows) = (keys::family(keys::REENCODING), Vec::new());
    kv.scan(&from, &keys::end_of(&from), &mut |key, value| {
        rows.push((<[u8; 4]>::try_from(&key[1..]), decode::<Reencoding>(value)));
        ControlFlow::Continue(())
    })?;
    let mut pending = Vec::new();
    for (id, row) in rows {
        let id = BucketId(u32::from_be_bytes(id.map_err(|_| broken("the key of a re-encoding has another form"))?));
        pending.extend(row?.pending.map(|index| (id, index)));
    }
    Ok(pending)
}

pub(crate) fn begin(tx: &mut Tx, index: u64, id: BucketId, code: Code) -> Done<()> {
    bucket::check_code(tx, code)?;
    let mut record = bucket::by_id(tx, id)?;
    record.code = code;
    crate::settings::codes::stop_following(tx, &record.name)?;
    tx.put(keys::bucket(id), encode(&record));
    tx.put(keys::reencoding(id), encode(&Reencoding { code, pending: Some(index) }));
    crate::storage::repack::list_again(tx)?;
    Ok(())
}

pub(crate) fn finish(tx: &mut Tx, id: BucketId, pending: u64) -> Done<()> {
    if let Some(row) = load::<Reencoding>(tx, &keys::reencoding(id))?.filter(|row| row.pending == Some(pending)) {
        tx.put(keys::reencoding(id), encode(&Reencoding { pending: None, ..row }));
    }
    Ok(())
}

/// A stripe of the bucket was stored or got another code. Its writer may not have known the bucket's present code.
pub(crate) fn stripe_stored(tx: &mut Tx, index: u64, id: BucketId, stripe: &StripeMeta) -> Done<()> {
    if let Some(row) = load::<Reencoding>(tx, &keys::reencoding(id))?.filter(|row| code_for(row.code, stripe.len) != stripe.code) {
        tx.put(keys::reencoding(id), encode(&Reencoding { pending: Some(index), ..row }));
    }
    Ok(())
}

/// Clones take over the bucket's stripes, which can have another code if either code was changed. A clone does not record its source,
/// so this concerns all of them.
pub(crate) fn bucket_deleted(tx: &mut Tx, index: u64, id: BucketId) -> Done<()> {
    let was_changed = tx.get(&keys::reencoding(id))?.is_some();
    if was_changed {
        tx.delete(keys::reencoding(id));
    }
    for clone in bucket::shared::clones(tx)? {
        if clone != id
            && let Some((code, is_changed)) = target_code(tx, clone)?
            && (is_changed || was_changed)
        {
            tx.put(keys::reencoding(clone), encode(&Reencoding { code, pending: Some(index) }));
            crate::storage::repack::list_again(tx)?;
        }
    }
    Ok(())
}
