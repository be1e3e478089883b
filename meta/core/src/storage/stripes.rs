//! Stripes: their records, how much of them is referred to, and their end.
//!
//! What always holds: a stripe's live bytes are the sum of the extents, parts and saved rows that refer to it; at zero it moves to the
//! retired list, where only deletion at the OSDs is left to do. A stripe with missing shards is in the repair index.

use crate::commands::bucket;
use crate::sessions::ids;
use crate::settings::cluster::UsableOsds;
use crate::state::fail::{Done, broken, invalid, refused};
use crate::state::feature::{Feature, Features};
use crate::state::keys;
use crate::state::limits::EXTENTS_MAX;
use crate::state::record::{Piece, Retired, StripeRecord, encode, load};
use crate::state::tx::{Ctx, Tx};
use crate::storage::{packs, worn};
use crate::tracking::snapshot;
use crate::{KvRead, StateError};
use bytes::Bytes;
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_proto::meta::{Extent, Home, Inline, Reply};
use holdfast_objstore_proto::stripe::{STRIPE_BYTES_MAX, is_possible};
use holdfast_objstore_proto::{BucketId, StripeId, StripeMeta};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

/// New stripes of one command, claimed from its session's ranges.
pub(crate) type Claimed = BTreeMap<StripeId, Claim>;

/// A new stripe.
pub(crate) struct Claim {
    pub meta: Arc<StripeMeta>,
    pub bucket: BucketId,
    /// Its bytes, when they came with the command.
    pub data: Option<Bytes>,
    /// Its place, when it came as a member of a pack.
    pub packed: Option<Home>,
}

/// Change of live bytes by stripe, gathered over a command.
#[derive(Default)]
pub(crate) struct Net(BTreeMap<StripeId, i64>);

impl Net {
    pub fn add(&mut self, id: StripeId, len: u32) {
        *self.0.entry(id).or_default() += len as i64;
    }
    pub fn sub(&mut self, id: StripeId, len: u32) {
        *self.0.entry(id).or_default() -= len as i64;
    }
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
    pub fn has_gained(&self, id: StripeId) -> bool {
        self.0.get(&id).is_some_and(|change| *change > 0)
    }

    /// Bytes mapped more (or fewer) in all.
    pub fn total(&self) -> i64 {
        self.0.values().sum()
    }
}

/// Spends the ids of new stripes. Refuses what is malformed, foreign, or was published before.
pub(crate) fn claim(tx: &mut Tx, ctx: Ctx, bucket: BucketId, stripes: &[Arc<StripeMeta>], inline: &[Inline]) -> Done<Claimed> {
    if stripes.len() + inline.len() > EXTENTS_MAX {
        return invalid(format!("more than {EXTENTS_MAX} stripes in one command"));
    }
    packs::check_inline(inline)?;
    let mut claimed = Claimed::new();
    let usable = if stripes.is_empty() { None } else { UsableOsds::load(tx)? };
    for s in stripes {
        check_form(tx, s)?;
        take(tx, ctx, s.id)?;
        let meta = usable.as_ref().map_or_else(|| Ok(s.clone()), |usable| usable.admit(s))?;
        claimed.insert(s.id, Claim { meta, bucket, data: None, packed: None });
    }
    for i in inline {
        take(tx, ctx, i.stripe)?;
        let meta = Arc::new(StripeMeta::bare(i.stripe, i.data.len() as u32));
        claimed.insert(i.stripe, Claim { meta, bucket, data: Some(i.data.clone()), packed: None });
    }
    Ok(claimed)
}

pub(crate) fn take(tx: &mut Tx, ctx: Ctx, id: StripeId) -> Done<()> {
    if ids::take_stripe(tx, ctx.session, id)? { Ok(()) } else { refused(format!("{id} is not an unused id of this session")) }
}

fn check_form(tx: &Tx, s: &StripeMeta) -> Done<()> {
    let has_its_shards = bucket::is_code(tx, s.code)? && s.osds.len() == s.code.n() && s.missing & !s.code.all_shards() == 0;
    let is_permitted = s.len <= STRIPE_BYTES_MAX || !s.is_external() && crate::format_level(tx)?.has(Feature::LargeStripes);
    let fits = has_its_shards && is_possible(s.code, s.len) && is_permitted;
    if fits { Ok(()) } else { refused(format!("the record of {} contradicts itself", s.id)) }
}

/// Extents of a command: within `size`, over stripes it brought.
pub(crate) fn check_extents(extents: &[Extent], size: u64, claimed: &Claimed) -> Done<()> {
    if extents.len() > EXTENTS_MAX {
        return invalid(format!("more than {EXTENTS_MAX} extents in one command"));
    }
    for e in extents {
        let Some(stripe) = claimed.get(&e.stripe) else {
            return refused(format!("an extent names {}, which the command does not bring", e.stripe));
        };
        if e.len == 0 || e.stripe_offset as u64 + e.len as u64 > stripe.meta.len as u64 {
            return refused(format!("an extent leaves {}", e.stripe));
        }
        if e.offset.checked_add(e.len as u64).is_none_or(|end| end > size) {
            return refused("an extent lies beyond the file's size");
        }
    }
    Ok(())
}

/// Writes what a command changed: new stripes with their live bytes, old ones with theirs, the end of those at zero.
pub(crate) fn settle(tx: &mut Tx, ctx: Ctx, net: &Net, claimed: Claimed) -> Done<()> {
    tx.is_unsettled = false;
    let saved = snapshot::preserve_maps(tx)?;
    if saved.0.is_empty() {
        return store(tx, ctx, net, &saved, claimed);
    }
    let mut all = saved.0.clone();
    net.0.iter().for_each(|(id, change)| *all.entry(*id).or_default() += change);
    store(tx, ctx, &Net(all), &saved, claimed)
}

/// The same for a change of only the rows that snapshots have saved.
pub(crate) fn settle_saved(tx: &mut Tx, ctx: Ctx, saved: &Net) -> Done<()> {
    store(tx, ctx, saved, saved, Claimed::new())
}

/// `saved` is the part of `net` that belongs to saved rows.
fn store(tx: &mut Tx, ctx: Ctx, net: &Net, saved: &Net, mut claimed: Claimed) -> Done<()> {
    for (&id, &change) in &net.0 {
        tx.delta.live += change;
        let live = |before: u64| before.checked_add_signed(change).ok_or_else(|| broken(format!("live bytes of {id} fell below zero")));
        let key = keys::stripe(id);
        if let Some(new) = claimed.get(&id) {
            let live = live(0)?;
            // One that nothing is left of is passed over here and given up below.
            if live > 0 {
                begin(tx, ctx, new, live)?;
                claimed.remove(&id);
            }
            continue;
        }
        // As many bytes came as went: an upload's parts become an object.
        let saved_change = saved.0.get(&id).copied().unwrap_or(0);
        if change == 0 && saved_change == 0 {
            continue;
        }
        let mut record: StripeRecord = load(tx, &key)?.ok_or_else(|| broken(format!("a map refers to {id}, which has no record")))?;
        let (before, live_before) = (record.dead(), record.live);
        record.live = live(record.live)?;
        snapshot::space::account(tx, &record, live_before, saved_change)?;
        if record.home == Home::Shards {
            tx.delta.dead += if record.live > 0 { record.dead() } else { 0 } - before;
        }
        if record.live > 0 {
            worn::list_if_worn(tx, &record, live_before)?;
            tx.put(key, encode(&record));
        } else {
            tx.delete(key);
            packs::leave(tx, ctx, &record)?;
        }
    }
    // Inline bytes that nothing refers to are simply not kept.
    for unused in claimed.into_values().filter(|c| c.data.is_none()) {
        retire(tx, ctx, unused.meta);
    }
    Ok(())
}

/// A new stripe is in use.
fn begin(tx: &mut Tx, ctx: Ctx, new: &Claim, live: u64) -> Done<()> {
    let id = new.meta.id;
    let home = match (&new.data, new.packed) {
        (Some(data), _) => packs::stage(tx, ctx, id, data.clone()),
        (None, Some(home)) => home,
        (None, None) => {
            packs::enter(tx, ctx, new.bucket, &new.meta)?;
            Home::Shards
        }
    };
    let record = StripeRecord { meta: new.meta.clone(), live, bucket: new.bucket, home };
    if home == Home::Shards {
        tx.delta.dead += record.dead();
        worn::list_if_worn(tx, &record, u64::MAX)?;
    }
    tx.put(keys::stripe(id), encode(&record));
    Ok(())
}

/// Puts a stripe on the list of those whose shards are to be deleted.
pub(crate) fn retire(tx: &mut Tx, ctx: Ctx, meta: Arc<StripeMeta>) {
    tx.delta.retired += 1;
    tx.effects.has_retired = true;
    tx.put(keys::retired(meta.id), encode(&Retired { meta, index: ctx.index }));
}

/// Skips stripes that are published, retired or another session's. Late uploads of an ended session to an external store are accepted.
pub(crate) fn discard(tx: &mut Tx, ctx: Ctx, stripes: &[Arc<StripeMeta>]) -> Done<Reply> {
    let is_permitted = stripes.iter().all(|stripe| stripe.is_external()) || crate::format_level(tx)? >= FormatLevel::V3;
    if stripes.len() > EXTENTS_MAX || !is_permitted {
        return invalid(format!("only external stripes can be discarded, at most {EXTENTS_MAX} in one command"));
    }
    let next = crate::read::next_stripe(tx)?;
    for stripe in stripes {
        // A failed write has no record. Once its id is spent, repair deletes the shards that it left.
        if stripe.is_bare() && crate::format_level(tx)?.has(Feature::GivenUpStripes) {
            ids::take_stripe(tx, ctx.session, stripe.id)?;
            continue;
        }
        check_form(tx, stripe)?;
        // Reconciliation deletes the shards of ended sessions.
        if !ids::take_stripe(tx, ctx.session, stripe.id)? && !stripe.is_external() {
            continue;
        }
        let is_known = tx.get(&keys::stripe(stripe.id))?.is_some() || tx.get(&keys::retired(stripe.id))?.is_some();
        if stripe.id < next && !is_known && !ids::stripe_is_open(tx, stripe.id)? {
            retire(tx, ctx, stripe.clone());
        }
    }
    Ok(Reply::Done)
}

pub(crate) fn forget(tx: &mut Tx, stripes: &[StripeId]) -> Done<Reply> {
    if stripes.len() > EXTENTS_MAX {
        return invalid(format!("more than {EXTENTS_MAX} stripes in one command"));
    }
    for id in stripes {
        let key = keys::retired(*id);
        if tx.get(&key)?.is_some() {
            tx.delete(key);
            tx.delta.retired -= 1;
        }
    }
    Ok(Reply::Done)
}

pub(crate) fn swap(tx: &mut Tx, ctx: Ctx, old: &StripeMeta, new: &Arc<StripeMeta>) -> Done<Reply> {
    check_form(tx, new)?;
    if new.id != old.id || new.len != old.len {
        return invalid("a stripe's id and length never change");
    }
    let key = keys::stripe(old.id);
    let Some(record) = load::<StripeRecord>(tx, &key)?.filter(|r| r.has_shards() && *r.meta == *old) else {
        return Ok(Reply::Swapped { swapped: false });
    };
    if UsableOsds::load(tx)?.is_some_and(|usable| !usable.allows_move(old, new)) {
        return Ok(Reply::Swapped { swapped: false });
    }
    if new.code != old.code {
        crate::storage::reencoding::stripe_stored(tx, ctx.index, record.bucket, new)?;
    }
    match (old.missing != 0, new.missing != 0) {
        (true, false) => tx.delete(keys::missing(old.id)),
        (false, true) => tx.put(keys::missing(old.id), Bytes::new()),
        _ => {}
    }
    tx.put(key, encode(&StripeRecord { meta: new.clone(), ..record }));
    Ok(Reply::Swapped { swapped: true })
}

/// Where the bytes of a stripe are found.
pub(crate) struct Found {
    pub record: StripeRecord,
    /// The packs that hold it, each with its range there. Empty if it has shards of its own or is staged.
    pub packs: Vec<(Arc<StripeMeta>, Range<u32>)>,
}

impl Found {
    pub fn is_staged(&self) -> bool {
        matches!(self.record.home, Home::Staged { .. })
    }

    /// The stripes to read for all of its bytes, in order.
    pub fn stored_in(&self) -> impl Iterator<Item = (&Arc<StripeMeta>, Range<u32>)> {
        let own = self.packs.is_empty().then_some((&self.record.meta, 0..self.record.meta.len));
        self.packs.iter().map(|(pack, range)| (pack, range.clone())).chain(own)
    }

    /// Cuts a piece of it where its packs end. Each part comes with the stripe to read, and its offset there.
    pub fn locate(&self, piece: Piece) -> impl Iterator<Item = (Piece, &Arc<StripeMeta>, u32)> {
        let mut end = 0u32;
        self.stored_in().filter_map(move |(stripe, range)| {
            let start = end;
            end += range.len() as u32;
            let (from, to) = (piece.at.max(start), (piece.at + piece.len).min(end));
            let part = || Piece { start: piece.start + (from - piece.at), len: to - from, stripe: piece.stripe, at: from };
            (from < to).then(|| (part(), stripe, range.start + (from - start)))
        })
    }
}

pub(crate) fn find(kv: &(impl KvRead + ?Sized), id: StripeId) -> Result<Found, StateError> {
    let load = |id: StripeId| {
        let record = load::<StripeRecord>(kv, &keys::stripe(id))?;
        record.ok_or_else(|| broken(format!("a map refers to {id}, which has no record")))
    };
    let record = load(id)?;
    let packs = record.home.packs(record.meta.len).map(|(pack, range)| Ok((load(pack)?.meta, range))).collect::<Result<_, StateError>>()?;
    Ok(Found { record, packs })
}
