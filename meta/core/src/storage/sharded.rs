//! Lists of the stripes that have shards, for the spans in which most records are bare. A scan then skips the members of packs.
//!
//! A list names every stripe of its span that has shards. It may name others, which have since been packed or deleted.
//! It survives moves and changes of the layout. A new stripe with shards deletes it. There are no rows below format level 5.

use crate::state::fail::broken;
use crate::state::keys;
use crate::state::kv::rows;
use crate::state::record::{StripeRecord, decode, encode, load};
use crate::state::tx::Tx;
use crate::{KvRead, StateError};
use holdfast_objstore_proto::StripeId;
use holdfast_objstore_proto::scan::{SPAN_IDS, first_of, last_of};
use serde::{Deserialize, Serialize};

/// Offsets from the span's first id, in order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Sharded(Vec<u16>);

impl Sharded {
    fn contains(&self, id: StripeId) -> bool {
        self.0.binary_search(&offset_of(id)).is_ok()
    }
}

fn key(id: StripeId) -> Vec<u8> {
    keys::sharded(first_of(id))
}

fn offset_of(id: StripeId) -> u16 {
    (id.counter % SPAN_IDS) as u16
}

fn key_after(id: StripeId) -> Vec<u8> {
    keys::end_of(&keys::stripe(id))
}

/// The records from `from` to the end of its span, at most `max`. Bare ones may be left out.
pub(crate) fn rest_of_span(kv: &dyn KvRead, from: StripeId, max: usize) -> Result<Vec<StripeRecord>, StateError> {
    let Some(Sharded(offsets)) = load(kv, &key(from))? else {
        return rows(kv, &keys::stripe(from), &key_after(last_of(from)), max)?.iter().map(|(_, value)| decode(value)).collect();
    };
    let ids = offsets.into_iter().map(|offset| StripeId { counter: first_of(from).counter | u64::from(offset), ..from });
    ids.filter(|id| *id >= from).filter_map(|id| load(kv, &keys::stripe(id)).transpose()).take(max).collect()
}

/// The same over all spans. Each span contributes at least one record, so `max` also bounds the work.
pub(crate) fn records(kv: &dyn KvRead, after: Option<StripeId>, max: usize) -> Result<Vec<StripeRecord>, StateError> {
    let (mut found, mut from) = (Vec::new(), after.map_or_else(|| keys::family(keys::STRIPE), key_after));
    while found.len() < max {
        let Some((_, value)) = rows(kv, &from, &[keys::STRIPE + 1], 1)?.pop() else { break };
        let first: StripeRecord = decode(&value)?;
        from = key_after(last_of(first.meta.id));
        let span = rest_of_span(kv, first.meta.id, max - found.len())?;
        if span.is_empty() { found.push(first) } else { found.extend(span) }
    }
    Ok(found)
}

pub(crate) fn list(tx: &mut Tx, span: StripeId) -> Result<(), StateError> {
    if !is_empty(&*tx, span)? {
        let records = rest_of_span(&*tx, first_of(span), usize::MAX)?;
        let offsets = records.iter().filter(|record| record.has_shards()).map(|record| offset_of(record.meta.id)).collect();
        tx.put(key(span), encode(&Sharded(offsets)));
    }
    Ok(())
}

/// Whether the row with this key, without its family, names every stripe of its span that has shards.
pub(crate) fn is_complete(kv: &dyn KvRead, key: &[u8], listed: &Sharded) -> Result<bool, StateError> {
    let Ok(first) = key.try_into().map(StripeId::from_bytes) else { return Ok(false) };
    let mut is_complete =
        first == first_of(first) && listed.0.is_sorted_by(|a, b| a < b) && listed.0.iter().all(|at| u64::from(*at) < SPAN_IDS);
    for (_, value) in rows(kv, &keys::stripe(first), &key_after(last_of(first)), usize::MAX)? {
        let record: StripeRecord = decode(&value)?;
        is_complete &= !record.has_shards() || listed.contains(record.meta.id);
    }
    Ok(is_complete)
}

fn is_empty(kv: &dyn KvRead, span: StripeId) -> Result<bool, StateError> {
    Ok(rows(kv, &keys::stripe(first_of(span)), &key_after(last_of(span)), 1)?.is_empty())
}

/// Deletes the lists that the transaction has made incomplete or needless. One point read per span without a list.
pub(crate) fn drop_outdated(tx: &mut Tx) -> Result<(), StateError> {
    let mut written = Vec::new();
    for (row, exists) in tx.written(keys::STRIPE..keys::STRIPE + 1) {
        written.push((keys::parse_stripe(&row).ok_or_else(|| broken("a stripe's key has another form"))?, exists));
    }
    for span in written.chunk_by(|a, b| first_of(a.0) == first_of(b.0)) {
        let Some(listed) = load::<Sharded>(&*tx, &key(span[0].0))? else { continue };
        let mut is_outdated = span.iter().all(|(_, exists)| !exists) && is_empty(&*tx, span[0].0)?;
        for (id, _) in span.iter().filter(|(id, _)| !listed.contains(*id)) {
            is_outdated |= load::<StripeRecord>(&*tx, &keys::stripe(*id))?.is_some_and(|record| record.has_shards());
        }
        if is_outdated {
            tx.delete(key(span[0].0));
        }
    }
    Ok(())
}
