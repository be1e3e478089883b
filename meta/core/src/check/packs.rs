//! Checks staged and packed stripes against the lists they are in, and packs against their members.

use super::Report;
use super::stripes::{Claim, Claimed, Claims};
use crate::state::keys;
use crate::state::record::{Packed, Small, Stats, StripeRecord};
use holdfast_objstore_proto::StripeId;
use holdfast_objstore_proto::meta::Home;

/// Claims the stripes that the packer's lists name.
pub(super) fn claim(r: &mut Report, claims: &mut Claims, stats: &mut Stats) {
    r.each_raw(keys::STAGED, |r, key, _| match keys::parse_staged(&keys::key(keys::STAGED, &[key])) {
        Some((index, id)) => claims.push(id, Claim::Staged { index }),
        None => r.say(format!("key {key:02x?} of the staged stripes has another form")),
    });
    // The pack whose members are being read, their bytes, and the end of the last one.
    let mut open: Option<(StripeId, u64, u64)> = None;
    r.each(keys::PACKED, |r, key, Packed { stripe, len }| {
        let Some((pack, at)) = keys::parse_packed(&keys::key(keys::PACKED, &[key])) else {
            return r.say(format!("key {key:02x?} of the packs has another form"));
        };
        if let Some((previous, bytes, end)) = open.take_if(|open| open.0 != pack) {
            claims.push(previous, Claim::Pack { bytes, end });
        }
        let (_, bytes, end) = open.unwrap_or_default();
        r.expect(end <= u64::from(at), || format!("{pack} cannot hold {stripe}"));
        open = Some((pack, bytes + u64::from(len), u64::from(at) + u64::from(len)));
        claims.push(stripe, Claim::Member { pack, at, len });
    });
    if let Some((last, bytes, end)) = open {
        claims.push(last, Claim::Pack { bytes, end });
    }
    stats.sparse = r.each_raw(keys::SPARSE, |r, key, _| claims.push_key(r, key, Claim::Sparse));
    stats.small = r.each(keys::SMALL, |r, key, small: Small| {
        stats.misfits += u64::from(small.is_misfit);
        match keys::parse_small(&keys::key(keys::SMALL, &[key])) {
            Some((bucket, id)) => claims.push(id, Claim::Small(bucket)),
            None => r.say(format!("key {key:02x?} of the small stripes has another form")),
        }
    });
    r.count::<crate::Repacking>(keys::REPACKING);
}

/// Also counts the stripe by where it is.
pub(super) fn check_stripe(r: &mut Report, s: &StripeRecord, claimed: &Claimed, live: u64, stats: &mut Stats) {
    let (id, len) = (s.meta.id, u64::from(s.meta.len));
    // The check of the holds makes sure that one keeps it.
    let is_kept = s.has_shards() && matches!(s.home, Home::Packed { .. } | Home::Split { .. });
    if is_kept {
        (stats.stripes, stats.bytes, stats.live) = (stats.stripes + 1, stats.bytes + len, stats.live + len);
    }
    r.expect(is_kept || s.meta.is_bare() == (s.home != Home::Shards), || format!("{id} has shards and is kept elsewhere, or neither"));
    let is_listed = match s.home {
        Home::Shards => {
            (stats.stripes, stats.bytes) = (stats.stripes + 1, stats.bytes + len);
            true
        }
        Home::Staged { .. } => {
            (stats.staged, stats.staged_bytes) = (stats.staged + 1, stats.staged_bytes + len);
            claimed.listings == 1
        }
        Home::Packed { .. } | Home::Split { .. } => {
            let places = s.home.packs(s.meta.len).count();
            let bytes: u64 = s.home.packs(s.meta.len).map(|(_, range)| range.len() as u64).sum();
            (stats.packed, stats.packed_bytes) = (stats.packed + places as u64, stats.packed_bytes + bytes);
            claimed.listings == places && bytes == len
        }
    };
    r.expect(is_listed, || format!("{id} is not listed where it is kept"));
    let is_pack = claimed.members.is_some();
    if is_pack {
        (stats.packs, stats.pack_bytes) = (stats.packs + 1, stats.pack_bytes + len);
    } else if s.home == Home::Shards {
        stats.dead += len.saturating_sub(live);
    }
    r.expect(claimed.is_sparse == (is_pack && live * 2 < len), || format!("{id} and the list of packs less than half live disagree"));
}
