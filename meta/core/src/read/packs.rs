//! What the packer reads: which small stripes to copy into a pack next, and where they are.
//!
//! What always holds: all of one answer belong to one bucket; an answer costs no more than its bounds, however much waits.

use crate::commands::bucket;
use crate::state::fail::broken;
use crate::state::keys;
use crate::state::kv::rows;
use crate::state::limits::PACK_MEMBERS_MAX;
use crate::state::record::{Packed, Small, StripeRecord, decode, load};
use crate::{KvRead, StateError};
use holdfast_objstore_proto::meta::{Home, MetaResult, TimeNs};
use holdfast_objstore_proto::stripe::{COPIES_BYTES_MAX, STRIPE_BYTES_MAX};
use holdfast_objstore_proto::{BucketId, Code, StripeId, StripeMeta};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{ControlFlow, Range};
use std::sync::Arc;

const DAY_NS: TimeNs = 86_400 * 1_000_000_000;

/// Records one gathering looks at beyond those it takes.
const VISITS_MAX: usize = 16_384;
/// After this many small stripes that a backup holds, a gathering skips to those that are newer than the backup.
const HELD_MAX: usize = 1024;

/// A stripe to copy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Place {
    pub stripe: StripeId,
    pub len: u32,
    pub from: Home,
    /// Where its bytes are read: from byte `at` of this stripe. `None`: they are staged.
    pub read: Option<(Arc<StripeMeta>, u32)>,
    /// Of a split stripe: the parts after the first.
    pub further_parts: Vec<Arc<StripeMeta>>,
}

impl Place {
    /// The stripes that hold its bytes, in order, each with the range to read.
    pub fn sources(&self) -> impl Iterator<Item = (&Arc<StripeMeta>, Range<u32>)> {
        let first = self.read.iter().map(|(stripe, at)| (stripe, *at..stripe.len.min(at + self.len)));
        first.chain(self.further_parts.iter().map(|part| (part, 0..part.len)))
    }
}

/// Stripes of one bucket for one pack.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Gathered {
    pub bucket: BucketId,
    /// The bucket's code, that of a clone which has outlived it, or else that of the cluster map. `None` without any of them.
    pub code: Option<Code>,
    pub places: Vec<Place>,
    /// Data bytes of them all.
    pub bytes: u64,
    /// The last pack, or stripe, of the list that was looked at: another gathering may begin behind it.
    pub last: StripeId,
}

/// How much one pack takes.
#[derive(Debug, Clone, Copy)]
pub struct PackBounds {
    pub bytes_max: u64,
    pub members_max: usize,
}

struct Gathering<'a> {
    kv: &'a dyn KvRead,
    bounds: PackBounds,
    found: Option<Gathered>,
    last: StripeId,
    /// Something did not fit any more: to look on for what does would cost more than the room is worth.
    over: bool,
}

impl<'a> Gathering<'a> {
    fn new(kv: &'a dyn KvRead, bounds: PackBounds) -> Self {
        let members_max = bounds.members_max.clamp(1, PACK_MEMBERS_MAX);
        Self { kv, bounds: PackBounds { members_max, ..bounds }, found: None, last: StripeId::default(), over: false }
    }

    fn is_full(&self) -> bool {
        self.over || self.found.as_ref().is_some_and(|f| f.places.len() >= self.bounds.members_max || f.bytes >= self.bounds.bytes_max)
    }

    /// Takes one more if it is of the same bucket and fits; whether it did.
    fn take(&mut self, id: StripeId, record: &StripeRecord, read: Option<(Arc<StripeMeta>, u32)>) -> bool {
        let fresh = || Gathered { bucket: record.bucket, code: None, places: Vec::new(), bytes: 0, last: self.last };
        let found = self.found.get_or_insert_with(fresh);
        let len = record.meta.len;
        let fits = found.bytes + len as u64 <= self.bounds.bytes_max || found.places.is_empty() && len > STRIPE_BYTES_MAX;
        let room = found.places.len() < self.bounds.members_max && fits;
        let takes = found.bucket == record.bucket && room;
        if takes {
            found.bytes += len as u64;
            found.places.push(Place { stripe: id, len, from: record.home, read, further_parts: Vec::new() });
        }
        self.over |= found.bucket == record.bucket && !room;
        takes
    }

    fn record(&self, id: StripeId) -> Result<StripeRecord, StateError> {
        load(self.kv, &keys::stripe(id))?.ok_or_else(|| broken(format!("{id} waits for the packer and has no record")))
    }

    /// Whether all of them were taken. None is looked at where the pack is of another bucket.
    fn take_members(&mut self, pack: StripeId) -> Result<bool, StateError> {
        let (record, mut all) = (self.record(pack)?, true);
        if self.found.as_ref().is_some_and(|f| f.bucket != record.bucket) {
            return Ok(false);
        }
        let meta = record.meta;
        for (at, member) in members(self.kv, pack)? {
            let record = self.record(member.stripe)?;
            all &= match record.home {
                Home::Split { .. } => self.take_split(member.stripe)?,
                _ => self.take(member.stripe, &record, Some((meta.clone(), at))),
            };
        }
        Ok(all)
    }

    /// Each part of a split stripe leads here, and the first takes all of it.
    fn take_split(&mut self, id: StripeId) -> Result<bool, StateError> {
        if self.found.iter().flat_map(|found| &found.places).any(|place| place.stripe == id) {
            return Ok(true);
        }
        let whole = crate::storage::stripes::find(self.kv, id)?;
        let mut parts = whole.packs.into_iter().map(|(part, _)| part);
        let is_taken = self.take(id, &whole.record, parts.next().map(|first| (first, 0)));
        if is_taken && let Some(place) = self.found.as_mut().and_then(|found| found.places.last_mut()) {
            place.further_parts = parts.collect();
        }
        Ok(is_taken)
    }

    fn finish(self) -> Result<MetaResult<Option<Gathered>>, StateError> {
        let Some(mut found) = self.found.filter(|f| !f.places.is_empty()) else { return Ok(Ok(None)) };
        found.last = self.last;
        found.code = match bucket::code(self.kv, found.bucket) {
            Ok(None) => bucket::shared::code_after_deletion(self.kv, &Vec::from_iter(found.places.iter().map(|place| place.stripe)))?,
            Ok(code) => code,
            Err(crate::state::fail::Fail::State(e)) => return Err(e),
            Err(crate::state::fail::Fail::Meta(e)) => return Ok(Err(e)),
        };
        Ok(Ok(Some(found)))
    }
}

/// Keys of one family, until `take` breaks.
fn visit(kv: &dyn KvRead, family: &[u8], take: impl FnMut(&[u8], &[u8]) -> Result<ControlFlow<()>, StateError>) -> Result<(), StateError> {
    visit_to(kv, family, &keys::end_of(family), take)
}

fn visit_to(
    kv: &dyn KvRead,
    from: &[u8],
    end: &[u8],
    mut take: impl FnMut(&[u8], &[u8]) -> Result<ControlFlow<()>, StateError>,
) -> Result<(), StateError> {
    let (mut failed, mut left) = (Ok(()), VISITS_MAX);
    kv.scan(from, end, &mut |k, v| {
        if left == 0 {
            return ControlFlow::Break(());
        }
        left -= 1;
        take(k, v).unwrap_or_else(|e| {
            failed = Err(e);
            ControlFlow::Break(())
        })
    })?;
    failed
}

fn goes_on(full: bool) -> ControlFlow<()> {
    if full { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
}

fn other_form() -> StateError {
    broken("a key of the packer's lists has another form")
}

pub(super) fn members(kv: &dyn KvRead, pack: StripeId) -> Result<Vec<(u32, Packed)>, StateError> {
    let mut found = Vec::new();
    visit(kv, &keys::packed_all(pack), |k, v| {
        let (_, at) = keys::parse_packed(k).ok_or_else(other_form)?;
        found.push((at, decode(v)?));
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(found)
}

/// (log index, stripe) of all that is staged, oldest first.
pub fn staged(kv: &dyn KvRead) -> Result<MetaResult<Vec<(u64, StripeId)>>, StateError> {
    let mut found = Vec::new();
    let from = keys::family(keys::STAGED);
    let mut failed = Ok(());
    kv.scan(&from, &keys::end_of(&from), &mut |k, _| match keys::parse_staged(k) {
        Some(at) => {
            found.push(at);
            ControlFlow::Continue(())
        }
        None => {
            failed = Err(other_form());
            ControlFlow::Break(())
        }
    })?;
    failed.map(|()| Ok(found))
}

/// The oldest staged stripe, and what follows of the same bucket.
pub fn gather_staged(kv: &dyn KvRead, bounds: PackBounds) -> Result<MetaResult<Option<Gathered>>, StateError> {
    gather_staged_from(kv, bounds, 0, &|_| false)
}

/// The same from a log index on, passing over those whose bytes are `lost`.
pub fn gather_staged_from(
    kv: &dyn KvRead,
    bounds: PackBounds,
    index: u64,
    lost: &dyn Fn(StripeId) -> bool,
) -> Result<MetaResult<Option<Gathered>>, StateError> {
    let mut g = Gathering::new(kv, bounds);
    let end = keys::end_of(&keys::family(keys::STAGED));
    visit_to(kv, &keys::staged(index, StripeId::default()), &end, |k, _| {
        let (_, id) = keys::parse_staged(k).ok_or_else(other_form)?;
        if !lost(id) {
            let record = g.record(id)?;
            g.take(id, &record, None);
        }
        Ok(goes_on(g.is_full()))
    })?;
    g.finish()
}

/// The first key behind that of `after`, or of the whole list.
fn behind(after: Option<StripeId>, list: Vec<u8>, key: impl Fn(StripeId) -> Vec<u8>) -> Vec<u8> {
    after.map_or(list, |id| [&key(id)[..], &[0]].concat())
}

/// What lives in packs that are less than half live, of those listed behind `after`.
pub fn gather_sparse(kv: &dyn KvRead, after: Option<StripeId>, bounds: PackBounds) -> Result<MetaResult<Option<Gathered>>, StateError> {
    let mut g = Gathering::new(kv, bounds);
    let list = keys::family(keys::SPARSE);
    let end = keys::end_of(&list);
    let (mut first, mut left) = (true, false);
    visit_to(kv, &behind(after, list, keys::sparse), &end, |k, _| {
        let pack = keys::parse_stripe(k).ok_or_else(other_form)?;
        left |= !g.take_members(pack)? && !first;
        // Another gathering takes up what this one left, of another bucket perhaps.
        if !left {
            g.last = pack;
        }
        first = false;
        Ok(goes_on(g.is_full()))
    })?;
    g.finish()
}

/// The members of whole packs behind `after` that are less than `below` thousandths live, and where to go on. Packs that a backup holds
/// stay, because rewriting them frees nothing.
pub fn gather_thin(
    kv: &dyn KvRead,
    mut after: Option<StripeId>,
    below: u64,
    bounds: PackBounds,
) -> Result<MetaResult<(Option<Gathered>, Option<StripeId>)>, StateError> {
    const PACKS_MAX: usize = 256;
    let mut g = Gathering::new(kv, bounds);
    for _ in 0..PACKS_MAX {
        let from = after.map_or_else(|| keys::family(keys::PACKED), |pack| keys::end_of(&keys::packed_all(pack)));
        let Some((key, _)) = rows(kv, &from, &[keys::PACKED + 1], 1)?.pop() else {
            after = None;
            break;
        };
        let (pack, _) = keys::parse_packed(&key).ok_or_else(other_form)?;
        let record = g.record(pack)?;
        if record.live * 1000 < u64::from(record.meta.len) * below && !crate::storage::hold::is_covered(kv, pack)? {
            let (count, bytes) = g.found.as_ref().map_or((0, 0), |found| (found.places.len(), found.bytes));
            if !g.take_members(pack)?
                && let Some(found) = g.found.as_mut().filter(|_| count > 0)
            {
                found.places.truncate(count);
                found.bytes = bytes;
                break;
            }
        }
        after = Some(pack);
    }
    Ok(g.finish()?.map(|found| (found, after)))
}

/// The members of a pack that have no byte in its `lost` ranges. `None` if there are none, or the stripe is no pack.
pub fn gather_intact(kv: &dyn KvRead, pack: StripeId, lost: &[Range<u32>]) -> Result<MetaResult<Option<Gathered>>, StateError> {
    let mut g = Gathering::new(kv, PackBounds { bytes_max: u64::MAX, members_max: PACK_MEMBERS_MAX });
    if kv.get(&keys::stripe(pack))?.is_some() {
        g.take_members(pack)?;
    }
    if let Some(found) = &mut g.found {
        let is_lost = |range: Range<u32>| lost.iter().any(|lost| lost.start < range.end && range.start < lost.end);
        found.places.retain(|place| !place.sources().any(|(stripe, range)| stripe.id == pack && is_lost(range)));
        found.bytes = found.places.iter().map(|place| u64::from(place.len)).sum();
    }
    g.finish()
}

/// Divides stripes by the clones that share them. A clone's token can read all of a pack, and a clone can decide its code.
pub fn separate_clones(kv: &dyn KvRead, found: &Gathered) -> Result<MetaResult<Vec<Gathered>>, StateError> {
    let ids: Vec<_> = found.places.iter().map(|place| place.stripe).collect();
    let mut by_clones: BTreeMap<_, Vec<Place>> = BTreeMap::new();
    for (place, clones) in found.places.iter().zip(bucket::shared::clones_of_each(kv, &ids)?) {
        by_clones.entry(clones).or_default().push(place.clone());
    }
    let (mut groups, mut keepers) = (Vec::new(), bucket::shared::Keepers::default());
    for places in by_clones.into_values() {
        let code = match crate::target_code(kv, keepers.of(kv, places[0].stripe, found.bucket)?)? {
            Some((code, _)) => Some(code),
            None => bucket::shared::code_after_deletion(kv, &[places[0].stripe])?,
        };
        groups.push(Gathered { code, bytes: places.iter().map(|place| u64::from(place.len)).sum(), places, ..*found });
    }
    Ok(Ok(groups))
}

/// Listed stripes of one bucket that were published at or before `until`, of those listed behind `after`; of a small pack its members.
pub fn gather_small(
    kv: &dyn KvRead,
    bucket: BucketId,
    until: TimeNs,
    after: Option<StripeId>,
    bounds: PackBounds,
) -> Result<MetaResult<Option<Gathered>>, StateError> {
    gather_small_except(kv, bucket, until, after, bounds, |_| Ok(false))
}

/// The same without the stripes that a backup holds. Packing those frees no space until the hold ends.
pub fn gather_small_unheld(
    kv: &dyn KvRead,
    bucket: BucketId,
    until: TimeNs,
    after: Option<StripeId>,
    bounds: PackBounds,
) -> Result<MetaResult<Option<Gathered>>, StateError> {
    gather_small_except(kv, bucket, until, after, bounds, |id| crate::storage::hold::is_covered(kv, id))
}

fn gather_small_except(
    kv: &dyn KvRead,
    bucket: BucketId,
    until: TimeNs,
    after: Option<StripeId>,
    bounds: PackBounds,
    is_held: impl Fn(StripeId) -> Result<bool, StateError>,
) -> Result<MetaResult<Option<Gathered>>, StateError> {
    let mut g = Gathering::new(kv, bounds);
    let list = keys::small_all(bucket);
    let end = keys::end_of(&list);
    let mut from = behind(after, list, |id| keys::small(bucket, id));
    loop {
        let mut held = 0;
        visit_to(kv, &from, &end, |k, v| {
            let (_, id) = keys::parse_small(k).ok_or_else(other_form)?;
            let before = std::mem::replace(&mut g.last, id);
            // A stripe that was stamped by a clock far ahead would otherwise never get old.
            if !(1..=DAY_NS).contains(&decode::<Small>(v)?.since.saturating_sub(until)) {
                let record = g.record(id)?;
                let is_pack = !members(kv, id)?.is_empty();
                if (!is_pack || record.meta.len > COPIES_BYTES_MAX) && is_held(id)? {
                    held += 1;
                } else if is_pack {
                    g.take_members(id)?;
                } else {
                    g.take(id, &record, Some((record.meta.clone(), 0)));
                }
            }
            // The next gathering begins with what did not fit.
            if g.over && before != StripeId::default() {
                g.last = before;
            }
            Ok(goes_on(g.is_full() || held == HELD_MAX))
        })?;
        let next = if held == HELD_MAX { crate::storage::hold::covered_end(kv)? } else { None };
        let Some(next) = next.filter(|next| *next > g.last) else { return g.finish() };
        from = keys::small(bucket, next);
    }
}

/// Those of the stripes that a backup would keep beside a copy. Short packs are exempt, because every drain makes one.
pub fn costly_to_copy(kv: &dyn KvRead, stripes: &BTreeSet<StripeId>) -> Result<MetaResult<BTreeSet<StripeId>>, StateError> {
    let mut held = BTreeSet::new();
    for &id in stripes {
        if crate::storage::hold::is_covered(kv, id)? {
            let is_short = load::<StripeRecord>(kv, &keys::stripe(id))?.is_some_and(|record| record.meta.len <= COPIES_BYTES_MAX);
            held.extend((!is_short || members(kv, id)?.is_empty()).then_some(id));
        }
    }
    Ok(Ok(held))
}

/// Buckets that have small stripes.
pub fn small_buckets(kv: &dyn KvRead) -> Result<MetaResult<Vec<BucketId>>, StateError> {
    let end = keys::end_of(&keys::family(keys::SMALL));
    let (mut found, mut from) = (Vec::new(), keys::family(keys::SMALL));
    loop {
        let mut next = None;
        kv.scan(&from, &end, &mut |k, _| {
            next = Some(keys::parse_small(k).map(|(bucket, _)| bucket));
            ControlFlow::Break(())
        })?;
        let Some(bucket) = next else { return Ok(Ok(found)) };
        let bucket = bucket.ok_or_else(other_form)?;
        found.push(bucket);
        from = keys::end_of(&keys::small_all(bucket));
    }
}
