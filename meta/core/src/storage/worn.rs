//! The list of partly overwritten stripes, each with the file that was overwritten. Rewriting then reads neither all records nor all maps.
//!
//! The list is a hint: it lacks short stripes, members of packs and what was overwritten below format level 5, and other files may use a
//! listed stripe. A row is written once, when its stripe crosses the threshold, and goes with the stripe's shards.

use crate::state::feature::{Feature, Features};
use crate::state::keys;
use crate::state::record::{StripeRecord, encode};
use crate::state::tx::Tx;
use crate::{KvRead, StateError, format_level};
use holdfast_objstore_proto::meta::Home;
use holdfast_objstore_proto::{InodeId, StripeMeta};
use serde::{Deserialize, Serialize};

/// In thousandths. A fuller stripe is never worth rewriting. All voters must agree on both values.
const LIVE_BELOW: u64 = 970;
/// Random writes make and overwrite shorter stripes all the time, and compaction frees those.
const STRIPE_BYTES_MIN: u32 = 1 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Listed {
    pub file: InodeId,
}

/// Call it after the transaction has changed the maps, for a stripe that stays in use.
pub(crate) fn list_if_worn(tx: &mut Tx, record: &StripeRecord, live_before: u64) -> Result<(), StateError> {
    let threshold = u64::from(record.meta.len) * LIVE_BELOW / 1000;
    let has_crossed = record.live < threshold && threshold <= live_before;
    if has_crossed
        && record.home == Home::Shards
        && record.meta.len >= STRIPE_BYTES_MIN
        && format_level(tx)?.has(Feature::Reclamation)
        && let Some((file, ..)) = tx.first_written(keys::CHUNK).and_then(keys::parse_chunk)
    {
        tx.put(keys::worn(record.meta.id), encode(&Listed { file }));
    }
    Ok(())
}

pub(crate) fn unlist(tx: &mut Tx, stripe: &StripeMeta) -> Result<(), StateError> {
    if stripe.len >= STRIPE_BYTES_MIN && tx.get(&keys::worn(stripe.id))?.is_some() {
        tx.delete(keys::worn(stripe.id));
    }
    Ok(())
}
