//! The list of stripes whose size does not suit their bucket's code.
//!
//! A stripe is listed when it is published. After an upgrade or a change of code, a pass over all records lists the existing ones.
//! A listed stripe has shards of its own and is in use, so none is kept only by a backup hold.
//! The list goes by the code alone. The packer knows the devices, and unlists what is large enough for them.

use crate::commands::bucket;
use crate::commands::bucket::shared::Keepers;
use crate::state::fail::{Done, invalid};
use crate::state::feature::{Feature, Features};
use crate::state::keys;
use crate::state::kv::rows;
use crate::state::limits::{EXTENTS_MAX, PACK_MEMBERS_MAX};
use crate::state::record::{Small, Stats, StripeRecord, decode, encode, load};
use crate::state::tx::{Ctx, Tx};
use crate::storage::{hold, packs};
use crate::{KvRead, StateError, format_level};
use holdfast_objstore_proto::meta::{Home, RepackChange, Reply, TimeNs};
use holdfast_objstore_proto::stripe::{COPIES_BYTES_MAX, full_stripe_bytes};
use holdfast_objstore_proto::{BucketId, Code, StripeId, StripeMeta};
use serde::{Deserialize, Serialize};

/// Records that one step of the pass examines. All voters must agree on it.
const PAGE: usize = 512;
/// A pack with more members could not be joined with another like it.
pub(crate) const MEMBERS_ENOUGH: usize = PACK_MEMBERS_MAX / 2;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Repacking {
    /// The next stripe that the pass examines. `None` when no pass is under way.
    pub listing_from: Option<StripeId>,
    pub is_paused: bool,
}

pub fn repacking(kv: &(impl KvRead + ?Sized)) -> Result<Repacking, StateError> {
    Ok(load(kv, &[keys::REPACKING])?.unwrap_or_default())
}

fn update(tx: &mut Tx, change: impl FnOnce(&mut Repacking)) -> Done<()> {
    let mut state = repacking(tx)?;
    change(&mut state);
    tx.put(vec![keys::REPACKING], encode(&state));
    Ok(())
}

/// Starts the pass from the first stripe.
pub(crate) fn list_again(tx: &mut Tx) -> Done<()> {
    if format_level(tx)?.has(Feature::LargeStripes) && load::<Stats>(tx, &keys::stats())?.is_some_and(|stats| stats.stripes > 0) {
        update(tx, |state| state.listing_from = Some(StripeId::default()))?;
    }
    Ok(())
}

fn is_misfit(stripe: &StripeMeta, code: Code) -> bool {
    let full = full_stripe_bytes(code);
    !stripe.is_external() && (stripe.len <= full / 2 || stripe.len > full)
}

/// Lists a stripe that has just come into use, if its size calls for that.
pub(crate) fn list_new(tx: &mut Tx, ctx: Ctx, owner: BucketId, stripe: &StripeMeta) -> Done<()> {
    let Some(code) = bucket::code(tx, owner)? else { return Ok(()) };
    if is_in_copies(stripe, code) || is_misfit(stripe, code) && format_level(tx)?.has(Feature::LargeStripes) {
        list(tx, owner, stripe, code, ctx.now);
    }
    Ok(())
}

fn is_in_copies(stripe: &StripeMeta, code: Code) -> bool {
    stripe.code.k == 1 && stripe.len <= COPIES_BYTES_MAX && code.k > 1
}

fn list(tx: &mut Tx, owner: BucketId, stripe: &StripeMeta, code: Code, since: TimeNs) {
    let is_misfit = !is_in_copies(stripe, code);
    tx.delta.small += 1;
    tx.delta.misfits += i64::from(is_misfit);
    tx.put(keys::small(owner, stripe.id), encode(&Small { since, is_misfit }));
}

pub(crate) fn unlist(tx: &mut Tx, owner: BucketId, id: StripeId) -> Done<()> {
    let key = keys::small(owner, id);
    if let Some(small) = load::<Small>(tx, &key)? {
        tx.delta.misfits -= i64::from(small.is_misfit);
        tx.delta.small -= 1;
        tx.delete(key);
    }
    Ok(())
}

pub(crate) fn change(tx: &mut Tx, ctx: Ctx, change: &RepackChange) -> Done<Reply> {
    format_level(tx)?.require(Feature::LargeStripes)?;
    match change {
        RepackChange::Split { bucket, stripe, from, parts } => return packs::split(tx, ctx, *bucket, *stripe, *from, parts),
        RepackChange::List => list_page(tx)?,
        RepackChange::Unlist { stripes, .. } if stripes.len() > EXTENTS_MAX => return invalid("too many stripes in one command"),
        RepackChange::Unlist { bucket, stripes } => stripes.iter().try_for_each(|id| unlist(tx, *bucket, *id))?,
        RepackChange::SetPaused(is_paused) => update(tx, |state| state.is_paused = *is_paused)?,
    }
    Ok(Reply::Done)
}

fn list_page(tx: &mut Tx) -> Done<()> {
    let Some(from) = repacking(tx)?.listing_from else { return list_again(tx) };
    let page = rows(tx, &keys::stripe(from), &[keys::STRIPE + 1], PAGE + 1)?;
    let records = page.iter().map(|(_, value)| decode(value)).collect::<Result<Vec<StripeRecord>, _>>()?;
    let (kept, mut keepers) = (hold::kept_between(tx, from, records.last().map_or(from, |last| last.meta.id))?, Keepers::default());
    for record in records.iter().take(PAGE).filter(|record| record.home == Home::Shards && !kept.contains(&record.meta.id)) {
        let keeper = keepers.of(tx, record.meta.id, record.bucket)?;
        if let Some(code) = bucket::code(tx, keeper)?.filter(|code| is_misfit(&record.meta, *code)) {
            // Its age is unknown, so it is due at once.
            unlist(tx, record.bucket, record.meta.id)?;
            list(tx, record.bucket, &record.meta, code, 0);
        }
    }
    update(tx, |state| state.listing_from = records.get(PAGE).map(|next| next.meta.id))
}
