//! Which OSDs get the shards of a stripe.
//!
//! What always holds: the answer depends on the stripe's id and the candidates alone, in whatever order they are
//! given, and is the same on every machine (integers only). Shards lie on as many hosts, then devices, as there are, and as evenly as the OSDs on
//! each allow; among those, OSDs are chosen in proportion to their weight as long as that leaves distinct ones. When one comes or goes,
//! only stripes that name it are placed differently, but for order.
//! What it leaves out: when old stripes are looked at again. A stripe's record names its OSDs; [`place`] is asked once, when it is written.

mod rule;

pub use rule::{Cost, Position, Rule, Survival};

use holdfast_objstore_proto::cluster::HostId;
use holdfast_objstore_proto::{Code, DeviceId, OsdId, StripeId};
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The failure domains of an OSD. Device numbers are local to their host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Site {
    pub host: HostId,
    pub device: DeviceId,
}

/// How many shards share a site's host and its device. Less is better, and the host counts first.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Sharing {
    pub host: usize,
    pub device: usize,
}

impl Site {
    pub fn sharing(self, others: &[Site]) -> Sharing {
        Sharing { host: others.iter().filter(|s| s.host == self.host).count(), device: others.iter().filter(|s| **s == self).count() }
    }
}

/// The sites of all shards but one.
pub fn without(shards: impl IntoIterator<Item = Site>, shard: usize) -> SmallVec<Site, 6> {
    shards.into_iter().enumerate().filter(|(i, _)| *i != shard).map(|(_, site)| site).collect()
}

/// An OSD that is up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Candidate {
    pub osd: OsdId,
    /// What it is lost with.
    pub site: Site,
    /// Share it should take: its free space, in any unit common to all. Those of weight 0 are chosen last.
    pub weight: u32,
}

type Ranked = SmallVec<(u64, Candidate), 16>;

/// Chooses n distinct OSDs, the home of shard i at index i: weighted rendezvous hashing, one OSD of each host before a second one of
/// any, and likewise for the devices of a host.
/// Fewer than n candidates give a shorter list; the caller narrows the code first (`Code::narrowed`).
pub fn place(id: StripeId, code: Code, candidates: &[Candidate]) -> SmallVec<OsdId, 6> {
    let ranked = ranked(id, candidates);
    // The best OSD of a device is drawn in proportion to the weight of all on it, so devices take their share too.
    let turn = |(rank, (_, c)): (usize, &(u64, Candidate))| Turn { full: c.weight == 0, before: Sharing::default(), rank, site: c.site };
    let mut turns: SmallVec<Turn, 16> = ranked.iter().enumerate().map(turn).collect();
    turns.sort_unstable_by_key(|t| (t.site, t.rank));
    for device in turns.chunk_by_mut(|a, b| a.site == b.site) {
        device.iter_mut().enumerate().for_each(|(n, t)| t.before.device = n);
    }
    for host in turns.chunk_by_mut(|a, b| a.site.host == b.site.host) {
        host.sort_unstable();
        host.iter_mut().enumerate().for_each(|(n, t)| t.before.host = n);
    }
    turns.sort_unstable();
    turns.truncate(code.n());
    // In order of rank again: no OSD has data shards only because it is alone on its device.
    turns.sort_unstable_by_key(|t| t.rank);
    turns.iter().map(|t| ranked[t.rank].1.osd).collect()
}

/// Orders the homes of a stripe so that consecutive stripes have their data shards on each OSD in turn.
///
/// Reads use only data shards. With a random order, some OSD has a tenth more of a 1 GiB file than the others, and limits its readers.
/// Each group of n stripes starts at a random OSD, so that a file which gets every third stripe does not always miss the same ones.
pub fn take_turns(id: StripeId, code: Code, homes: &mut [OsdId]) {
    // Readers of copies take turns themselves.
    if code.k == 1 || homes.is_empty() {
        return;
    }
    let n = homes.len() as u64;
    let start = xxh3_64_with_seed(&(id.counter / n).to_le_bytes(), 0) % n;
    homes.sort_unstable();
    homes.rotate_left(((start + id.counter % n * u64::from(code.k)) % n) as usize);
}

/// The same by the position in a file, for a stripe that follows `shards_before` data shards. The ids of files that are written together
/// interleave, so they do not give one file's stripes their turns.
pub fn follow_file(file: u64, shards_before: u64, homes: &mut [OsdId]) {
    let n = homes.len().max(1) as u64;
    homes.sort_unstable();
    homes.rotate_left(((file % n + shards_before) % n) as usize);
}

/// A candidate's position in the order of choice.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Turn {
    full: bool,
    /// Candidates of the same host and device that are chosen earlier.
    before: Sharing,
    rank: usize,
    site: Site,
}

/// All candidates, best first, as the home of one more shard of a stripe whose others lie at `others`: where fewest of them are.
pub fn place_one(id: StripeId, others: &[Site], candidates: &[Candidate]) -> SmallVec<OsdId, 16> {
    let mut ranked = ranked(id, candidates);
    ranked.sort_by_key(|(_, c)| (c.weight == 0, c.site.sharing(others)));
    ranked.iter().map(|(_, c)| c.osd).collect()
}

/// The shards to move, as bits, so that a stripe is spread as evenly as possible over hosts and then over devices.
/// `shards` has the site of each shard. `free` has the site of each OSD that holds none of them and has space for one.
pub fn crowded(shards: &[Site], free: &[Site]) -> u64 {
    let (mut shards, mut free): (SmallVec<Site, 6>, SmallVec<Site, 16>) = (shards.into(), free.into());
    let mut moved = 0;
    loop {
        let improvement = |from: usize| {
            let others = without(shards.iter().copied(), from);
            let now = Some(shards[from].sharing(&others)).filter(|now| now.host > 0)?;
            let (then, to) = free.iter().enumerate().map(|(to, site)| (site.sharing(&others), to)).min()?;
            (then < now).then_some((now, from, to))
        };
        let Some((_, from, to)) = (0..shards.len()).filter_map(improvement).max() else { return moved };
        moved |= 1 << from;
        shards[from] = free.swap_remove(to);
    }
}

/// The shards, as bits, whose OSD also has an earlier shard of the stripe.
pub fn doubled(osds: &[OsdId]) -> u64 {
    (1..osds.len()).filter(|shard| osds[..*shard].contains(&osds[*shard])).fold(0, |bits, shard| bits | 1 << shard)
}

/// Shards that one stripe of `code` may lack, at most, where they lie as evenly as can be. `osds`: the device of each OSD, and whether it is lost.
pub fn lost_at_most(code: Code, osds: &[(DeviceId, bool)]) -> usize {
    let mut devices: SmallVec<DeviceId, 16> = osds.iter().map(|o| o.0).collect();
    devices.sort_unstable();
    devices.dedup();
    let on = |device: &DeviceId, lost: bool| osds.iter().filter(|o| o.0 == *device && (o.1 || !lost)).count();
    // A device gets its next shard when every other has as many or no OSD left.
    let taken = |each: usize| devices.iter().map(|d| on(d, false).min(each)).sum::<usize>();
    let each = (1..osds.len()).find(|each| taken(*each) >= code.n()).unwrap_or(osds.len());
    devices.iter().map(|d| on(d, true).min(each)).sum()
}

/// The devices whose loss may take more than m shards of a stripe of `code`, though shards lie as evenly as can be. `osds`: the device of
/// each OSD.
pub fn indispensable(code: Code, osds: &[DeviceId]) -> SmallVec<DeviceId, 4> {
    let mut devices: SmallVec<DeviceId, 4> = osds.into();
    devices.sort_unstable();
    devices.dedup();
    let without = |device: DeviceId| osds.iter().map(|d| (*d, *d == device)).collect::<SmallVec<_, 16>>();
    devices.into_iter().filter(|d| lost_at_most(code, &without(*d)) > code.m as usize).collect()
}

/// Lowest draw / weight first; compared crosswise, which is exact and puts weight 0 last.
fn ranked(id: StripeId, candidates: &[Candidate]) -> Ranked {
    let id = id.to_bytes();
    let mut ranked: Ranked = candidates.iter().map(|&c| (draw(xxh3_64_with_seed(&id, c.osd.0 as u64 + 1)), c)).collect();
    ranked.sort_unstable_by(|(a, ca), (b, cb)| {
        let (left, right) = (*a as u128 * cb.weight as u128, *b as u128 * ca.weight as u128);
        (ca.weight == 0).cmp(&(cb.weight == 0)).then(left.cmp(&right)).then(a.cmp(b)).then(ca.osd.cmp(&cb.osd))
    });
    ranked.dedup_by_key(|(_, c)| c.osd);
    ranked
}

/// −log2(hash / 2^64) in units of 2^-40: exponentially distributed for a uniform hash, which is what makes the lowest
/// of draw / weight fall to each candidate in proportion to its weight. (−ln differs by a constant factor only.)
fn draw(hash: u64) -> u64 {
    let hash = hash | 1;
    let whole = hash.leading_zeros() as u64;
    // The mantissa, in [1, 2) as 1.63 fixed point; squaring it yields one binary digit of its logarithm at a time.
    let mut x = hash << whole;
    let mut log = 0u64;
    for _ in 0..40 {
        let square = (x as u128 * x as u128) >> 63;
        let carry = (square >> 64) as u64 & 1;
        log = log << 1 | carry;
        x = (square >> carry) as u64;
    }
    // hash / 2^64 = mantissa · 2^-(whole + 1)
    ((whole + 1) << 40) - log
}

#[cfg(test)]
mod tests {
    use super::*;

    fn site(device: u64) -> Site {
        Site { host: HostId(0), device: DeviceId(device) }
    }

    fn shards_on(shards: &[Site], site: Site) -> usize {
        site.sharing(shards).device
    }

    fn id(counter: u64) -> StripeId {
        StripeId { incarnation: 1, group: 0, counter }
    }

    /// Each on a device of its own.
    fn candidates(weights: &[u32]) -> Vec<Candidate> {
        let each = |(i, &weight): (usize, &u32)| Candidate { osd: OsdId(i as u16), site: site(i as u64), weight };
        weights.iter().enumerate().map(each).collect()
    }

    /// So many OSDs on each device, all alike.
    fn devices(osds: &[usize]) -> Vec<Candidate> {
        let of = osds.iter().enumerate().flat_map(|(device, osds)| std::iter::repeat_n(site(70 - device as u64), *osds));
        of.enumerate().map(|(i, site)| Candidate { osd: OsdId(i as u16), site, weight: 9 }).collect()
    }

    /// Clusters of all kinds, the same every time: OSDs on devices, some without room.
    fn any_clusters() -> impl Iterator<Item = (StripeId, Code, Vec<Candidate>)> {
        let codes = [(1, 0), (1, 1), (1, 2), (2, 1), (2, 2), (4, 2), (8, 3), (16, 4)];
        let random = |n: u64, what: u64, below: u64| xxh3_64_with_seed(&n.to_le_bytes(), what) % below;
        (0..20_000).map(move |n| {
            let (osds, devices) = (1 + random(n, 1, 20), 1 + random(n, 2, 8));
            let one = |osd| Candidate {
                osd: OsdId(osd as u16 * 3),
                site: site(random(n, 100 + osd, devices)),
                weight: (random(n, 200 + osd, 9) * random(n, 300 + osd, 1000)) as u32,
            };
            let (k, m) = codes[random(n, 3, codes.len() as u64) as usize];
            (id(n), Code::new(k, m), (0..osds).map(one).collect())
        })
    }

    fn device_of(all: &[Candidate], osd: OsdId) -> Site {
        all.iter().find(|c| c.osd == osd).expect("only candidates are chosen").site
    }

    #[test]
    fn draws_are_logarithms() {
        for hash in [1, 3, 0x1234, 1 << 40, u64::MAX / 3, u64::MAX] {
            let want = 64.0 - ((hash | 1) as f64).log2();
            let got = draw(hash) as f64 / (1u64 << 40) as f64;
            assert!((want - got).abs() < 1e-9, "{hash}: {got} is not {want}");
        }
    }

    #[test]
    fn homes_are_distinct_and_do_not_depend_on_order() {
        let mut all = candidates(&[5, 1, 1000, 7, 7, 0, 90, 12]);
        for counter in 0..500 {
            let code = Code::new(4, 2);
            let homes = place(id(counter), code, &all);
            let mut sorted = homes.to_vec();
            sorted.sort();
            sorted.dedup();
            assert_eq!(sorted.len(), 6);
            assert!(!homes.contains(&OsdId(5)), "weight 0 while others are there");
            all.rotate_left(3);
            assert_eq!(place(id(counter), code, &all), homes);
        }
        assert_eq!(place(id(1), Code::new(8, 3), &all).len(), 8);
    }

    #[test]
    fn shards_spread_evenly_and_by_weight() {
        let mut taken = [0u32; 4];
        for counter in 0..20_000 {
            taken[place(id(counter), Code::new(1, 0), &candidates(&[1, 1, 2, 4]))[0].0 as usize] += 1;
        }
        for (taken, want) in taken.iter().zip([2500.0, 2500.0, 5000.0, 10_000.0]) {
            assert!((*taken as f64 - want).abs() < 0.06 * want, "{taken} of {want}");
        }
        let mut roles = [[0u32; 6]; 9];
        for counter in 0..20_000 {
            for (shard, osd) in place(id(counter), Code::new(4, 2), &candidates(&[1; 9])).iter().enumerate() {
                roles[osd.0 as usize][shard] += 1;
            }
        }
        for count in roles.as_flattened() {
            assert!((*count as f64 - 20_000.0 / 9.0).abs() < 250.0, "{count}");
        }
    }

    #[test]
    fn each_group_of_stripes_gives_every_osd_the_same_number_of_data_shards() {
        let data_shards = |code: Code, counters: &mut dyn Iterator<Item = u64>| {
            let mut counts = vec![0u32; code.n()];
            for counter in counters {
                let mut homes = place(id(counter), code, &candidates(&vec![1; code.n()]));
                take_turns(id(counter), code, &mut homes);
                homes[..code.k.into()].iter().for_each(|osd| counts[usize::from(osd.0)] += 1);
            }
            counts
        };
        for code in [Code::new(2, 1), Code::new(8, 3), Code::new(5, 2)] {
            let n = code.n() as u64;
            assert_eq!(data_shards(code, &mut (7 * n..8 * n)), vec![u32::from(code.k); code.n()]);
        }
        assert_eq!(data_shards(Code::new(4, 2), &mut (60..66)), [4; 6]);
        assert!(data_shards(Code::new(4, 2), &mut (0..1800).step_by(3)).iter().all(|count| (340..460).contains(count)));
    }

    #[test]
    fn losing_an_osd_moves_only_what_it_held() {
        let all = candidates(&[1; 9]);
        for counter in 0..300 {
            let before = place(id(counter), Code::new(4, 2), &all);
            let lost = before[2];
            let left: Vec<_> = all.iter().copied().filter(|c| c.osd != lost).collect();
            let after = place(id(counter), Code::new(4, 2), &left);
            let kept: Vec<_> = before.iter().filter(|&&o| o != lost).collect();
            assert_eq!(after.iter().take(5).collect::<Vec<_>>(), kept);
        }
    }

    #[test]
    fn no_device_gets_a_second_shard_while_another_with_room_has_none() {
        for (id, code, all) in any_clusters() {
            let homes = place(id, code, &all);
            assert_eq!(homes.len(), code.n().min(all.len()));
            assert!((1..homes.len()).all(|i| !homes[..i].contains(&homes[i])), "an OSD twice: {homes:?}");
            let shards: Vec<Site> = homes.iter().map(|o| device_of(&all, *o)).collect();
            for spare in all.iter().filter(|c| c.weight > 0 && !homes.contains(&c.osd)) {
                let there = shards_on(&shards, spare.site);
                assert!(shards.iter().all(|d| shards_on(&shards, *d) <= there + 1), "{code} on {all:?}: {homes:?}");
            }
        }
    }

    #[test]
    fn an_osd_that_goes_takes_only_its_own_shard_along_whatever_the_devices() {
        for (id, code, all) in any_clusters() {
            let before = place(id, code, &all);
            for gone in &all {
                let left: Vec<_> = all.iter().copied().filter(|c| c.osd != gone.osd).collect();
                let after = place(id, code, &left);
                assert!(before.iter().all(|o| *o == gone.osd || after.contains(o)), "{code} on {all:?} without {}", gone.osd);
            }
        }
    }

    #[test]
    fn devices_take_their_share_and_so_do_the_osds_on_each() {
        // Three devices of one weight, cut into one, two and four OSDs.
        let mut all = devices(&[1, 2, 4]);
        for (c, weight) in all.iter_mut().zip([12, 6, 6, 3, 3, 3, 3]) {
            c.weight = weight;
        }
        let mut taken = [0u32; 7];
        for counter in 0..20_000 {
            for osd in place(id(counter), Code::new(1, 1), &all) {
                taken[osd.0 as usize] += 1;
            }
        }
        for (taken, c) in taken.iter().zip(&all) {
            let want = 40_000.0 * c.weight as f64 / 36.0;
            assert!((*taken as f64 - want).abs() < 0.06 * want, "{taken} of {want}");
        }
    }

    #[test]
    fn one_more_shard_goes_where_fewest_are() {
        let all = devices(&[3, 2, 1]);
        let on = |device: u64| site(70 - device);
        for counter in 0..100 {
            let ranked = place_one(id(counter), &[on(0), on(0), on(2)], &all);
            let order: Vec<Site> = ranked.iter().map(|o| device_of(&all, *o)).collect();
            assert_eq!(order, [on(1), on(1), on(2), on(0), on(0), on(0)]);
        }
    }

    #[test]
    fn moving_what_is_crowded_spreads_a_stripe_as_if_it_were_new() {
        for (id, code, mut all) in any_clusters() {
            all.iter_mut().for_each(|c| c.weight = 1);
            let mut homes: Vec<OsdId> = all.iter().take(code.n()).map(|c| c.osd).collect();
            let on = |homes: &[OsdId]| homes.iter().map(|o| device_of(&all, *o)).collect::<Vec<_>>();
            let free = |homes: &[OsdId]| all.iter().copied().filter(|c| !homes.contains(&c.osd)).collect::<Vec<_>>();
            let devices = |of: &[Candidate]| of.iter().map(|c| c.site).collect::<Vec<_>>();
            let moved = crowded(&on(&homes), &devices(&free(&homes)));
            for shard in (0..homes.len()).filter(|i| moved >> i & 1 == 1) {
                let mut others = on(&homes);
                others.remove(shard);
                homes[shard] = place_one(id, &others, &free(&homes))[0];
            }
            assert_eq!(crowded(&on(&homes), &devices(&free(&homes))), 0, "{code} on {all:?}: {homes:?}");
            let loads = |homes: &[OsdId]| {
                let mut loads: Vec<usize> = on(homes).iter().map(|d| shards_on(&on(homes), *d)).collect();
                loads.sort_unstable();
                loads
            };
            assert_eq!(loads(&homes), loads(&place(id, code, &all)), "{code} on {all:?}");
        }
    }

    #[test]
    fn a_device_is_indispensable_when_it_gets_more_shards_than_may_be_lost() {
        let found = |code: &str, osds: &[usize]| {
            let all: Vec<DeviceId> = devices(osds).iter().map(|c| c.site.device).collect();
            indispensable(code.parse().unwrap(), &all).iter().map(|d| 70 - d.0).rev().collect::<Vec<u64>>()
        };
        assert_eq!(found("4+2", &[6]), [0]);
        let none: [u64; 0] = [];
        assert_eq!(found("4+2", &[2, 2, 2]), none);
        assert_eq!(found("4+2", &[3, 3]), [0, 1]);
        assert_eq!(found("4+2", &[4, 1, 1]), [0]);
        assert_eq!(found("4+2", &[1, 1, 1, 1, 1, 1]), none);
        assert_eq!(found("1+1", &[2, 1]), none);
        assert_eq!(found("2+1", &[2, 1]), [0]);
        assert_eq!(found("1+1", &[2]), [0]);
        assert_eq!(found("1+0", &[1]), [0]);
    }

    #[test]
    fn placement_is_the_same_everywhere() {
        let homes = place(id(42), Code::new(4, 2), &candidates(&[10, 20, 30, 40, 50, 60, 70, 80]));
        assert_eq!(homes.iter().map(|o| o.0).collect::<Vec<_>>(), GOLDEN_42);
    }
    const GOLDEN_42: [u16; 6] = [5, 6, 7, 3, 1, 4];

    #[test]
    fn the_osds_of_one_device_take_no_more_shards_with_them_than_it_can_have() {
        let lost = |code: &str, devices: &[(u64, usize, usize)]| {
            let osds = devices.iter().flat_map(|(device, all, lost)| (0..*all).map(|n| (DeviceId(*device), n < *lost)));
            lost_at_most(code.parse().unwrap(), &osds.collect::<Vec<_>>())
        };
        assert_eq!(lost("2+2", &[(1, 4, 4), (2, 4, 0)]), 2);
        assert_eq!(lost("2+2", &[(1, 4, 4), (2, 4, 0), (3, 1, 1)]), 3);
        assert_eq!(lost("2+2", &[(1, 4, 4), (2, 1, 0), (3, 1, 0), (4, 1, 0)]), 1);
        // With too few elsewhere it has more.
        assert_eq!(lost("2+2", &[(1, 5, 5), (2, 1, 0)]), 3);
        // On one disk each counts.
        assert_eq!(lost("4+2", &[(1, 6, 3)]), 3);
        assert_eq!(lost("2+2", &[(1, 4, 0)]), 0);
    }
}
