//! Decides which stripes go into which pack. Pure: no I/O.

use super::super::packs::BOUNDS;
use super::super::rewriter::{Content, Job, Purpose, is_worth_joining};
use holdfast_meta_core::read::{Gathered, Place};
use holdfast_objstore_base::units::BLOCK;
use holdfast_objstore_proto::StripeId;
use holdfast_objstore_proto::stripe::{COPIES_BYTES_MAX, StripeSizes, full_stripe_bytes, member_start};

pub(super) struct Sorted {
    pub too_long: Gathered,
    pub too_short: Gathered,
    /// Stripes and packs to take off the list.
    pub large_enough: Vec<StripeId>,
}

/// A hard disk gains from every doubling of its shards. Other devices gain nothing above a quarter of a full shard, and wear with each copy.
pub(super) fn sort(group: Gathered, sizes: Option<StripeSizes>) -> Sorted {
    let empty = Gathered { places: Vec::new(), bytes: 0, ..group };
    let mut sorted = Sorted { too_long: empty.clone(), too_short: empty, large_enough: Vec::new() };
    for place in group.places {
        let stored_len = place.sources().map(|(stripe, _)| stripe.len).max().unwrap_or(0);
        if group.code.is_some_and(|code| stored_len > full_stripe_bytes(code)) {
            sorted.too_long.places.push(place);
        } else if sizes.is_some_and(|sizes| sizes.is_large_enough(stored_len) || place.len > sizes.full) {
            sorted.large_enough.extend(place.sources().map(|(stripe, _)| stripe.id));
        } else {
            sorted.too_short.places.push(place);
        }
    }
    sorted.large_enough.dedup();
    sorted
}

/// Fills packs in the order of the places, except that short members of odd length come last and need no padding.
pub(super) fn cut(mut group: Gathered, sizes: Option<StripeSizes>, purpose: Purpose) -> Vec<Job> {
    let bytes_max = sizes.map_or(BOUNDS.bytes_max as u32, |sizes| sizes.now);
    group.places.sort_by_key(|place| place.len <= COPIES_BYTES_MAX && !place.len.is_multiple_of(BLOCK as u32));
    let (mut packs, mut end) = (Vec::<Vec<Place>>::new(), 0);
    for place in group.places {
        end = member_start(end, place.len) + place.len;
        match packs.last_mut() {
            Some(pack) if end <= bytes_max => pack.push(place),
            _ => {
                end = place.len;
                packs.push(vec![place]);
            }
        }
    }
    let (bucket, code, bytes_max) = (group.bucket, group.code, bytes_max.max(BOUNDS.bytes_max as u32));
    let packs = packs.into_iter().filter_map(|pack| if purpose == Purpose::Join { worthwhile_part(pack, bytes_max) } else { Some(pack) });
    packs.map(|places| Job { bucket, code, purpose, content: Content::Members { places, bytes_max } }).collect()
}

/// Leaves out the longest stripes until the rest is worth joining.
fn worthwhile_part(mut places: Vec<Place>, bytes_max: u32) -> Option<Vec<Place>> {
    while !is_worth_joining(&places) {
        let sources = places.iter().flat_map(Place::sources).map(|(stripe, _)| (stripe.len, stripe.id));
        let (_, longest) = sources.max().filter(|(len, _)| *len > COPIES_BYTES_MAX)?;
        places.retain(|place| place.sources().all(|(stripe, _)| stripe.id != longest));
    }
    (places[0].len <= bytes_max).then_some(places)
}
