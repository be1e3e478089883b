//! Placement with zones and device classes, on random layouts.

use holdfast_objstore_ec::placement::{Candidate, Position, Rule, Site, Survival, place};
use holdfast_objstore_proto::cluster::HostId;
use holdfast_objstore_proto::scan::mix;
use holdfast_objstore_proto::{Code, DeviceId, OsdId, StripeId};

/// Up to ten OSDs, so that every possible stripe can be tried.
fn layouts() -> impl Iterator<Item = (StripeId, Code, Vec<Position>)> {
    (0..400).map(|seed| {
        let random = |what: u64, below: u64| mix(mix(0, seed), what) % below;
        let position = |osd: u64| {
            let host = random(100 + osd, 1 + random(1, 8));
            let site = Site { host: HostId(host as u32), device: DeviceId(random(200 + osd, 3)) };
            Position { zone: HostId(random(300 + host, 4) as u32), site, is_other_class: random(400 + osd, 3) < random(2, 3) }
        };
        let (k, m) = [(1, 1), (1, 2), (2, 1), (2, 2), (4, 2), (3, 3)][random(3, 6) as usize];
        (StripeId { counter: seed, ..StripeId::default() }, Code::new(k, m), (0..6 + random(4, 5)).map(position).collect())
    })
}

fn candidates(layout: &[Position]) -> Vec<Candidate> {
    (0u16..).zip(layout).map(|(osd, at)| Candidate { osd: OsdId(osd), site: at.site, weight: 1 + u32::from(osd) }).collect()
}

/// Each possible stripe, with the OSDs that it leaves free.
fn all_stripes(code: Code, layout: &[Position]) -> Vec<[Vec<Position>; 2]> {
    let part = |bits: u32| layout.iter().enumerate().filter(|(osd, _)| bits >> osd & 1 == 1).map(|(_, at)| *at).collect::<Vec<_>>();
    (0..1u32 << layout.len()).filter(|bits| bits.count_ones() as usize == code.n()).map(|bits| [part(bits), part(!bits)]).collect()
}

#[test]
fn without_zones_and_classes_the_rule_places_like_earlier_releases() {
    for (id, code, mut layout) in layouts() {
        layout.iter_mut().for_each(|at| (at.zone, at.is_other_class) = (at.site.host, false));
        // Where OSDs share a device, only the rule puts the loss of that device before the spread over hosts.
        layout.sort_by_key(|at| at.site);
        layout.dedup();
        let all = candidates(&layout);
        assert_eq!(Rule::new(code, &layout).place(id, &all, |osd| layout[usize::from(osd.0)]), place(id, code, &all));
    }
}

#[test]
fn a_new_stripe_survives_each_single_failure_that_any_stripe_could_and_then_keeps_to_its_class() {
    let outside = |shards: &[Position]| shards.iter().filter(|at| at.is_other_class).count();
    for (id, code, layout) in layouts() {
        let survives = |shards: &[Position]| {
            let Survival { zones, hosts, disks } = Survival::of(shards, code);
            [disks > 0, hosts > 0, zones > 0]
        };
        let position = |osd: OsdId| layout[usize::from(osd.0)];
        let new: Vec<_> = Rule::new(code, &layout).place(id, &candidates(&layout), position).into_iter().map(position).collect();
        for [other, _] in all_stripes(code, &layout) {
            assert!(survives(&new) >= survives(&other), "{code} on {layout:?}");
            assert!(survives(&new) > survives(&other) || outside(&new) <= outside(&other), "{code} on {layout:?}");
        }
    }
}

#[test]
fn a_stripe_moves_until_it_is_as_good_as_a_new_one() {
    for (_, code, layout) in layouts().take(150) {
        let rule = Rule::new(code, &layout);
        let promised = Survival::of(&rule.best_on(&layout), code);
        for [shards, free] in all_stripes(code, &layout) {
            assert_eq!(rule.misplaced(&shards, &free) == 0, rule.is_best(&shards), "{code} at {shards:?} of {layout:?}");
            assert!(!rule.is_best(&shards) || Survival::of(&shards, code) == promised, "{code} at {shards:?} of {layout:?}");
        }
    }
}
