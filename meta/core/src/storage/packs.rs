//! Stripes without shards of their own: staged ones, whose bytes are in the log, and packed ones, which are found in a larger stripe.
//!
//! What always holds: an extent names the stripe it was published with, for ever; only the stripe's record says where the bytes are, so
//! copies by reference share one move. A pack's live bytes are its members' lengths, and each member is listed under its place in it;
//! without members it is retired like any stripe. What is staged is listed by log index.
//! What it leaves out: the staged bytes themselves; [`crate::Effects`] tells their keeper what to do.

mod shared;

pub(crate) use shared::{claim_member, claim_members};

use crate::KvRead;
use crate::state::fail::{Done, broken, invalid};
use crate::state::keys;
use crate::state::limits::{INLINE_BYTES_MAX, PACK_MEMBERS_MAX};
use crate::state::record::{Packed, StripeRecord, encode, load};
use crate::state::tx::{Ctx, Tx};
use crate::storage::stripes::{self, retire};
use crate::storage::{hold, repack};
use bytes::Bytes;
use holdfast_objstore_proto::meta::{Home, Inline, Pack, PackMember, Reply, SPLIT_PARTS_MAX};
use holdfast_objstore_proto::stripe::{COPIES_BYTES_MAX, full_stripe_bytes};

use holdfast_objstore_proto::{BucketId, StripeId, StripeMeta};
use std::sync::Arc;

/// A new staged stripe is in use.
pub(crate) fn stage(tx: &mut Tx, ctx: Ctx, id: StripeId, data: Bytes) -> Home {
    tx.delta.staged += 1;
    tx.delta.staged_bytes += data.len() as i64;
    tx.put(keys::staged(ctx.index, id), Bytes::new());
    tx.effects.staged.push((id, data));
    Home::Staged { index: ctx.index }
}

fn unstage(tx: &mut Tx, index: u64, id: StripeId, len: u32) {
    tx.delta.staged -= 1;
    tx.delta.staged_bytes -= len as i64;
    tx.delete(keys::staged(index, id));
    tx.effects.freed.push(id);
}

/// A stripe with shards comes into use: it is counted, and listed for the packer if it is small.
pub(crate) fn enter(tx: &mut Tx, ctx: Ctx, owner: BucketId, meta: &Arc<StripeMeta>) -> Done<()> {
    hold::stripe_entered(tx, meta.id)?;
    tx.effects.published.push(meta.clone());
    crate::storage::reencoding::stripe_stored(tx, ctx.index, owner, meta)?;
    tx.delta.stripes += 1;
    tx.delta.bytes += meta.len as i64;
    if meta.missing != 0 {
        tx.put(keys::missing(meta.id), Bytes::new());
    }
    repack::list_new(tx, ctx, owner, meta)
}

/// Its shards are no longer needed. Returns whether a backup hold keeps them.
fn give_up_shards(tx: &mut Tx, ctx: Ctx, owner: BucketId, meta: &Arc<StripeMeta>) -> Done<bool> {
    repack::unlist(tx, owner, meta.id)?;
    crate::storage::worn::unlist(tx, meta)?;
    if hold::keep(tx, meta)? { Ok(true) } else { drop_shards(tx, ctx, meta.clone()).map(|()| false) }
}

/// The same for a stripe whose record is deleted.
fn leave_shards(tx: &mut Tx, ctx: Ctx, owner: BucketId, meta: Arc<StripeMeta>) -> Done<()> {
    if give_up_shards(tx, ctx, owner, &meta)? {
        hold::store_kept(tx, owner, meta);
    }
    Ok(())
}

/// No backup needs them either.
pub(crate) fn drop_shards(tx: &mut Tx, ctx: Ctx, meta: Arc<StripeMeta>) -> Done<()> {
    hold::stripe_left(tx, meta.id)?;
    tx.delta.stripes -= 1;
    tx.delta.bytes -= meta.len as i64;
    if meta.missing != 0 {
        tx.delete(keys::missing(meta.id));
    }
    retire(tx, ctx, meta);
    Ok(())
}

/// The stripe no longer needs what its record says it is kept in. The caller stores the record anew, or deletes it.
pub(crate) fn leave(tx: &mut Tx, ctx: Ctx, record: &StripeRecord) -> Done<()> {
    match record.home {
        Home::Shards => leave_shards(tx, ctx, record.bucket, record.meta.clone()),
        Home::Staged { index } => {
            unstage(tx, index, record.meta.id, record.meta.len);
            Ok(())
        }
        Home::Packed { .. } | Home::Split { .. } => {
            if record.has_shards() {
                hold::store_kept(tx, record.bucket, record.meta.clone());
            }
            record.home.packs(record.meta.len).try_for_each(|(pack, range)| leave_pack(tx, ctx, pack, range.start, range.len() as u32))
        }
    }
}

fn is_sparse(live: u64, len: u32) -> bool {
    live > 0 && live * 2 < len as u64
}

fn leave_pack(tx: &mut Tx, ctx: Ctx, pack: StripeId, at: u32, len: u32) -> Done<()> {
    tx.delta.packed -= 1;
    tx.delta.packed_bytes -= len as i64;
    tx.delete(keys::packed(pack, at));
    let record: StripeRecord = load(tx, &keys::stripe(pack))?.ok_or_else(|| broken(format!("{pack} has members and no record")))?;
    let live = record.live.checked_sub(len as u64).ok_or_else(|| broken(format!("live bytes of {pack} fell below zero")))?;
    store_pack(tx, ctx, record, live)
}

/// The record of a new pack. [`store_pack`] must follow.
fn open_pack(tx: &mut Tx, ctx: Ctx, bucket: BucketId, meta: Arc<StripeMeta>) -> Done<StripeRecord> {
    tx.delta.packs += 1;
    tx.delta.pack_bytes += meta.len as i64;
    enter(tx, ctx, bucket, &meta)?;
    Ok(StripeRecord { meta, live: 0, bucket, home: Home::Shards })
}

fn list_member(tx: &mut Tx, pack: StripeId, at: u32, member: Packed) {
    tx.delta.packed += 1;
    tx.delta.packed_bytes += member.len as i64;
    tx.put(keys::packed(pack, at), encode(&member));
}

/// Stores a pack whose members now have `live` bytes, or gives it up if they have none.
fn store_pack(tx: &mut Tx, ctx: Ctx, mut record: StripeRecord, live: u64) -> Done<()> {
    let (pack, key) = (record.meta.id, keys::stripe(record.meta.id));
    let (was_sparse, sparse) = (is_sparse(record.live, record.meta.len), is_sparse(live, record.meta.len));
    record.live = live;
    match (was_sparse, sparse) {
        (false, true) => {
            tx.delta.sparse += 1;
            tx.effects.sparse = true;
            tx.put(keys::sparse(pack), Bytes::new());
        }
        (true, false) => {
            tx.delta.sparse -= 1;
            tx.delete(keys::sparse(pack));
        }
        _ => {}
    }
    if record.live > 0 {
        tx.put(key, encode(&record));
        return Ok(());
    }
    tx.delta.packs -= 1;
    tx.delta.pack_bytes -= record.meta.len as i64;
    tx.delete(key);
    leave_shards(tx, ctx, record.bucket, record.meta)
}

fn check_members(p: &Pack) -> Done<()> {
    if p.members.is_empty() || p.members.len() > PACK_MEMBERS_MAX {
        return invalid(format!("a pack has 1 to {PACK_MEMBERS_MAX} members"));
    }
    let mut end = 0u64;
    for m in &p.members {
        let of_itself = m.stripe == p.stripe.id || matches!(m.from, Home::Packed { pack, .. } if pack == p.stripe.id);
        if m.len == 0 || (m.at as u64) < end || of_itself {
            return invalid("members of a pack are in order and do not overlap");
        }
        end = m.at as u64 + m.len as u64;
    }
    if end > p.stripe.len as u64 { invalid("a member leaves its pack") } else { Ok(()) }
}

/// The packer's commit: members that are still where they were copied from are found in the pack from now on.
pub(crate) fn pack(tx: &mut Tx, ctx: Ctx, p: &Pack) -> Done<Reply> {
    check_members(p)?;
    let id = p.stripe.id;
    let claimed = stripes::claim(tx, ctx, p.bucket, std::slice::from_ref(&p.stripe), &[])?;
    let (mut live, mut moved) = (0u64, 0);
    for m in &p.members {
        if !move_member(tx, ctx, p.bucket, m, Home::Packed { pack: id, at: m.at })? {
            continue;
        }
        list_member(tx, id, m.at, Packed { stripe: m.stripe, len: m.len });
        live += m.len as u64;
        moved += 1;
    }
    for claim in claimed.into_values() {
        if live == 0 {
            retire(tx, ctx, claim.meta);
            continue;
        }
        let record = open_pack(tx, ctx, p.bucket, claim.meta)?;
        let is_too_long = crate::commands::bucket::code(tx, p.bucket)?.is_some_and(|code| record.meta.len > full_stripe_bytes(code));
        if moved as usize > repack::MEMBERS_ENOUGH && record.meta.len > COPIES_BYTES_MAX && !is_too_long {
            repack::unlist(tx, p.bucket, id)?;
        }
        store_pack(tx, ctx, record, live)?;
    }
    Ok(Reply::Packed { moved })
}

/// The same for one stripe that was copied into several `parts`.
pub(crate) fn split(tx: &mut Tx, ctx: Ctx, owner: BucketId, stripe: StripeId, from: Home, parts: &[Arc<StripeMeta>]) -> Done<Reply> {
    if !(2..=SPLIT_PARTS_MAX).contains(&parts.len()) {
        return invalid(format!("a stripe is split into 2 to {SPLIT_PARTS_MAX} parts"));
    }
    let claimed = stripes::claim(tx, ctx, owner, parts, &[])?;
    let (home, len) = (Home::Split { first: parts[0].id, part_bytes: parts[0].len }, parts.iter().map(|part| part.len).sum());
    if !home.packs(len).eq(parts.iter().map(|part| (part.id, 0..part.len))) {
        return invalid("the parts of a stripe have consecutive ids, and only the last is shorter");
    }
    let is_moved = move_member(tx, ctx, owner, &PackMember { stripe, len, at: 0, from }, home)?;
    for part in claimed.into_values().map(|claim| claim.meta) {
        if is_moved {
            list_member(tx, part.id, 0, Packed { stripe, len: part.len });
            let record = open_pack(tx, ctx, owner, part.clone())?;
            store_pack(tx, ctx, record, part.len.into())?;
        } else {
            retire(tx, ctx, part);
        }
    }
    Ok(Reply::Packed { moved: is_moved.into() })
}

/// Whether the member was still there, and moved.
fn move_member(tx: &mut Tx, ctx: Ctx, owner: BucketId, m: &PackMember, to: Home) -> Done<bool> {
    let key = keys::stripe(m.stripe);
    let Some(mut record) = load::<StripeRecord>(tx, &key)? else { return Ok(false) };
    // Only what has shards can be a pack itself.
    let other = record.home != m.from || record.meta.len != m.len || record.bucket != owner;
    if other || record.home == Home::Shards && is_pack(tx, m.stripe)? {
        return Ok(false);
    }
    if record.home == Home::Shards {
        // A stripe that only a hold keeps is not listed as small.
        if hold::is_covered(tx, m.stripe)? && tx.get(&keys::small(owner, m.stripe))?.is_none() {
            return Ok(false);
        }
        tx.delta.dead -= record.dead();
        if !give_up_shards(tx, ctx, owner, &record.meta)? {
            record.meta = Arc::new(StripeMeta::bare(m.stripe, m.len));
        }
    } else {
        leave(tx, ctx, &record)?;
    }
    record.home = to;
    tx.put(key, encode(&record));
    Ok(true)
}

/// Whether other stripes are found in it.
pub(crate) fn is_pack(kv: &(impl KvRead + ?Sized), id: StripeId) -> Done<bool> {
    let from = keys::packed_all(id);
    let mut found = false;
    kv.scan(&from, &keys::end_of(&from), &mut |_, _| {
        found = true;
        std::ops::ControlFlow::Break(())
    })?;
    Ok(found)
}

/// Staged bytes come once more: from now on this entry of the log has them.
pub(crate) fn restage(tx: &mut Tx, ctx: Ctx, inline: &[Inline]) -> Done<Reply> {
    for i in inline {
        let key = keys::stripe(i.stripe);
        let Some(mut record) = load::<StripeRecord>(tx, &key)? else { continue };
        let Home::Staged { index } = record.home else { continue };
        if record.meta.len as usize != i.data.len() {
            return invalid(format!("{} has another length", i.stripe));
        }
        tx.delete(keys::staged(index, i.stripe));
        tx.put(keys::staged(ctx.index, i.stripe), Bytes::new());
        tx.effects.staged.push((i.stripe, i.data.clone()));
        record.home = Home::Staged { index: ctx.index };
        tx.put(key, encode(&record));
    }
    Ok(Reply::Done)
}

/// Inline stripes of one command: few bytes, none empty.
pub(crate) fn check_inline(inline: &[Inline]) -> Done<()> {
    let bytes: usize = inline.iter().map(|i| i.data.len()).sum();
    if bytes > INLINE_BYTES_MAX || inline.iter().any(|i| i.data.is_empty()) {
        return invalid(format!("a command carries at most {INLINE_BYTES_MAX} inline bytes, and no empty stripe"));
    }
    Ok(())
}
