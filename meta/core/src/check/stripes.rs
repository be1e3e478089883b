//! One pass over the stripes, merged with what the other families claim. It also recounts the totals.

use super::protection::Protection;
use super::sort::Sorter;
use super::{Report, packs};
use crate::sessions::ids;
use crate::state::feature::{Feature, Features};
use crate::state::keys;
use crate::state::record::{Retired, Stats, StripeRecord, load};
use holdfast_objstore_proto::meta::Home;
use holdfast_objstore_proto::scan::{Balance, SpanSummary};
use holdfast_objstore_proto::stripe::COPIES_BYTES_MAX;
use holdfast_objstore_proto::{BucketId, InodeId, StripeId, UploadId};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) enum Referrer {
    Chunk(InodeId, u32),
    Part(UploadId),
    Snapshot(u64),
}

/// What another row says about a stripe. The stripe must exist, unless it is retired.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Claim {
    Reference {
        by: Referrer,
        at: u32,
        len: u32,
    },
    /// The recorded sum of the references of snapshots.
    Held(u64),
    Kept {
        hold: u64,
    },
    Late,
    Staged {
        index: u64,
    },
    Member {
        pack: StripeId,
        at: u32,
        len: u32,
    },
    /// The total length of the pack's members, and the end of the last one.
    Pack {
        bytes: u64,
        end: u64,
    },
    Sparse,
    Small(BucketId),
    Missing,
    Retired,
}

pub(super) struct Claims<'a>(pub Sorter<'a, Claim>);

impl Claims<'_> {
    pub fn push(&mut self, id: StripeId, claim: Claim) {
        self.0.push(u128::from_be_bytes(id.to_bytes()), &claim);
    }

    /// For a stripe id that is part of a key.
    pub fn push_key(&mut self, r: &mut Report, id: &[u8], claim: Claim) {
        match id.try_into() {
            Ok(id) => self.push(StripeId::from_bytes(id), claim),
            Err(_) => r.say(format!("key {id:02x?} is no stripe id: {claim:?}")),
        }
    }
}

/// The sum of the claims about one stripe.
#[derive(Default)]
pub(super) struct Claimed {
    /// Bytes that files, parts and snapshots refer to, and those of snapshots alone.
    pub referenced: Option<u64>,
    pub saved: Option<u64>,
    pub held: Option<u64>,
    pub keeper: Option<u64>,
    /// Rows that list it as staged or as a member of a pack.
    pub listings: usize,
    /// Bytes of its members, if it is a pack.
    pub members: Option<u64>,
    pub is_sparse: bool,
    is_missing: bool,
}

pub(super) fn check(r: &mut Report, mut claims: Claims, inodes: u64) {
    let mut stats = Stats { inodes, ..Stats::default() };
    let mut protection = Protection::claim(r, &mut claims);
    packs::claim(r, &mut claims, &mut stats);
    r.each_raw(keys::MISSING, |r, key, _| claims.push_key(r, key, Claim::Missing));
    stats.retired = r.each(keys::RETIRED, |r, key, Retired { meta, .. }| {
        r.expect(key == meta.id.to_bytes(), || format!("{} is retired under another id", meta.id));
        claims.push(meta.id, Claim::Retired);
    });

    let lists_any_size = crate::format_level(r.kv).is_ok_and(|level| level.has(Feature::LargeStripes));
    let small_bytes_max = if lists_any_size { u32::MAX } else { COPIES_BYTES_MAX };

    let mut claims = claims.0.sorted();
    r.each(keys::STRIPE, |r, key, stripe: StripeRecord| {
        let (id, mut claimed) = (stripe.meta.id, Claimed::default());
        if key != id.to_bytes() {
            return r.say(format!("key {key:02x?} has the record of {id}"));
        }

        while let Some(claim) = claims.next_of(u128::from_be_bytes(id.to_bytes()), |id, claim| missing(r, id, &claim)) {
            r.expect(claimed.add(&stripe, &claim, small_bytes_max), || format!("{id} contradicts a row that refers to it: {claim:?}"));
        }
        let used = claimed.referenced.unwrap_or(0) + protection.check_stripe(r, &stripe, &claimed);
        stats.live += used;
        let live = used + claimed.members.unwrap_or(0);

        packs::check_stripe(r, &stripe, &claimed, live, &mut stats);
        r.expect(stripe.live == live && live > 0, || format!("{id} says {} bytes of it are live, {live} are", stripe.live));
        r.expect(claimed.is_missing == (stripe.meta.missing != 0), || format!("{id} and the repair queue disagree"));
        let is_open = r.ok(ids::stripe_is_open(r.kv, id));
        r.expect(is_open != Some(true), || format!("{id} is in use and could be used again"));
    });

    claims.finish(|id, claim| missing(r, id, &claim));
    protection.finish(r);

    r.count::<Balance>(keys::BALANCE);
    r.count::<holdfast_objstore_proto::scrub::ScrubRecord>(keys::SCRUBS);
    r.count::<holdfast_objstore_proto::scan::CompactionCursor>(keys::COMPACTION_CURSOR);
    r.count::<crate::storage::worn::Listed>(keys::WORN);

    r.each(keys::SHARDED, |r, key, listed: crate::storage::sharded::Sharded| {
        let is_complete = crate::storage::sharded::is_complete(r.kv, key, &listed).unwrap_or(false);
        r.expect(is_complete, || format!("the list of the span {key:02x?} lacks a stripe with shards"));
    });
    r.each(keys::SPAN, |r, key, summary: SpanSummary| {
        let matches = key == summary.first.to_bytes() && crate::storage::scans::matches_records(r.kv, &summary).unwrap_or(false);
        r.expect(matches, || format!("the summary of the span at {} contradicts its stripes", summary.first));
    });

    if let Some(found) = r.ok(load::<Stats>(r.kv, &keys::stats())).map(Option::unwrap_or_default) {
        r.expect(found == stats, || format!("the totals say {found:?}, counted are {stats:?}"));
    }
}

fn missing(r: &mut Report, id: u128, claim: &Claim) {
    let id = StripeId::from_bytes(id.to_be_bytes());
    r.expect(matches!(claim, Claim::Retired), || format!("{id} does not exist, but a row refers to it: {claim:?}"));
}

impl Claimed {
    /// Returns whether the claim agrees with the record.
    fn add(&mut self, stripe: &StripeRecord, claim: &Claim, small_bytes_max: u32) -> bool {
        let (home, stripe_len) = (&stripe.home, stripe.meta.len);
        match *claim {
            Claim::Reference { by, at, len } => {
                *self.referenced.get_or_insert(0) += u64::from(len);
                if matches!(by, Referrer::Snapshot(_)) {
                    *self.saved.get_or_insert(0) += u64::from(len);
                }
                at.checked_add(len).is_some_and(|end| end <= stripe_len)
            }
            Claim::Held(bytes) => self.held.replace(bytes).is_none(),
            Claim::Kept { hold } => self.keeper.replace(hold).is_none() && stripe.has_shards() && stripe_len > 0,
            Claim::Late => stripe.has_shards(),
            Claim::Staged { index } => {
                self.listings += 1;
                *home == Home::Staged { index }
            }
            Claim::Member { pack, at, len } => {
                self.listings += 1;
                home.packs(stripe_len).any(|place| place == (pack, at..at.saturating_add(len)))
            }
            Claim::Pack { bytes, end } => self.members.replace(bytes).is_none() && *home == Home::Shards && end <= u64::from(stripe_len),
            Claim::Sparse => !std::mem::replace(&mut self.is_sparse, true),
            Claim::Small(bucket) => *home == Home::Shards && stripe.bucket == bucket && stripe_len <= small_bytes_max,
            Claim::Missing => !std::mem::replace(&mut self.is_missing, true),
            Claim::Retired => !stripe.has_shards(),
        }
    }
}
