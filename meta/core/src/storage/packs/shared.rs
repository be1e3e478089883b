//! Packs that a mount writes: small files share a stripe, and the Publish of each file adds one member.
//!
//! The first Publish spends the pack's id. A later one is refused unless the pack still exists, so nothing ever refers to retired shards.
//! The mount keeps each file's bytes until its Publish has succeeded.

use super::{list_member, open_pack, store_pack};
use crate::state::fail::{Done, refused};
use crate::state::feature::{Feature, Features};
use crate::state::keys;
use crate::state::limits::PACK_MEMBERS_MAX;
use crate::state::record::{Packed, StripeRecord, decode, load};
use crate::state::tx::{Ctx, Tx};
use crate::storage::stripes::{self, Claim, Claimed, Net};
use crate::{KvRead, format_level};
use holdfast_objstore_proto::meta::{Extent, Home, Publish};
use holdfast_objstore_proto::stripe::STRIPE_BYTES_MAX;
use holdfast_objstore_proto::{BucketId, StripeId, StripeMeta};
use std::ops::ControlFlow;
use std::sync::Arc;

/// The new member, and the extent as it refers to that member. `None` for a Publish of stripes of its own.
pub(crate) fn claim_member(tx: &mut Tx, ctx: Ctx, bucket: BucketId, publish: &Publish) -> Done<Option<(Claimed, Extent)>> {
    let ([pack, member], [extent], []) = (&publish.stripes[..], &publish.extents[..], &publish.inline[..]) else { return Ok(None) };
    if !member.is_bare() || !format_level(tx)?.has(Feature::LargeStripes) {
        return Ok(None);
    }

    let Extent { stripe_offset: at, len, .. } = *extent;
    let is_within = extent.stripe == pack.id && u64::from(at) + u64::from(len) <= pack.len.into();
    if !is_within || !(1..=STRIPE_BYTES_MAX).contains(&len) || **member != StripeMeta::bare(member.id, len) {
        return refused(format!("{} is no member of {}", member.id, pack.id));
    }

    let record = match load::<StripeRecord>(tx, &keys::stripe(pack.id))? {
        Some(record) if record.bucket == bucket && record.meta.len == pack.len && may_append(tx, pack.id, at)? => record,
        Some(_) => return refused(format!("{} is not an unused id of this session", pack.id)),
        None => {
            let claimed = stripes::claim(tx, ctx, bucket, std::slice::from_ref(pack), &[])?;
            open_pack(tx, ctx, bucket, claimed[&pack.id].meta.clone())?
        }
    };

    stripes::take(tx, ctx, member.id)?;
    list_member(tx, pack.id, at, Packed { stripe: member.id, len });
    let live = record.live + u64::from(len);
    store_pack(tx, ctx, record, live)?;
    let claim = Claim { meta: member.clone(), bucket, data: None, packed: Some(Home::Packed { pack: pack.id, at }) };
    Ok(Some((Claimed::from([(member.id, claim)]), Extent { stripe: member.id, stripe_offset: 0, ..*extent })))
}

/// A new pack that consists of `members`, each an id and a length. Those to which `net` adds no reference are left out.
pub(crate) fn claim_members(
    tx: &mut Tx,
    ctx: Ctx,
    bucket: BucketId,
    pack: &Arc<StripeMeta>,
    members: &[(StripeId, u32)],
    net: &Net,
) -> Done<Claimed> {
    let meta = stripes::claim(tx, ctx, bucket, std::slice::from_ref(pack), &[])?[&pack.id].meta.clone();
    let record = open_pack(tx, ctx, bucket, meta)?;
    let (mut claimed, mut at, mut live) = (Claimed::new(), 0, 0);
    for &(stripe, len) in members {
        if len > 0 && net.has_gained(stripe) {
            stripes::take(tx, ctx, stripe)?;
            list_member(tx, pack.id, at, Packed { stripe, len });
            let (meta, packed) = (Arc::new(StripeMeta::bare(stripe, len)), Some(Home::Packed { pack: pack.id, at }));
            claimed.insert(stripe, Claim { meta, bucket, data: None, packed });
            live += u64::from(len);
        }
        at += len;
    }
    store_pack(tx, ctx, record, live).map(|()| claimed)
}

/// Whether the stripe is a pack with room for another member, and all of its members end at or before `at`.
fn may_append(tx: &Tx, pack: StripeId, at: u32) -> Done<bool> {
    let (prefix, mut count, mut last_at) = (keys::packed_all(pack), 0, None);
    tx.scan(&prefix, &keys::end_of(&prefix), &mut |key, _| {
        (count, last_at) = (count + 1, keys::parse_packed(key).map(|(_, at)| at));
        ControlFlow::Continue(())
    })?;
    let Some(last_at) = last_at.filter(|_| count < PACK_MEMBERS_MAX) else { return Ok(false) };
    let last: Packed = decode(&tx.get(&keys::packed(pack, last_at))?.unwrap_or_default())?;
    Ok(last_at.saturating_add(last.len) <= at)
}
