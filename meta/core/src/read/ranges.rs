//! Which stripe ids nobody may publish any more, for the fences of the OSDs.
//!
//! What always holds: an id in a closed range is published already or never will be; a range once closed stays so.

use crate::sessions::ids;
use crate::state::fail::broken;
use crate::state::keys::{self, BlockId};
use crate::state::limits::BLOCK_IDS;
use crate::state::record::{StripeRecord, decode};
use crate::{KvRead, StateError};
use holdfast_objstore_proto::meta::MetaResult;
use holdfast_objstore_proto::{StripeId, StripeRange};
use std::ops::ControlFlow;

/// Ranges answered at most. Where more blocks of living sessions lie between, the closed ids behind the last range are left for a later
/// look, when those sessions have ended.
const RANGES_MAX: usize = 16_384;

/// The incarnation, and the closed ranges of its ids in order: all that was granted but the blocks of living sessions.
pub fn closed_ranges(kv: &dyn KvRead) -> Result<MetaResult<(u32, Vec<StripeRange>)>, StateError> {
    let c = ids::counters(kv)?;
    let id = |block| BlockId::Stripes { incarnation: c.incarnation, group: 0, block };
    let (mut closed, mut from, mut failed) = (Vec::new(), 0, None);
    let range = |from: u64, to: u64| StripeRange {
        first: StripeId { incarnation: c.incarnation, group: 0, counter: from * BLOCK_IDS },
        count: (to - from) * BLOCK_IDS,
    };
    kv.scan(&keys::block(id(0)), &keys::block(id(c.stripe_block)), &mut |k, _| {
        match k.get(1..).and_then(BlockId::from_bytes) {
            Some(BlockId::Stripes { block, .. }) => {
                if block > from {
                    closed.push(range(from, block));
                }
                from = block + 1;
            }
            _ => failed = Some(broken("an id block's key has another form")),
        }
        if failed.is_some() || closed.len() == RANGES_MAX { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })?;
    if let Some(e) = failed {
        return Err(e);
    }
    if from < c.stripe_block && closed.len() < RANGES_MAX {
        closed.push(range(from, c.stripe_block));
    }
    Ok(Ok((c.incarnation, closed)))
}

/// The incarnation that ids are given in now.
pub fn incarnation(kv: &dyn KvRead) -> Result<MetaResult<u32>, StateError> {
    Ok(Ok(ids::counters(kv)?.incarnation))
}

/// The ids of a range whose shards something refers to or that wait for their deletion, in order. A stripe that is staged or packed has none:
/// what an OSD holds under its id is left over.
pub fn held_in(kv: &dyn KvRead, range: StripeRange) -> Result<MetaResult<Vec<StripeId>>, StateError> {
    let end = StripeId { counter: range.first.counter.saturating_add(range.count), ..range.first };
    let (mut held, mut failed) = (Vec::new(), None);
    kv.scan(&keys::stripe(range.first), &keys::stripe(end), &mut |k, v| {
        match decode::<StripeRecord>(v) {
            Ok(record) if record.has_shards() => held.extend(keys::parse_stripe(k)),
            Ok(_) => {}
            Err(e) => failed = Some(e),
        }
        if failed.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })?;
    if let Some(e) = failed {
        return Err(e);
    }
    kv.scan(&keys::retired(range.first), &keys::retired(end), &mut |k, _| {
        held.extend(keys::parse_stripe(k));
        ControlFlow::Continue(())
    })?;
    held.sort_unstable();
    // One that was gathered into a pack has a record, and its old shards wait.
    held.dedup();
    Ok(Ok(held))
}
