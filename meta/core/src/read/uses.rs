//! Which stripes an external store must keep.
//!
//! `Unused` is final: every later state gives the same answer. It is therefore safe to act on however stale the state is.

use crate::sessions::ids;
use crate::state::keys;
use crate::state::limits::BLOCK_IDS;
use crate::state::record::{StripeRecord, load};
use crate::{KvRead, StateError};
use holdfast_objstore_proto::meta::MetaResult;
use holdfast_objstore_proto::{StripeId, StripeMeta};
use std::sync::Arc;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StripeUse {
    /// A session holds the id, or this state has not seen it granted.
    Publishable,
    Stored(Arc<StripeMeta>),
    /// The id is spent or void, and no bytes are read under it.
    Unused,
}

/// The lowest stripe id that has not been granted.
pub fn next_stripe(kv: &dyn KvRead) -> Result<StripeId, StateError> {
    let counters = ids::counters(kv)?;
    Ok(StripeId { incarnation: counters.incarnation, group: 0, counter: counters.stripe_block * BLOCK_IDS })
}

pub fn stripe_uses(kv: &dyn KvRead, stripes: &[StripeId]) -> Result<MetaResult<Vec<StripeUse>>, StateError> {
    let next = next_stripe(kv)?;
    let of = |id: &StripeId| {
        Ok(match load::<StripeRecord>(kv, &keys::stripe(*id))? {
            Some(record) if record.has_shards() => StripeUse::Stored(record.meta),
            None if *id >= next || ids::stripe_is_open(kv, *id)? => StripeUse::Publishable,
            _ => StripeUse::Unused,
        })
    };
    stripes.iter().map(of).collect::<Result<_, StateError>>().map(Ok)
}
