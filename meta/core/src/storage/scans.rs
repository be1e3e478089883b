//! What scans have established: a summary per span of stripe ids, and the usage at which rebalancing had nothing to move.
//!
//! A summary always matches the records of its span. Removing a stripe updates it. Adding or moving one deletes it, and so does
//! removing a witness. The next scan then reads the span. There are no rows below format level 3.
//! From level 5, packing a stripe deletes the summary too, so that the next scan has the span [listed](crate::storage::sharded).

use crate::state::fail::{Done, broken, invalid};
use crate::state::feature::{Feature, Features};
use crate::state::keys;
use crate::state::record::{StripeRecord, decode, encode, load};
use crate::state::tx::Tx;
use crate::storage::sharded;
use crate::{KvRead, StateError, format_level};
use holdfast_objstore_proto::meta::{MetaError, Reply};
use holdfast_objstore_proto::scan::{Balance, CompactionCursor, ScanResult, SpanSummary, first_of, stripe_digest};
use holdfast_objstore_proto::scrub::ScrubRecord;
use holdfast_objstore_proto::{StripeId, StripeMeta};
use std::sync::Arc;

/// In order, from the span that starts at `from`, at most `max`.
pub fn span_summaries(kv: &dyn KvRead, from: StripeId, max: usize) -> Result<Vec<SpanSummary>, StateError> {
    crate::state::kv::rows(kv, &keys::span(from), &[keys::SPAN + 1], max)?.iter().map(|(_, value)| decode(value)).collect()
}

pub fn balance(kv: &dyn KvRead) -> Result<Option<Balance>, StateError> {
    load(kv, &[keys::BALANCE])
}

pub fn compaction_cursor(kv: &dyn KvRead) -> Result<CompactionCursor, StateError> {
    Ok(load(kv, &[keys::COMPACTION_CURSOR])?.unwrap_or_default())
}

pub fn scrubs(kv: &dyn KvRead) -> Result<Option<ScrubRecord>, StateError> {
    load(kv, &[keys::SCRUBS])
}

pub(crate) fn record(tx: &mut Tx, result: &ScanResult) -> Done<Reply> {
    crate::state::level::require_level_3(tx)?;
    match result {
        ScanResult::Span(summary) if summary.first != first_of(summary.first) => return invalid("a summary must start at a span"),
        ScanResult::Span(summary) => {
            if matches_records(&*tx, summary)? {
                tx.put(keys::span(summary.first), encode(summary));
            }
        }
        ScanResult::Balance(balance) => tx.put(vec![keys::BALANCE], encode(balance)),
        _ if !format_level(tx)?.has(Feature::ScanRecords) => return Err(MetaError::NeedsUpgrade.into()),
        ScanResult::Sharded(span) => sharded::list(tx, *span)?,
        ScanResult::Compaction(cursor) => tx.put(vec![keys::COMPACTION_CURSOR], encode(cursor)),
        ScanResult::Scrubs(scrubs) => tx.put(vec![keys::SCRUBS], encode(&**scrubs)),
    }
    Ok(Reply::Done)
}

/// Reads the whole span.
pub(crate) fn matches_records(kv: &dyn KvRead, summary: &SpanSummary) -> Result<bool, StateError> {
    let (mut digest, mut stripes, mut witnesses, mut missing) = (0u64, 0, 0, 0);
    for StripeRecord { meta, .. } in sharded::rest_of_span(kv, summary.first, usize::MAX)? {
        digest = digest.wrapping_add(stripe_digest(&meta));
        stripes += u32::from(!meta.is_bare());
        missing |= meta.missing;
    }
    for id in summary.witnesses {
        witnesses += usize::from(first_of(id) == summary.first && kv.get(&keys::stripe(id))?.is_some());
    }
    Ok((digest, stripes, witnesses, missing) == (summary.digest, summary.stripes, 2, 0))
}

/// Brings the summaries in line with the stripe records that the transaction has written. One point read per span without a summary.
pub(crate) fn update_summaries(tx: &mut Tx) -> Result<(), StateError> {
    if !tx.has_written(keys::STRIPE..keys::STRIPE + 1) {
        return Ok(());
    }

    let mut without_summary = None;
    for (row, _) in tx.written(keys::STRIPE..keys::STRIPE + 1) {
        let id = keys::parse_stripe(&row).ok_or_else(|| broken("a stripe's key has another form"))?;
        let first = first_of(id);
        if without_summary == Some(first) {
            continue;
        }
        let Some(mut summary) = load::<SpanSummary>(&*tx, &keys::span(first))? else {
            without_summary = Some(first);
            continue;
        };

        let (old, new) = (placement(tx.before(), &row)?, placement(&*tx, &row)?);
        if old == new {
            continue;
        }

        let is_replaced = old.is_some() && new.is_some() && format_level(&*tx)?.has(Feature::ScanRecords);
        if is_replaced || summary.witnesses.contains(&id) || new.is_some_and(|new| !new.is_bare()) {
            tx.delete(keys::span(first));
        } else if let Some(old) = old.filter(|old| !old.is_bare()) {
            summary.digest = summary.digest.wrapping_sub(stripe_digest(&old));
            summary.stripes = summary.stripes.saturating_sub(1);
            tx.put(keys::span(first), encode(&summary));
        }
    }
    Ok(())
}

fn placement(kv: &dyn KvRead, row: &[u8]) -> Result<Option<Arc<StripeMeta>>, StateError> {
    Ok(load::<StripeRecord>(kv, row)?.map(|record| record.meta))
}
