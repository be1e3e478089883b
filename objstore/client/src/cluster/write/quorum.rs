//! How many shards of a stripe must be there before a write or a flush may be answered.
//!
//! What always holds: what is answered can be read without any one device, host or zone, where the code and its placement allow that at all.

use holdfast_objstore_ec::placement::Site;
use holdfast_objstore_proto::Code;
use holdfast_objstore_proto::topology::ZoneId;
use smallvec::SmallVec;

/// Shards that must be acknowledged before a write of `code` may be answered: one more than reading needs, so that any one
/// device may be lost at once; without parity, and of a single copy, what there is. Where devices have several of them it may take more.
pub fn write_quorum(code: Code) -> usize {
    (code.k as usize + 1).min(code.n())
}

/// Shards it takes when those `there` are (as bits), and `site` tells where each lies: no more than there are when they are enough.
pub(crate) fn needed(code: Code, there: u64, site: impl Fn(usize) -> Site) -> usize {
    let (quorum, count) = (write_quorum(code), there.count_ones() as usize);
    if count < quorum || count == code.n() {
        return quorum;
    }
    let sites: SmallVec<Site, 6> = (0..code.n()).map(site).collect();
    // More of them help only if all of them would do.
    let all = code.all_shards();
    let enough = |together: fn(&Site, &Site) -> bool| stands(code, there, &sites, together) || !stands(code, all, &sites, together);
    if enough(|a, b| a == b) && enough(|a, b| a.host == b.host) { quorum } else { count + 1 }
}

/// Like [`needed`], and the shards must also survive the loss of a zone.
pub(crate) fn needed_in_zones(code: Code, there: u64, at: impl Fn(usize) -> (ZoneId, Site)) -> usize {
    let whole_zone = |shard| Site { host: at(shard).0, device: Default::default() };
    needed(code, there, |shard| at(shard).1).max(needed(code, there, whole_zone))
}

/// Whether these shards can be read without any one group of sites that fail `together`.
fn stands(code: Code, shards: u64, sites: &[Site], together: fn(&Site, &Site) -> bool) -> bool {
    let is = |shard: &usize| shards >> shard & 1 == 1;
    let left = |lost: &Site| (0..sites.len()).filter(is).filter(|i| !together(&sites[*i], lost)).count();
    sites.iter().all(|site| left(site) >= code.k as usize)
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_objstore_proto::DeviceId;
    use holdfast_objstore_proto::cluster::HostId;

    #[test]
    fn the_quorum_survives_a_zone_with_several_hosts() {
        let at = |shard: usize| (HostId(shard as u32 / 2), Site { host: HostId(shard as u32), device: DeviceId(0) });
        assert_eq!((needed(Code::new(4, 2), 0b011111, |shard| at(shard).1), needed_in_zones(Code::new(4, 2), 0b011111, at)), (5, 6));
    }

    #[test]
    fn the_quorum_survives_a_host_with_several_disks() {
        let site = |shard: usize| Site { host: HostId(shard as u32 / 2), device: DeviceId(shard as u64 % 2) };
        assert_eq!(needed(Code::new(4, 2), 0b011111, site), 6);
        assert_eq!((needed(Code::new(1, 2), 0b011, site), needed(Code::new(1, 2), 0b101, site)), (3, 2));
    }

    #[test]
    fn one_device_may_be_lost_whatever_it_has() {
        let need = |code: &str, there: u64, devices: &[u64]| {
            needed(code.parse().unwrap(), there, |shard| Site { host: HostId(0), device: DeviceId(devices[shard]) })
        };
        let each = [0, 1, 2, 3, 4, 5];
        assert_eq!((need("4+2", 0b11111, &each), need("4+2", 0b1111, &each)), (5, 5));
        let pairs = [0, 0, 1, 1, 2, 2];
        assert_eq!((need("4+2", 0b011111, &pairs), need("4+2", 0b111111, &pairs)), (6, 5), "a device with two takes one too many along");
        assert_eq!(need("1+2", 0b011, &[0, 0, 1]), 3);
        assert_eq!(need("1+2", 0b101, &[0, 0, 1]), 2);
        assert_eq!(need("4+2", 0b11111, &[0; 6]), 5, "all of them would not do either");
        assert_eq!((need("5+0", 0b11111, &each), need("1+0", 1, &each)), (5, 1));
    }
}
