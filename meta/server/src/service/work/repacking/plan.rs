//! Decides which stripes go into which pack. Pure: no I/O.

use super::super::packs::BOUNDS;
use holdfast_meta_core::read::{Gathered, Place};
use holdfast_objstore_base::units::BLOCK;
use holdfast_objstore_proto::stripe::{COPIES_BYTES_MAX, StripeSizes, full_stripe_bytes, member_start};
use holdfast_objstore_proto::{BucketId, Code, StripeId};
use std::collections::BTreeMap;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// Short stripes become a longer one.
    Join,
    /// A stripe or a pack is too long for its bucket's new code.
    Shorten,
    /// The other members of their packs were deleted.
    Reclaim,
}

/// One pack, or the split of one stripe.
pub(super) struct Job {
    pub bucket: BucketId,
    pub code: Option<Code>,
    pub purpose: Purpose,
    pub places: Vec<Place>,
    /// A single place that is longer than this is split.
    pub bytes_max: u32,
}

pub(super) struct Sorted {
    pub too_long: Gathered,
    pub too_short: Gathered,
    /// Stripes and packs to take off the list.
    pub large_enough: Vec<StripeId>,
}

/// A hard disk gains from every doubling of its shards. Other devices gain nothing above a quarter of a full shard, and wear with each copy.
/// A wide code has so many shards that their index entries matter on every device.
fn is_large_enough(len: u32, sizes: StripeSizes) -> bool {
    const NARROW_BYTES_MAX: u32 = 16 << 20;
    len > COPIES_BYTES_MAX
        && if sizes.on_hard_disks || sizes.full > NARROW_BYTES_MAX { len > sizes.full / 2 } else { len >= sizes.full / 4 }
}

pub(super) fn sort(group: Gathered, sizes: Option<StripeSizes>) -> Sorted {
    let empty = Gathered { places: Vec::new(), bytes: 0, ..group };
    let mut sorted = Sorted { too_long: empty.clone(), too_short: empty, large_enough: Vec::new() };
    for place in group.places {
        let stored_len = place.sources().map(|(stripe, _)| stripe.len).max().unwrap_or(0);
        if group.code.is_some_and(|code| stored_len > full_stripe_bytes(code)) {
            sorted.too_long.places.push(place);
        } else if sizes.is_some_and(|sizes| is_large_enough(stored_len, sizes) || place.len > sizes.full) {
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
    let (mut jobs, mut end) = (Vec::<Job>::new(), 0);
    for place in group.places {
        end = member_start(end, place.len) + place.len;
        match jobs.last_mut() {
            Some(job) if end <= bytes_max => job.places.push(place),
            _ => {
                end = place.len;
                jobs.push(Job {
                    bucket: group.bucket,
                    code: group.code,
                    purpose,
                    places: vec![place],
                    bytes_max: bytes_max.max(BOUNDS.bytes_max as u32),
                });
            }
        }
    }
    jobs
}

/// The longest of the stripes that hold the places, with its length.
fn longest_source(places: &[Place]) -> Option<(StripeId, u32)> {
    let lengths: BTreeMap<_, _> = places.iter().flat_map(Place::sources).map(|(stripe, _)| (stripe.id, stripe.len)).collect();
    lengths.into_iter().max_by_key(|(_, len)| *len)
}

/// Every copied byte must end up in a stripe that is half as long again. That bounds how often it is copied, and ends each pass.
pub(super) fn is_worth_joining(places: &[Place]) -> bool {
    let bytes: u64 = places.iter().map(|place| u64::from(place.len)).sum();
    bytes > COPIES_BYTES_MAX.into()
        && longest_source(places).is_some_and(|(_, len)| len <= COPIES_BYTES_MAX || 2 * bytes >= 3 * u64::from(len))
}

/// Leaves out the longest stripes until the rest is worth joining.
pub(super) fn worthwhile_part(mut job: Job) -> Option<Job> {
    while !is_worth_joining(&job.places) {
        let (longest, _) = longest_source(&job.places).filter(|(_, len)| *len > COPIES_BYTES_MAX)?;
        job.places.retain(|place| place.sources().all(|(stripe, _)| stripe.id != longest));
    }
    (job.places[0].len <= job.bytes_max).then_some(job)
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_objstore_proto::StripeMeta;
    use holdfast_objstore_proto::meta::Home;

    const SIZES: StripeSizes = StripeSizes { full: 16 << 20, now: 16 << 20, is_narrowed: false, on_hard_disks: true };

    fn group(kib: &[u32]) -> Gathered {
        let place = |(counter, kib): (u64, &u32)| {
            let (stripe, len) = (StripeId { counter, ..StripeId::default() }, kib << 10);
            Place { stripe, len, from: Home::Shards, read: Some((StripeMeta::bare(stripe, len).into(), 0)), further_parts: Vec::new() }
        };
        Gathered {
            bucket: BucketId(1),
            code: Some(Code::new(4, 2)),
            places: (0..).zip(kib).map(place).collect(),
            bytes: 0,
            last: StripeId::default(),
        }
    }

    #[test]
    fn only_hard_disks_have_shards_of_a_mebibyte_copied() {
        let counts = |sizes| {
            let sorted = sort(group(&[96, 4096, 8192, 12288, 65536]), Some(sizes));
            (sorted.too_short.places.len(), sorted.large_enough.len(), sorted.too_long.places.len())
        };
        assert_eq!([counts(SIZES), counts(StripeSizes { on_hard_disks: false, ..SIZES })], [(3, 1, 1), (1, 3, 1)]);
    }

    #[test]
    fn a_few_new_stripes_do_not_cause_a_copy_of_a_long_one() {
        let packs = |kib: &[u32]| {
            Vec::from_iter(cut(group(kib), Some(SIZES), Purpose::Join).into_iter().filter_map(worthwhile_part).map(|job| job.places.len()))
        };
        assert_eq!(packs(&[4096; 9]), [4, 4]);
        assert_eq!(packs(&[6000, 100, 100]), [2]);
        assert!(packs(&[6000, 100]).is_empty() && packs(&[16, 16]).is_empty());
    }
}
